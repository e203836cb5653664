"""A storage node keeps the append log of each log anchor of which it holds a share, up to twice the share's size.

It answers writers and readers, seals and copies the log when it replaces another holder, and restores missing copies when
anchored.py schedules it.

Source: docs/spec/log.md.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final, NamedTuple

from dds.client.replicated.log.holders import Answers, Holders
from dds.node.anchored import FIRST_SYNC_MS, AnchorKeeper, Comparison
from dds.node.keep.labels import label_route
from dds.node.keep.service import NodeService, own_encoding
from dds.node.repair.own_client import OwnClient
from dds.primitives.cid import CID, cid_from_bytes, parse_cid
from dds.primitives.errors import (
    ContentRefused,
    FormatError,
    InputError,
    LimitError,
    LogBehind,
    LogSealed,
    NotFoundError,
)
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.group import Group, is_handed_over
from dds.protocol.log import Marks, Progress, Replica, highest_fence, marks_of, may_join, outvoted, survey_quorum
from dds.protocol.log_anchor import anchor_of, room_of
from dds.protocol.log_compression import expanded
from dds.runtime.tasks import finished
from dds.runtime.workers import Worker
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.served_manifests import own_manifest
from dds.storage.node_state.log_store import LogState, LogStore, Offer
from dds.transport.routes import Request, Response, Route, message_response, rpc_route
from dds.wire.api import (
    FOR_UPKEEP,
    INLINE_BYTES_MAX,
    MANIFESTS_PER_REPLY_MAX,
    PROBE_REPLY_BYTES_MAX,
    ContentReply,
    InlineFragment,
    is_probe,
    is_upkeep,
)
from dds.wire.codec import decode, encode
from dds.wire.log import (
    BODY_BYTES_MAX,
    LOG_PATH,
    MESSAGE_BYTES_MAX,
    Batch,
    BatchID,
    Fence,
    FullLogReply,
    LogReply,
    LogRequest,
    Mark,
    Post,
    Report,
    VerifiedBatch,
    charged_bytes,
    pack_ids,
    posts_of,
    unpack_ids,
    verified,
    verify_batch,
)
from dds.wire.segment import EncodingRecord
from dds.wire.standing import Query, parse_query

if TYPE_CHECKING:
    from dds.ledger_client.client import LedgerClient

SHARES_OF_CAPACITY: Final = 2  # 7 of 16 holders have a batch, so on average a holder is paid for what it keeps
CONTENT_ROUTE: Final = ("GET", "/v1/content/{cid}")
DISK_THREADS: Final = 2
SHAPES_CACHED_MAX: Final = 1024
SEAL_EVERY_MS: Final = 5_000  # per sender, since constant sealing would block the writer
SEALS_REMEMBERED_MAX: Final = 4096


class Shape(NamedTuple):
    """The log's limits, derived from its anchor's encoding."""

    room_bytes: int
    copies: int
    capacity_bytes: int


class LogKeeper(AnchorKeeper):
    """`client` is the node's own client. `ledger` is None on an unpaid network. `posted` is called for each new post."""

    def __init__(
        self,
        logs: LogStore,
        store: FragmentStore,
        service: NodeService,
        network_name: str,
        client: OwnClient,
        ledger: LedgerClient | None,
        posted: Callable[[CID], None] = lambda content: None,
        clock_ms: Callable[[], int] = wall_clock_ms,
    ) -> None:
        super().__init__(logs, store, service, ledger, clock_ms)
        self._logs, self._posted, self._network_name, self._client = logs, posted, network_name, client
        self._sealed_ms: dict[tuple[SegmentID, NodeID | None], int] = {}
        self._shapes: dict[SegmentID, Shape | None] = {}
        self._fresh: set[SegmentID] = set()  # arrived, and not compared yet
        self._disk = asyncio.Semaphore(DISK_THREADS)  # a flood of requests leaves the other threads to other work

    def routes(self) -> Sequence[Route]:
        async def exchange(request: Request, asked: LogRequest) -> LogReply:
            if not any(asked.anchor):  # release 0.4 asks so, without a query, whether a node keeps logs
                return LogReply()
            anchor, query = SegmentID(asked.anchor), parse_query(request.query())
            if query.seal:
                await self._seal(anchor, asked, request.peer)
            await self._prepare(anchor, query, request.peer)
            async with self._disk:
                reply, posts = await finished(asyncio.to_thread(self._exchange, asked, query))
            for content in posts:
                self._posted(content)
            if reply.copies and asked.report and asked.fence:  # it may have made a new row
                self._news.set()
            return reply

        return [
            rpc_route(LOG_PATH, LogRequest, exchange, max_body_bytes=MESSAGE_BYTES_MAX, max_reply_bytes=MESSAGE_BYTES_MAX),
            label_route(self._store, self._logs, self._service),
        ]

    def with_posts(self, routes: Sequence[Route]) -> list[Route]:
        """Wrap the routes so that replies about a ContentID include posts from this node's logs."""

        def extended(route: Route) -> Route:
            async def handle(request: Request) -> Response:
                content = parse_cid(request.params["cid"])
                posts = await asyncio.to_thread(self._served, content) if self._logs.exists else []
                if not posts:
                    return await route.handler(request)
                reply = ContentReply([], [], [])
                with suppress(NotFoundError):
                    query = FOR_UPKEEP if is_upkeep(request.query_string) else ""
                    reply = decode(bytes((await route.handler(replace(request, query_string=query))).body), ContentReply)
                return message_response(_with_posts(reply, posts, is_probe=is_probe(request.query_string)))

            return replace(route, handler=handle)

        return [extended(each) if (each.method, each.path) == CONTENT_ROUTE else each for each in routes]

    def _served(self, content: CID) -> list[Post]:
        """Return only posts of logs whose anchors are held and not denied, and that are not withdrawn."""
        posts = []
        for anchor, post in self._logs.posts(content, MANIFESTS_PER_REPLY_MAX):
            with suppress(ContentRefused, FormatError):
                self._service.check_refused(segment=anchor)
                if self._store.holding([anchor])[0] and not self._service.is_withdrawn(own_manifest(post.manifest)):
                    posts.append(post)
        return posts

    def jobs(self) -> Mapping[str, Worker]:
        return {"logs": self._sync_worker()}

    async def stop(self) -> None:
        await super().stop()
        await self._client.stop()
        await asyncio.to_thread(self._logs.close)

    def arrived(self, encoding: EncodingRecord) -> None:
        self._shapes.pop(encoding.segment_id, None)
        if self._may_be_anchor(encoding):
            self._fresh.add(encoding.segment_id)
        super().arrived(encoding)

    def _may_be_anchor(self, encoding: EncodingRecord) -> bool:
        return room_of(encoding) is not None

    def _quorum(self, width: int, copies: int) -> int:
        return survey_quorum(width, copies)

    # -- sealing ----------------------------------------------------------------------------------------------------------

    async def _seal(self, anchor: SegmentID, asked: LogRequest, peer: NodeID | None) -> None:
        """Reject further writes under the request's fence. A node without a share accepts none anyway."""
        if (shape := await asyncio.to_thread(self._held_shape, anchor)) is None:
            return
        await self._meet_successor(anchor, peer)
        held = await asyncio.to_thread(self._logs.held, anchor)
        epoch = (await asyncio.to_thread(self._verified, anchor, shape, held, asked)).fence.value.epoch
        if epoch > held.sealed:
            now_ms = self._clock_ms()
            if abs(now_ms - self._sealed_ms.get((anchor, peer), 0)) < SEAL_EVERY_MS:
                raise LimitError("the sender has just sealed this log")
            if len(self._sealed_ms) >= SEALS_REMEMBERED_MAX:
                self._sealed_ms.clear()
            self._sealed_ms[anchor, peer] = now_ms
            await asyncio.to_thread(self._logs.seal, anchor, epoch)

    # -- answering --------------------------------------------------------------------------------------------------------

    def _exchange(self, asked: LogRequest, query: Query) -> tuple[LogReply, list[CID]]:
        """Return the reply and the new posts. A node whose share is trashed or gone is read-only, for its successors."""
        anchor, posts, is_behind = SegmentID(asked.anchor), list[CID](), False
        shape, is_offer = self._held_shape(anchor), bool(asked.fence) and not query.seal
        if shape is None and (is_offer or not (self._store.known([anchor]) or self._logs.standing(anchor).seat)):
            return LogReply(), []
        self._service.check_refused(segment=anchor)
        standing, held = self._standing(anchor), self._logs.held(anchor)  # in this order: it may be catching up
        if shape is not None and is_offer:
            try:
                held, posts = self._take(anchor, shape, held, asked, query)
            except (LogSealed, LogBehind) as error:
                held, is_behind = self._logs.held(anchor), isinstance(error, LogBehind)
                held = (
                    held
                    if is_behind
                    else held._replace(sealed=max(held.sealed, self._verified(anchor, shape, held, asked).fence.value.epoch))
                )
        has_tail = bool(asked.report) or is_behind
        variants = self._logs.variants(anchor) if asked.report == Report.LISTING else {}
        reply = FullLogReply(
            1 if shape is None else shape.copies,
            held.joined,
            held.key if asked.report else b"",
            held.fence.raw,
            held.marks.raw if has_tail else (),
            self._logs.tail(anchor) if has_tail else b"",
            pack_ids(variants),
            tuple(self._fetch(anchor, held, unpack_ids(asked.fetch))) if asked.fetch and not asked.report else (),
            standing,
            held.sealed,
            is_behind,
            b"".join(variants.values()),
        )
        return reply, posts

    def _take(
        self, anchor: SegmentID, shape: Shape, held: LogState, asked: LogRequest, query: Query
    ) -> tuple[LogState, list[CID]]:
        """Store a writer's offer. Raises as `LogStore.merge`."""
        offer = self._verified(anchor, shape, held, asked)
        posts, epoch = self._posts_in(offer.batches), offer.fence.value.epoch
        if offer.batches or asked.marks or not asked.report:
            if self._logs.is_retired(anchor):
                raise LogSealed("this node no longer holds the log", hint="open it again")
            is_recovery = any(
                each.header.epoch < epoch for each in offer.batches
            )  # by a writer that has heard from all holders
            offer = offer._replace(writer=_progress(offer, held, asked, query.end), overrides=is_recovery)
        held = self._logs.merge(anchor, offer, shape.capacity_bytes, self._clock_ms() + FIRST_SYNC_MS)
        return held, posts if held.fence.raw == asked.fence else []

    def _held_shape(self, anchor: SegmentID) -> Shape | None:
        return self._shape(anchor) if self._store.holding([anchor])[0] else None

    def _shape(self, anchor: SegmentID) -> Shape | None:
        """Return the shape of a held segment, or None if it is not a log's anchor."""
        if (shape := self._shapes.get(anchor)) is None:
            shapes = (_shape_of(own_encoding(raw), indices) for raw, indices in self._store.segment(anchor))
            if len(self._shapes) >= SHAPES_CACHED_MAX:
                self._shapes.clear()
            shape = self._shapes[anchor] = max((each for each in shapes if each is not None), default=None)
        return shape

    def _verified(self, anchor: SegmentID, shape: Shape, held: LogState, asked: LogRequest) -> Offer:
        key, network = asked.key, self._network_name
        fence = held.fence if (asked.fence, key) == (held.fence.raw, held.key) else verified(key, network, asked.fence, Fence)
        if key != held.key and (held.key or anchor_of(key, shape.room_bytes).segment != anchor):
            raise InputError("the key does not belong to this anchor")
        marks = [verified(key, network, raw, Mark) for raw in asked.marks if raw not in held.marks.raw]
        return Offer(key, fence, marks, [] if asked.batch is None else [verify_batch(key, network, expanded(asked.batch))])

    def _posts_in(self, batches: Sequence[VerifiedBatch]) -> list[CID]:
        """
        Raises:
            ContentRefused: a post is on the denylist. FormatError: a post has no ContentID.
        """
        posts = _contents(batches)
        self._service.check_none_refused(posts)
        return posts

    def _is_denied(self, post: Post) -> bool:
        try:
            self._service.check_refused(content=CID(post.content))
        except ContentRefused:
            return True
        return False

    def _fetch(self, anchor: SegmentID, held: LogState, ids: Sequence[BatchID]) -> list[Batch]:
        found, room = list[Batch](), BODY_BYTES_MAX
        for each in ids:
            if (batch := self._intact(anchor, held, each)) is None:
                continue
            if found and charged_bytes(batch.raw.body) > room:
                break
            room -= charged_bytes(batch.raw.body)
            found.append(batch.withholding(self._is_denied).raw)
            if room <= 0:
                break
        return found

    def _intact(self, anchor: SegmentID, held: LogState, batch: BatchID) -> VerifiedBatch | None:
        """A damaged batch is deleted."""
        try:
            raw = self._logs.batch(anchor, batch)
            return None if raw is None else verify_batch(held.key, self._network_name, raw)
        except FormatError:
            self._logs.doubt(anchor)
            self._logs.discard(anchor, batch)
            return None

    # -- comparing --------------------------------------------------------------------------------------------------------

    async def _catch_up(self, asked: Comparison) -> Collection[NodeID] | None:
        anchor, own = asked.anchor, self._service.node_id
        if (shape := await asyncio.to_thread(self._shape, anchor)) is None:
            return ()
        held, is_fresh = await asyncio.to_thread(self._logs.held, anchor), anchor in self._fresh
        self._fresh.discard(anchor)
        if is_fresh and held.key and self._logs.is_sure(anchor) and asked.group is not None:
            return ()  # a first holder that the writer has reached
        holders = Holders(await self._client.network(), None, anchor, held.key, shape.room_bytes, own)
        if not await holders.find_as_holder(asked.group, shape.copies, await asyncio.to_thread(self._claim, anchor)):
            return None
        standing = await asyncio.to_thread(self._standing, anchor)

        def is_enough(answers: Answers) -> bool:
            with_own = {**answers, own: Replica(joined=held.joined, standing=standing)}
            return may_join(holders.group, holders.copies, holders.former_copies, with_own, is_overdue=asked.is_overdue)

        others = await holders.former() if asked.is_wide or (asked.joining and holders.group.former_width) else None
        answers = await holders.survey(Report.LISTING, others=others or (), is_enough=is_enough, thorough=True)
        if asked.joining and others is None and not is_enough(answers):
            answers = await holders.survey(Report.LISTING, others=await holders.former(), is_enough=is_enough, thorough=True)
        if asked.joining and is_enough(answers):
            answers = await self._fence_out_the_writer(anchor, holders, answers)
        await self._copy(asked, shape, holders, answers)
        if (is_done := is_enough(answers)) and asked.joining:
            await asyncio.to_thread(self._logs.join, anchor, asked.joining)
        return answers.keys() if is_done else None

    def _claim(self, anchor: SegmentID) -> tuple[int, bytes]:
        width = max((own_encoding(raw).width for raw, _ in self._store.segment(anchor)), default=0)
        return width, bytes(self._store.holding([anchor])[0])

    async def _fence_out_the_writer(self, anchor: SegmentID, holders: Holders, answers: Answers) -> Answers:
        """Seal the holders against writers that may not know this node, and return their listings."""
        fence = highest_fence(
            [(await asyncio.to_thread(self._logs.held, anchor)).fence, *(each.fence for each in answers.values())]
        )
        if not fence.raw:  # never opened
            return answers
        await asyncio.to_thread(self._logs.seal, anchor, fence.value.epoch)
        return await holders.seal(fence, answers)

    async def _copy(self, asked: Comparison, shape: Shape, holders: Holders, answers: Answers) -> None:
        """Copy batches: all of them on a new holder or after a rollback; otherwise those that are under-replicated, incomplete
        here or wrong here. A holder that fails to serve what it lists is removed from `answers`.
        """
        if not holders.key:
            return  # never opened
        anchor, own = asked.anchor, self._service.node_id
        fence = highest_fence(each.fence for each in answers.values())

        def store(batches: Sequence[VerifiedBatch]) -> list[CID]:
            while True:  # a writer may raise the fence meanwhile
                highest = highest_fence([self._logs.held(anchor).fence, fence])
                offer = Offer(holders.key, highest, marks_of(answers.values()), batches, overrides=bool(wrong))
                if self._logs.merge(anchor, offer, shape.capacity_bytes, self._clock_ms() + FIRST_SYNC_MS).fence == highest:
                    return _contents(batches)

        def intact() -> dict[BatchID, bool]:
            """Whether each batch is intact. A request does not wait for all signatures to be checked."""
            store([])
            held, listing = self._logs.held(anchor), self._logs.listing(anchor)
            if not asked.is_scheduled:
                return dict.fromkeys(listing, True)
            return {each: batch.is_whole for each in listing if (batch := self._intact(anchor, held, each))}

        losers = outvoted({**answers, own: Replica(variants=await asyncio.to_thread(self._logs.variants, anchor))})
        wrong = losers.get(own, set())
        here = await asyncio.to_thread(intact)
        copies = Counter(each for replica in answers.values() for each in replica.listing)
        wants_all = bool(asked.joining) or asked.is_wide
        wanted = {each for each, count in copies.items() if not here.get(each, not wants_all and count >= shape.copies)}
        async for page in holders.fetch(
            {node: replica.listing & (wanted | wrong) - losers.get(node, set()) for node, replica in answers.items()},
            {node: listed & wanted for node, listed in losers.items() if node != own},
        ):
            wanted -= {each.header.id for each in page}
            for content in await asyncio.to_thread(store, page):
                self._posted(content)
        for node in [node for node, replica in answers.items() if replica.listing & wanted]:
            del answers[node]

    async def _is_handed_over(self, anchor: SegmentID, group: Group) -> bool:
        held = await asyncio.to_thread(self._logs.held, anchor)
        if not held.key:
            return True
        holders = Holders(await self._client.network(), None, anchor, held.key, 0)
        await holders.use(group)
        answers = await holders.survey(Report.TAIL, is_enough=lambda answers: False)
        return is_handed_over(group, survey_quorum(group.width, holders.copies), answers)


