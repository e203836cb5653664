"""Recovers a paid node's own shares: takes back lost assignments whose data it still has, and handles data lost from its disk.

- If the ledger released an index, no other node has it yet, and the share is intact here, the node sends TakeUp.
- If an assigned share is missing or damaged, the node rebuilds it from other holders, without penalty.
- A rebuild that takes long is declared to the ledger (rebuild_notice.py), so that audits do not fine it.
- If a rebuild still fails an epoch later, it sends ReportLoss, which is cheaper than failing an audit.

An unmounted disk looks like total loss. So if all shares, or more than a few, are missing, nothing is done until the operator
confirms (storage/node_state/loss_decision.py).

Source: docs/spec/repair.md, "Recovering own shares".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import cached_property
from itertools import takewhile
from pathlib import Path
from typing import Final

from dds.client.maintenance.repair.segment import repair_segment
from dds.ledger.records import CHAIN, PARAMS, SEGMENTS, STANDINGS, Holding, Node, NodeStatus, Segment, number_key
from dds.ledger_client.client import LedgerClient
from dds.node.part import Part
from dds.node.repair.inventory import assigned_here, own_entry
from dds.node.repair.own_client import OwnClient, RepairContext
from dds.node.repair.rebuild_notice import RebuildNotice
from dds.node.repair.taking_back import Share, TakingBack
from dds.primitives.errors import DDSError, LedgerRefused, StorageError
from dds.primitives.ids import SegmentID, id_text
from dds.runtime.logs import event
from dds.runtime.tasks import gather_all
from dds.runtime.workers import NOW, Wait, Worker
from dds.storage.node_state.loss_decision import LossDecision, forget_lost_word, read_loss_decision
from dds.wire.ledger import BATCH_MAX, Loss, ReportLoss, SetAsk, Settle, TakeUp

FEW: Final = 16  # missing shares that need no confirmation, even if they exceed a tenth
SURE_PART: Final = 10  # or at most 1/N of all shares
EPOCH_S_MAX: Final = 3600.0  # the longest time between attempts for missing shares; usually an epoch
FAILED_S: Final = 60.0  # until the ledger is asked again; it may not know this node yet
ALL_S: Final = 86_400.0  # between full checks; the scrub reports damage in between
LOOKED_UP_AT_ONCE: Final = 512  # shares per store lookup; a page of a large inventory has only a few
UNLISTED_S: Final = 60.0  # between polls for the epoch whose inventory lists the shares stored just before the start
REPORTED_AFTER: Final = 2  # epochs of failed rebuilds, so that one full epoch has passed

_log: Final = logging.getLogger("dds.losses")


class OwnLosses(Part):
    """`is_unwanted` returns whether the node is handing a segment over."""

    def __init__(
        self, node: RepairContext, client: OwnClient, ledger: LedgerClient, root: Path, is_unwanted: Callable[[SegmentID], bool]
    ) -> None:
        self._node, self._client, self._ledger, self._root, self._is_unwanted = node, client, ledger, root, is_unwanted
        self.missing: set[Share] = set()  # assigned here, but not on this disk
        self.taking_back = TakingBack(node.store, client, ledger)
        self._notice = RebuildNotice(node.key, ledger)
        self.is_sure = True  # that they are really lost, and the disk is not just unmounted
        self._given_up: dict[Share, None] = {}  # no longer assigned here, but perhaps still on the disk
        self._damaged: set[Share] = set()
        self._has_damage = asyncio.Event()
        self._failed: dict[Share, int] = {}  # the epoch since which rebuilding has failed
        self._number: int | None = None
        self._has_checked = False
        self._listed = 0  # shares in the inventory when it was last read
        self._unlisted_in: int | None = None  # the epoch of the start, if its inventory lacks shares stored since it began
        self._unchecked = 0  # how many those are, once the operator has declared a loss

    def health(self) -> Mapping[str, object]:
        """Empty unless shares are missing, or a declared loss includes shares that cannot be checked yet."""
        missing = {"missing": {"shares": len(self.missing), "waits_for_operator": not self.is_sure}} if self.missing else {}
        return {**missing, **({"unchecked_shares": self._unchecked} if self._unchecked else {})}

    def jobs(self) -> Mapping[str, Worker]:
        return {"own-losses": self.run}

    def on_entries(self, entries: Mapping[SegmentID, Segment | None]) -> None:
        """Receive the ledger's entries of segments held here."""
        for segment_id, entry in entries.items():
            for lost in () if entry is None or self._number is None or not entry.sponsors else entry.lost:
                is_free = entry is not None and entry.assignments[lost.index].state != Holding.ACTIVE
                if lost.node == self._number and is_free and not lost.is_barred:
                    self._given_up[segment_id, lost.index] = None

    def damaged(self, shares: Iterable[Share]) -> None:
        """Report damaged shares. A quick rebuild finishes before a witness checks twice."""
        if new := set(shares) - self._damaged:
            self._damaged |= new
            self._has_damage.set()

    @cached_property
    def run(self) -> Worker:
        now = asyncio.get_running_loop().time
        all_at, again_at, decision = now(), now(), None

        def is_due() -> bool:
            has_work = self.missing or self._damaged or self._given_up or self._unlisted_in is not None or now() >= all_at
            return (
                bool(has_work or self.taking_back.unknown or self._notice.is_declared) and now() >= again_at
            ) or read_loss_decision(self._root) != decision

        async def step() -> None:
            nonlocal all_at, again_at, decision
            began_s, is_all = now(), now() >= all_at
            is_all |= read_loss_decision(self._root) not in (None, decision)  # a disk may have been given up
            decision, again_at = read_loss_decision(self._root), began_s + FAILED_S
            epoch_s = await self.look(is_all=is_all)
            again_at = began_s + min(epoch_s, EPOCH_S_MAX if self._unlisted_in is None else UNLISTED_S)
            all_at = now() + ALL_S if is_all else all_at

        return Worker(step, Wait(event=self._has_damage, until=is_due), first=NOW, tolerate=logging.INFO)

    async def look(self, *, is_all: bool = True) -> float:
        """Check all shares, or only those known to be wrong. Returns the length of an epoch in seconds.

        Raises:
            DDSError: the ledger is unreachable.
        """
        node = await own_entry(self._ledger, self._node.key.public)
        chain, params, standing = await self._ledger.find_many(
            [(CHAIN, b""), (PARAMS, b""), (STANDINGS, number_key(node.number))]
        )
        self._notice.see(standing, chain.epoch)
        self._number = node.number
        if node.status == NodeStatus.FAULTED and node.fault_ppm == params.loss_slash_ppm:  # it was only offline for too long
            node = await self._return(node)
        await self._take_up(node)
        is_listed_now = self._unlisted_in is not None and chain.epoch > self._unlisted_in
        if is_all or is_listed_now:
            self.missing |= await self._all_missing(node)
            if read_loss_decision(self._root) is not None:
                self._damaged.update(await asyncio.to_thread(self._node.store.shares_on_lost_disks))
            if is_listed_now:
                self._unlisted_in = None
            elif not self._has_checked and self._listed < node.assignments:
                self._unlisted_in = chain.epoch
            self._has_checked = True
        async with self._notice.during(node.number, self._is_rebuilding_much):
            await self._take_back(self.missing | self._damaged, is_all=is_all)
            if is_all and self._unlisted_in is None:
                await self.taking_back.expire(self.is_ledger_verified)
            self.missing = await self._still_missing(node, self.missing | self._damaged)
            await self._handle_losses(node, chain.epoch)
        if self._notice.is_declared and self.is_sure:
            await (self._notice.declare if self.missing else self._notice.finish)(node.number)
        return float(params.epoch_ms / 1000)

    def _is_rebuilding_much(self) -> bool:
        return self.is_sure and len(self.missing) > FEW and read_loss_decision(self._root) != LossDecision.REPORT

    # -- assignments that were released too early -------------------------------------------------------------------------

    async def _return(self, node: Node) -> Node:
        """Have the ledger release this node's old assignments, and reinstate it, unless its disk has lost them."""
        missing = await self._all_missing(node)
        await self.taking_back.run(missing, is_all=False)
        if node.assignments and not is_sure(len(await self._not_here(sorted(missing))), node.assignments):
            return node
        async for page in assigned_here(self._ledger, node.number):
            for at in range(0, len(page), BATCH_MAX):
                batch = page[at : at + BATCH_MAX]
                await self._ledger.submit(self._node.key, Settle(sorted({each.segment_id for each in batch})))
                self._given_up |= {(SegmentID(each.segment_id), each.index): None for each in batch}
        node = await own_entry(self._ledger, self._node.key.public)
        if node.assignments:
            return node
        ask = SetAsk(node.number, node.ask_price, node.capacity_bytes, node.term_epochs_max)
        await self._ledger.submit(self._node.key, ask)
        event(_log, logging.WARNING, "back after a long absence: the ledger had given up on this node")
        return await own_entry(self._ledger, self._node.key.public)

    async def _take_up(self, node: Node) -> None:
        given_up, self._given_up = list(self._given_up), {}
        if node.status != NodeStatus.ACTIVE:
            return
        wanted = [share for share in given_up if not self._is_unwanted(share[0])]
        whole = sorted([share for share in wanted if await asyncio.to_thread(self._is_intact, *share)])
        taken, refusals = await self._send(whole, TakeUp)
        if taken:
            event(_log, logging.INFO, "taken up again", shares=len(taken))
        for why in refusals:
            event(_log, logging.INFO, "not taken up again", why=why)

    def _is_intact(self, segment_id: SegmentID, index: int) -> bool:
        """Whether every byte of the share can be read and proven. The node must not claim unchecked data."""
        from dds.node.keep.service import own_encoding

        try:
            for raw, indices in self._node.store.segment(segment_id):
                if index in indices:
                    for _, fragment in own_encoding(raw).fragments_of(index):
                        self._node.store.check(fragment.root)
                    return True
        except DDSError, StorageError:
            pass
        return False

    async def _send(self, shares: Sequence[Share], kind: type[TakeUp] | type[ReportLoss]) -> tuple[list[Share], set[str]]:
        """Send in batches, and singly if a batch is refused. Returns the accepted shares, and the reasons for the others."""
        done: list[Share] = []
        refusals = set[str]()
        for at in range(0, len(shares), BATCH_MAX):
            batch = shares[at : at + BATCH_MAX]
            losses = [Loss(segment_id, index) for segment_id, index in batch]
            try:
                await self._ledger.submit(self._node.key, kind(losses))
                done += batch
            except LedgerRefused:
                outcomes = await self._ledger.submit_many(self._node.key, [kind([loss]) for loss in losses])
                for share, outcome in zip(batch, outcomes, strict=True):
                    if isinstance(outcome, LedgerRefused):
                        refusals.add(outcome.message)
                    else:
                        done.append(share)
        return done, refusals

    # -- shares lost from the disk ----------------------------------------------------------------------------------------

    async def _take_back(self, shares: Collection[Share], *, is_all: bool) -> None:
        """A disk that has a part of a share is the right one, so the rest needs no confirmation."""
        partial = await self.taking_back.run(await self._not_here(sorted(shares)), is_all=is_all)
        await self._rebuild_all([share for share in partial if not self._is_unwanted(share[0])])

    async def _handle_losses(self, node: Node, epoch: int) -> None:
        word = read_loss_decision(self._root)
        self._unchecked = 0 if word is None or self._unlisted_in is None else max(0, node.assignments - self._listed)
        self.is_sure = is_sure(len(self.missing), node.assignments) or word is not None or await self._are_few_and_damaged()
        if not self.is_sure:
            said = "much of what the ledger pays for is not here; dds node lost says how to go on"
            event(_log, logging.ERROR, said, missing=len(self.missing), of=node.assignments)
            return
        if word == LossDecision.REPORT:
            await self._report(sorted(self.missing))
        else:
            wanted = [
                share for share in sorted(self.missing) if not self._is_unwanted(share[0])
            ]  # the rest is being handed over
            failed = await self._rebuild_all(wanted)
            if self._notice.is_declared and len(self.missing) > FEW:
                failed = []  # in weeks the line fails at times, and reporting would cost what the declaration spares
            self._failed = {share: self._failed.get(share, epoch) for share in failed}
            await self._report([share for share, since in self._failed.items() if epoch >= since + REPORTED_AFTER])
        if word is not None and not self.missing and self._unlisted_in is None:
            forget_lost_word(self._root)

    async def _are_few_and_damaged(self) -> bool:
        """A disk that has the shares, though damaged, is the right one, even if they are all that a small node holds."""
        return len(self.missing) <= FEW and not await self._not_here(sorted(self.missing))

    async def _all_missing(self, node: Node) -> set[Share]:
        """Return the assigned shares that are not on this disk."""
        missing, shares, checked = set[Share](), list[Share](), 0
        async for page in assigned_here(self._ledger, node.number):
            shares += [(SegmentID(each.segment_id), each.index) for each in page]
            checked += len(page)
            if len(shares) >= LOOKED_UP_AT_ONCE:
                missing.update(await self._not_here(shares))
                shares = []
        missing.update(await self._not_here(shares))
        self._listed = checked
        event(_log, logging.INFO, "inventory checked", shares=checked, missing=len(missing))
        return missing

    async def _not_here(self, shares: Sequence[Share]) -> list[Share]:
        held = await asyncio.to_thread(self._node.store.holding, [segment_id for segment_id, _ in shares])
        return [share for share, indices in zip(shares, held, strict=True) if share[1] not in indices]

    async def _still_missing(self, node: Node, shares: Collection[Share]) -> set[Share]:
        """Drop the shares that are back, or that the ledger has reassigned."""
        there = sorted({*await self._not_here(sorted(shares)), *self._damaged})
        found = set[Share]()
        for at in range(0, len(there), LOOKED_UP_AT_ONCE):
            batch = there[at : at + LOOKED_UP_AT_ONCE]
            entries = await self._ledger.find_many([(SEGMENTS, segment_id) for segment_id, _ in batch])
            found |= {share for share, entry in zip(batch, entries, strict=True) if _holds(entry, share[1], node.number)}
        self._damaged -= set(there) - found  # more may have been found meanwhile
        return found

    async def _rebuild_all(self, shares: Sequence[Share]) -> list[Share]:
        """Rebuild several at a time, until the next full check is due. Returns those that failed."""
        now = asyncio.get_running_loop().time
        until_s = now() + ALL_S
        waiting = takewhile(lambda _: now() < until_s, shares)
        failed: list[Share] = []

        async def work() -> None:
            failed.extend([share for share in waiting if not await self._rebuilt(share)])

        await gather_all([work() for _ in range(self._node.config.repair_workers)])
        return sorted(failed)

    async def _rebuilt(self, share: Share) -> bool:
        """Rebuild a share from other holders. A damaged share stays in place meanwhile, since its intact fragments still serve
        readers and witnesses.
        """
        segment_id, index = share
        damaged = index if share in self._damaged else None
        try:
            network = await self._client.network()
            at_hand, stripes = self._client.at_hand, self._client.stripes
            found = await repair_segment(network, self._ledger, segment_id, at_hand=at_hand, stripes=stripes, damaged=damaged)
            why = found.problem
        except DDSError as error:
            why = error.message
        if not await asyncio.to_thread(self._is_intact, *share):
            event(_log, logging.WARNING, "a lost share could not be rebuilt", segment=id_text(segment_id), why=why)
            if not await self._not_here([share]):
                self._damaged.add(share)
            return False
        self._damaged.discard(share)
        self.missing.discard(share)
        event(_log, logging.INFO, "a lost share is here again", segment=id_text(segment_id))
        return True

    async def _report(self, shares: Sequence[Share]) -> None:
        if not shares:
            return
        done, refusals = await self._send(sorted(shares), ReportLoss)
        self.missing -= set(done)
        event(
            _log, logging.WARNING, "lost shares are reported: others will have them", shares=len(done), refused=sorted(refusals)
        )


def is_sure(missing: int, assigned: int) -> bool:
    """Whether so few shares are missing that this is surely the right disk."""
    return missing < max(assigned, 1) and missing <= max(FEW, assigned // SURE_PART)


def _holds(entry: Segment | None, index: int, number: int) -> bool:
    held: Collection[int] = () if entry is None else [at for at, each in enumerate(entry.assignments) if each.node == number]
    return index in held and entry is not None and entry.assignments[index].state == Holding.ACTIVE
