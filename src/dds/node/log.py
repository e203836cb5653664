"""A storing node keeps the append log of every log anchor that it holds a share of, up to twice the share's size.

It answers writers and readers, copies the log when it replaces another holder, and restores missing copies daily. anchored.py
has the schedule. Source: docs/spec/log.md.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final, NamedTuple

from dds.client.log.holders import Answers, Holders
from dds.node.anchored import FIRST_SYNC_MS, AnchorKeeper
from dds.node.keep.service import NodeService, own_encoding
from dds.node.part import Job
from dds.node.repair.own_client import OwnClient
from dds.primitives.cid import CID, cid_from_bytes, parse_cid
from dds.primitives.errors import ContentRefused, FormatError, InputError, NotFoundError
from dds.primitives.ids import SegmentID
from dds.protocol.heads import FIRST
from dds.protocol.log import Replica, marks_of, may_join
from dds.protocol.log_anchor import anchor_of, room_of
from dds.runtime.tasks import finished
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.node_state.log_store import Held, LogStore, Offer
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

if TYPE_CHECKING:
    from dds.runtime.ledger_client import LedgerClient

SHARES_OF_CAPACITY: Final = 2  # 7 of 16 holders have a batch, so on average a holder is paid for what it keeps
CONTENT_ROUTE: Final = ("GET", "/v1/content/{cid}")
DISK_THREADS: Final = 2
SHAPES_CACHED_MAX: Final = 1024


class Shape(NamedTuple):
    """What follows from an anchor's encoding."""

    room_bytes: int
    copies: int
    capacity_bytes: int


