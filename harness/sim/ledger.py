"""The ledger of a simulation: the real state machine in memory, and what honest nodes and witnesses send to it.

The rules alone judge transactions. Transactions are passed in opened, because other tests cover their signatures; receipts are
signed. A restore replaces the state with an earlier copy, as restoring a host from its backup does.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from dds.ledger import rent
from dds.ledger.audit_money import check_state
from dds.ledger.events import Event
from dds.ledger.genesis import Genesis, apply_genesis
from dds.ledger.machine import Context, TxResult, apply_tx, begin_block
from dds.ledger.params import Params
from dds.ledger.records import (
    ACCOUNTS,
    BY_PREFIX,
    CHAIN,
    EPOCHS,
    RENT,
    SEATS,
    SEGMENTS,
    STANDINGS,
    Chain,
    Rent,
    Segment,
    Table,
    V,
    number_key,
)
from dds.ledger.rules.presence import is_heartbeat_due
from dds.ledger.rules.rates import told_in_epochs
from dds.ledger.rules.witnesses import REVEAL_DELAY, beacon_commitment
from dds.ledger.state import State
from dds.node.audit.heartbeat import CHECKS_PER_TIMEOUT
from dds.primitives.hashing import sha256
from dds.primitives.keys import SigningKey
from dds.wire.ledger import AnyBody, LossFound, StripeRun, Tx, WitnessReport, stripes_hash
from dds.wire.receipts import RECEIPT_VERSION, Receipt, sign_receipt
from dds.wire.rooms import Room, room_terms
from dds.wire.seal import plain_name

_decoders: Final = {prefix: msgspec.msgpack.Decoder(table.kind) for prefix, table in BY_PREFIX.items()}


class Backup(NamedTuple):
    height: int
    entries: Mapping[bytes, bytes]


def key_of(name: str) -> SigningKey:
    return SigningKey(sha256(name.encode()))


def decoded(key: bytes, value: bytes) -> Any:
    return _decoders[key[:1]].decode(value)


class Ledger:
    """Every transaction is final at once. Changes stay decoded until `commit`, which makes long runs cheap."""

    def __init__(self, genesis: Genesis) -> None:
        self.params: Params = genesis.params
        self.height = 0
        self._base: dict[bytes, bytes] = {}
        self._state = State(self._base)
        self._sent = 0
        apply_genesis(self._state, genesis)
        self.commit()

    # -- reading ------------------------------------------------------------------------------------------------------------

    def find(self, table: Table[V], identifier: bytes = b"") -> V | None:
        return self._state.find(table, identifier)

    def told(self, segment_id: bytes) -> Segment | None:
        """Return a segment with its ends in epochs, as a light client sees it."""
        found, clock = self.find(SEGMENTS, segment_id), self.find(RENT) or Rent()
        return None if found is None else told_in_epochs(found, self.epoch, clock.clock)

    @property
    def chain(self) -> Chain:
        found = self.find(CHAIN)
        assert found is not None, "genesis was applied"
        return found

    @property
    def epoch(self) -> int:
        return self.chain.epoch

    def audited(self) -> int:
        """A bit for each node that has something to prove in the present epoch."""
        record = self.find(EPOCHS, number_key(self.epoch))
        return 0 if record is None else int.from_bytes(record.audited, "little")

    def problems(self) -> list[str]:
        """List any inconsistencies in the money or the counters. Reads every entry."""
        self.commit()
        return check_state(self._entries())

    def _entries(self) -> Iterator[tuple[bytes, Any]]:
        return ((key, decoded(key, value)) for key, value in self._base.items())

    # -- writing ------------------------------------------------------------------------------------------------------------

    def send(self, sender: bytes, body: AnyBody) -> TxResult:
        self._sent += 1
        account = self.find(ACCOUNTS, sender)
        return apply_tx(self._state, Tx(self._sent.to_bytes(32, "big"), sender, account.nonce if account else 0, body))

    def turn(self, time_ms: int) -> tuple[Event, ...]:
        """Apply an empty block at this time, which closes the epochs that are over."""
        self.height += 1
        return begin_block(self._state, Context(self.height, time_ms))

    def commit(self) -> Mapping[bytes, bytes | None]:
        """Encode what changed since the last commit, and return it. None: deleted."""
        changes = self._state.changes()
        for key, value in changes.items():
            if value is None:
                self._base.pop(key, None)
            else:
                self._base[key] = value
        self._state.committed()
        return changes

    def backup(self) -> Backup:
        self.commit()
        return Backup(self.height, dict(self._base))

    def restore(self, backup: Backup) -> None:
        """Undo everything since the backup."""
        self.height, self._base = backup.height, dict(backup.entries)
        self._state = State(self._base)

    # -- what honest members sign -------------------------------------------------------------------------------------------

    def receipt(
        self,
        node: SigningKey,
        contract: bytes,
        segment_id: bytes,
        root: bytes,
        stripes: Sequence[StripeRun],
        index: int,
        room: Room | None = None,
    ) -> bytes:
        """`contract`: the reservation, or `receipt_contract` of a later draw."""
        size, leaves = rent.stripes_bytes(stripes, index), rent.leaf_count(stripes, index)
        network, about = plain_name(self.chain.network), contract + stripes_hash(stripes) + room_terms(room)
        return sign_receipt(
            node, Receipt(RECEIPT_VERSION, network, about, segment_id, root, index, node.public, size, leaves, 0)
        )

    def reports(
        self, epoch: int, witnesses: Mapping[int, SigningKey], passed: int, losses: Sequence[LossFound] = ()
    ) -> Iterator[tuple[SigningKey, WitnessReport]]:
        """What these witnesses (by node number) send now: a vote on `epoch` if they were seated, and the secret that is due.

        `passed`: a bit for each node number.
        """
        record, revealed = self.find(EPOCHS, number_key(epoch)), self.epoch - REVEAL_DELAY
        if record is None:
            return
        due = self.find(EPOCHS, number_key(revealed)) if revealed >= 0 else None
        committed = {number for number, commit in zip(due.committee, due.commits, strict=False) if commit} if due else set()
        passed &= (1 << record.node_count) - 1
        bitmap = passed.to_bytes(max(1, (passed.bit_length() + 7) // 8), "little")
        for number, key in witnesses.items():
            secret = _secret(key, revealed) if number in committed else b""
            if number in record.committee:
                yield (
                    key,
                    WitnessReport(epoch, bitmap, list(losses), beacon_commitment(key.public, _secret(key, epoch)), secret),
                )
            elif secret:
                yield key, WitnessReport(epoch, b"", [], b"", secret)

    def is_heartbeat_time(self) -> bool:
        """Whether nodes check in this epoch, as often as real ones do."""
        return self.epoch % max(1, self.params.offline_epochs // CHECKS_PER_TIMEOUT) == 0

    def is_heartbeat_due(self, number: int, audited: int) -> bool:
        """`audited`: a bit for each node that has something to prove in this epoch."""
        key = number_key(number)
        return is_heartbeat_due(self.find(STANDINGS, key), self.find(SEATS, key), is_audited=bool(audited >> number & 1))


def _secret(key: SigningKey, epoch: int) -> bytes:
    return sha256(key.public + number_key(epoch))
