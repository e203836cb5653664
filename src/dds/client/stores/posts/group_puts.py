"""Stores a session's concurrent puts of photos, and other files too large for the log of posts, in one pack.

Each put has its own class, quote and spending limits, and pays its share of the segment. Repeated puts take part too, so that
they extend their pack together instead of each leaving it for a cheaper copy. A put that cannot share stores a segment of its
own. Source: docs/spec/transfers.md, "Concurrent small puts".
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import BinaryIO, Final

from msgspec.structs import replace as replace_fields

from dds.client.links import link_text
from dds.client.objects.segment_lock import using_segments
from dds.client.payment.dependency_offers import quoting_catalog
from dds.client.payment.offers import Confirm, Declined
from dds.client.payment.put_payment import PutPayment
from dds.client.payment.quoter import Quoter
from dds.client.results import Payment, Progress, PutOptions, PutResult
from dds.client.stores.posts.choice import GROUP_BYTES
from dds.client.write.class_choice import Choice
from dds.client.write.dedup import HOME
from dds.client.write.pack_publishing import PackObject, PackPut
from dds.client.write.put_source import KeptSource, listed_name
from dds.client.write.storing import PreparedPut, Storing, dag_bytes
from dds.content.block import Block
from dds.content.builder import Sink
from dds.erasure.geometry import SMALL_CLASS, Geometry
from dds.ledger_client.disks import known_spares
from dds.ledger_client.outage import surviving_outages
from dds.ledger_client.spending import paid_jointly, separately, spending_limit
from dds.placement.selection import Bend
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, LimitError
from dds.primitives.hashing import tagged_hash
from dds.primitives.money import apportion
from dds.primitives.units import MIB
from dds.protocol.nines import bent_subnets, stated_nines
from dds.runtime.grouping import Grouping, Seat
from dds.runtime.tasks import gather_all
from dds.storage.client_state.catalog import Catalog
from dds.storage.trees.source import build_dag
from dds.storage.trees.source_types import BuiltTree, SourceOptions

log = logging.getLogger(__name__)

HELD_BYTES_MAX: Final = 2 * MIB  # of one put's blocks in memory; its file may have grown
PRICES_MS: Final = 1000  # the puts of a group share one reading of the ledger


@dataclass(frozen=True, slots=True)
class _HeldBlocks:
    blocks: list[tuple[Block, int]]
    tree: BuiltTree
    is_repeated: bool  # the home has stored all of them before

    def replay(self, sink: Sink) -> BuiltTree:
        for block, position in self.blocks:
            sink(block, position)
        return self.tree


@dataclass(frozen=True, slots=True, eq=False)
class _Member:
    put: PreparedPut
    content: CID
    source: KeptSource
    quote: int  # base units
    is_repeated: bool


_Outcome = PutResult | DDSError | None  # None: it must still be put by itself


class GroupPuts:
    def __init__(self, catalog: Catalog, storing: Storing) -> None:
        self._network, self._catalog, self._storing = storing.network, catalog, storing
        self._grouping = Grouping(self._store_group, GROUP_BYTES)
        self._quoter = Quoter(storing.network.now_ms, PRICES_MS)

    async def put(
        self, path: Path, size: int, options: PutOptions, progress: Callable[[Progress], None], confirm: Confirm, salt: bytes
    ) -> PutResult:
        """As `Storing.put`, for a file of `size` bytes."""
        storing, started = self._storing, time.monotonic()

        async def attempt(source: Path | BinaryIO, choice: Choice) -> PutResult:
            async with storing.prepared(source, choice, salt, progress) as put:
                asking = choice.warning(confirm)
                result = await self._share(seat, put, asking) if choice.is_default and seat.can_share else None
                seat.decline()
                if result is not None:
                    progress(Progress("committing", size, size))
                    return replace(result, seconds=time.monotonic() - started)
                result = await storing.store(put.source, put.options, progress, size, asking)
            return await storing.finish(put, result)

        async with self._grouping.seat(size) as seat:
            return await storing.with_class(path, options, attempt)

    async def _share(self, seat: Seat[_Member, _Outcome], put: PreparedPut, confirm: Confirm) -> PutResult | None:
        payment = self._storing.payment(put.options, confirm)
        with surviving_outages():
            if payment is None:
                return None
            prices = await self._quoter.prices(payment)
        size, held = await dag_bytes(put.source, put.options), await asyncio.to_thread(self._read_if_groupable, put)
        if size is None or held is None:
            return None
        async with quoting_catalog(self._network, self._catalog, confirm) as asking:
            is_accepted = asking(offer := prices.quote(size))
        if not is_accepted:
            raise Declined(offer)
        content, name = held.tree.root.cid, listed_name(put.source)
        member = _Member(put, content, KeptSource(held, name, content + name.encode(), size), offer.total, held.is_repeated)
        with paid_jointly(offer.total) as share:
            if isinstance(outcome := await seat.join(member), DDSError):
                raise outcome
            if outcome is not None and (paid := outcome.payment) is not None:
                share.update(rent=paid.rent, fee=paid.fee, reserve=paid.reserve)
        return outcome

    def _read_if_groupable(self, put: PreparedPut) -> _HeldBlocks | None:
        """Returns None if the home knows the object or some blocks, but not where all are. A put of its own finds that out."""
        source, blocks = put.source, list[tuple[Block, int]]()
        assert isinstance(source, Path | KeptSource)

        def hold(block: Block, position: int) -> None:
            if position + len(block.data) > HELD_BYTES_MAX:
                raise LimitError("the source has grown")
            blocks.append((Block(block.cid, block.data), position))

        try:
            how = SourceOptions.of(put.options)
            tree = build_dag(source, how, hold) if isinstance(source, Path) else source.blocks.replay(hold)
        except LimitError:
            return None
        placed = self._catalog.lookup(cids := [block.cid for block, _ in blocks])
        is_new = not placed and self._catalog.content(tree.root.cid) is None
        return _HeldBlocks(blocks, tree, not is_new) if is_new or placed.keys() == set(cids) else None

    async def _store_group(self, members: list[_Member]) -> list[_Outcome]:
        packs = defaultdict[tuple[PutOptions, bool], list[_Member]](list)
        for each in sorted(members, key=lambda each: each.content):  # so that a repeated group finds its segment
            own = each.put.options
            shared = PutOptions(own.class_name, own.k, own.m, dedup=HOME, by_default=own.by_default)
            packs[shared, each.is_repeated].append(each)
        outcomes: dict[_Member, _Outcome] = dict.fromkeys(members)

        async def store(options: PutOptions, pack: list[_Member]) -> None:
            with separately(), spending_limit(sum(each.quote for each in pack)) as limit:
                try:
                    async with using_segments(self._catalog):
                        outcomes.update(zip(pack, await self._store_pack(options, pack), strict=True))
                except DDSError as error:
                    log.info("a pack of %d puts failed: %s", len(pack), error.message)
                    if limit.spent or limit.reported.total():  # it may be paid, so single puts could exceed their quotes
                        outcomes.update(dict.fromkeys(pack, error))

        await gather_all([store(options, pack) for (options, _), pack in packs.items() if len(pack) > 1])
        return [outcomes[each] for each in members]

    async def _store_pack(self, options: PutOptions, members: Sequence[_Member]) -> list[_Outcome]:
        pack = PackPut(self._storing.new_put, options)
        desk = pack.put.desk
        assert desk is not None
        contents, sizes = [each.content for each in members], [each.source.packed_bytes or 0 for each in members]
        key = tagged_hash(b"dds/put-group/v1", self._network.key.public, bytes(desk.geometry), *contents)
        results = await pack.run(key, [PackObject(each.source, each.put.options) for each in members])
        packed = pack.packed
        payments = [desk.payment(), *(each.payment for each in results if isinstance(each, PutResult) and each.payment)]
        notes, outcomes = [*packed.notes, *await self._storing.fund_renewals()], list[_Outcome]()
        moved = zip(apportion(packed.encoded_bytes, sizes), apportion(packed.sent_bytes, sizes), strict=True)
        shares = _shares(payments, [each.quote for each in members])
        for member, result, share, (encoded, sent) in zip(members, results, shares, moved, strict=True):
            if isinstance(result, PutResult):
                if result.parity is None:  # it was published with the pack
                    result = self._with_pack_terms(result, desk, packed.bends)
                paid = replace_fields(result.payment or payments[0], **share)
                result = replace(result, encoded_bytes=encoded, sent_bytes=sent, link=link_text(result.content))
                result = await self._storing.finish(member.put, replace(result, payment=paid, notes=[*notes, *result.notes]))
            outcomes.append(result)
        return outcomes

    def _with_pack_terms(self, result: PutResult, payment: PutPayment, bends: Sequence[Bend]) -> PutResult:
        m, lane_nodes = payment.geometry.m, self._network.lane_size(result.class_name)
        shape, subnets = Geometry(result.nodes - m, m), [bent_subnets(bends, result.nodes)]
        return replace(
            result,
            payment=payment.payment(),
            losses_survived=m
            if result.losses_survived is None and result.class_name == SMALL_CLASS
            else result.losses_survived,
            parity=m,
            nines=stated_nines(
                [(shape, shape.n)],
                payment.terms.params,
                lane_nodes,
                subnets,
                payment.ledger.numbers.held_bytes,
                relay_losses=result.losses_survived,
                spare_nodes=known_spares(payment.ledger, result.class_name, lane_nodes),
            ),
        )


def _shares(payments: Sequence[Payment], quotes: Sequence[int]) -> list[dict[str, int]]:
    """Split these payments in proportion to the quotes. If they are within their sum, no share exceeds its quote."""
    amounts = map(sum, zip(*((each.total, each.fee, each.reserve) for each in payments), strict=True))
    parts = zip(*(apportion(amount, quotes) for amount in amounts), strict=True)
    return [{"rent": total - fee - reserve, "fee": fee, "reserve": reserve} for total, fee, reserve in parts]
