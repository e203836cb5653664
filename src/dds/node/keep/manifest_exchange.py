"""Serves manifest comparisons to other holders, presence checks to publishers, and block pointers to anyone.

manifest_sync.py decides when this node asks others.

Source: docs/spec/manifest.md, "Reconciling".
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from concurrent.futures import Executor

from dds.node.keep.erased_pointers import ErasedPointers
from dds.node.keep.service import NodeService
from dds.primitives.cid import CID, parse_cid
from dds.primitives.errors import ContentRefused, NotFoundError
from dds.primitives.ids import SegmentID
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.manifest_anchors import Anchored, anchored, catch_up, digest_of
from dds.storage.fragments.manifest_fallbacks import is_fallback
from dds.storage.fragments.manifest_index import Rank
from dds.storage.fragments.pack_members import all_manifests, members
from dds.storage.fragments.pointers import pointed_to
from dds.storage.fragments.served_manifests import own_manifest
from dds.transport.routes import Request, Response, Route, message_response, rpc_route
from dds.wire.annotations import (
    POINTERS_PATH,
    POINTERS_PER_REPLY_MAX,
    POINTERS_REPLY_BYTES_MAX,
    PointersReply,
    Purpose,
    pointer_key,
)
from dds.wire.api import CONTENT_REPLY_BYTES_MAX, MANIFESTS_PER_CONTENT_MAX, MANIFESTS_PER_REPLY_MAX
from dds.wire.manifest_sync import (
    COMPARE_PATH,
    COMPARE_REPLY_BYTES_MAX,
    HELD_PATH,
    ITEMS_MAX,
    OWN_PATH,
    PAGE_BYTES,
    REQUEST_BYTES_MAX,
    CompareReply,
    CompareRequest,
    HeldReply,
    HeldRequest,
    OwnReply,
    OwnRequest,
)


async def file_all(store: FragmentStore) -> None:
    """Index manifests until each can be found by segment.

    Raises:
        StorageError
    """
    while await asyncio.to_thread(catch_up, store):
        pass


class ManifestExchange:
    """A paid node does not pass on strangers' manifests: holders delete those at different times, and would get them back."""

    def __init__(self, store: FragmentStore, service: NodeService, pool: Executor, *, is_paid: bool) -> None:
        self._store, self._service, self._pool = store, service, pool
        self._rank_min = Rank.OWNED if is_paid else Rank.ALONE
        self.erased: ErasedPointers | None = None

    def routes(self) -> list[Route]:
        async def compare(_request: Request, asked: CompareRequest) -> CompareReply:
            return await asyncio.get_running_loop().run_in_executor(self._pool, self._compare, asked)

        async def held(request: Request, asked: HeldRequest) -> HeldReply:
            assert request.peer is not None  # the route requires it
            return await asyncio.get_running_loop().run_in_executor(self._pool, self._held, request.peer, asked.contents)

        async def own(request: Request, asked: OwnRequest) -> OwnReply:
            assert request.peer is not None  # the route requires it
            return await asyncio.get_running_loop().run_in_executor(self._pool, self._own, request.peer, CID(asked.content))

        async def pointers(request: Request) -> Response:
            purpose, block = request.params["purpose"], parse_cid(request.params["cid"])
            if purpose not in list(Purpose):
                raise NotFoundError(f"no pointers of kind {purpose[:20]!r}")
            reply = await asyncio.get_running_loop().run_in_executor(self._pool, self._pointers, Purpose(purpose), block)
            if purpose == Purpose.BLOCKS and (erased := self.erased) is not None:
                reply = PointersReply([(at, by) for at, by in reply.pointers if not await erased.is_hidden(SegmentID(at), by)])
            return message_response(reply)

        most = REQUEST_BYTES_MAX
        return [
            rpc_route(
                COMPARE_PATH,
                CompareRequest,
                compare,
                max_body_bytes=most,
                max_reply_bytes=COMPARE_REPLY_BYTES_MAX,
                peer_required=True,
            ),
            rpc_route(HELD_PATH, HeldRequest, held, max_body_bytes=most, peer_required=True),
            rpc_route(
                OWN_PATH, OwnRequest, own, max_body_bytes=most, max_reply_bytes=CONTENT_REPLY_BYTES_MAX, peer_required=True
            ),
            Route("GET", POINTERS_PATH + "/{purpose}/{cid}", pointers, max_reply_bytes=POINTERS_REPLY_BYTES_MAX),
        ]

    def sound_digest(self, segment: SegmentID) -> bytes:
        """Digest the manifests that are readable; a damaged one counts as missing. Blocks on the disk."""
        found = anchored(self._store, segment, self._rank_min)
        return digest_of(each for each in found if self._store.read_back(each.blob) is not None)

    def _compare(self, asked: CompareRequest) -> CompareReply:
        catch_up(self._store)
        held = [bool(indices) for indices in self._store.holding([SegmentID(segment) for segment, _ in asked.segments])]
        digests = {segment: digest for (segment, digest), is_held in zip(asked.segments, held, strict=True) if is_held}
        manifests: list[bytes] = []
        size = 0
        for cursor, each in self._differing(digests, asked.after):
            raw = self._store.read_back(each.blob)
            if raw is not None and self._is_served(own_manifest(raw).content if is_fallback(each.cid) else each.cid):
                manifests.append(raw)
                size += len(raw)
            if size >= PAGE_BYTES or len(manifests) == ITEMS_MAX:
                return CompareReply(held, manifests, cursor)
        return CompareReply(held, manifests, b"")

    def _differing(self, digests: dict[bytes, bytes], after: bytes) -> Iterator[tuple[bytes, Anchored]]:
        for segment in sorted(each for each in digests if each >= after[: len(each)]):
            found = anchored(self._store, SegmentID(segment), self._rank_min)
            if digest_of(found) != digests[segment]:
                yield from ((cursor, each) for each in found if (cursor := segment + each.cid + each.publisher) > after)

    def _held(self, publisher: bytes, contents: Sequence[bytes]) -> HeldReply:
        def has(content: CID) -> bool:
            found = [each.manifest for each in members(self._store, content, 1, publisher=publisher)]
            found += [own_manifest(raw)] if (raw := self._store.manifest_of(content, publisher)) else []
            return self._is_served(content) and not all(map(self._service.is_withdrawn, found))

        return HeldReply([has(CID(content)) for content in contents])

    def _own(self, publisher: bytes, content: CID) -> OwnReply:
        """Only its publisher gets a withdrawn manifest, to undo the erasure."""
        self._service.check_refused(content=content)
        found = all_manifests(self._store, content, MANIFESTS_PER_REPLY_MAX)
        return OwnReply([raw for raw in found if own_manifest(raw).publisher == publisher][:MANIFESTS_PER_CONTENT_MAX])

    def _pointers(self, purpose: Purpose, block: CID) -> PointersReply:
        self._service.check_refused(content=block)
        found = pointed_to(self._store, pointer_key(purpose, block), POINTERS_PER_REPLY_MAX)
        return PointersReply([(segment, publisher) for segment, publisher in found if self._is_served(segment=segment)])

    def _is_served(self, content: CID | None = None, segment: SegmentID | None = None) -> bool:
        try:
            self._service.check_refused(content=content, segment=segment)
        except ContentRefused:
            return False
        return True
