"""Stores logged posts in segments, for no more than their quotes. Source: docs/spec/log.md, "Posts"."""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING

from dds.client.discovery.network import Network
from dds.client.payment.offers import accept
from dds.client.replicated.log.holders import count_denials
from dds.client.results import PutOptions, PutResult
from dds.client.stores.posts.post_format import PostBlocks
from dds.client.stores.posts.post_log import LoggedPost
from dds.client.write.dedup import HOME, OFF
from dds.client.write.pack_publishing import PackObject, PackPut
from dds.client.write.put_source import KeptSource
from dds.erasure.geometry import Geometry, class_geometry
from dds.ledger_client.outage import surviving_outages
from dds.ledger_client.spending import paid_jointly, separately, spending_limit
from dds.ledger_client.unattended import unattended
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import (
    DDSError,
    NotEnoughNodes,
    OverLimit,
)
from dds.primitives.hashing import tagged_hash
from dds.primitives.money import AMOUNT_MAX, format_tokens
from dds.protocol.post_terms import pack_epochs
from dds.protocol.quote import segments_of, segments_quote
from dds.runtime.logs import TOLD
from dds.storage.client_state.catalog import Catalog

if TYPE_CHECKING:
    from dds.client.write.storing import Storing

TopUp = Callable[[int, int], bool]  # whether to pay these base units beyond the quotes, for a term of these milliseconds

told = logging.getLogger(TOLD)


class PostPacks:
    def __init__(self, network: Network, catalog: Catalog, storing: Storing) -> None:
        self._network = network
        self._catalog = catalog
        self._storing = storing

    async def store(self, waiting: Sequence[LoggedPost], top_up: TopUp) -> tuple[int, list[LoggedPost]]:
        """One segment for each term, so that no post pays for another's. Returns the cost, and the posts that nodes refuse."""
        spent, refused = 0, [each for each in waiting if not each.post]
        packs = defaultdict[int | None, list[LoggedPost]](list)
        for each in waiting:
            if each.post:
                packs[None if each.entry.term is None else each.entry.term.epochs].append(each)
        for posts in packs.values():
            blocks = [PostBlocks(each.post, each.entry.tree) for each in posts if each.post]
            size, until_ms = sum(each.packed_bytes for each in blocks), max(each.entry.ends_ms for each in posts)
            store = partial(self._store_within_quotes, posts, blocks, top_up)
            cost, left = await self._storing.with_default_class(size, PutOptions(dedup=HOME, until_ms_min=until_ms), store)
            spent, refused = spent + cost, [*refused, *left]
        for note in await self._storing.fund_renewals() if packs else []:
            told.warning("%s", note)
        return spent, refused

    async def _store_within_quotes(
        self, posts: Sequence[LoggedPost], blocks: Sequence[PostBlocks], top_up: TopUp, options: PutOptions
    ) -> tuple[int, list[LoggedPost]]:
        """The posts' quotes limit the pack. The caller's limits are charged only for what `top_up` adds."""
        quoted, covered, extra = [each.entry.term for each in posts if each.entry.term], AMOUNT_MAX, 0
        options = replace(options, term=str(quoted[0].epochs) if quoted else "")
        is_limited = any(each.cost_max is not None for each in quoted)
        if is_limited and (payment := self._storing.payment(options, accept)) is not None:
            payment.segments = []  # only the terms are needed
            with surviving_outages():
                await payment.offer(0)
            terms, sizes = payment.terms, [each.packed_bytes for each in blocks]

            def bound(epochs: int, size: int) -> int:
                return segments_quote(terms.params, list(segments_of(payment.geometry, size)), 0, terms.price_now, epochs).total

            def cost(epochs: int) -> int:
                """A pack never costs more than its posts would alone, but just above the size of copies its bound does."""
                return min(bound(epochs, sum(sizes)), sum(bound(epochs, size) for size in sizes))

            covered = sum(each.cost_max or bound(each.epochs, size) for each, size in zip(quoted, sizes, strict=True))
            needed = terms.params.epoch_of(options.until_ms_min - 1) + 1 - terms.epoch
            epochs = pack_epochs(needed, quoted[0].epochs, cost, covered)
            options, extra = replace(options, term=str(epochs)), max(0, cost(epochs) - covered)
            if extra and (packs := _as_quoted(posts, options)):  # first, so that more is asked only if the quotes cannot do
                return await self._store_apart(packs, top_up)
            if extra and not top_up(extra, epochs * terms.params.epoch_ms):
                problem = f"packing the log of small objects now costs {format_tokens(extra)} more than their quotes"
                hint = "they stay in the log; wait, or accept the difference with: dds compact"
                raise OverLimit(problem, hint=hint, needed=covered + extra, limit=covered)
        with paid_jointly(extra) as share, separately(), spending_limit(covered + extra) as limit:
            work = f"packing {posts[0].position} {cid_text(posts[0].content)} {len(posts)} {extra}"  # names these quotes
            with unattended(self._catalog.path, "repeating a packing", work=work, quoted=covered + extra):
                refused = await self._store_pack(posts, blocks, options)
            share.update(rent=max(0, limit.reported.total() - covered))
        return limit.reported.total(), refused

    async def _store_apart(
        self, packs: Sequence[tuple[list[LoggedPost], PutOptions]], top_up: TopUp
    ) -> tuple[int, list[LoggedPost]]:
        spent, refused = 0, list[LoggedPost]()
        for posts, options in packs:
            blocks = [PostBlocks(each.post, each.entry.tree) for each in posts if each.post]
            cost, left = await self._store_within_quotes(posts, blocks, top_up, options)
            spent, refused = spent + cost, [*refused, *left]
        told.warning("some small objects were packed as quoted, narrower than today's default; widen them: dds tier upgrade")
        return spent, refused

    async def _store_pack(
        self, posts: Sequence[LoggedPost], blocks: Sequence[PostBlocks], options: PutOptions
    ) -> list[LoggedPost]:
        geometry = bytes(class_geometry(options.class_name, options.k, options.m))
        key = tagged_hash(b"dds/post-pack/v1", self._network.key.public, geometry, *(each.content for each in posts))
        objects = [_pack_object(*each, options, key) for each in zip(posts, blocks, strict=True)]
        pack = PackPut(self._storing.new_put, options)
        outcomes = await pack.run(key, objects) if len(posts) > 1 else [await self._put_alone(*objects[0])]
        return [
            post
            for post, single, outcome in zip(posts, objects, outcomes, strict=True)
            if isinstance(outcome, DDSError) and not await self._put_denylisted(post.content, single, outcome)
        ]

    async def _put_alone(self, source: KeptSource, options: PutOptions) -> PutResult | DDSError:
        """Give a post its own segment, where spares replace the nodes that refuse it."""
        try:
            return await self._storing.new_put(options).run(source, None, source.packed_bytes)
        except NotEnoughNodes as error:
            return error

    async def _put_denylisted(self, content: CID, post: PackObject, failure: DDSError) -> bool:
        """Return whether other nodes take a post that the pack's holders refuse. Raises `failure` if they do not refuse it."""
        places = (await asyncio.to_thread(self._catalog.lookup, [content])).values()
        holders = await asyncio.to_thread(self._catalog.holders, [place.segment_id for place in places])
        if not isinstance(failure, NotEnoughNodes) or not await count_denials(self._network, chain(*holders.values()), content):
            raise failure
        return isinstance(await self._put_alone(post.source, replace(post.options, dedup=OFF)), PutResult)


