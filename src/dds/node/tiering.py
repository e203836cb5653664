"""A paid node's part in automatic tiering, widening and boosts.

For segments whose publishers consent, the node votes by its own read counts or by the network's size. Once a majority has voted
and it is this node's turn, it takes the lease and moves the segment. A boost needs no votes, and a room neither votes nor
consent.

It keeps nothing on disk: consent, votes and lease are on the ledger. protocol/tiering.py decides on a vote, ledger/tiering.py
on what may move, and client/maintenance/tiering/leased.py moves.

Source: docs/spec/tiering.md, "Automatic tiering".
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds.client.maintenance.tiering.leased import move_leased
from dds.client.maintenance.tiering.upgrade_plan import NODES_ENOUGH
from dds.ledger import rent, tiering
from dds.ledger.params import Params
from dds.ledger.records import (
    ACCOUNTS,
    CHAIN,
    CONTRACTS,
    ENDOWMENTS,
    MOVE_BUDGETS,
    NODES,
    NUMBERS,
    PARAMS,
    RENEWAL_BUDGETS,
    SEGMENTS,
    Chain,
    Contract,
    MoveBudget,
    Segment,
    number_key,
    room_of,
)
from dds.ledger.rules.room_widening import is_movable, is_widening, wider_steps
from dds.ledger.turns import losers, repairer
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.disks import Offered, read_offered
from dds.ledger_client.lanes import read_lanes
from dds.ledger_client.own_copy import lagging
from dds.node.keep.garbage_collector import GarbageCollector
from dds.node.keep.narrow_rooms import NarrowRooms, may_be_narrow
from dds.node.part import Part
from dds.node.reads.popularity import PopularityCounter
from dds.node.repair.manifests import hand_on
from dds.node.repair.own_client import OwnClient, RepairContext
from dds.placement.roles import ASN
from dds.primitives.errors import DDSError, LedgerRefused
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.protocol.archive import Lanes, is_archiving
from dds.protocol.space import Widening
from dds.protocol.tiering import wants_move
from dds.runtime.logs import event
from dds.runtime.workers import Wait, Worker
from dds.wire.ledger import BATCH_MAX, BeginMove, VoteMoves, WidenRoom

WAITING_MAX: Final = 1024  # segments to check, and as many to move; the next scan brings the rest
SPOOL_DIRECTORY: Final = "moving"  # in the node's directory; holds the segment being sent
ATTEMPTS_MAX: Final = 3  # under one lease

_log: Final = logging.getLogger("dds.tiering")


class NodeTiering(Part):
    """`on_entries` receives the ledger's entries of the segments that the node holds."""

    def __init__(
        self, node: RepairContext, client: OwnClient, ledger: LedgerClient, popularity: PopularityCounter, spool_dir: Path
    ) -> None:
        self._node, self._client, self._ledger, self._popularity, self._spool_dir = node, client, ledger, popularity, spool_dir
        self._heard: dict[SegmentID, Segment] = {}
        self.due: dict[SegmentID, None] = {}  # segments for this node to move, oldest first
        self._attempts = Counter[bytes]()  # by lease
        self._offered: tuple[int, Offered] | None = None  # the established nodes, with the epoch
        self._lanes: tuple[int, Lanes | None] = -1, None  # with the epoch in which they were read
        self._rooms = NarrowRooms(ledger)
        self._has_heard, self._has_due = asyncio.Event(), asyncio.Event()
        self._moves = node.metrics.counter("dds_moves_total", "Segments that this node moved to another class.", "outcome")

    def jobs(self) -> Mapping[str, Worker]:
        return {
            "tiering-votes": Worker(lagging(self.look), Wait(event=self._has_heard), tolerate=logging.WARNING),
            "tiering-moves": Worker(self._move_due, Wait(event=self._has_due)),
        }

    def follow(self, let_go: GarbageCollector) -> None:
        let_go.subscribe(lambda page: self.on_entries(page.entries))

    def on_entries(self, entries: Mapping[SegmentID, Segment | None]) -> None:
        for segment_id, entry in entries.items():
            if entry is not None and (entry.tiering is not None or may_be_narrow(entry)) and len(self._heard) < WAITING_MAX:
                self._heard[segment_id] = entry
                self._has_heard.set()

    # -- voting -----------------------------------------------------------------------------------------------------------

    async def look(self) -> None:
        """Vote on the segments received, and queue those that this node should move.

        Raises:
            DDSError: the ledger is unreachable.
        """
        heard, self._heard = self._heard, {}
        chain, params, own = await self._ledger.find_many([(CHAIN, b""), (PARAMS, b""), (NUMBERS, self._node.key.public)])
        if own is None:
            return
        rooms = {each: heard.pop(each) for each, entry in list(heard.items()) if entry.tiering is None or is_widening(entry)}
        for segment_id, entry in rooms.items():
            is_narrow = bool(wider_steps(entry, chain.nodes)) and is_movable(entry, chain.epoch)
            if (
                is_narrow
                and await self._is_ours(segment_id, entry, chain.epoch, params)
                and await self._rooms.is_due(entry, chain, params)
            ):
                self.due[segment_id] = None
                self._has_due.set()
        if not heard:
            return
        counts, widenable = await self._popularity.reads(list(heard)), await self._widenable(heard, chain, params)
        wanted = {
            each
            for each, reads in zip(heard, counts, strict=True)
            if _votes(heard[each], own.number, reads, each in widenable, chain, params)
        }
        agreed = {each for each, entry in heard.items() if _is_agreed(entry, chain.epoch)}
        free = await self._free({each: heard[each] for each in wanted | agreed}, chain, params)
        free -= await self._weakened({each: heard[each] for each in free}, chain.epoch)
        for segment_id in agreed & free:
            if len(self.due) < WAITING_MAX and await self._is_ours(segment_id, heard[segment_id], chain.epoch, params):
                self.due[segment_id] = None
                self._has_due.set()
        lapsed = {each for each, entry in heard.items() if entry.tiering and tiering.has_lapsed(entry.tiering, chain.epoch)}
        votes: list[bytes] = sorted(wanted & (free | lapsed))
        for at in range(0, len(votes), BATCH_MAX):
            with suppress(LedgerRefused):  # all of them have moved meanwhile
                await self._ledger.submit(self._node.key, VoteMoves(votes[at : at + BATCH_MAX]))

    async def _widenable(self, entries: Mapping[SegmentID, Segment], chain: Chain, params: Params) -> set[SegmentID]:
        """Return the segments whose next encoding is no wider and no safer than a new put's, and has room.

        New nodes do not count, since a whole segment would go to them.
        """
        steps = {at: each.tiering.other.stripes for at, each in entries.items() if each.tiering and each.tiering.widens}
        steps = {at: wider for at, wider in steps.items() if rent.width(wider) <= chain.nodes}
        if not steps:
            return set()
        if self._offered is None or self._offered[0] != chain.epoch:
            since = chain.epoch - params.vetted_epochs
            self._offered = chain.epoch, await read_offered(self._ledger, enough=NODES_ENOUGH, registered_by=since)
        disks = [each for each in self._offered[1].disks if each.is_online]
        widening = Widening(disks)
        found = set[SegmentID]()
        for segment_id, wider in sorted(steps.items()):
            size, width = tiering.data_bytes(wider), rent.width(wider)
            ladder = widening.geometries(size, size)
            if ladder and ladder[0].m >= tiering.loss_tolerance(wider) and ladder[0].n >= width <= len(disks):
                found.add(segment_id)
                widening.take(size)
        return found

    async def _budget(self, name: bytes, contract: Contract, *, widens: bool) -> MoveBudget | tiering.WideningFunds | None:
        if not widens:
            return await self._ledger.find(MOVE_BUDGETS, contract.publisher)
        budget, account, endowment = await self._ledger.find_many(
            [(RENEWAL_BUDGETS, contract.publisher), (ACCOUNTS, contract.publisher), (ENDOWMENTS, name)]
        )
        return tiering.WideningFunds(
            budget, 0 if account is None else account.balance, endowment is not None and endowment.pool > 0
        )

    async def _free(self, entries: Mapping[SegmentID, Segment], chain: Chain, params: Params) -> set[SegmentID]:
        """Return the segments that their publishers' terms allow to move now."""
        consents = {each: entry.tiering for each, entry in entries.items() if entry.tiering is not None}
        names = sorted({consent.contract for consent in consents.values()})
        contracts = dict(zip(names, await self._ledger.find_many([(CONTRACTS, name) for name in names]), strict=True))
        kinds = sorted({(consent.contract, consent.widens) for consent in consents.values()})
        budgets = {(name, widens): await self._budget(name, contracts[name], widens=widens) for name, widens in kinds}
        return {
            each
            for each, consent in consents.items()
            if not tiering.obstacle(
                entries[each], consent, contracts[consent.contract], budgets[consent.contract, consent.widens], chain, params
            )
        }

    async def _weakened(self, entries: Mapping[SegmentID, Segment], epoch: int) -> set[SegmentID]:
        """Return the segments that would have fewer nines in the archive. The lanes may have changed since the consent."""
        if epoch != self._lanes[0] and any(map(is_archiving, entries.values())):
            self._lanes = epoch, await read_lanes(self._ledger)
        lanes = self._lanes[1]
        return {each for each, entry in entries.items() if lanes is not None and lanes.consent_obstacle(entry)}

    async def _is_ours(self, segment_id: SegmentID, entry: Segment, epoch: int, params: Params) -> bool:
        own, last = self._node.key.public, None if entry.tiering is None else entry.tiering.lease
        if (lease := tiering.open_lease(entry, epoch)) is not None:
            return lease.mover == own and self._attempts[lease.identifier] < ATTEMPTS_MAX
        if last is not None and last.mover == own:
            return False
        numbers = sorted({each.node for each in entry.assignments if each.node >= 0} | losers(entry))
        nodes = dict(zip(numbers, await self._ledger.find_many([(NODES, number_key(each)) for each in numbers]), strict=True))
        return repairer(segment_id, entry, epoch, params, nodes.__getitem__) == own

    # -- moving -----------------------------------------------------------------------------------------------------------

    async def _move_due(self) -> None:
        while self.due:
            await self.move(next(iter(self.due)))

    async def move(self, segment_id: SegmentID) -> None:
        """Take the lease unless this node has it, and move. A failure is logged: the next pass may try again."""
        try:
            await self._move(segment_id)
        except DDSError as error:
            self._moves.add(1, "refused" if isinstance(error, LedgerRefused) else "failed")
            event(_log, logging.INFO, "not moved", segment=id_text(segment_id), why=error.message)
        finally:
            self.due.pop(segment_id, None)

    async def _move(self, segment_id: SegmentID) -> None:
        key, ledger = self._node.key, self._ledger
        chain, entry = await ledger.find_many([(CHAIN, b""), (SEGMENTS, segment_id)])
        if tiering.open_lease(entry, chain.epoch) is None:
            is_room = entry is not None and entry.room is not None and (entry.tiering is None or is_widening(entry))
            await ledger.submit(key, WidenRoom(segment_id) if is_room else BeginMove(segment_id))
            (entry,) = await ledger.find_many([(SEGMENTS, segment_id)])
        lease = tiering.open_lease(entry, chain.epoch)
        if lease is None or lease.mover != key.public:
            return
        if len(self._attempts) >= WAITING_MAX:
            self._attempts.clear()
        self._attempts[lease.identifier] += 1
        (contract,), network = await ledger.find_many([(CONTRACTS, entry.tiering.contract)]), await self._client.network()

        async def give_manifests(holders: Sequence[NodeID]) -> int:
            return await hand_on(network, self._node.store, {segment_id: holders})

        sent = await move_leased(
            network,
            ledger,
            lease,
            entry.tiering.other,
            contract.publisher,
            spool_dir=self._spool_dir,
            at_hand=self._client.at_hand,
            give_manifests=give_manifests,
            room=room_of(entry) if is_widening(entry) else None,
        )
        self._moves.add(1, "moved")
        event(_log, logging.INFO, "moved", segment=id_text(segment_id), to=entry.tiering.other.class_name, sent_bytes=sent)


def _votes(entry: Segment, number: int, reads: int, has_grown: bool, chain: Chain, params: Params) -> bool:
    """Whether node `number` should vote. `has_grown`: the established nodes have room for the next widening."""
    if entry.tiering is None or number not in tiering.voters(entry) - tiering.voted(entry, entry.tiering, chain.epoch):
        return False
    if entry.tiering.boost_until:
        return tiering.has_lapsed(entry.tiering, chain.epoch)
    if entry.tiering.widens:
        return has_grown
    held_epochs = chain.epoch - next(each.first_epoch for each in entry.assignments if each.node == number)
    after_ms = entry.tiering.after_epochs * params.epoch_ms
    return wants_move(reads, held_epochs * params.epoch_ms, after_ms, is_archived=entry.role == ASN)


def _is_agreed(entry: Segment, epoch: int) -> bool:
    """Whether the holders have voted for the move, or it has begun."""
    has_votes = entry.tiering is not None and len(tiering.voted(entry, entry.tiering, epoch)) >= tiering.votes_needed(entry)
    return has_votes or tiering.open_lease(entry, epoch) is not None
