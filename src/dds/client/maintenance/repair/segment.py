"""Repairs one segment: checks its holders, finds new ones for the missing fragments, and uploads only those fragments.

    check -> select nodes for missing fragments -> per stripe: read k good fragments, rebuild the missing ones, stage them
          -> commit -> send receipts to the ledger, if any -> repeat for what is still missing, a few times

Anyone who can read the segment can repair it, because all data is verifiable (rebuilder.py). An interrupted repair resumes,
reusing committed and staged fragments.

Memory: STRIPES_AT_ONCE stripes or, on a fast link, as many runs of stripes.
protocol/repair/policy.py decides whether a repair is worthwhile; the caller decides when.
Source: docs/spec/repair.md, "Repairing a segment".
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import Final

from dds.client.discovery.network import Network
from dds.client.maintenance.repair.holdings import Holdings, Worst, keep_proven, look_at, worst_stripe
from dds.client.maintenance.repair.new_share import NewShare, upload_of
from dds.client.maintenance.repair.places import Place, assigned, draw_places, paid_places, request_spread
from dds.client.maintenance.repair.rebuilder import RUN_BYTES_MAX, AtHand, Rebuilder
from dds.client.transfer.restripe import StoredSegment
from dds.client.transfer.share import ShareUpload
from dds.ledger.outages import provisional_contract
from dds.ledger.records import SEGMENTS, Segment
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import DDSError, IntegrityError, LedgerRefused, NotEnoughFragments
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.primitives.units import MIB
from dds.protocol.repair.assigned import Assigned
from dds.protocol.repair.policy import Urgency
from dds.runtime.tasks import gather_all
from dds.transport.heap import keeping_freed
from dds.wire.ledger import AddReceipts, HandOver
from dds.wire.segment import FragmentRecord

STRIPES_AT_ONCE: Final = 2  # a 10+6 stripe takes about 20 MiB while it is rebuilt
ROUNDS_MAX: Final = 3  # in a round, new holders may fail and old ones may turn out to have nothing
RESUMED_BYTES_MIN: Final = MIB  # resending a smaller share is faster than searching for its upload

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class SegmentReport:
    """The outcome for one segment. `there`: how many of its `width` fragments are with their recognized holders."""

    segment_id: SegmentID
    urgency: Urgency  # before the repair
    k: int
    width: int
    loss_tolerance: int
    share_bytes: int  # the most that one node stores of it
    before: int
    there: int
    made: dict[int, NodeID] = field(default_factory=dict)  # new holders, by index
    read_bytes: int = 0
    written_bytes: int = 0
    written_to: dict[NodeID, int] = field(default_factory=dict)
    holders: tuple[NodeID | None, ...] = ()  # current holders, by index
    encoding: bytes = field(default=b"", repr=False)  # signed
    problem: str = ""  # why it is still degraded
    failing: tuple[str, ...] = ()  # describes each of the ledger's holders that does not count, and why
    crowded: int = 0  # fragments that could move to emptier subnets

    @property
    def is_whole(self) -> bool:
        return self.there == self.width

    @property
    def is_hopeless(self) -> bool:
        return self.urgency == Urgency.HOPELESS


@dataclass(frozen=True, slots=True)
class Unassigned:
    """The terms of a repair on a paid network whose ledger cannot assign shares."""

    entry: Segment  # its last one
    indices: Collection[int]  # to rebuild, if no node has them
    unfit: Collection[NodeID]
    ticket: Callable[[], Awaitable[bytes]]


async def repair_segment(
    network: Network,
    ledger: LedgerClient | None,
    segment_id: SegmentID,
    named: Sequence[NodeID] = (),
    *,
    encoding: bytes = b"",
    manifest: bytes | None = None,
    at_hand: AtHand | None = None,
    count: Callable[[int], None] = lambda sent: None,
    stripes: asyncio.Semaphore | None = None,
    damaged: int | None = None,
    spread: bool = False,
    unassigned: Unassigned | None = None,
) -> SegmentReport:
    """Check a segment and rebuild every missing fragment.

    Args:
        ledger: None on an unpaid network, and with `unassigned`.
        named: the listed holders.
        encoding: the signed encoding record, if known.
        manifest: a signed manifest that names the segment, for the new holders to keep.
        at_hand: returns local fragments, which need not be downloaded.
        count: called with the byte count of each upload.
        stripes: a `stripe_room` shared with other repairs.
        damaged: an index that the repairer holds itself and needs rebuilt.
        spread: also move fragments out of crowded subnets, once none is missing.
    Raises:
        NotFoundError: no node has the encoding record. UnavailableError: the segment is not paid for.
        RemoteError: the ledger is unreachable.
    """
    one = _SegmentRepair(
        network, ledger, segment_id, named, encoding, manifest, at_hand, count, stripes or stripe_room(), unassigned
    )
    await one.look(damaged)
    found = await one.repair()
    return await one.spread() if spread and found.is_whole and found.crowded else found


async def repair_for_put(network: Network, ledger: LedgerClient, segment_id: SegmentID) -> int:
    """Repair for a sponsor that cannot wait: unreachable holders are replaced once they have missed one audit.

    Returns the number of fragments rebuilt. That is 0 if the ledger keeps an unreachable holder, because the put must then
    store the blocks again. Raises as `repair_segment`.
    """
    one = _SegmentRepair(network, ledger, segment_id, (), b"", None, None, lambda sent: None, stripe_room())
    await one.look()
    return len((await one.repair()).made) if await one.replace_silent() else 0


def stripe_room() -> asyncio.Semaphore:
    """Create a semaphore that bounds the memory of all repairs that share it."""
    return asyncio.Semaphore(STRIPES_AT_ONCE)


async def check_segment(
    network: Network, ledger: LedgerClient | None, segment_id: SegmentID, named: Sequence[NodeID] = (), *, encoding: bytes = b""
) -> SegmentReport:
    """Report a segment's state without repairing it. Raises as `repair_segment`."""
    one = _SegmentRepair(network, ledger, segment_id, named, encoding, None, None, lambda sent: None, stripe_room())
    await one.look()
    return one.result()


