"""Queries and records the ledger's assignment of a node's shares, after checking that it is the right ledger.

A ledger that is unreachable, lags or gives no proof is ignored. After a rollback (ledger_history.py), protected shares are
exempt from its assignments. protocol/garbage_collection.py interprets the result, and garbage_collector.py acts on it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from dds.ledger.facts import Key
from dds.ledger.params import Params
from dds.ledger.records import (
    CHAIN,
    ENDED,
    NODES,
    NUMBERS,
    PARAMS,
    RENT,
    REPLACED,
    RESERVATIONS,
    SEGMENTS,
    STANDINGS,
    UPGRADE,
    Chain,
    Rent,
    Reservation,
    Segment,
    number_key,
)
from dds.ledger_client.heads import OtherLedger
from dds.ledger_client.own_copy import lagging_reads
from dds.node.keep.ledger_history import HistoryPort, LedgerHistory
from dds.node.part import always
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.garbage_collection import (
    Fate,
    Holder,
    Noted,
    Retention,
    asked_about,
    fate_of,
    is_due_here,
    may_go,
    restorable_fate,
    retention_of,
    was_assigned,
)
from dds.protocol.rollback import Protection
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.reader import HoldKey
from dds.storage.node_state.pre_ledger import PreLedgerSegments
from dds.storage.node_state.unassigned import UnassignedLog

LOG_FILE: Final = "unassigned.sqlite"
READ_ATTEMPTS_MAX: Final = 3


@dataclass(frozen=True, slots=True)
class Verdicts:
    """The assignment state of some shares."""

    epoch: int
    params: Params
    is_short: bool  # a paid upload is waiting for space
    fates: Mapping[HoldKey, Fate]
    noted: Mapping[HoldKey, Noted]  # unassigned shares that this ledger once assigned; it may remove no others
    entries: Mapping[SegmentID, Segment | None]  # the ledger's entries for their segments
    protected: frozenset[HoldKey] = frozenset()  # because of a rollback; none of them is in `noted`
    unverified: frozenset[HoldKey] = frozenset()  # unassigned under a head that is not verified: they stay as they are
    restorable: frozenset[HoldKey] = frozenset()  # of encodings that a working key has replaced within its notice
    pre_ledger: frozenset[HoldKey] = frozenset()  # stored before the ledger; none of them is in `noted`

    def may_go(self, hold: HoldKey) -> bool:
        noted = self.noted.get(hold)
        return noted is not None and may_go(self.fates[hold], noted, self.epoch, self.params, is_short=self.is_short)

    def is_due_here(self, hold: HoldKey) -> bool:
        """Whether the share should be restored if it is in the trash."""
        if hold in self.unverified:
            return False
        noted = self.noted.get(hold)
        return noted is None or is_due_here(self.fates[hold], noted, self.params, is_short=self.is_short, epoch=self.epoch)


class AssignmentTracker:
    def __init__(self, node_id: NodeID, store: FragmentStore, ledger: HistoryPort, notes: UnassignedLog, root: Path) -> None:
        self._node_id, self._ledger, self._notes = node_id, ledger, notes
        self.history = LedgerHistory(ledger, root, notes)
        self.pre_ledger = PreLedgerSegments(root)
        if not self.history.has_met_ledger():
            self.pre_ledger.record(store)
        self.is_ledger_verified: Callable[[], Awaitable[bool]] = always  # as `Part.is_ledger_verified`
        self._number: tuple[int, int] | None = None  # history, number

    async def meet(self) -> Protection:
        """Check the ledger's history.

        Raises:
            DDSError: it is unreachable, or lags.
        """
        try:
            chain, params = await self._ledger.find_many([(CHAIN, b""), (PARAMS, b"")])
        except OtherLedger:
            await self.history.refused_other_ledger()
            raise
        return await self.history.check(chain, params)

    async def ask(self, holds: Sequence[HoldKey], *, for_receipts: bool = False, may_lag: bool = False) -> Verdicts:
        """`for_receipts`: assigned shares count as restorable too, since a new encoding may repeat the old one's.
        `may_lag`: a recent state suffices if it assigns all of them here.

        Raises:
            DDSError: no proven answer.
        """
        segments = list(dict.fromkeys(hold.segment for hold in holds))
        waiting = await asyncio.to_thread(self._notes.reservations, segments)
        reservations = sorted({each for ids in waiting.values() for each in ids})
        keys: list[Key] = [
            (CHAIN, b""),
            (PARAMS, b""),
            *((RESERVATIONS, each) for each in reservations),
            *((SEGMENTS, each) for each in segments),
        ]
        rollbacks = self._ledger.rollbacks
        may_lag = may_lag and not reservations
        with lagging_reads() if may_lag else nullcontext():
            now, chain, params, found = await self._read(keys)
        number = await self._own_number()
        open_ones = {
            identifier
            for identifier, made in zip(reservations, found[: len(reservations)], strict=True)
            if _is_open(made, chain.epoch)
        }
        entries: dict[SegmentID, Segment | None] = dict(zip(segments, found[len(reservations) :], strict=True))
        await asyncio.to_thread(self._notes.closed, set(reservations) - open_ones)
        holders = await self._holders(entries, holds, number)
        fates = {
            hold: Fate.ASSIGNED
            if not open_ones.isdisjoint(waiting.get(hold, ()))
            else fate_of(entries[hold.segment], hold.root, hold.place, number, chain.epoch, params, holders)
            for hold in holds
        }
        if may_lag and any(fate != Fate.ASSIGNED for fate in fates.values()):  # only the present state may start a deletion
            return await self.ask(holds, for_receipts=for_receipts)
        listed = await asyncio.to_thread(self.pre_ledger.among, entries)
        pre_ledger = frozenset(hold for hold in holds if hold.segment in listed)
        retentions = await self._retentions(entries, [hold for hold in holds if fates[hold] == Fate.ENDED], number)
        unassigned = [hold for hold in holds if fates[hold] != Fate.ASSIGNED]
        restorable = await self._restorable(entries, holds if for_receipts else unassigned, number)
        fates |= {hold: restorable[hold] for hold in unassigned if hold in restorable}
        retentions |= dict.fromkeys(restorable, Retention(is_expired=True))
        retentions = {hold: each for hold, each in retentions.items() if fates[hold] == Fate.ENDED}
        before = await asyncio.to_thread(self._notes.paid, fates)
        paid = {
            hold: now.updated(before.get(hold), entries[hold.segment], is_assigned=fate == Fate.ASSIGNED)
            for hold, fate in fates.items()
            if fate == Fate.ASSIGNED or hold in before
        }
        if news := {hold: each for hold, each in paid.items() if each != before.get(hold)}:
            await self.history.save()  # so that a rollback of this head is noticed after a restart too
            await asyncio.to_thread(self._notes.note_paid, news)
        protected = frozenset(hold for hold, each in paid.items() if now.covers(each))
        unverified = frozenset(hold for hold, fate in fates.items() if fate != Fate.ASSIGNED) - protected
        # After the last read, so that it covers all of them. What is not noted cannot be deleted.
        if unverified and await self.is_ledger_verified() and rollbacks == self._ledger.rollbacks:
            unverified = frozenset()
        judged = {hold: fate for hold, fate in fates.items() if fate == Fate.ASSIGNED or hold not in pre_ledger}
        said = await asyncio.to_thread(self._note, now, judged, entries, protected, retentions, unverified)
        return replace(said, fates=fates, restorable=frozenset(restorable), pre_ledger=pre_ledger)

    async def _restorable(
        self, entries: Mapping[SegmentID, Segment | None], shares: Sequence[HoldKey], number: int
    ) -> dict[HoldKey, Fate]:
        """Look up replaced encodings. Makes no request for segments that still have their first."""
        holds = [hold for hold in shares if (entry := entries[hold.segment]) is None or entry.former is not None]
        if not holds:
            return {}
        rent, *found = await self._ledger.find_many([(RENT, b""), *((REPLACED, hold.segment) for hold in holds)])
        return {
            hold: fate
            for hold, replaced in zip(holds, found, strict=True)
            if (fate := restorable_fate(replaced, hold.root, hold.place, number, (rent or Rent()).clock))
        }

    async def _retentions(
        self, entries: Mapping[SegmentID, Segment | None], ended: Sequence[HoldKey], number: int
    ) -> dict[HoldKey, Retention]:
        """Look up why these shares have ended. Makes no request if there are none."""
        if not ended:
            return {}
        gone = sorted({hold.segment for hold in ended if entries[hold.segment] is None})
        # Reading UPGRADE fails under rules that this release does not know, and then nothing is deleted.
        _, *found = await self._ledger.find_many([(UPGRADE, b""), *((ENDED, each) for each in gone)])
        records = {segment: record for segment, record in zip(gone, found, strict=True) if record is not None}
        # A disk that returns may bring shares of which this node has no note, erased ones among them.
        ours = [
            hold
            for hold in ended
            if hold.segment in records and was_assigned(records[hold.segment], hold.root, hold.place, number)
        ]
        await asyncio.to_thread(self._notes.note_ours, ours)
        return {hold: retention_of(entries[hold.segment], records.get(hold.segment), hold.root, hold.place) for hold in ended}

    async def _read(self, keys: Sequence[Key]) -> tuple[Protection, Chain, Params, list[Any]]:
        """Read entries from the history that the node follows. A rollback noticed meanwhile may have invalidated them."""
        for _ in range(READ_ATTEMPTS_MAX):
            history = self.history.current()
            chain, params, *found = await self._ledger.find_many(keys)
            now = await self.history.check(chain, params)
            if history == self.history.current():
                return now, chain, params, found
        raise UnavailableError("the ledger's history keeps changing")

    async def _holders(
        self, entries: Mapping[SegmentID, Segment | None], holds: Sequence[HoldKey], number: int
    ) -> dict[int, Holder]:
        """Look up the shares' new holders. Makes no request if all are still assigned here."""
        asked = sorted({each for hold in holds for each in asked_about(entries[hold.segment], hold.root, hold.place, number)})
        nodes, standings = ([(table, number_key(each)) for each in asked] for table in (NODES, STANDINGS))
        found = await self._ledger.find_many([*nodes, *standings]) if asked else []
        return {each: Holder(*said) for each, *said in zip(asked, found[: len(asked)], found[len(asked) :], strict=True)}

    def _note(
        self,
        now: Protection,
        fates: Mapping[HoldKey, Fate],
        entries: Mapping[SegmentID, Segment | None],
        protected: frozenset[HoldKey],
        retentions: Mapping[HoldKey, Retention],
        unverified: frozenset[HoldKey],
    ) -> Verdicts:
        assigned = {hold for hold, fate in fates.items() if fate == Fate.ASSIGNED}
        staying = assigned | protected  # these have no grace period
        noted = self._notes.seen(staying, fates.keys() - staying - unverified, retentions, now.epoch)
        noted |= {hold: replace(noted[hold], retention=each) for hold, each in retentions.items() if hold in noted}
        return Verdicts(now.epoch, now.params, False, fates, noted, entries, protected, unverified)

    async def _own_number(self) -> int:
        """The node's number may change after a rollback."""
        history = self.history.current()
        if self._number is None or self._number[0] != history:
            (found,) = await self._ledger.find_many([(NUMBERS, self._node_id)])
            if found is None:
                raise UnavailableError("this node is not registered on the ledger")
            self._number = history, int(found.number)
        return self._number[1]


def _is_open(reservation: Reservation | None, epoch: int) -> bool:
    return reservation is not None and epoch < reservation.expires_epoch
