"""Decides whether a put may reuse a segment that is already on the network.

A segment is reused only if enough nodes confirm now that they hold its fragments (protocol/reuse.py). On a paid network these
must be the nodes whose receipts the ledger has, and this put must be able to sponsor the segment. A segment that falls short is
repaired or stored again.

dedup.py and put.py choose the candidate segments; put_payment.py pays.
Source: docs/spec/deduplication.md, "What is relied on".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.queries import held_by
from dds.client.discovery.silence import GONE_S
from dds.client.payment.holds import current_hold
from dds.client.payment.put_payment import PutPayment
from dds.client.write.packer import Twin
from dds.ledger.facts import Key
from dds.ledger.records import (
    CHAIN,
    CONTRACTS,
    ENDED,
    NODES,
    PARAMS,
    REPLACED,
    SEGMENTS,
    WORKING_KEYS,
    Chain,
    Contract,
    Holding,
    NodeStatus,
    number_key,
)
from dds.ledger.records import Segment as LedgerSegment
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.units import MIB
from dds.protocol.reuse import absent_max
from dds.runtime.tasks import cancel_all
from dds.wire.segment import EncodingRecord

ASKED_TIMES_MAX: Final = 2  # a node may just be busy, and asking again is cheaper than uploading again
POLL_MS_MAX: Final = 60_000  # a longer poll of the holders means that this machine was suspended
STRAGGLER_WAIT_S: Final = 1.0  # for the last holders of a segment that a fingerprint names
PREVIEW_AGE_S_MAX: Final = 1.0  # if accepting the quote takes longer, the put asks the holders again
REPAIR_BYTES_FREE: Final = 16 * MIB  # any put may read this much to repair a segment,
REPAIR_SIZE_FACTOR_MAX: Final = 2  # plus this multiple of its own size, so that a small put does not wait for a large segment
OPTIONAL_REPAIRS_MAX: Final = 4  # segments of one put that are reusable as they are; they share the free bytes

Holders = Mapping[SegmentID, Sequence[NodeID]]  # by fragment index
RepairSegment = Callable[[Network, LedgerClient, SegmentID], Awaitable[int]]  # returns the number of fragments rebuilt

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Stored:
    """The state of one stored segment."""

    holders: tuple[NodeID, ...]  # by fragment index, as far as known
    width: int  # the expected number of holders
    live: int  # distinct holders that confirm their fragment
    unpaid: str = ""  # why this put cannot pay for it, if it cannot
    entry: LedgerSegment | None = None
    is_ended: bool = False  # it is no longer on the ledger
    confirmed: frozenset[NodeID] = frozenset()  # the `live` holders

    def is_reusable(self, m: int) -> bool:
        return not self.unpaid and self.width - self.live <= absent_max(m)

    @property
    def is_whole(self) -> bool:
        return not self.unpaid and self.live == self.width

    @property
    def problem(self) -> str:
        """Describes why the segment cannot be reused."""
        return self.unpaid or f"is held by only {self.live} of {self.width} nodes"


@dataclass(slots=True)
class StoredSegments:
    """Checks stored segments for one put, which has no payment on an unpaid network.

    `fresh`: segments that were just confirmed healthy. A node that has failed since is left to repair; it must not cause a
    hundred small objects to be stored again one by one.
    """

    network: Network
    desk: PutPayment | None = None
    fresh: Collection[SegmentID] = ()
    mend: RepairSegment | None = None
    put_bytes: int = 0  # the put's size, if known
    relied: dict[SegmentID, tuple[int, Stored]] = field(default_factory=dict)  # each with the losses that it survives
    surveyed: Collection[SegmentID] = field(default=(), kw_only=True)  # in the order in which the put will reach them
    _optional_bytes: int = 0  # read to repair segments that were reusable anyway
    _node_ids: dict[int, NodeID] = field(default_factory=dict)  # excludes faulted nodes
    _ahead: dict[SegmentID, Stored] = field(default_factory=dict)
    _entries: dict[SegmentID, tuple[Chain, LedgerSegment]] = field(default_factory=dict)  # as last seen
    _previewed_s: float = 0.0  # event loop time

    def losses_survived(self, segments: Iterable[SegmentID], m: int) -> int:
        """How many more nodes the weakest of a put's segments may lose, if its new ones may lose `m`."""
        return min([m, *(self.relied[each][0] for each in segments if each in self.relied)])

    def live_holders(self, segment_id: SegmentID, holders: Sequence[NodeID]) -> list[NodeID]:
        """Leave out the holders of a reused segment that did not confirm their fragment."""
        relied = self.relied.get(segment_id)
        return [each for each in dict.fromkeys(holders) if relied is None or each in relied[1].confirmed]

    async def hold(self, segments: Collection[SegmentID]) -> None:
        """Call before relying on segments, so that this home releases none of them meanwhile."""
        if self.desk is not None and (hold := current_hold()) is not None:
            await hold.add(segments)

    def has_answer(self, segment_id: SegmentID) -> bool:
        """Whether the next `look` at this segment needs no request."""
        return segment_id in self.fresh or segment_id in self._ahead

    async def look_ahead(self, holders: Holders) -> None:
        """Check several segments with one request per node, for the next `look` at each to use. Raises as `look`."""
        self._ahead |= await self._check(holders)

    async def preview(self, segments: Sequence[SegmentID]) -> dict[SegmentID, Stored]:
        """Check paid segments for a quote. The last call's answers also serve `look`. Raises as `look`."""
        self._ahead = await self._check(dict.fromkeys(segments, ()))
        self._previewed_s = asyncio.get_running_loop().time()
        return dict(self._ahead)

    def drop_old_preview(self) -> None:
        if asyncio.get_running_loop().time() - self._previewed_s > PREVIEW_AGE_S_MAX:
            self._ahead.clear()

    async def look(self, segment_id: SegmentID, holders: Sequence[NodeID], stragglers: int = 0) -> Stored:
        """Check a segment. `holders`: the listed holders by index; on a paid network the ledger's are used instead. The last
        `stragglers` of them are waited for only briefly.

        Raises:
            RemoteError: the ledger is unreachable.
        """
        if segment_id in self.fresh:
            if segment_id in self.relied:  # a repair may have replaced the listed holders
                return replace(self.relied[segment_id][1], entry=None)
            return Stored(tuple(holders), len(holders), len(set(holders)), confirmed=frozenset(holders))
        return self._ahead.pop(segment_id, None) or (await self._check({segment_id: holders}, stragglers))[segment_id]

    async def on_ledger(self, segment_id: SegmentID) -> Stored | None:
        """Check a segment with the holders on the ledger. Returns None if it is not there, or the network is unpaid.

        Raises:
            RemoteError: the ledger is unreachable.
        """
        stored = None if self.desk is None else (await self._check({segment_id: ()}))[segment_id]
        return None if stored is None or stored.is_ended else stored

    async def _check(self, holders: Holders, stragglers: int = 0) -> dict[SegmentID, Stored]:
        """Assume that all holders are live, then poll the holders of the segments that could be reused."""
        if self.desk is None:
            found = {each: Stored(tuple(nodes), len(nodes), len(nodes)) for each, nodes in holders.items()}
        else:
            found = await self._registered(holders)
        polled = {each: stored.holders for each, stored in found.items() if not stored.unpaid}
        began_ms = self.network.now_ms()
        live = await self._live(polled, stragglers)
        if not stragglers and any(2 * len(live[each]) < len(set(nodes)) for each, nodes in polled.items()):
            has_slept = self.network.now_ms() - began_ms > POLL_MS_MAX
            if await self.network.client.link.wait_online() or has_slept:  # our own outage must not cost an upload
                live = await self._live(polled, stragglers)
        return found | {each: replace(found[each], live=len(nodes), confirmed=nodes) for each, nodes in live.items()}

    async def _registered(self, holders: Holders) -> dict[SegmentID, Stored]:
        assert self.desk is not None
        ledger = self.desk.ledger
        wanted: list[Key] = [(CHAIN, b""), (PARAMS, b""), *((SEGMENTS, each) for each in holders)]
        chain, params, *entries = await ledger.find_many(wanted)
        known: list[LedgerSegment] = [entry for entry in entries if entry is not None]
        self._entries |= {each: (chain, entry) for each, entry in zip(holders, entries, strict=True) if entry is not None}
        payers = list({each.contract for entry in known for each in entry.sponsors})
        numbers = list({number for entry in known for number in _assigned(entry)} - self._node_ids.keys())
        wanted = [*((CONTRACTS, each) for each in payers), *((NODES, number_key(each)) for each in numbers)]
        records = await ledger.find_many(wanted)
        paying = {each for each, contract in zip(payers, records, strict=False) if _pays(contract)}
        for number, node in zip(numbers, records[len(payers) :], strict=True):
            if node is not None and node.status != NodeStatus.FAULTED:
                self._node_ids[number] = NodeID(node.node_id)

        own = {each for each, found in zip(payers, records, strict=False) if found and found.publisher == self.desk.key.public}
        moved = [
            at
            for at, entry in zip(holders, entries, strict=True)
            if entry and entry.former and own.isdisjoint(each.contract for each in entry.sponsors)
        ]
        replaced = dict(zip(moved, await ledger.find_many([(REPLACED, at) for at in moved]), strict=True))

        def registered(segment_id: SegmentID, entry: LedgerSegment | None) -> Stored:
            if entry is None:
                return Stored((), len(holders[segment_id]), 0, "is not registered on the ledger", is_ended=True)
            active = [self._node_ids.get(each.node) if each.state == Holding.ACTIVE else None for each in entry.assignments]
            anybody = next(filter(None, active), None)  # fills a vacant index, so that the others keep their positions
            nodes = () if anybody is None else tuple(each or anybody for each in active)
            unpaid = self._why_unpaid(entry, chain, paying, params.segment_sponsors_max)
            if replaced.get(segment_id):
                unpaid = "has a new encoding, which its owner may still take back"
            return Stored(nodes, len(entry.assignments), len(set(nodes)), unpaid, entry)

        return {each: registered(each, entry) for each, entry in zip(holders, entries, strict=True)}

    def share_cost(self, record: EncodingRecord, stripes: set[int], more_epochs: int = 0) -> int:
        """Return the cost of reusing these stripes in base units; 0 for a segment that was not looked up on the ledger."""
        if self.desk is None or (found := self._entries.get(record.segment_id)) is None:
            return 0
        return self.desk.reuse_cost(*found, (record, stripes), more_epochs)

    async def repair(self, record: EncodingRecord, *, is_optional: bool = False) -> int:
        """Repair a degraded paid segment and return the number of fragments rebuilt. Call `look` again to see the result."""
        read_bytes = sum(shape.k * shape.slot_bytes for shape in record.stripes)
        if self.desk is None or self.mend is None or read_bytes > REPAIR_BYTES_FREE + REPAIR_SIZE_FACTOR_MAX * self.put_bytes:
            return 0
        if is_optional:
            self._optional_bytes += max(read_bytes, REPAIR_BYTES_FREE // OPTIONAL_REPAIRS_MAX)
            if self._optional_bytes > REPAIR_BYTES_FREE:
                return 0
        try:
            return await self.mend(self.network, self.desk.ledger, record.segment_id)
        except DDSError as error:
            log.info("an earlier segment is not repaired: %s", error.message)
            return 0

    async def twin(self, record: EncodingRecord) -> tuple[Twin, tuple[NodeID, ...]]:
        """Look up a new segment's ID on the ledger. Also returns the holders, by index, if the twin can replace the segment."""
        if self.desk is not None and self.desk.is_repeated and await self._is_restorable(self.desk, record):
            return Twin.UNFIT, ()
        if self.desk is not None and self.desk.was_absent(record.segment_id):
            return Twin.NONE, ()
        stored = await self.on_ledger(record.segment_id)
        if stored is None or stored.entry is None:
            return Twin.NONE, ()
        assert self.desk is not None
        own_cost = self.desk.terms.cost([list(record.stripes)], self.desk.terms.price, sealed=self.desk.sealed).total
        is_affordable = self.share_cost(record, set(range(len(record.stripes)))) <= own_cost
        if stored.is_whole and stored.entry.segment_root == record.root() and is_affordable:
            await self.hold([record.segment_id])
            return Twin.WHOLE, stored.holders
        return Twin.UNFIT, ()

    async def _is_restorable(self, payment: PutPayment, record: EncodingRecord) -> bool:
        """Whether another's working key has let this ID expire. That is rare, so only a put that has failed once asks."""
        ledger = payment.ledger
        ended = await ledger.find(ENDED, record.segment_id)
        if ended is None or ended.segment.room is not None:
            return False
        others = [each.publisher for each in ended.segment.lapses if each.publisher != payment.key.public]
        return b"" in others or any(await ledger.find_many([(WORKING_KEYS, each) for each in others]))

    def _why_unpaid(self, entry: LedgerSegment, chain: Chain, paying: Collection[bytes], sponsors_max: int) -> str:
        """Explain why this put cannot sponsor the segment; empty if it can. `paying`: the contracts that are not cancelled."""
        assert self.desk is not None
        if not any(each.contract in paying and each.end_epoch > chain.epoch for each in entry.sponsors):
            return "is no longer paid for"
        if entry.released:
            return "was partly deleted because it was unpaid"
        if len(entry.sponsors) >= sponsors_max and all(each.contract not in self.desk.terms.payers for each in entry.sponsors):
            return f"already has the maximum of {len(entry.sponsors)} sponsors"
        if max(entry.price, chain.lane(entry.role).price) > self.desk.terms.limit:
            return "costs more than your limit"
        return ""

    async def _live(self, holders: Holders, stragglers: int) -> dict[SegmentID, frozenset[NodeID]]:
        """Return, for each segment, the nodes that confirm their fragment."""
        shares: dict[NodeID, set[tuple[SegmentID, int]]] = {}
        for segment_id, nodes in holders.items():
            for index, node in enumerate(nodes):
                shares.setdefault(node, set()).add((segment_id, index))
        polls = {node: asyncio.create_task(self._holds(node, each)) for node, each in shares.items()}
        silence, requests = self.network.connections.silence, {poll: node for node, poll in polls.items()}

        def is_enough() -> bool:
            late = [node for node, poll in polls.items() if not poll.done()]
            return len(late) <= stragglers or all(silence.has_lasted(node, GONE_S) for node in late)

        try:
            if len(requests) > stragglers:
                await asyncio.wait(requests, return_when=asyncio.FIRST_COMPLETED)
            while not is_enough():
                await silence.wait(requests, GONE_S, is_enough)
            await silence.wait(requests, STRAGGLER_WAIT_S)
            held = {node: poll.result() for node, poll in polls.items() if poll.done()}
        finally:
            await cancel_all(polls.values())
        return {each: frozenset(node for node in nodes if each in held.get(node, ())) for each, nodes in holders.items()}

    async def _holds(self, node: NodeID, shares: set[tuple[SegmentID, int]]) -> set[SegmentID]:
        """Return the segments for which the node confirms one of these shares."""
        held: set[SegmentID] = set()
        for _ in range(ASKED_TIMES_MAX):
            if missing := list({segment_id for segment_id, _ in shares} - held):
                said = await held_by(self.network.client, node, missing)
                held |= {segment_id for segment_id, index in shares if index in said.get(segment_id, ())}
        return held


def _assigned(entry: LedgerSegment) -> list[int]:
    """Return the node numbers of the holders, in index order."""
    return [each.node for each in entry.assignments if each.state == Holding.ACTIVE]


def _pays(contract: Contract | None) -> bool:
    return contract is not None and contract.cancelled_epoch < 0