class LogKeeper(AnchorKeeper):
    """`client`: this node as a client. `ledger`: None where nobody is paid. `posted` hears of each post that arrives."""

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
        super().__init__(logs, store, clock_ms)
        self._logs, self._service, self._posted = logs, service, posted
        self._network_name, self._client, self._ledger = network_name, client, ledger
        self._shapes: dict[SegmentID, Shape | None] = {}
        self._fresh: set[SegmentID] = set()  # arrived, and not compared yet
        self._disk = asyncio.Semaphore(DISK_THREADS)  # a flood of requests leaves the other threads to other work

    def routes(self) -> Sequence[Route]:
        async def exchange(_request: Request, asked: LogRequest) -> LogReply:
            async with self._disk:
                reply, posts = await finished(asyncio.to_thread(self._exchange, asked))
            for content in posts:
                self._posted(content)
            if reply.copies and asked.report and asked.fence:  # it may have made a new row
                self._news.set()
            return reply

        return [rpc_route(LOG_PATH, LogRequest, exchange, max_body_bytes=MESSAGE_BYTES_MAX, max_reply_bytes=MESSAGE_BYTES_MAX)]

    def with_posts(self, routes: Sequence[Route]) -> list[Route]:
        """The node's routes, with the posts of its logs in the replies about a ContentID."""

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
        """Of logs whose anchors are held and not on the denylist."""
        posts = []
        for anchor, post in self._logs.posts(content, MANIFESTS_PER_REPLY_MAX):
            with suppress(ContentRefused):
                self._service.check_refused(segment=anchor)
                posts += [post] if self._store.holding([anchor])[0] else []
        return posts

    def jobs(self) -> Mapping[str, Job]:
        return {"logs": self._run}

    async def stop(self) -> None:
        await self._client.stop()
        await asyncio.to_thread(self._logs.close)

    def arrived(self, encoding: EncodingRecord) -> None:
        self._shapes.pop(encoding.segment_id, None)
        if self._may_be_anchor(encoding):
            self._fresh.add(encoding.segment_id)
        super().arrived(encoding)

    def _may_be_anchor(self, encoding: EncodingRecord) -> bool:
        return room_of(encoding) is not None

    # -- answering --------------------------------------------------------------------------------------------------------

    def _exchange(self, asked: LogRequest) -> tuple[LogReply, list[CID]]:
        """With the posts that it has stored. A node whose share is in the trash only reads, for its successors."""
        anchor, posts = SegmentID(asked.anchor), []
        shape = self._shape(anchor) if self._store.holding([anchor])[0] else None
        held = self._logs.held(anchor)
        if shape is None and (asked.fence or not self._store.known([anchor])):
            return LogReply(), []
        self._service.check_refused(segment=anchor)
        if shape is not None and asked.fence:
            offer = self._verified(anchor, shape, held, asked)
            posts = self._posts_in(offer.batches)
            held = self._logs.merge(anchor, offer, shape.capacity_bytes, self._clock_ms() + FIRST_SYNC_MS)
        reply = LogReply(
            1 if shape is None else shape.copies,
            held.joined,
            held.key if asked.report else b"",
            held.fence.raw,
            held.marks.raw if asked.report else (),
            self._logs.tail(anchor) if asked.report else b"",
            pack_ids(self._logs.listing(anchor)) if asked.report == Report.LISTING else b"",
            tuple(self._fetch(anchor, held, unpack_ids(asked.fetch))) if asked.fetch and not asked.report else (),
        )
        return reply, posts if held.fence.raw == asked.fence else []

    def _shape(self, anchor: SegmentID) -> Shape | None:
        """Of a segment that is held; None if it is no anchor of a log."""
        if (shape := self._shapes.get(anchor)) is None:
            shapes = (_shape_of(own_encoding(raw), indices) for raw, indices in self._store.segment(anchor))
            if len(self._shapes) >= SHAPES_CACHED_MAX:
                self._shapes.clear()
            shape = self._shapes[anchor] = max((each for each in shapes if each is not None), default=None)
        return shape

    def _verified(self, anchor: SegmentID, shape: Shape, held: Held, asked: LogRequest) -> Offer:
        key, network = asked.key, self._network_name
        fence = held.fence if (asked.fence, key) == (held.fence.raw, held.key) else verified(key, network, asked.fence, Fence)
        if key != held.key and (held.key or anchor_of(key, shape.room_bytes).segment != anchor):
            raise InputError("the key does not belong to this anchor")
        marks = [verified(key, network, raw, Mark) for raw in asked.marks if raw not in held.marks.raw]
        return Offer(key, fence, marks, [] if asked.batch is None else [verify_batch(key, network, asked.batch)])

    def _posts_in(self, batches: Sequence[VerifiedBatch]) -> list[CID]:
        """
        Raises:
            ContentRefused: the operator does not want one of them. FormatError: one has no ContentID.
        """
        posts = _contents(batches)
        for content in posts:
            self._service.check_refused(content=content)
        return posts

    def _is_denied(self, post: Post) -> bool:
        try:
            self._service.check_refused(content=CID(post.content))
        except ContentRefused:
            return True
        return False

    def _fetch(self, anchor: SegmentID, held: Held, ids: Sequence[BatchID]) -> list[Batch]:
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

    def _intact(self, anchor: SegmentID, held: Held, batch: BatchID) -> VerifiedBatch | None:
        """A damaged batch is deleted."""
        try:
            raw = self._logs.batch(anchor, batch)
            return None if raw is None else verify_batch(held.key, self._network_name, raw)
        except FormatError:
            self._logs.discard(anchor, batch)
            return None

    # -- comparing --------------------------------------------------------------------------------------------------------

    async def _sync(self, anchor: SegmentID) -> bool:
        if (shape := await asyncio.to_thread(self._shape, anchor)) is None:
            return True
        held, own = await asyncio.to_thread(self._logs.held, anchor), self._service.node_id
        holders = Holders(await self._client.network(), self._ledger, anchor, held.key, shape.room_bytes, own)
        if not await holders.find(thorough=True):
            return False
        place = next((each for each in holders.group.holders if each.node == own), None)
        if place is None and self._ledger is not None:
            return False
        assignment = FIRST if place is None else place.assignment
        is_new, is_fresh = assignment not in (FIRST, held.joined), anchor in self._fresh
        self._fresh.discard(anchor)
        if is_fresh and held.key and not is_new and self._ledger is not None:
            return True  # a first holder that the writer has reached

        def is_enough(answers: Answers) -> bool:
            with_own = {**answers, own: Replica(joined=held.joined)}
            if self._ledger is None:  # nobody tells a replacement from a first holder
                return holders.has_quorum(answers)
            return may_join(holders.group, holders.copies, holders.former_copies, with_own)

        former = await holders.former() if is_new and holders.group.former_width else []
        answers = await holders.survey(Report.LISTING, others=former, is_enough=is_enough)
        await self._copy(anchor, shape, holders, answers, is_new)
        if (is_done := is_enough(answers)) and is_new:
            await asyncio.to_thread(self._logs.join, anchor, assignment)
        return is_done

    async def _copy(self, anchor: SegmentID, shape: Shape, holders: Holders, answers: Answers, is_new: bool) -> None:
        """A new holder copies every batch; another one those that lack copies, or of which it lacks a post. Who does not give
        all that it lists is taken out of `answers`."""
        if not holders.key:
            return  # never opened
        fence = max((each.fence for each in answers.values()), key=lambda each: each.value.epoch, default=None)

        def store(batches: Sequence[VerifiedBatch]) -> list[CID]:
            while True:  # a writer may raise the fence meanwhile
                own = self._logs.held(anchor).fence
                highest = own if fence is None or own.value.epoch >= fence.value.epoch else fence
                offer = Offer(holders.key, highest, marks_of(answers.values()), batches)
                if self._logs.merge(anchor, offer, shape.capacity_bytes, self._clock_ms()).fence == highest:
                    return _contents(batches)

        def intact() -> dict[BatchID, bool]:
            """Whether each is whole."""
            store([])
            held = self._logs.held(anchor)
            return {each: batch.is_whole for each in self._logs.listing(anchor) if (batch := self._intact(anchor, held, each))}

        here = await asyncio.to_thread(intact)
        copies = Counter(each for replica in answers.values() for each in replica.listing)
        wanted = {each for each, count in copies.items() if not here.get(each, not is_new and count >= shape.copies)}
        async for page in holders.fetch({node: replica.listing & wanted for node, replica in answers.items()}):
            wanted -= {each.header.id for each in page}
            for content in await asyncio.to_thread(store, page):
                self._posted(content)
        for node in [node for node, replica in answers.items() if replica.listing & wanted]:
            del answers[node]


def _contents(batches: Sequence[VerifiedBatch]) -> list[CID]:
    return [cid_from_bytes(post.content) for batch in batches for post in posts_of(batch.records)]


def _with_posts(reply: ContentReply, posts: Sequence[Post], *, is_probe: bool) -> ContentReply:
    """Stored manifests come first. A post is of no use without its fragment, so one that does not fit is left out."""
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
