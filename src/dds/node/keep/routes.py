"""A node's peer interface: maps HTTP requests to NodeService calls and their results to responses.

Handles authorization, body limits, worker threads and metrics. Validation is in service.py, error mapping in transport.routes,
and the disk layout in the fragment store.

All disk access runs in a small thread pool, so a slow disk never blocks the event loop. A write that its client abandons still
completes in the pool, so quotas are settled there and not in the request handler.

Source: docs/spec/wire.md.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterable, Sequence
from concurrent.futures import Executor
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, ParamSpec, TypeVar

from dds.node.keep.admission import TICKET_BYTES_MAX, Admission, is_for_repair
from dds.node.keep.offline_segments import OfflineSegments, offline_error
from dds.node.keep.receiving import receive_fragment, receive_frames
from dds.node.keep.service import CommitResult, NodeService, check_read_request
from dds.node.keep.staging import Staged, StagingQuota
from dds.node.reads.port import Blocks, Fragments
from dds.platforms.shielding import shielded
from dds.primitives.cid import CID, cid_text, parse_cid
from dds.primitives.errors import DDSError, InputError, LimitError, NotFoundError, PaymentRequired
from dds.primitives.hashing import Buffer
from dds.primitives.ids import ID_BYTES, UPLOAD_ID_BYTES, FragmentRoot, NodeID, SegmentID, UploadID, parse_id
from dds.primitives.units import BLOCK_BYTES_MAX, KIB
from dds.protocol.resumed_reads import Sent
from dds.runtime.metrics import CONTENT_TYPE as METRICS_TYPE
from dds.storage.fragments.image import ImageBuffer
from dds.transport.payload import Parts
from dds.transport.routes import Request, Response, Route, message_response, ranged_response, requested_span, rpc_route
from dds.wire.api import (
    COMMIT_BYTES_MAX,
    CONTENT_REPLY_BYTES_MAX,
    FRAGMENT_BODY_BYTES_MAX,
    FRAME_BODY_BYTES_MAX,
    FRAMES_MAX,
    FULL_ANSWER,
    LEAVES_MAX,
    PEERS_MAX,
    PEERS_REPLY_BYTES_MAX,
    PROBED_HOLDERS,
    SEGMENT_REPLY_BYTES_MAX,
    SEGMENTS_PER_QUERY_MAX,
    SMALL_REQUEST_BYTES_MAX,
    CommitAnswer,
    CommitReply,
    CommitRequest,
    ContentReply,
    HoldingReply,
    HoldingRequest,
    LeavesReply,
    LeavesRequest,
    ManifestReply,
    ManifestRequest,
    PaidCommitRequest,
    PeersReply,
    ReadRequest,
    StagedReply,
    StageManyReply,
    TicketReply,
    TicketRequest,
    frames_head,
    is_probe,
    is_upkeep,
    without_known,
)
from dds.wire.codec import decode
from dds.wire.manifest import SIGNED_MANIFEST_BYTES_MAX, Manifest
from dds.wire.retrieval import PopularityReply, PopularityRequest
from dds.wire.rooms import ROOM_REPLY_BYTES_MAX, ROOMS_PATH

if TYPE_CHECKING:
    from dds.node.keep.making_room import RoomMaker
    from dds.node.reads.popularity import PopularityCounter
    from dds.node.reads.port import ReadingMeter

FRAMES_BYTES_MAX = FRAME_BODY_BYTES_MAX + 4 * (FRAMES_MAX + 1)
MANIFEST_REQUEST_BYTES_MAX = SIGNED_MANIFEST_BYTES_MAX + KIB
STAGED_REPLY_BYTES_MAX = 256 * KIB
LEAVES_REPLY_BYTES_MAX = FRAGMENT_BODY_BYTES_MAX + LEAVES_MAX * 16 * (ID_BYTES + 2) + 4 * KIB
METRICS_REPLY_BYTES_MAX = 128 * KIB
READ_REQUEST_BYTES_MAX = FRAMES_MAX * (ID_BYTES + 24) + KIB

ROOM_ATTEMPTS = 4  # to find unpaid uploads to evict

BlockSource = Callable[[CID], Awaitable[bytes | None]]
ContentCounts = Callable[[Sequence[bytes]], list[int]]  # bytes served of each object, with decay
Params = ParamSpec("Params")
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class RouteHooks:
    """The routes' hooks into the daemon. All are called on the event loop and must be quick."""

    record: Callable[[], bytes]  # the node's current signed record
    peers: Callable[[], list[bytes]]  # signed records of other nodes
    health: Callable[[], dict[str, object]]  # "ready" says whether the node serves
    metrics: Callable[[], Awaitable[str]]  # the Prometheus page
    committed: Callable[[CommitResult], None]  # called when a share is durable
    published: Callable[[Manifest], None]  # called when a manifest is durable
    admission: Admission | None = None  # on a paid node
    meter: ReadingMeter | None = None  # on a node that is paid for reads
    popularity: PopularityCounter | None = None  # on a storage node
    reserved: Callable[[CommitResult, bytes], None] | None = (
        None  # on a paid node, called after a commit under a reservation; blocks
    )
    make_room: Callable[[Manifest], Awaitable[bool]] | None = None  # for a rejected manifest; may query the ledger
    packed: Callable[[Manifest], None] | None = None  # instead of `published`, for a pack from its own publisher
    room_maker: RoomMaker | None = None  # on a paid node
    meet: Callable[[list[bytes]], Awaitable[None]] | None = None  # before manifests are ranked; may query the ledger
    offline: OfflineSegments | None = None  # on a paid node


