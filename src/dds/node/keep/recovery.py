"""A storage node's part in recovering from a ledger rollback: it polls for one, shows the alarm, reports it to the ledger, and
signs receipts for the shares that it protects. It signs the same receipts for ended shares, so that they can be revived,
and for shares from before the ledger.

Source: docs/spec/tiering.md, "After a ledger rollback" and "Garbage collection".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from dds.ledger import rent
from dds.ledger.records import CHAIN, NODES, NUMBERS, ROLLBACKS, number_key, recovery_id
from dds.ledger_client.watch import LedgerPort
from dds.node.keep.assignment_tracker import Verdicts
from dds.node.keep.garbage_collector import GarbageCollector
from dds.node.part import Part
from dds.primitives.errors import ConfigError, CorruptError, InputError, LedgerRefused
from dds.primitives.hashing import sha256
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.protocol.garbage_collection import is_revivable
from dds.protocol.rollback import Rollback
from dds.runtime.logs import event
from dds.runtime.metrics import Registry
from dds.runtime.workers import NOW, Wait, Worker
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.reader import HoldKey
from dds.transport.routes import Request, Route, rpc_route
from dds.wire.codec import decode
from dds.wire.ledger import ReportRollback, StripeRun, stripe_runs, stripes_hash
from dds.wire.receipts import RECEIPT_VERSION, Receipt, sign_receipt
from dds.wire.recovery import (
    RECOVERY_PATH,
    REPLY_BYTES_MAX,
    REQUEST_BYTES_MAX,
    SEGMENTS_MAX,
    SHARES_MAX,
    HeldShare,
    RecoveryReply,
    RecoveryRequest,
)
from dds.wire.rooms import Room, room_terms
from dds.wire.seal import plain_name
from dds.wire.segment import decode_encoding
from dds.wire.signed import Signed

POLL_S: Final = 300.0
AFTER_COMMIT_S: Final = 5.0  # by then the segment is usually registered, and the remembered head covers that

_log: Final = logging.getLogger("dds.rollback")


class _Share(NamedTuple):
    encoding_hash: bytes
    stripes: list[StripeRun]
    room: Room | None


class Recovery(Part):
    """`denied`: the segments on the operator's denylist."""

    def __init__(
        self,
        key: SigningKey,
        store: FragmentStore,
        ledger: LedgerPort,
        let_go: GarbageCollector,
        metrics: Registry,
        denied: Callable[[], frozenset[SegmentID]] = frozenset,
    ) -> None:
        self._key, self._store, self._ledger, self._let_go, self._denied = key, store, ledger, let_go, denied
        self._fates, self._history = let_go.fates, let_go.fates.history
        self._reported: Rollback | None = None
        self._signing = asyncio.Lock()  # limits strangers to one ledger request at a time
        alarm = "1 after a ledger rollback, until the operator accepts it."
        metrics.gauge("dds_ledger_rollback", alarm, lambda: float(self._history.file.is_alarmed()))
        protected = "Bytes not assigned to this node that are kept because of a ledger rollback."
        metrics.gauge("dds_protected_bytes", protected, self._protected_bytes)

    def _alarm(self) -> Rollback | None:
        with suppress(ConfigError):  # the log and the doctor report a damaged file
            return self._history.file.alarm()
        return None

    def _protected_bytes(self) -> int | None:
        """None until a scan has counted them after the alarm."""
        kept = self._let_go.kept
        return None if kept is None or self._alarm() not in (None, kept.rollback) else kept.protected_bytes

    def health(self) -> Mapping[str, object]:
        alarm = self._alarm()
        return {} if alarm is None else {"rollback": {"kind": alarm.kind, "protected_bytes": self._protected_bytes()}}

    def jobs(self) -> Mapping[str, Worker]:
        loop, committed = asyncio.get_running_loop(), asyncio.Event()
        self._history.wake = lambda: loop.call_soon_threadsafe(committed.set)

        async def step() -> Wait:
            return Wait(await self.poll(), committed, AFTER_COMMIT_S)

        return {"rollback": Worker(step, Wait(POLL_S, committed, AFTER_COMMIT_S), first=NOW, tolerate=logging.INFO)}

    async def poll(self) -> float:
        """Check the ledger's history and report a recent rollback. Returns the seconds until the next poll.

        Raises:
            DDSError: the ledger is unreachable.
        """
        now = await self._fates.meet()
        await self._history.save()
        rollback = now.rollback
        if rollback is None or rollback == self._reported or now.epoch >= rollback.epoch + now.params.recovery_epochs:
            return POLL_S
        if not await self._report(rollback.epoch):
            return min(POLL_S, now.params.epoch_ms / 1000)
        self._reported = rollback
        return POLL_S

    async def _report(self, since_epoch: int) -> bool:
        """Report a rollback, unless this operator has since that epoch. Returns whether the ledger now has the report."""
        (number,) = await self._ledger.find_many([(NUMBERS, self._key.public)])
        if number is None:
            return False
        (node,) = await self._ledger.find_many([(NODES, number_key(number.number))])
        (report,) = await self._ledger.find_many([(ROLLBACKS, node.operator)])
        if report is None or report.number < since_epoch:
            try:
                await self._ledger.submit(self._key, ReportRollback())
            except LedgerRefused as refusal:  # the operator has no bond, or another of its nodes was faster
                event(_log, logging.INFO, "the rollback was not reported", error=refusal)
                return False
        return True

    async def count_unrecovered(self) -> int:
        """Count the protected shares whose segments the ledger lacks, in the first batch with any. Raises as `poll`."""
        await self._fates.meet()
        after = SegmentID(b"")
        while self._alarm() is not None and (page := await asyncio.to_thread(self._store.segments_after, after, SEGMENTS_MAX)):
            after = page[-1][0]
            held = await asyncio.to_thread(self._store.holds, [segment for segment, _ in page])
            if lost := _lost(await self._fates.ask(list(held))):
                return len(lost)
        return 0

    async def count_pre_ledger(self) -> int:
        """Count the unregistered shares from before the ledger, in the first batch with any. Raises as `poll`."""
        after = b""
        while page := await asyncio.to_thread(self._fates.pre_ledger.segments_after, after, SEGMENTS_MAX):
            after = page[-1]
            held = await asyncio.to_thread(self._store.holds, page)
            if lost := _lost(await self._fates.ask(list(held))):
                return len(lost)
        return 0

    async def _open_for_pre_ledger(self) -> None:
        """The ledger registers held segments only after operators have reported a rollback. A first ledger lacks all earlier
        segments too, and their owners may come at any time, so the report is made whenever somebody wants to recover.
        """
        if await asyncio.to_thread(self._fates.pre_ledger.segments_after, b"", 1):
            now = await self._fates.meet()
            await self._report(now.epoch - now.params.recovery_epochs // 2)

    # -- receipts ---------------------------------------------------------------------------------------------------------

    def routes(self) -> Sequence[Route]:
        limits = {"max_body_bytes": REQUEST_BYTES_MAX, "max_reply_bytes": REPLY_BYTES_MAX}
        return [rpc_route(RECOVERY_PATH, RecoveryRequest, self._receipts, peer_required=True, **limits)]

    async def _receipts(self, _request: Request, message: RecoveryRequest) -> RecoveryReply:
        """Sign receipts only for shares that will still be here when the receipt is used."""
        async with self._signing:
            await self._open_for_pre_ledger()
            held = await asyncio.to_thread(self._held, {SegmentID(each) for each in message.segments} - self._denied())
            if not held:
                return RecoveryReply([])
            said = await self._fates.ask(list(held), for_receipts=True)
            (chain,) = await self._ledger.find_many([(CHAIN, b"")])
        if message.epoch > said.epoch + 1:
            raise InputError(f"epoch {message.epoch} is in the future: it is epoch {said.epoch}")
        expires = message.epoch + said.params.reservation_epochs
        offered = [*_lost(said), *await asyncio.to_thread(self._let_go.promise, _revivable(said), expires)]
        return RecoveryReply([self._signed(chain.network, message, hold, held[hold]) for hold in offered[:SHARES_MAX]])

    def _held(self, segments: set[SegmentID]) -> dict[HoldKey, _Share]:
        """The shares of these segments."""
        held: dict[HoldKey, _Share] = {}
        for segment in segments:
            with suppress(CorruptError):  # the scrub reports it
                for raw, indices in self._store.segment(segment):
                    payload = decode(raw, Signed, max_bytes=len(raw)).payload
                    record = decode_encoding(payload)
                    for hold in (HoldKey(segment, record.root(), index) for index in indices):
                        held[hold] = _Share(sha256(payload), stripe_runs(record.stripes), self._store.room(hold))
        return held

    def _signed(self, network: str, asked: RecoveryRequest, hold: HoldKey, share: _Share) -> HeldShare:
        encoding_hash, stripes, room = share
        identifier = recovery_id(network, asked.contract, asked.epoch, hold.segment, encoding_hash)
        receipt = Receipt(
            version=RECEIPT_VERSION,
            network=plain_name(network),
            contract=identifier + stripes_hash(stripes) + room_terms(room),
            segment_id=hold.segment,
            segment_root=hold.root,
            index=hold.place,
            node_id=self._key.public,
            fragment_bytes=rent.stripes_bytes(stripes, hold.place),
            leaf_count=rent.leaf_count(stripes, hold.place),
            expires_ms=0,
        )
        return HeldShare(encoding_hash, stripes, sign_receipt(self._key, receipt))


def _lost(said: Verdicts) -> list[HoldKey]:
    kept = said.protected | said.pre_ledger
    return [hold for hold in said.fates if hold in kept and said.entries[hold.segment] is None]


def _revivable(said: Verdicts) -> list[HoldKey]:
    return [
        hold
        for hold, fate in said.fates.items()
        if hold not in _lost(said)
        and (
            hold in said.restorable
            or is_revivable(
                said.entries[hold.segment], fate, said.noted.get(hold), said.params, is_short=said.is_short, epoch=said.epoch
            )
        )
    ]
