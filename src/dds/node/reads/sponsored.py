"""Serves reads at a sponsor's expense, and claims the money on the ledger.

The node looks offers up by itself, so readers need no account, no ledger and no new protocol. It serves only as far as its own
slot's budget is released: that money is safe from other nodes. What it has served is kept in memory and claimed once an epoch
and at shutdown, so a crash costs it at most an epoch's sponsored reads.
Source: docs/spec/retrieval.md, "Sponsored reads".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from concurrent.futures import Executor
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from cachetools import FIFOCache

from dds.ledger import rent
from dds.ledger.read_records import RUNNING, ReadOffer, edge_subject
from dds.ledger.records import CHAIN, NUMBERS, READ_OFFERS, SEGMENTS, Holding, Segment
from dds.ledger_client.watch import EpochClock, LedgerPort
from dds.node.reads.port import Blocks, Charge, Fragments
from dds.platforms.shielding import shielded
from dds.primitives.errors import DDSError, LedgerRefused
from dds.primitives.keys import SigningKey
from dds.primitives.units import KIB
from dds.runtime.logs import event
from dds.runtime.tasks import cancel_all
from dds.runtime.workers import Wait, Worker
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.reader import FragmentUse
from dds.wire.ledger import BATCH_MAX, EPOCH_MAX, ClaimReads, ReadClaim

FRESH_MS: Final = 60_000  # the cache time of a subject's offers
RECHECK_MS: Final = 1_000  # the same for a reader that would otherwise be refused
LEDGER_TIMEOUT_S: Final = 5.0
OUTAGE_MS: Final = 30_000  # after a failure, readers do not wait for the ledger for this long
LOOKUPS_MAX: Final = 32  # concurrent
SUBJECTS_MAX: Final = 4_096  # with cached offers

_log: Final = logging.getLogger("dds.sponsored")


@dataclass(slots=True, eq=False)
class _Slot:
    """This node's part of one offer."""

    subject: bytes
    offer: ReadOffer
    number: int
    served_parts: int = 0  # cumulative bytes x price, in 1/KIB of a base unit

    @property
    def key(self) -> tuple[bytes, bytes, int]:
        return self.subject, self.offer.offer_id, self.number

    def due(self, epoch: int) -> int:
        """Return what a claim would be paid in `epoch`."""
        return min(self.served_parts // KIB, self.offer.released(epoch)) - self.offer.claimed[self.number]


@dataclass(frozen=True, slots=True)
class _Subject:
    """The ledger's offers for a segment or, on an edge, for an object."""

    at_ms: int
    epoch: int
    slots: tuple[_Slot, ...]
    segment: Segment | None


_UNKNOWN: Final = _Subject(0, 0, (), None)


class SponsoredReads:
    """`price` is this node's, in base units per KiB. Call `stop` after the last request."""

    def __init__(
        self, key: SigningKey, price: int, ledger: LedgerPort, store: FragmentStore, pool: Executor, now_ms: Callable[[], int]
    ) -> None:
        self._key, self._price, self._ledger = key, price, ledger
        self._store, self._pool, self._now_ms = store, pool, now_ms
        self._subjects = FIFOCache[bytes, _Subject](SUBJECTS_MAX)
        self._lookups: dict[bytes, asyncio.Task[None]] = {}
        self._outage_until_ms = 0
        self._unclaimed: dict[tuple[bytes, bytes, int], _Slot] = {}
        self._has_served = asyncio.Event()

    # ---- serving

    async def sponsor_of(self, wanted: Fragments | Blocks, *, is_urgent: bool) -> Charge | None:
        """Returns None unless sponsors pay for all of it. `is_urgent`: the reader cannot pay itself."""
        if isinstance(wanted, Blocks):
            slot = await self._slot(edge_subject(wanted.content), None, is_urgent=is_urgent)
            return self._charging([(slot, 1)]) if slot is not None else None
        roots, weighted = [root for root, _ in wanted.sizes], []
        all_uses = await asyncio.get_running_loop().run_in_executor(self._pool, lambda: list(map(self._store.uses_of, roots)))
        for uses, (_, size) in zip(all_uses, wanted.sizes, strict=True):
            for use in uses:
                if (slot := await self._slot(use.hold.segment, use, is_urgent=is_urgent)) is not None:
                    weighted.append((slot, size))
                    break
            else:
                return None
        return self._charging(weighted) if weighted else None

    def _charging(self, weighted: Sequence[tuple[_Slot, int]]) -> Charge:
        total = max(1, sum(size for _, size in weighted))

        def served(byte_count: int) -> None:
            for slot, size in weighted if byte_count else ():
                self._unclaimed.setdefault(slot.key, slot).served_parts += byte_count * self._price * size // total
                self._has_served.set()

        return served

    async def _slot(self, subject: bytes, use: FragmentUse | None, *, is_urgent: bool) -> _Slot | None:
        await self._refresh(subject, FRESH_MS)
        if is_urgent and self._open_slot(subject, use) is None:
            await self._refresh(subject, RECHECK_MS)
        return self._open_slot(subject, use)

    def _open_slot(self, subject: bytes, use: FragmentUse | None) -> _Slot | None:
        known = self._subjects.get(subject, _UNKNOWN)
        for slot in known.slots:
            offer = slot.offer
            has_money = offer.stopped_epoch == RUNNING and slot.served_parts < offer.released(known.epoch) * KIB
            if has_money and offer.price_max >= self._price and (use is None or _covers(slot, known.segment, use)):
                return slot
        return None

    # ---- the ledger's entries

    async def _refresh(self, subject: bytes, age_ms_max: int) -> None:
        known, now_ms = self._subjects.get(subject), self._now_ms()
        if (known is not None and 0 <= now_ms - known.at_ms < age_ms_max) or now_ms < self._outage_until_ms:
            return
        if subject not in self._lookups and len(self._lookups) < LOOKUPS_MAX:
            self._lookups[subject] = asyncio.create_task(self._try_lookup(subject))
        if subject in self._lookups:
            await shielded(self._lookups[subject])

    async def _try_lookup(self, subject: bytes) -> None:
        try:
            async with asyncio.timeout(LEDGER_TIMEOUT_S):
                await self._lookup(subject)
        except DDSError, TimeoutError:
            self._outage_until_ms = self._now_ms() + OUTAGE_MS
        finally:
            del self._lookups[subject]

    async def _lookup(self, subject: bytes) -> _Subject:
        """
        Raises:
            DDSError: the ledger is unreachable.
        """
        (entry,) = await self._ledger.find_many([(READ_OFFERS, subject)])
        found = _Subject(self._now_ms(), 0, (), None)
        if entry is not None:
            chain, own, segment = await self._ledger.find_many([(CHAIN, b""), (NUMBERS, self._key.public), (SEGMENTS, subject)])
            numbers = [(offer, None if own is None else _slot_number(offer, segment, own.number)) for offer in entry.offers]
            slots = tuple(self._carried(_Slot(subject, offer, number)) for offer, number in numbers if number is not None)
            found = _Subject(self._now_ms(), chain.epoch, slots, segment)
        self._subjects[subject] = found
        return found

    def _carried(self, new: _Slot) -> _Slot:
        """Carry over the bytes served so far. After a restart, or on a new holder, start from the amount claimed."""
        cached = self._subjects.get(new.subject, _UNKNOWN).slots
        slot = self._unclaimed.get(new.key) or next((each for each in cached if each.key == new.key), new)
        slot.offer = new.offer
        slot.served_parts = max(slot.served_parts, new.offer.claimed[new.number] * KIB)
        return slot

    # ---- claiming

    @cached_property
    def run(self) -> Worker:
        clock, served = EpochClock(self._ledger), Wait(event=self._has_served, clears=False)

        async def step() -> None:
            await clock.start()
            with worker.idle(clock.epoch_s):  # one claim covers an epoch of reads
                await asyncio.sleep(clock.epoch_s)
            await self.claim()

        worker = Worker(step, served, tolerate=logging.WARNING, retry=Wait(OUTAGE_MS / 1000))
        return worker

    async def claim(self) -> None:
        """Claim what is due, and forget the slots that will pay no more.

        Raises:
            DDSError: the ledger is unreachable; nothing is lost.
        """
        claims = []
        for subject in {slot.subject for slot in self._unclaimed.values()}:
            known = await self._lookup(subject)
            open_slots = [slot for slot in known.slots if slot.due(EPOCH_MAX) > 0]
            self._unclaimed = {
                key: slot for key, slot in self._unclaimed.items() if slot.subject != subject or slot in open_slots
            }
            due = (slot for slot in open_slots if slot.due(known.epoch) > 0)
            claims += [ReadClaim(*slot.key, min(slot.served_parts // KIB, slot.offer.budget)) for slot in due]
        if not self._unclaimed:
            self._has_served.clear()
        for at in range(0, len(claims), BATCH_MAX):
            try:
                await self._ledger.submit(self._key, ClaimReads(claims[at : at + BATCH_MAX]))
            except LedgerRefused as refusal:
                event(_log, logging.WARNING, "a claim for sponsored reads was refused", error=refusal)

    async def stop(self) -> None:
        await cancel_all(list(self._lookups.values()))
        with suppress(DDSError, TimeoutError):
            async with asyncio.timeout(LEDGER_TIMEOUT_S):
                await self.claim()


def _slot_number(offer: ReadOffer, segment: Segment | None, node: int) -> int | None:
    if offer.edges:
        return offer.edges.index(node) if node in offer.edges else None
    holders = () if segment is None else segment.assignments[: len(offer.claimed)]
    return next((index for index, each in enumerate(holders) if (each.node, each.state) == (node, Holding.ACTIVE)), None)


def _covers(slot: _Slot, segment: Segment | None, use: FragmentUse) -> bool:
    """Re-encoding moves an object to other stripes, so an older offer then covers the whole segment."""
    if segment is None or (use.hold.root, use.hold.place) != (segment.segment_root, slot.number):
        return False
    stripes = [number for number, run in rent.shapes(segment.stripes) if slot.number < run.k + run.m]
    is_sponsored = use.position < len(stripes) and bool(slot.offer.stripes >> stripes[use.position] & 1)
    return is_sponsored or (segment.former is not None and segment.registered_epoch >= slot.offer.start_epoch)