@dataclass(frozen=True, slots=True)
class _DataResponse(Response):
    """Tells the meter which bytes its body has."""

    sent: Sequence[Sent] = ()


class NodeRoutes:
    """A node's request handlers."""

    def __init__(self, service: NodeService, pool: Executor, quota: StagingQuota, faces: RouteHooks) -> None:
        self._service, self._pool, self._quota, self._faces = service, pool, quota, faces
        self._counting, self._is_counted = asyncio.Lock(), False  # for counting what an earlier run left staged
        self._block_sources: tuple[BlockSource, ...] = ()
        self._content_bytes: ContentCounts = lambda contents: [0] * len(contents)
        if faces.admission is not None:
            quota.keep_room_for_payers()

    def serve_blocks(self, *sources: BlockSource) -> None:
        """Serve GET /v1/blocks/{cid} from the first of these sources (origin, edge) that does not return None."""
        self._block_sources = sources

    def count_contents(self, counts: ContentCounts) -> None:
        """Let an edge report how many bytes of an object it served."""
        self._content_bytes = counts

    def routes(self, *, stores: bool = True) -> list[Route]:
        """Return all routes. Only a storage node has routes for writing."""
        return [*self._open_routes(), *(self._write_routes() if stores else []), *self._read_routes()]

    def _open_routes(self) -> list[Route]:
        return [
            Route("GET", "/healthz", self._get_health),
            Route("GET", "/metrics", self._get_metrics, max_reply_bytes=METRICS_REPLY_BYTES_MAX),
            Route("GET", "/v1/node", self._get_node),
            Route("GET", "/v1/peers", self._get_peers, max_reply_bytes=PEERS_REPLY_BYTES_MAX),
        ]

    def _write_routes(self) -> list[Route]:
        upload, fragment = "/v1/uploads/{upload}", "/v1/uploads/{upload}/{root}"
        manifest_max = MANIFEST_REQUEST_BYTES_MAX
        return [
            Route("PUT", fragment, self._put_fragment, FRAGMENT_BODY_BYTES_MAX, peer_required=True, streams=True),
            Route("POST", upload, self._post_fragments, FRAMES_BYTES_MAX, peer_required=True, streams=True),
            Route("GET", upload, self._get_upload, max_reply_bytes=STAGED_REPLY_BYTES_MAX, peer_required=True),
            Route("DELETE", upload, self._delete_upload, peer_required=True),
            rpc_route("/v1/commit", CommitRequest, self._commit, max_body_bytes=COMMIT_BYTES_MAX, peer_required=True),
            rpc_route(
                "/v1/commit/paid",
                PaidCommitRequest,
                self._commit_paid,
                max_body_bytes=COMMIT_BYTES_MAX + TICKET_BYTES_MAX,
                peer_required=True,
            ),
            rpc_route("/v1/tickets", TicketRequest, self._ticket, max_body_bytes=TICKET_BYTES_MAX + KIB, peer_required=True),
            rpc_route("/v1/manifests", ManifestRequest, self._manifest, max_body_bytes=manifest_max, peer_required=True),
        ]

    def _read_routes(self) -> list[Route]:
        small = SMALL_REQUEST_BYTES_MAX
        return [
            Route("GET", "/v1/content/{cid}", self._get_content, max_reply_bytes=CONTENT_REPLY_BYTES_MAX),
            Route("GET", "/v1/segments/{segment}", self._get_segment, max_reply_bytes=SEGMENT_REPLY_BYTES_MAX),
            Route("GET", ROOMS_PATH + "/{segment}", self._get_room, max_reply_bytes=ROOM_REPLY_BYTES_MAX),
            rpc_route("/v1/segments", HoldingRequest, self._holding, max_body_bytes=small, max_reply_bytes=small),
            self._metered(
                Route("GET", "/v1/fragments/{root}", self._get_fragment, max_reply_bytes=FRAGMENT_BODY_BYTES_MAX),
                _fragment_wanted,
            ),
            self._metered(Route("POST", "/v1/read", self._read, READ_REQUEST_BYTES_MAX, FRAMES_BYTES_MAX), _ranges_wanted),
            self._metered(
                rpc_route(
                    "/v1/leaves", LeavesRequest, self._leaves, max_body_bytes=KIB, max_reply_bytes=LEAVES_REPLY_BYTES_MAX
                ),
                _leaves_wanted,
            ),
            self._metered(Route("GET", "/v1/blocks/{cid}", self._get_block, max_reply_bytes=BLOCK_BYTES_MAX), _root_wanted),
            rpc_route("/v1/popularity", PopularityRequest, self._popularity, max_body_bytes=small, max_reply_bytes=small),
        ]

    def _metered(self, route: Route, wanted: Callable[[Request], Fragments | Blocks] | None = None) -> Route:
        """Meter a read route if the node is paid for reads. `wanted` names the requested data, for which a sponsor may pay."""
        meter = self._faces.meter
        if meter is None:
            return route

        async def handle(request: Request) -> Response:
            charge = await meter.payer_of(request, None if wanted is None else partial(wanted, request))
            response = await route.handler(request)
            if response.status < 300:
                sent = response.sent if isinstance(response, _DataResponse) else ()
                charge(len(response.body) - meter.record_reply(request, sent))
            return response

        return replace(route, handler=handle)

    # ---- the node itself

    async def _get_health(self, request: Request) -> Response:
        health = self._faces.health()
        is_ok = health["ready"] and (request.query().get("check") == "ready" or not health.get("problems"))
        return Response(200 if is_ok else 503, json.dumps(health).encode(), "application/json")

    async def _get_metrics(self, _request: Request) -> Response:
        return Response(200, (await self._faces.metrics()).encode(), METRICS_TYPE)

    async def _get_node(self, _request: Request) -> Response:
        return Response(200, self._faces.record())

    async def _get_peers(self, request: Request) -> Response:
        records, room = [], PEERS_REPLY_BYTES_MAX
        for record in without_known(self._faces.peers()[:PEERS_MAX], request.query().get("known", "")):
            room -= len(record) + 8
            if room < KIB:
                break
            records.append(record)
        return message_response(PeersReply(records))

    # ---- writing

    async def _put_fragment(self, request: Request) -> Response:
        peer, upload = _writer(request), _upload(request)
        root = FragmentRoot(parse_hex(request.params["root"], ID_BYTES, "fragment root"))
        (fragment,) = await receive_fragment(request)
        await self.stage(peer, upload, root, fragment)
        return Response(201)

    async def stage(self, peer: NodeID, upload: UploadID, root: FragmentRoot, fragment: Buffer | ImageBuffer) -> None:
        """Stage one fragment as this peer's, within its quota."""
        if not fragment:
            raise InputError("a fragment must not be empty")
        await self._stage(peer, upload, [fragment], partial(self._service.stage, peer, upload, root, fragment))

    async def _post_fragments(self, request: Request) -> Response:
        peer, upload = _writer(request), _upload(request)
        fragments = await receive_frames(request)
        roots = await self._stage(peer, upload, fragments, partial(self._service.stage_many, peer, upload, fragments))
        return message_response(StageManyReply(list(roots)))

    async def _stage(
        self, peer: NodeID, upload: UploadID, fragments: Sequence[Buffer | ImageBuffer], stage: Callable[[], T]
    ) -> T:
        """Stage within the peer's quota. The store's answer settles the quota even if the client has gone by then."""
        async with self._counting:
            if not self._is_counted:
                self._quota.found(await self._run(self._service.all_left), self._now())
                self._is_counted = True
        if not self._quota.is_payer(peer) and self._service.is_behind():
            raise LimitError("this node is cleaning up abandoned uploads", hint="try again in a few minutes")
        before = Staged() if self._quota.knows(peer, upload) else await self._run(self._service.left, peer, upload)
        wanted = Staged(sum(map(len, fragments)), len(fragments))
        if self._quota.is_crowded(peer, wanted.size + before.size):
            await self._make_room(peer, upload, wanted, before)

        async def attempt() -> T:
            self._quota.take(peer, upload, wanted, self._now(), before=before)
            work = asyncio.get_running_loop().run_in_executor(self._pool, stage)
            work.add_done_callback(lambda done: self._quota.landed(peer, upload, wanted, kept=done.exception() is None))
            return await shielded(work)

        return await self._write(attempt, partial(self._pays, peer))

    async def _write(self, work: Callable[[], Awaitable[T]], is_paid: Callable[[], Awaitable[bool]] | None = None) -> T:
        maker = self._faces.room_maker
        return await (work() if maker is None else maker.write(work, is_paid))

    async def _pays(self, peer: NodeID) -> bool:
        with suppress(DDSError):
            await self._note_payers({peer})
        return self._quota.is_payer(peer)

    async def discard(self, peer: NodeID, upload: UploadID) -> None:
        mark = self._quota.mark(peer, upload)
        left = await self._run(self._service.discard, peer, upload)
        self._quota.correct(peer, upload, left, mark)

    async def _make_room(self, peer: NodeID, upload: UploadID, wanted: Staged, before: Staged) -> None:
        """Evict staged uploads, except those of peers with a reservation. Evicts nothing while the ledger is unreachable."""
        with suppress(DDSError):
            await self._note_payers({peer})
            for _ in range(ROOM_ATTEMPTS):
                others = self._quota.in_the_way(peer, upload, wanted, self._now(), before=before)
                if not await self._note_payers({owner for owner, _ in others}):
                    for other in others:
                        await self.discard(*other)
                    return

    async def _note_payers(self, keys: set[NodeID]) -> bool:
        """Ask the ledger which of these keys have a reservation. Returns whether a new one was found.

        Raises:
            DDSError: the ledger is unreachable.
        """
        admission, found = self._faces.admission, False
        if admission is None:
            return False
        for key in keys:
            if not self._quota.is_payer(key) and await admission.has_reserved(key):
                self._quota.paid(key)
                found = True
        return found

    async def _get_upload(self, request: Request) -> Response:
        roots = await self._run(self._service.staged, _writer(request), _upload(request))
        return message_response(StagedReply(list(roots)))

    async def _delete_upload(self, request: Request) -> Response:
        await self.discard(_writer(request), _upload(request))
        return Response(200)

    async def _commit(self, request: Request, message: CommitRequest) -> CommitReply | CommitAnswer:
        if self._faces.admission is not None:
            raise PaymentRequired(
                "this is a paid node: it stores only data that has a reservation on the ledger",
                hint="set ledger in config.toml",
            )
        return await self._make_permanent(request, message, None)

    async def _commit_paid(self, request: Request, message: PaidCommitRequest) -> CommitReply | CommitAnswer:
        admission, commit = self._faces.admission, message.commit
        if admission is None:
            raise InputError(
                "this is an unpaid node: it has no ledger configured", hint="its operator must set ledger in node.toml"
            )
        admitted = await admission.check(_writer(request), commit, message.ticket)
        if admitted.pays:
            self._quota.paid(_writer(request))
        return await self._make_permanent(request, commit, admitted.bytes_max, is_repair=is_for_repair(message.ticket))

    async def _ticket(self, request: Request, message: TicketRequest) -> TicketReply:
        if self._faces.admission is None:
            return TicketReply(0)
        admitted = await self._faces.admission.show(_writer(request), message.reservation, message.ticket)
        if admitted.pays:
            self._quota.paid(_writer(request))
        return TicketReply(admitted.bytes_max)

    async def _make_permanent(
        self, request: Request, message: CommitRequest, bytes_max: int | None, *, is_repair: bool = False
    ) -> CommitReply | CommitAnswer:
        peer, upload = _writer(request), UploadID(message.upload)
        mark = self._quota.mark(peer, upload)
        done = await self._write(lambda: self._run(self._service.commit, peer, message, bytes_max))
        self._quota.correct(peer, upload, done.left, mark)
        if self._faces.reserved is not None:
            await self._run(self._faces.reserved, done, message.contract[:ID_BYTES])
        self._faces.committed(replace(done, is_repair=is_repair))
        wants_all = "?" + request.query_string == FULL_ANSWER
        return CommitAnswer(done.receipt, done.manifest_kept) if wants_all else CommitReply(done.receipt)

    async def _manifest(self, request: Request, message: ManifestRequest) -> ManifestReply:
        async def is_paid() -> bool:
            return await self._run(self._service.is_by_encoder, message.manifest) or await self._pays(_writer(request))

        if self._faces.meet is not None:
            await self._faces.meet([message.manifest])
        manifest, kept = await self._write(
            lambda: self._run(self._service.keep_manifest, message.manifest, request.peer), is_paid
        )
        if not kept and self._faces.make_room is not None and await self._faces.make_room(manifest):
            _, kept = await self._run(self._service.keep_manifest, message.manifest)
        if kept and manifest.members and request.peer == bytes(manifest.publisher) and self._faces.packed is not None:
            self._faces.packed(manifest)
        elif kept:
            self._faces.published(manifest)
        return ManifestReply(kept)

    # ---- reading

    async def _get_content(self, request: Request) -> Response:
        probes = is_probe(request.query_string)
        read = partial(self._service.probe if probes else self._service.content, parse_cid(request.params["cid"]))
        reply, withheld = await self._read_data(request, read, lambda reply: (each.root for each in reply.inline))
        if withheld:  # anybody can send a manifest that names the segment
            reply = ContentReply(reply.manifests, reply.encodings, [each for each in reply.inline if each.root not in withheld])
        for fragment in reply.inline:
            self._count(request, FragmentRoot(fragment.root), len(fragment.data) // (PROBED_HOLDERS if probes else 1))
        return message_response(reply)

    async def _get_segment(self, request: Request) -> Response:
        segment = SegmentID(parse_id(request.params["segment"], "segment"))
        return message_response(await self._run(self._service.segment, segment))

    async def _get_room(self, request: Request) -> Response:
        segment = SegmentID(parse_id(request.params["segment"], "segment"))
        return message_response(await self._run(self._service.room, segment))

    async def _holding(self, _request: Request, message: HoldingRequest) -> HoldingReply:
        if len(message.segments) > SEGMENTS_PER_QUERY_MAX:
            raise LimitError(f"at most {SEGMENTS_PER_QUERY_MAX} segments in one query")
        return HoldingReply(await self._run(self._service.holding, message.segments))

    async def _get_fragment(self, request: Request) -> Response:
        root = FragmentRoot(parse_hex(request.params["root"], ID_BYTES, "fragment root"))
        # Size and bytes in one call to the pool, since for a small fragment the calls are most of the cost.
        size, body = await self._read_one(
            request, root, partial(self._service.read_asked, root, partial(requested_span, request.headers))
        )
        self._count(request, root, len(body))

        async def read(_start: int, _stop: int) -> bytes:
            return body

        response = await ranged_response(request, size, read)
        span = requested_span(request.headers, size)
        sent = [] if span is None else [Sent(root, span.start, span.stop)]
        return _DataResponse(response.status, response.body, response.content_type, response.headers, sent=sent)

    async def _read(self, request: Request) -> Response:
        message = decode(request.body, ReadRequest, max_bytes=READ_REQUEST_BYTES_MAX)
        roots = [item.root for item in message.items]
        frames, withheld = await self._read_data(request, partial(self._service.read_many, message), lambda _: roots)
        frames = [None if root in withheld else frame for root, frame in zip(roots, frames, strict=True)]
        sent = []
        for item, frame in zip(message.items, frames, strict=True):
            size_bytes = 0 if frame is None else len(frame)
            self._count(request, FragmentRoot(item.root), size_bytes)
            sent.append(Sent(item.root, item.offset, item.offset + size_bytes))
        return _DataResponse(200, Parts(frames_head(frames), *(frame for frame in frames if frame is not None)), sent=sent)

    async def _leaves(self, request: Request, message: LeavesRequest) -> LeavesReply:
        return await self._read_one(request, message.root, partial(self._service.leaves, message))

    async def _read_one(self, request: Request, root: bytes, read: Callable[[], T]) -> T:
        result, withheld = await self._read_data(request, read, lambda _: [root])
        if withheld:
            raise offline_error()
        return result

    async def _read_data(
        self, request: Request, read: Callable[[], T], roots_of: Callable[[T], Iterable[bytes]]
    ) -> tuple[T, set[bytes]]:
        """Run `read`, and find which of its fragments this reader must not get. That takes no further call to the pool."""
        if (offline := self._faces.offline) is None:
            return await self._run(read), set()
        result, suspects = await self._run(lambda: (result := read(), offline.suspects(roots_of(result))))
        return result, await offline.withheld(suspects, request.peer)

    async def _popularity(self, _request: Request, message: PopularityRequest) -> PopularityReply:
        content_bytes = self._content_bytes(message.contents)
        if self._faces.popularity is None:
            return PopularityReply([0] * len(message.segments), content_bytes)
        return PopularityReply(await self._faces.popularity.reads(message.segments), content_bytes)

    def _count(self, request: Request, root: FragmentRoot, byte_count: int) -> None:
        if self._faces.popularity is not None and not is_upkeep(request.query_string):
            self._faces.popularity.served(root, byte_count)

    async def _get_block(self, request: Request) -> Response:
        cid = parse_cid(request.params["cid"])
        self._service.check_refused(content=cid)
        for source in self._block_sources:
            block = await source(cid)
            if block is not None:
                return _DataResponse(200, block, sent=[Sent(cid, 0, len(block))])
        raise NotFoundError(f"block {cid_text(cid)} is not served here")

    # ---- parts

    async def _run(self, work: Callable[Params, T], *args: Params.args, **kwargs: Params.kwargs) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._pool, partial(work, *args, **kwargs))

    @staticmethod
    def _now() -> float:
        return asyncio.get_running_loop().time()


