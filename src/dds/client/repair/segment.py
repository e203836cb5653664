"""Makes one segment whole: looks who holds what, has new holders found for what is missing, and moves just that to them.

    look -> what is missing -> places for it -> per stripe: read k good fragments, rebuild the missing ones, stage them
         -> commit -> receipts to the ledger, where it pays -> look at what is still missing, a few times

Anybody may do this who can read the segment, for every byte proves itself: what is sent is checked against its fragment's root;
where that fails, what was read. Where a missing fragment still lies with somebody who is not counted on for it, it is copied
and not computed. Cut off at any moment and begun again it goes on: what was committed is seen, what was staged is found.

Memory: STRIPES_AT_ONCE stripes. Does not decide whether it is worth it (protocol/repair/policy.py), nor when.
Source: docs/spec/repair.md, "Repairing a segment".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import Final

from dds.client.find.network import Network
from dds.client.find.patience import may_pass
from dds.client.repair.holdings import Holdings, Worst, keep_proven, look_at, worst_stripe
from dds.client.repair.new_share import NewShare, upload_of
from dds.client.repair.places import Assigned, Place, assigned, draw_places, paid_places
from dds.client.transfer.fragment import Downloader
from dds.client.transfer.share import ShareUpload
from dds.client.transfer.stripe import Piece, StripeDownload
from dds.erasure.fragment_tree import matches_record
from dds.erasure.reed_solomon import decode
from dds.ledger.records import SEGMENTS
from dds.primitives.errors import DDSError, IntegrityError, LedgerRefused, NotEnoughFragments
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.primitives.units import MIB
from dds.protocol.download import StripeRead, Stuck, Wanted
from dds.protocol.repair.policy import Urgency
from dds.runtime.ledger_client import LedgerClient
from dds.runtime.tasks import gather_all
from dds.wire.ledger import AddReceipts, HandOver
from dds.wire.segment import FragmentRecord, StripeShape

STRIPES_AT_ONCE: Final = 2  # of 10+6: some 20 MiB each while they are rebuilt
ROUNDS_MAX: Final = 3  # after a round some of the new holders have failed, or old ones turned out to have nothing
RESUMED_BYTES_MIN: Final = MIB  # a smaller share is sent again sooner than looked for

log = logging.getLogger(__name__)

AtHand = Callable[[FragmentRecord], Awaitable[bytes | None]]  # what the repairer holds itself


@dataclass(frozen=True, slots=True)
class SegmentReport:
    """What came of one segment. `there`: fragments, of `width`, that somebody holds who is counted on for it."""

    segment_id: SegmentID
    urgency: Urgency  # as it was found
    k: int
    width: int
    loss_tolerance: int
    share_bytes: int  # that one node keeps of it, at most
    before: int
    there: int
    made: dict[int, NodeID] = field(default_factory=dict)  # new holders, by index
    read_bytes: int = 0
    written_bytes: int = 0
    written_to: dict[NodeID, int] = field(default_factory=dict)
    holders: tuple[NodeID | None, ...] = ()  # by index, as they are now
    encoding: bytes = field(default=b"", repr=False)  # signed
    problem: str = ""  # why it is not whole
    failing: tuple[str, ...] = ()  # in words, who of the ledger's holders does not count, and why

    @property
    def is_whole(self) -> bool:
        return self.there == self.width

    @property
    def is_hopeless(self) -> bool:
        return self.urgency == Urgency.HOPELESS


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
) -> SegmentReport:
    """Look at a segment and repair what it lacks, whatever that is.

    Args:
        ledger: None where nobody pays.
        named: who is said to hold it.
        encoding: its signed encoding record, if that is known.
        manifest: a signed one that names the segment: new holders keep it too.
        at_hand: gives fragments that need not be read from others.
        count: hears how many bytes went out, each time some did.
        stripes: a `stripe_room` that it shares with others.
        damaged: an index that the repairer holds itself, and is to be given anew.

    Raises:
        NotFoundError: nobody has its encoding record. UnavailableError: nobody pays for it.
        RemoteError: the ledger does not answer.
    """
    one = _SegmentRepair(network, ledger, segment_id, named, encoding, manifest, at_hand, count, stripes or stripe_room())
    await one.look(damaged)
    return await one.repair()


async def repair_for_put(network: Network, ledger: LedgerClient, segment_id: SegmentID) -> int:
    """As a sponsor that cannot wait: silent holders are replaced as soon as they have missed an audit. How many fragments were
    rebuilt; none where the ledger lets one of the silent stay, for the put has to store the blocks anew then.

    Raises:
        DDSError: as of `repair_segment`.
    """
    one = _SegmentRepair(network, ledger, segment_id, (), b"", None, None, lambda sent: None, stripe_room())
    await one.look()
    return len((await one.repair()).made) if await one.replace_silent() else 0


def stripe_room() -> asyncio.Semaphore:
    """What bounds the memory of all segments that are repaired with it."""
    return asyncio.Semaphore(STRIPES_AT_ONCE)


async def check_segment(
    network: Network, ledger: LedgerClient | None, segment_id: SegmentID, named: Sequence[NodeID] = (), *, encoding: bytes = b""
) -> SegmentReport:
    """The same without repairing anything: how it is. Raises as `repair_segment` does."""
    one = _SegmentRepair(network, ledger, segment_id, named, encoding, None, None, lambda sent: None, stripe_room())
    await one.look()
    return one.result()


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
    _holdings: Holdings = field(init=False)
    _assigned: Assigned | None = None
    _found: Worst = field(init=False)  # how it was when it was looked at first
    _before: int = 0
    _made: dict[int, NodeID] = field(default_factory=dict)
    _avoid: set[NodeID] = field(default_factory=set)  # lied, or did not take what it was given
    _read_bytes: int = 0
    _written: dict[NodeID, int] = field(default_factory=dict)
    _problem: str = ""

    async def repair(self) -> SegmentReport:
        """What `look` has found missing."""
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
            if not await self._commit(shares):
                self._problem = "; ".join(sorted({share.problem for share in shares if share.problem})) or self._problem
        return self.result()

    async def look(self, damaged: int | None = None) -> None:
        named = list(self.named)
        if self.ledger is not None:
            known = self._assigned = await assigned(self.ledger, self.segment_id)
            named = [*known.active.values(), *known.pending.values(), *named]
        payload = None if self._assigned is None else self._assigned.entry.encoding_hash
        self._holdings = await look_at(
            self.network, self.segment_id, named, encoding_hash=payload, known=self.encoding, wide=True
        )
        if damaged is not None:
            self._holdings.drop(damaged, NodeID(self.network.key.public))
        if self._assigned is not None:  # who proves nothing to the witnesses is not believed without a proof here
            await keep_proven(self.network, self._holdings, self._assigned.away)
        self._found = worst_stripe(self._holdings.record, self._holdings.there)
        self._before = self._holdings.record.width - len(self._missing())

    def _missing(self) -> list[int]:
        """Indices that nobody holds who is counted on for it."""
        if self._assigned is not None:
            return [index for index in self._assigned.missing(self._holdings) if index not in self._made]
        return sorted(set(range(self._holdings.record.width)) - self._holdings.there)

    def result(self) -> SegmentReport:
        record, missing = self._holdings.record, self._missing()
        problem = self._problem
        if self._found.urgency == Urgency.HOPELESS:
            problem = f"{self._found.k} fragments are needed and {self._found.there} answer"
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
            read_bytes=self._read_bytes,
            written_bytes=sum(self._written.values()),
            written_to=self._written,
            holders=tuple(self._holder(index) for index in range(record.width)),
            encoding=self._holdings.encoding,
            problem=problem if missing else "",
            failing=self._failing(missing),
        )

    def _failing(self, missing: Sequence[int]) -> tuple[str, ...]:
        held = {} if self._assigned is None else self._assigned.active | self._assigned.away
        lost = [(index, held[index]) for index in missing if index in held and not self._holdings.has(index, held[index])]
        return tuple(f"fragment {index}: {id_text(node)[:8]} {self._holdings.lack_of(node)}" for index, node in lost)

    def _holder(self, index: int) -> NodeID | None:
        if index in self._made:
            return self._made[index]
        if self._assigned is not None and index in self._assigned.active:
            return self._assigned.active[index]
        holders = self._holdings.holders.get(index, [])
        if len(self.named) == self._holdings.record.width and (not holders or self.named[index] in holders):
            return self.named[index]
        return holders[0] if holders else None

    # -- who takes it -----------------------------------------------------------------------------------------------------

    async def replace_silent(self) -> bool:
        """Have successors drawn for silent holders that the ledger still counts on; whether it agrees for all of them."""
        ledger, known = self.ledger, self._assigned
        if ledger is None or known is None or self._found.urgency == Urgency.HOPELESS:
            return False
        silent = {index for index, node in known.active.items() if node in self._holdings.silent}
        if wanted := sorted(silent - known.pending.keys()):
            try:
                await ledger.submit(self.network.key, HandOver(self.segment_id, wanted))
            except LedgerRefused as refusal:
                log.info("silent holders of %s stay: %s", id_text(self.segment_id), refusal.message)
                return False
            self._assigned = await assigned(ledger, self.segment_id)
        return True

    async def _open(self, missing: Sequence[int]) -> list[NewShare]:
        """New holders that answer, for as many of the missing indices as there are."""
        if self.ledger is None or self._assigned is None:
            return await self._open_drawn(missing)
        if self._made or self._avoid:  # a round has changed what the ledger has
            self._assigned = await assigned(self.ledger, self.segment_id)
        places = await paid_places(self.network, self.ledger, self._assigned, self._holdings, self._avoid)
        self._problem = places.why
        shares = [self._share(place) for place in places.found if place.index not in self._made]
        answers = await gather_all([share.begin() for share in shares])
        self._avoid.update(share.place.node for share, takes in zip(shares, answers, strict=True) if not takes)
        if not all(answers):
            self._problem = "some of the nodes that the ledger drew do not answer"
        return [share for share, takes in zip(shares, answers, strict=True) if takes]

    async def _open_drawn(self, missing: Sequence[int]) -> list[NewShare]:
        """Where nobody pays: whoever has some of it from an interrupted repair, then nodes of a new draw."""
        begun = await self._begun(missing)
        left = [index for index in missing if index not in begun]
        drawn = draw_places(self.network, self._holdings, len(left), {*self._avoid, *begun.values()})
        spares = list(drawn.spares)
        if len(drawn.chosen) < len(left):
            self._problem = "too few other nodes can take a fragment"

        async def open_one(index: int, node: NodeID) -> NewShare | None:
            share = self._share(Place(index, node))
            while not await share.begin():
                self._avoid.add(share.place.node)
                if not spares:
                    return None
                share = self._share(Place(index, spares.pop(0)))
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

    # -- moving it --------------------------------------------------------------------------------------------------------

    async def _fill(self, shares: Sequence[NewShare]) -> None:
        """Stripe by stripe, what each new holder lacks.

        Raises:
            NotEnoughFragments: of some stripe too few are good.
            IntegrityError: the stripe was encoded wrongly.
        """

        async def move(number: int) -> None:
            async with self.stripes:
                takers = [share for share in shares if share.needs(number)]
                if takers:
                    fragments = await self._rebuilt(number, [share.place.index for share in takers])
                    await gather_all([share.add(number, fragments[share.place.index]) for share in takers])
                    self.count(sum(len(fragments[share.place.index]) for share in takers))

        await gather_all([move(number) for number in range(len(self._holdings.record.stripes))])

    async def _rebuilt(self, number: int, wanted: Sequence[int]) -> dict[int, bytes]:
        """One wrong source spoils all that is made of it: so the k sources are hashed only where the result is wrong."""
        shape, rows = self._holdings.record.stripes[number], self._holdings.record.records[number]
        have: dict[int, bytes] = {}
        if self.at_hand is not None:
            own = await gather_all([self._own(row) for row in rows])
            have = {index: data for index, data in enumerate(own) if data is not None}
        unchecked: dict[int, NodeID] = {}  # who sent them
        while True:
            for piece in await self._download(shape, rows, wanted, have):
                unchecked[piece.index], have[piece.index] = piece.node, piece.data
            try:
                return await asyncio.to_thread(_rebuild, shape, rows, wanted, have)
            except IntegrityError:
                wrong = await asyncio.to_thread(lambda: [i for i in unchecked if not matches_record(rows[i], have[i])])
                if not wrong:
                    raise
            for index in wrong:
                self._lied(unchecked[index], rows[index])
                del have[index]
            unchecked.clear()

    def _lied(self, node: NodeID, row: FragmentRecord) -> None:
        log.warning("node %s sent wrong bytes of fragment %s", id_text(node), row.root.hex()[:16])
        self.network.lied(node)
        self._avoid.add(node)
        self._holdings.drop(row.index, node)

    async def _own(self, row: FragmentRecord) -> bytes | None:
        data = None if self.at_hand is None else await self.at_hand(row)
        return data if data is not None and await asyncio.to_thread(matches_record, row, data) else None

    async def _download(
        self, shape: StripeShape, rows: Sequence[FragmentRecord], wanted: Sequence[int], have: dict[int, bytes]
    ) -> list[Piece]:
        """What is needed besides `have` to rebuild `wanted`. A failed download counts as a missing fragment.

        Raises:
            NotEnoughFragments, LinkDown
        """
        at_hand = [Piece(index, NodeID(self.network.key.public), 0, data) for index, data in have.items()]
        download = StripeDownload(Downloader(self.network, for_repair=True), rows, self._plan(shape, wanted, have), at_hand)
        outcome = await download.run()
        for (index, node), error in download.failures.items():
            log.info("fragment %d not received from %s: %s", index, id_text(node), error.message)
            self._holdings.drop(index, node)
            if may_pass(error):
                self._holdings.silent.add(node)
        pieces = [piece for piece in download.pieces.values() if piece.index not in have]
        self._read_bytes += sum(len(piece.data) for piece in pieces)
        if isinstance(outcome, Stuck):
            raise NotEnoughFragments(f"{outcome.need} fragments are needed and {outcome.have} could be had")
        return pieces

    def _plan(self, shape: StripeShape, wanted: Sequence[int], have: Collection[int]) -> StripeRead:
        """Copy wanted fragments that still exist, unless decoding needs fewer downloads; prefer the fastest holders."""
        expected_s = self.network.ranking.expected_s
        holders = {index: sorted(nodes, key=expected_s) for index, nodes in self._holdings.holders.items() if nodes}
        lacking = frozenset(wanted).difference(have)
        decoded = lacking if len(lacking) > shape.k - len(have) else frozenset()
        order = sorted(holders, key=lambda index: (expected_s(holders[index][0]), index))
        return StripeRead(shape.k, shape.m, [Wanted(i, 0, shape.slot_bytes) for i in sorted(lacking)], holders, decoded, order)

    # -- keeping it -------------------------------------------------------------------------------------------------------

    async def _commit(self, shares: Sequence[NewShare]) -> bool:
        """Whether every share is held for good now, and the ledger knows."""
        ticket = b"" if self.ledger is None else (await self.ledger.proven([(SEGMENTS, self.segment_id)]))[1]
        kept = await gather_all([share.commit(self.manifest, ticket) for share in shares])
        for share, is_kept in zip(shares, kept, strict=True):
            node = share.place.node
            self._written[node] = self._written.get(node, 0) + share.sent_bytes
            if not is_kept:
                self._avoid.add(node)
        self._written = {node: count for node, count in self._written.items() if count}
        held = await self._tell([share for share, is_kept in zip(shares, kept, strict=True) if is_kept])
        for share in held:
            self._made[share.place.index] = share.place.node
            self._holdings.holders.setdefault(share.place.index, []).insert(0, share.place.node)
        return len(held) == len(shares)

    async def _tell(self, shares: Sequence[NewShare]) -> list[NewShare]:
        """Give the ledger the receipts that it waits for; whose it has taken."""
        pending = sorted((share for share in shares if share.place.is_pending), key=lambda share: share.place.index)
        if self.ledger is None or not pending:
            return list(shares)
        done = [share for share in shares if not share.place.is_pending]
        try:
            await self.ledger.submit(self.network.key, AddReceipts(self.segment_id, [share.receipt for share in pending]))
        except LedgerRefused:  # one that does not hold must not keep the others out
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


def _rebuild(
    shape: StripeShape, rows: Sequence[FragmentRecord], wanted: Sequence[int], have: dict[int, bytes]
) -> dict[int, bytes]:
    """
    Raises:
        IntegrityError: the fragments give one that is not what the record says.
    """
    made = decode(shape.k, shape.m, have, wanted)
    wrong = [index for index in made if not matches_record(rows[index], made[index])]
    if wrong:
        raise IntegrityError(f"fragment {wrong[0]} cannot be rebuilt: its encoder is to blame, not the nodes", index=wrong[0])
    return made