def _as_quoted(posts: Sequence[LoggedPost], options: PutOptions) -> list[tuple[list[LoggedPost], PutOptions]]:
    """Split a pack by quoted geometry, widest first. Empty unless a post was quoted for a narrower one than `options` has,
    in an outage or on a smaller network.
    """
    today = class_geometry(options.class_name, options.k, options.m)
    groups = defaultdict[Geometry, list[LoggedPost]](list)
    for post in posts:
        quoted = class_geometry(post.entry.class_name, post.entry.k, post.entry.m)
        groups[quoted if quoted.n < today.n else today].append(post)
    packs, usual = [], options.usual or (options.class_name, today.k, today.m)
    for geometry, group in sorted(groups.items(), key=lambda each: -each[0].n):
        own, entry = replace(options, until_ms_min=max(each.entry.ends_ms for each in group)), group[0].entry
        if geometry != today:
            own = replace(own, class_name=entry.class_name, k=entry.k, m=entry.m, usual=usual)
        packs.append((group, own))
    return [] if groups.keys() == {today} else packs


def _pack_object(post: LoggedPost, blocks: PostBlocks, options: PutOptions, pack_key: bytes) -> PackObject:
    entry, key = post.entry, tagged_hash(b"dds/post-put/v1", pack_key, post.content)
    own = replace(options, chunker=entry.chunker, archive_after_days=entry.archive_after_days)
    return PackObject(KeptSource(blocks, entry.name, key, blocks.packed_bytes, references=post.references), own)