def _progress(offer: Offer, held: LogState, asked: LogRequest, end: int | None) -> Progress:
    """Return the writer's view of the log. Without `end`, only what it writes shows the log's end."""
    epoch = offer.fence.value.epoch
    marks = Marks().merge([*offer.marks, *(each for each in held.marks if each.raw in asked.marks)])
    mark = marks.newest.value if asked.marks else None
    if offer.batches and (header := offer.batches[0].header).epoch == epoch:
        return Progress(epoch, header.begin.position, header, mark)
    if end is None and mark is not None and mark.epoch == epoch and marks.newest != held.marks.newest:
        end = mark.end.position
    return Progress(epoch, end, None, mark)


def _contents(batches: Sequence[VerifiedBatch]) -> list[CID]:
    return [cid_from_bytes(post.content) for batch in batches for post in posts_of(batch.records)]


def _with_posts(reply: ContentReply, posts: Sequence[Post], *, is_probe: bool) -> ContentReply:
    """Stored manifests come first. A post is useless without its fragment, so one that does not fit is left out."""
    for post in posts:
        inline = [*reply.inline, InlineFragment(post.root, post.fragment)]
        if len(reply.manifests) < MANIFESTS_PER_REPLY_MAX and sum(len(each.data) for each in inline) <= INLINE_BYTES_MAX:
            reply = ContentReply([*reply.manifests, post.manifest], [*reply.encodings, post.encoding], inline)
    return ContentReply([], [], []) if is_probe and len(encode(reply)) > PROBE_REPLY_BYTES_MAX else reply


def _shape_of(encoding: EncodingRecord, indices: Sequence[int]) -> Shape | None:
    if (room_bytes := room_of(encoding)) is None:
        return None
    share_bytes = max(sum(fragment.size for _, fragment in encoding.fragments_of(index)) for index in indices)
    return Shape(room_bytes, encoding.stripes[0].m + 1, SHARES_OF_CAPACITY * share_bytes)
