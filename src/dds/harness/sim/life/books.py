"""The ledger of a simulated life: committed after every step, so that its tables can be listed and its money summed."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from dds.harness.sim.ledger import Backup, Ledger, decoded
from dds.ledger.events import Event
from dds.ledger.genesis import Genesis
from dds.ledger.machine import TxResult
from dds.ledger.money import PURSES, owed_to_all
from dds.ledger.records import BY_PREFIX, Table, V
from dds.wire.ledger import AnyBody


class Books(Ledger):
    def __init__(self, genesis: Genesis) -> None:
        self._tables: dict[bytes, dict[bytes, Any]] = {prefix: {} for prefix in BY_PREFIX}
        self._money = 0  # in all purses
        super().__init__(genesis)

    def find(self, table: Table[V], identifier: bytes = b"") -> V | None:
        found: V | None = self._tables[table.prefix].get(identifier)
        return found

    def all(self, table: Table[V]) -> Iterator[tuple[bytes, V]]:
        """(id, entry), in the order in which they came to be."""
        return iter(list(self._tables[table.prefix].items()))

    def money_astray(self) -> int:
        """How much more there is in all purses than there should be."""
        return self._money - owed_to_all(self.chain)

    def send(self, sender: bytes, body: AnyBody) -> TxResult:
        result = super().send(sender, body)
        self.commit()
        return result

    def turn(self, time_ms: int) -> tuple[Event, ...]:
        events = super().turn(time_ms)
        self.commit()
        return events

    def commit(self) -> Mapping[bytes, bytes | None]:
        changes = super().commit()
        self._absorb(changes)
        return changes

    def restore(self, backup: Backup) -> None:
        super().restore(backup)
        self._tables, self._money = {prefix: {} for prefix in BY_PREFIX}, 0
        self._absorb(backup.entries)

    def _entries(self) -> Iterator[tuple[bytes, Any]]:
        return ((prefix + key, each) for prefix, table in self._tables.items() for key, each in table.items())

    def _absorb(self, changes: Mapping[bytes, bytes | None]) -> None:
        for key, value in changes.items():
            table = self._tables[key[:1]]
            self._money -= _money(key, table.pop(key[1:], None) if value is None else table.get(key[1:]))
            if value is not None:
                entry = table[key[1:]] = decoded(key, value)
                self._money += _money(key, entry)


def _money(key: bytes, entry: Any) -> int:
    """In one purse."""
    purse = PURSES.get(key[:1])
    return 0 if purse is None or entry is None else purse[1](entry)