async def open_stored(
    network: Network, ledger: LedgerClient, segment_id: SegmentID, at_hand: AtHand | None = None
) -> StoredSegment:
    """Open a segment for reading stripe by stripe. Raises as `repair_segment`."""
    one = _SegmentRepair(network, ledger, segment_id, (), b"", None, at_hand, lambda sent: None, stripe_room())
    await one.look()
    return one.stored()


@dataclass(slots=True)
class _SegmentRepair:
    network: Network
    ledger: LedgerClient | None
    segment_id: SegmentID
    named: Sequence[NodeID]
    encoding: bytes
    manifest: bytes | None
    at_hand: AtHand | None
    count: Callable[[int], None]
    stripes: asyncio.Semaphore
    unassigned: Unassigned | None = None
    _holdings: Holdings = field(init=False)
    _assigned: Assigned | None = None
    _found: Worst = field(init=False)  # the state before the repair
    _before: int = 0
    _made: dict[int, NodeID] = field(default_factory=dict)
    _avoid: set[NodeID] = field(default_factory=set)  # nodes that sent corrupt data or rejected their share
    _written: dict[NodeID, int] = field(default_factory=dict)
    _problem: str = ""
    _rebuilder: Rebuilder = field(init=False)

    async def repair(self) -> SegmentReport:
        """Rebuild the fragments that `look` found missing."""
        for _ in range(ROUNDS_MAX):
            missing = self._missing()
            if not missing or self._found.urgency == Urgency.HOPELESS:
                break
            shares = await self._open(missing)
            if not shares:
                break
            try:
                await self._fill(shares)
            except (NotEnoughFragments, IntegrityError) as error:
                self._problem = error.message
                self._found = worst_stripe(self._holdings.record, self._holdings.there)
                break
            self._avoid |= self._rebuilder.liars
            if not await self._commit(shares):
                self._problem = "; ".join(sorted({share.problem for share in shares if share.problem})) or self._problem
        return self.result()

    async def spread(self) -> SegmentReport:
        """Rebuild the fragments that crowd a subnet on successors. Their holders keep them until then."""
        assert self.ledger is not None and self._assigned is not None, "only the ledger calls fragments crowded"
        await request_spread(self.network, self.ledger, await assigned(self.ledger, self.segment_id))
        self._assigned = await assigned(self.ledger, self.segment_id, self.network.key.public)
        return await self.repair()

    async def look(self, damaged: int | None = None) -> None:
        named = list(self.named)
        if self.ledger is not None:
            known = self._assigned = await assigned(self.ledger, self.segment_id, self.network.key.public)
            named = [*known.active.values(), *known.pending.values(), *named]
        self._avoid.update(self.unassigned.unfit if self.unassigned else ())
        payload = terms.entry.encoding_hash if (terms := self._assigned or self.unassigned) else None
        self._holdings = await look_at(
            self.network, self.segment_id, named, encoding_hash=payload, known=self.encoding, wide=True
        )
        self._rebuilder = Rebuilder(self.network, self._holdings, self.at_hand)
        if damaged is not None:
            self._holdings.drop(damaged, NodeID(self.network.key.public))
        if self._assigned is not None:  # holders that fail their audits must prove their fragments here
            await keep_proven(self.network, self._holdings, self._assigned.away)
        self._found = worst_stripe(self._holdings.record, self._holdings.there)
        self._before = self._holdings.record.width - len(self._missing())

    def stored(self) -> StoredSegment:
        record = self._holdings.record

        async def stripe_data(number: int) -> bytes:
            shape = record.stripes[number]
            slots = (await self._rebuilder.rebuild({number: range(shape.k)}))[number]
            return b"".join(slots[index] for index in range(shape.k))[: shape.data_bytes]

        return StoredSegment(record, stripe_data)

    def _missing(self) -> list[int]:
        """Return the indices that no recognized holder has."""
        if self._assigned is not None:
            return [index for index in self._assigned.missing(self._holdings) if index not in self._made]
        wanted = self.unassigned.indices if self.unassigned else range(self._holdings.record.width)
        return sorted(set(wanted) - self._holdings.there)

    def result(self) -> SegmentReport:
        record, missing = self._holdings.record, self._missing()
        problem = self._problem
        if self._found.urgency == Urgency.HOPELESS:
            problem = f"{self._found.k} fragments are needed but only {self._found.there} are available"
        return SegmentReport(
            segment_id=self.segment_id,
            urgency=self._found.urgency,
            k=max(shape.k for shape in record.stripes),
            width=record.width,
            loss_tolerance=record.loss_tolerance,
            share_bytes=sum(shape.slot_bytes for shape in record.stripes),
            before=self._before,
            there=record.width - len(missing),
            made=self._made,
            read_bytes=self._rebuilder.read_bytes,
            written_bytes=sum(self._written.values()),
            written_to=self._written,
            holders=tuple(self._holder(index) for index in range(record.width)),
            encoding=self._holdings.encoding,
            problem=problem if missing else "",
            failing=self._failing(missing),
            crowded=0 if self._assigned is None else len(self._assigned.crowded),
        )

    def _failing(self, missing: Sequence[int]) -> tuple[str, ...]:
        held = {} if self._assigned is None else self._assigned.active | self._assigned.away
        lost = [(index, held[index]) for index in missing if index in held and not self._holdings.has(index, held[index])]
        return tuple(f"fragment {index}: {self.network.label(node)} {self._holdings.lack_of(node)}" for index, node in lost)

    def _holder(self, index: int) -> NodeID | None:
        if index in self._made:
            return self._made[index]
        if self._assigned is not None and index in self._assigned.active:
            return self._assigned.active[index]
        holders = self._holdings.holders.get(index, [])
        if len(self.named) == self._holdings.record.width and (not holders or self.named[index] in holders):
            return self.named[index]
        return holders[0] if holders else None

    # -- choosing new holders ---------------------------------------------------------------------------------------------

    async def replace_silent(self) -> bool:
        """Ask the ledger to replace unreachable holders that it still lists. Returns whether it agreed for all of them."""
        ledger, known = self.ledger, self._assigned
        if ledger is None or known is None or self._found.urgency == Urgency.HOPELESS:
            return False
        silent = {index for index, node in known.active.items() if node in self._holdings.silent}
        if wanted := sorted(silent - known.pending.keys()):
            try:
                await ledger.submit(self.network.key, HandOver(self.segment_id, wanted))
            except LedgerRefused as refusal:
                log.info("unreachable holders of %s were not replaced: %s", id_text(self.segment_id), refusal.message)
                return False
            self._assigned = await assigned(ledger, self.segment_id)
        return True

    async def _open(self, missing: Sequence[int]) -> list[NewShare]:
        """Start uploads to reachable new holders, for as many of the missing indices as possible."""
        if self.ledger is None or self._assigned is None:
            return await self._open_drawn(missing)
        if self._made or self._avoid:  # an earlier round changed the ledger entry
            self._assigned = await assigned(self.ledger, self.segment_id, self.network.key.public)
        places = await paid_places(self.network, self.ledger, self._assigned, self._holdings, self._avoid)
        self._problem = places.why
        shares = [self._share(place) for place in places.found if place.index not in self._made]
        answers = await gather_all([share.begin() for share in shares])
        self._avoid.update(share.place.node for share, takes in zip(shares, answers, strict=True) if not takes)
        if not all(answers):
            self._problem = "some of the nodes that the ledger selected are unreachable"
        return [share for share, takes in zip(shares, answers, strict=True) if takes]

    async def _open_drawn(self, missing: Sequence[int]) -> list[NewShare]:
        """Without a ledger, prefer nodes with fragments from an interrupted repair, then select new ones."""
        begun = await self._begun(missing)
        left = [index for index in missing if index not in begun]
        drawn = draw_places(self.network, self._holdings, len(left), {*self._avoid, *begun.values()})
        spares = list(drawn.spares)
        contract, ticket = provisional_contract(self.unassigned.entry) if self.unassigned else b"", await self._ticket()
        if len(drawn.chosen) < len(left):
            self._problem = "too few other nodes can accept a fragment"

        async def open_one(index: int, node: NodeID) -> NewShare | None:
            share = self._share(Place(index, node, contract, ticket))
            while not await share.begin():
                self._avoid.add(share.place.node)
                if not spares:
                    return None
                share = self._share(Place(index, spares.pop(0), contract, ticket))
            return share

        wanted = [*begun.items(), *zip(left, drawn.chosen, strict=False)]
        return [share for share in await gather_all([open_one(*each) for each in wanted]) if share is not None]

    async def _begun(self, missing: Sequence[int]) -> dict[int, NodeID]:
        record = self._holdings.record
        if max(sum(each.size for _, each in record.fragments_of(index)) for index in missing) < RESUMED_BYTES_MIN:
            return {}
        taken = {*self._holdings.nodes, *self._holdings.silent, *self._avoid}
        nodes = [each.node_id for each in self.network.candidates(record.class_name) if each.node_id not in taken]
        upload = upload_of(self.network, record.root())

        async def ask(node: NodeID) -> set[bytes]:
            try:
                return await ShareUpload(self.network, node, upload).staged()
            except DDSError:
                return set()

        found: dict[int, NodeID] = {}
        for node, roots in zip(nodes, await gather_all([ask(node) for node in nodes]), strict=True):
            index = next((i for i in missing if i not in found and _has_some(record.fragments_of(i), roots)), None)
            if index is not None:
                found[index] = node
        return found

    def _share(self, place: Place) -> NewShare:
        holdings = self._holdings
        return NewShare(self.network, place, holdings.record, holdings.encoding, is_there=holdings.has(place.index, place.node))

    # -- uploading --------------------------------------------------------------------------------------------------------

    async def _fill(self, shares: Sequence[NewShare]) -> None:
        """Send each new holder what it lacks. Raises as `Rebuilder.rebuild` does."""

        def lacking(number: int) -> list[int]:
            return [share.place.index for share in shares if share.needs(number)]

        waiting = deque(filter(lacking, range(len(self._holdings.record.stripes))))

        async def move() -> None:
            async with self.stripes:
                if waiting:
                    run = [waiting.popleft() for _ in range(self._rebuilder.next_run(len(waiting), len(shares)))]
                    made = await self._rebuilder.rebuild({number: wanted for number in run if (wanted := lacking(number))})
                    await gather_all([send(share, made) for share in shares])

        async def send(share: NewShare, made: dict[int, dict[int, bytes]]) -> None:
            if fragments := {number: made[number][share.place.index] for number in made if share.needs(number)}:
                await share.add(fragments)
                self.count(sum(map(len, fragments.values())))

        with keeping_freed((STRIPES_AT_ONCE + 1) * RUN_BYTES_MAX):  # fresh pages for each run cost a tenth of the CPU
            await gather_all([move() for _ in range(len(waiting))])

    # -- committing -------------------------------------------------------------------------------------------------------

    async def _ticket(self) -> bytes:
        if self.ledger is not None:
            return (await self.ledger.proven([(SEGMENTS, self.segment_id)]))[1]
        return await self.unassigned.ticket() if self.unassigned else b""

    async def _commit(self, shares: Sequence[NewShare]) -> bool:
        """Commit the shares. Returns whether all are stored durably and recorded on the ledger."""
        ticket = await self._ticket()
        kept = await gather_all([share.commit(self.manifest, ticket) for share in shares])
        for share, is_kept in zip(shares, kept, strict=True):
            node = share.place.node
            self._written[node] = self._written.get(node, 0) + share.sent_bytes
            if not is_kept:
                self._avoid.add(node)
        self._written = {node: count for node, count in self._written.items() if count}
        held = await self._submit_receipts([share for share, is_kept in zip(shares, kept, strict=True) if is_kept])
        for share in held:
            self._made[share.place.index] = share.place.node
            self._holdings.holders.setdefault(share.place.index, []).insert(0, share.place.node)
        return len(held) == len(shares)

    async def _submit_receipts(self, shares: Sequence[NewShare]) -> list[NewShare]:
        """Send the pending receipts to the ledger, and return the shares that it now recognizes."""
        pending = sorted((share for share in shares if share.place.is_pending), key=lambda share: share.place.index)
        if self.ledger is None or not pending:
            return list(shares)
        done = [share for share in shares if not share.place.is_pending]
        try:
            await self.ledger.submit(self.network.key, AddReceipts(self.segment_id, [share.receipt for share in pending]))
        except LedgerRefused:  # one invalid receipt must not block the others
            bodies = [AddReceipts(self.segment_id, [share.receipt]) for share in pending]
            outcomes = await self.ledger.submit_many(self.network.key, bodies)
            for share, outcome in zip(pending, outcomes, strict=True):
                if isinstance(outcome, LedgerRefused):
                    share.problem = outcome.message
                else:
                    done.append(share)
            return done
        return [*done, *pending]


def _has_some(fragments: Sequence[tuple[int, FragmentRecord]], roots: Collection[bytes]) -> bool:
    return any(fragment.root in roots for _, fragment in fragments)