def _root_wanted(request: Request) -> Blocks:
    """A single block can be attributed only to the object whose root it is."""
    return Blocks(parse_cid(request.params["cid"]))


def _fragment_wanted(request: Request) -> Fragments:
    return Fragments([(FragmentRoot(parse_hex(request.params["root"], ID_BYTES, "fragment root")), 1)])


def _ranges_wanted(request: Request) -> Fragments:
    message = decode(request.body, ReadRequest, max_bytes=READ_REQUEST_BYTES_MAX)
    check_read_request(message)
    return Fragments([(FragmentRoot(item.root), item.length) for item in message.items])


def _leaves_wanted(request: Request) -> Fragments:
    return Fragments([(FragmentRoot(decode(request.body, LeavesRequest, max_bytes=KIB).root), 1)])


def _writer(request: Request) -> NodeID:
    assert request.peer is not None  # the route requires it
    return request.peer


def _upload(request: Request) -> UploadID:
    return UploadID(parse_hex(request.params["upload"], UPLOAD_ID_BYTES, "upload identifier"))


def parse_hex(text: str, length: int, what: str) -> bytes:
    try:
        raw = bytes.fromhex(text) if len(text) == 2 * length and text.isascii() else b""
    except ValueError:
        raw = b""
    if len(raw) != length or raw.hex() != text:
        raise InputError(f"not a valid {what}", hint=f"{2 * length} lower-case hexadecimal digits")
    return raw
