"""Ledger entries that are requested together with a transaction, as they are after it. This saves a round trip.

The ledger's client verifies them like any others. If the host sends none, the caller then asks separately.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from dds.ledger.records import NODES, Table, number_key
from dds.primitives.ids import NodeID
from dds.wire.codec import encode
from dds.wire.ledger_api import PROVE_QUERY, EntriesReply

if TYPE_CHECKING:
    from dds.protocol.space import Disk

NODES_AHEAD_MAX: Final = 10  # node entries added to another reply: it still fits TCP's initial window
NODES_PREFETCHED_MAX: Final = 40  # on a larger ledger, few of them would be the ones that a put needs

Wanted = tuple[Table[Any], bytes]


@dataclass(eq=False, slots=True)
class Prefetch:
    wanted: list[Wanted]
    verified: tuple[list[Any], EntriesReply] | None = None

    @property
    def query(self) -> str:
        return f"?{PROVE_QUERY}=" + ",".join(table.key(identifier).hex() for table, identifier in self.wanted)

    @contextmanager
    def riding(self, queue: list[Prefetch]) -> Iterator[None]:
        """Wait in a ledger client's queue, whose first member is sent with each submission."""
        queue.append(self)
        try:
            yield
        finally:
            queue.remove(self)

    def proven(self, wanted: Sequence[Wanted]) -> tuple[list[Any], bytes] | None:
        """Like `LedgerClient.proven`, if these were the first entries received and all of them exist."""
        count = len(wanted)
        if self.verified is None or self.wanted[:count] != list(wanted):
            return None
        values, reply = self.verified
        if len(values) < count or None in values[:count]:
            return None
        return values[:count], encode(EntriesReply(reply.head, reply.entries[:count]))


class NodeNumbers:
    """The proven ids of nodes, by their numbers on the ledger."""

    def __init__(self) -> None:
        self.ids: dict[int, NodeID] = {}
        self.held: dict[int, int] = {}  # the bytes assigned to each, when it was last read
        self.capacities: dict[int, int] = {}  # in bytes, as last read
        self.locations: dict[NodeID, tuple[str, str]] = {}  # region and subnet, as last read
        self.disks: dict[str, Sequence[Disk]] = {}  # by role, as last read; of a large network, a sample
        self.load_bytes = 0  # that the default parity follows (protocol/space.py), as last computed
        self.count = NODES_AHEAD_MAX  # nodes ever registered; an estimate until the ledger reports it

    @property
    def held_bytes(self) -> int:
        """What a node with shares holds on average, by those that were read."""
        return sum(self.held.values()) // max(1, sum(map(bool, self.held.values())))

    def unknown(self, numbers: Sequence[int]) -> list[Wanted]:
        return [(NODES, number_key(number)) for number in numbers if number not in self.ids]

    def ahead(self) -> list[Wanted]:
        """Return entries to add to another request, which saves a request later."""
        return self.unknown(range(self.count))[:NODES_AHEAD_MAX] if self.count <= NODES_PREFETCHED_MAX else []
