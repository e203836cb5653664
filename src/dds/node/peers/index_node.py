"""A storage node as an index node: it keeps other holders' provider lists and answers lookups.

Decides which providers a reply names. protocol/providers.py assigns the buckets, and storage/node_state/provider_index.py
evicts entries.

Source: docs/spec/discovery.md, "The provider index".
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from dds.node.part import Part
from dds.node.peers.host import PeerHost
from dds.primitives.errors import FormatError, InputError, UnavailableError
from dds.primitives.ids import NodeID, SegmentID, parse_id
from dds.primitives.units import GIB, MIB
from dds.protocol.providers import Ring, is_member
from dds.runtime.tasks import finished
from dds.runtime.workers import Wait, Worker
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.node_state.provider_index import Listed, ProviderIndex
from dds.transport.routes import Request, Response, Route, message_response
from dds.wire.codec import decode
from dds.wire.discovery import NODE, open_record
from dds.wire.providers import (
    BUCKETS,
    ENTRY_BYTES,
    HOLDERS_PATH,
    LISTS_REQUEST_BYTES_MAX,
    NEAREST_PER_REPLY_MAX,
    PROVIDERS_PATH,
    PROVIDERS_PER_REPLY_MAX,
    REPLY_BYTES_MAX,
    HoldersReply,
    Provider,
    ProviderLists,
    ProvidersReply,
    bucket_of,
    parse_key,
)

INDEX_FILE: Final = "providers.sqlite"
INDEX_SHARE_OF_CAPACITY: Final = 64
INDEX_BYTES_MIN: Final = 16 * MIB
INDEX_BYTES_MAX: Final = 2 * GIB  # among nodes of 4 TB the average index has 290 MB
RING_KEPT_MS: Final = 30_000  # unless a node joins or moves
EXPIRE_EVERY_S: Final = 600.0
EXPIRED_AT_ONCE: Final = 512  # buckets: a round takes 21 hours

CoHolders = Callable[[SegmentID], Awaitable[Sequence[tuple[int, NodeID]]]]  # (fragment index, node); empty if not known


def index_bytes_max(capacity_bytes: int) -> int:
    return min(max(capacity_bytes // INDEX_SHARE_OF_CAPACITY, INDEX_BYTES_MIN), INDEX_BYTES_MAX)


class IndexNode(Part):
    """`co_holders` lists the other holders of a segment held here; None if the node does not track them."""

    serves_requests = True

    def __init__(
        self,
        directory: Path,
        bytes_max: int,
        peers: PeerHost,
        co_holders: CoHolders | None = None,
        clock_ms: Callable[[], int] = wall_clock_ms,
    ) -> None:
        self._path, self._bytes_max, self._peers = directory / INDEX_FILE, bytes_max, peers
        self._co_holders, self._clock_ms = co_holders, clock_ms
        self._index: ProviderIndex | None = None
        self._reading, self._writing = (
            asyncio.Lock(),
            asyncio.Lock(),
        )  # one thread each: a flood of one leaves room for the other
        self._ring, self._ring_as_of = Ring(), (-1, -1)
        self._expired_to = random.SystemRandom().randrange(0, BUCKETS, EXPIRED_AT_ONCE)

    @property
    def size_bytes(self) -> int:
        return 0 if self._index is None else self._index.size_bytes

    def routes(self) -> Sequence[Route]:
        return [
            Route("POST", PROVIDERS_PATH, self._post_lists, LISTS_REQUEST_BYTES_MAX, peer_required=True),
            Route("GET", PROVIDERS_PATH + "/{key}", self._get_providers, max_reply_bytes=REPLY_BYTES_MAX),
            Route("GET", HOLDERS_PATH + "/{segment}", self._get_holders, max_reply_bytes=REPLY_BYTES_MAX),
        ]

    async def start(self) -> None:
        self._index = await asyncio.to_thread(ProviderIndex, self._path, self._bytes_max)

    async def stop(self) -> None:
        if self._index is not None:
            index, self._index = self._index, None
            await asyncio.to_thread(index.close)

    def jobs(self) -> Mapping[str, Worker]:
        return {"provider-expiry": Worker(self._expire_some, Wait(EXPIRE_EVERY_S))}

    async def _expire_some(self) -> None:
        buckets = range(self._expired_to, self._expired_to + EXPIRED_AT_ONCE)
        self._expired_to = buckets.stop % BUCKETS
        await asyncio.to_thread(self._opened().expire, buckets, self._clock_ms())

    def ring(self) -> Ring:
        """Return the known index nodes, including this one. The same object is returned until they change."""
        table, now_ms = self._peers.table, self._clock_ms()
        if (as_of := (table.address_changes, now_ms // RING_KEPT_MS)) != self._ring_as_of:
            ring = Ring([table.own_id, *(peer.node_id for peer in table if is_member(peer, now_ms))])
            self._ring, self._ring_as_of = self._ring if ring.members == self._ring.members else ring, as_of
        return self._ring

    async def keep(self, holder: NodeID, message: ProviderLists) -> None:
        """Store a holder's lists.

        Raises:
            StorageError, UnavailableError
        """
        peer = self._peers.table.get(holder)
        is_proven = holder == self._peers.table.own_id or (peer is not None and peer.proven)
        async with self._writing:
            put = self._opened().put
            await finished(asyncio.to_thread(put, holder, message.record, message.lists, self._clock_ms(), is_proven=is_proven))

    def _opened(self) -> ProviderIndex:
        if self._index is None:
            raise UnavailableError("this node is starting or stopping", hint="try again in a moment")
        return self._index

    async def _post_lists(self, request: Request) -> Response:
        message = decode(request.body, ProviderLists, max_bytes=LISTS_REQUEST_BYTES_MAX)
        if any(len(each.entries) % ENTRY_BYTES for each in message.lists):
            raise FormatError(f"a provider list must consist of entries of {ENTRY_BYTES} bytes")
        holder = request.peer
        assert holder is not None, "the route requires a peer"
        is_verified = bool(message.record) and message.record == self._record_of(holder)  # the peer table verified it
        if not is_verified and open_record(message.record, NODE, self._peers.table.network).node_id != holder:
            raise InputError("a node may send only its own provider lists")
        await self.keep(holder, message)
        return Response()

    async def _get_providers(self, request: Request) -> Response:
        key = parse_key(request.params["key"])
        async with self._reading:
            listed = await finished(asyncio.to_thread(self._opened().find, key, self._clock_ms()))
        chosen = sorted(listed, key=self._rank)[:PROVIDERS_PER_REPLY_MAX]  # by seniority: newcomers cannot crowd holders out
        random.SystemRandom().shuffle(chosen)  # holders share the reads
        chosen.sort(key=self._rank)
        providers = [Provider(each.node, each.indices, self._record_of(each.node) or each.record) for each in chosen]
        nearest = self.ring().nearest(bucket_of(key), NEAREST_PER_REPLY_MAX)
        return message_response(ProvidersReply(providers, [raw for node in nearest if (raw := self._record_of(node))]))

    def _rank(self, listed: Listed) -> tuple[bool, bool]:
        peer = self._peers.table.get(listed.node)
        return not listed.is_proven, peer is not None and peer.failures > 0

    async def _get_holders(self, request: Request) -> Response:
        segment = SegmentID(parse_id(request.params["segment"], "segment"))
        holders = [] if self._co_holders is None else await self._co_holders(segment)
        named = [Provider(node, bytes((index,)), self._record_of(node)) for index, node in holders[:PROVIDERS_PER_REPLY_MAX]]
        return message_response(HoldersReply(named))

    def _record_of(self, node: NodeID) -> bytes:
        if node == self._peers.table.own_id:
            return self._peers.own_record()
        peer = self._peers.table.get(node)
        return b"" if peer is None else peer.raw
