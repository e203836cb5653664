"""A storage node as an index node: it keeps other holders' provider lists and publishers' hints, and answers lookups.

Decides which providers a reply names. protocol/providers.py assigns the buckets, and storage/node_state/provider_index.py
evicts entries.

Source: docs/spec/discovery.md, "The provider index".
"""

from __future__ import annotations

import asyncio
import logging
import random
import zlib
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import chain, islice
from pathlib import Path
from typing import Final

from cachetools import FIFOCache

from dds.node.part import Part
from dds.node.peers.host import PeerHost
from dds.primitives.errors import FormatError, InputError, StorageError, UnavailableError
from dds.primitives.ids import ID_BYTES, NodeID, SegmentID, parse_id
from dds.primitives.units import GIB, MIB
from dds.protocol.addresses import parse_ip
from dds.protocol.providers import Ring, by_turns, is_member
from dds.runtime.tasks import finished
from dds.runtime.workers import Wait, Worker
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.node_state.provider_hints import SOURCES, ReceivedHint
from dds.storage.node_state.provider_index import Listed, ProviderIndex
from dds.transport.routes import Request, Response, Route, message_response, rpc_route
from dds.wire.codec import decode
from dds.wire.discovery import NODE, open_record, parse_record
from dds.wire.providers import (
    BUCKETS,
    ENTRY_BYTES,
    HINT_LIFETIME_MS,
    HINTS_PER_KEY_MAX,
    HOLDERS_PATH,
    INDEX_PATH,
    INDEX_REPLY_BYTES_MAX,
    INDEX_REQUEST_BYTES_MAX,
    KEY_BYTES,
    LISTS_REQUEST_BYTES_MAX,
    NEAREST_PER_REPLY_MAX,
    PROVIDERS_PATH,
    PROVIDERS_PER_REPLY_MAX,
    REFERRALS_MAX,
    REPLY_BYTES_MAX,
    Hint,
    HoldersReply,
    IndexReply,
    IndexRequest,
    KeyHolders,
    Provider,
    ProviderKey,
    ProviderLists,
    bucket_of,
    record_tag,
    split,
)

INDEX_FILE: Final = "providers.sqlite"
INDEX_SHARE_OF_CAPACITY: Final = 64
INDEX_BYTES_MIN: Final = 16 * MIB
INDEX_BYTES_MAX: Final = 2 * GIB  # among nodes of 4 TB the average index has 290 MB
RING_KEPT_MS: Final = 30_000  # unless a node joins or moves
EXPIRE_EVERY_S: Final = 600.0
EXPIRED_AT_ONCE: Final = 512  # buckets: a round takes 21 hours
WRITE_HINTS_AFTER_S: Final = 30.0  # a transaction for each hint would cost more than its request
UNWRITTEN_KEYS_MAX: Final = 1024
FRESH_MS: Final = 10 * 60_000  # for this long, the latest hint of a key answers a first lookup without a thread or the disk
FRESH_KEYS_MAX: Final = 8192

CoHolders = Callable[[SegmentID], Awaitable[Sequence[tuple[int, NodeID]]]]  # (fragment index, node); empty if not known


def index_bytes_max(capacity_bytes: int) -> int:
    return min(max(capacity_bytes // INDEX_SHARE_OF_CAPACITY, INDEX_BYTES_MIN), INDEX_BYTES_MAX)


@lru_cache(SOURCES)
def source_of(address: str) -> int:
    """The group that is charged for hints from this address. One party easily has a /24 of IPv4, or a /48 of IPv6."""
    ip = parse_ip(address)
    packed = b"" if ip is None else ip.packed
    return zlib.crc32(packed[: 3 if len(packed) == 4 else 6]) % SOURCES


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
        self._unwritten: list[ReceivedHint] = []  # oldest first
        self._unwritten_keys = 0
        self._fresh = FIFOCache[bytes, tuple[int, bytes]](FRESH_KEYS_MAX)  # by key: when its latest hint came, and the holders
        self._has_unwritten = asyncio.Event()
        self._expired_to = random.SystemRandom().randrange(0, BUCKETS, EXPIRED_AT_ONCE)

    @property
    def size_bytes(self) -> int:
        return 0 if self._index is None else self._index.size_bytes

    def routes(self) -> Sequence[Route]:
        return [
            Route("POST", PROVIDERS_PATH, self._post_lists, LISTS_REQUEST_BYTES_MAX, peer_required=True),
            rpc_route(
                INDEX_PATH,
                IndexRequest,
                self._answer,
                max_body_bytes=INDEX_REQUEST_BYTES_MAX,
                max_reply_bytes=INDEX_REPLY_BYTES_MAX,
            ),
            Route("GET", HOLDERS_PATH + "/{segment}", self._get_holders, max_reply_bytes=REPLY_BYTES_MAX),
        ]

    async def start(self) -> None:
        self._index = await asyncio.to_thread(ProviderIndex, self._path, self._bytes_max)

    async def stop(self) -> None:
        if self._index is not None:
            with suppress(StorageError):
                await self._write_hints()
            self._fresh.clear()
            index, self._index = self._index, None
            await asyncio.to_thread(index.close)

    def jobs(self) -> Mapping[str, Worker]:
        return {
            "provider-expiry": Worker(self._expire_some, Wait(EXPIRE_EVERY_S)),
            "provider-hints": Worker(
                self._write_hints, Wait(None, self._has_unwritten, WRITE_HINTS_AFTER_S), tolerate=logging.WARNING
            ),
        }

    async def _expire_some(self) -> None:
        buckets = range(self._expired_to, self._expired_to + EXPIRED_AT_ONCE)
        self._expired_to = buckets.stop % BUCKETS
        await asyncio.to_thread(self._opened().expire, buckets, self._clock_ms())
        await asyncio.to_thread(self._opened().hints.expire, self._clock_ms())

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

    async def _answer(self, request: Request, asked: IndexRequest) -> IndexReply:
        ring, hinted = self.ring(), (key for hint in asked.hints for key in split(hint.keys, KEY_BYTES))
        nearest = {key: ring.nearest(bucket_of(key), NEAREST_PER_REPLY_MAX) for key in chain(dict(asked.sought), hinted)}
        if asked.hints:
            own_id = self._peers.table.own_id
            await self._keep_hints(request, asked.hints, {key for key, nodes in nearest.items() if own_id in nodes})
        fresh = [self._fresh_hint(key) if is_hint_enough else None for key, is_hint_enough in asked.sought]
        others = [ProviderKey(key) for (key, _), hint in zip(asked.sought, fresh, strict=True) if hint is None]
        found, stored = await self._find(others) if others else ([], {})
        holders = [found.pop(0) if hint is None else KeyHolders([hint], []) for hint in fresh]
        referrals = dict(islice(self._unknown(by_turns(nearest.values()), asked.known, {}), REFERRALS_MAX))
        named = (node for node in by_turns(map(_named, holders)) if node not in referrals)
        records = dict(islice(self._unknown(named, asked.known, stored), PROVIDERS_PER_REPLY_MAX))
        return IndexReply(holders, list(records.values()), list(referrals.values()))

    def _fresh_hint(self, key: bytes) -> bytes | None:
        at_ms, holders = self._fresh.get(key, (0, None))
        return holders if abs(self._clock_ms() - at_ms) < FRESH_MS else None

    def _unknown(self, nodes: Iterable[NodeID], tags: bytes, stored: Mapping[NodeID, bytes]) -> Iterable[tuple[NodeID, bytes]]:
        """Yield the signed records of these nodes, except those whose tags the asker has sent."""
        table = self._peers.table
        for node in nodes:
            if raw := self._record_of(node) or stored.get(node):
                peer = table.get(node)
                with suppress(FormatError):  # a damaged row
                    record = peer.record if peer and peer.record else parse_record(raw, NODE, table.network).record
                    if record_tag(record) not in tags:
                        yield node, raw

    async def _keep_hints(self, request: Request, hints: Sequence[Hint], ours: set[bytes]) -> None:
        """Keep the hints for the keys in `ours`. A publisher sends others while it looks for their index nodes."""
        if request.peer is None:
            raise InputError("an anonymous client cannot send hints", hint="connect with a key")
        self._opened()
        while self._unwritten_keys >= UNWRITTEN_KEYS_MAX:
            await self._write_hints()
        source, expires_ms = source_of(request.address), self._clock_ms() + HINT_LIFETIME_MS
        for hint in hints:
            if keys := ours.intersection(split(hint.keys, KEY_BYTES)):
                self._unwritten.append(ReceivedHint(request.peer, source, expires_ms, hint.holders, keys))
                self._unwritten_keys += len(keys)
                self._has_unwritten.set()
                self._fresh.update(dict.fromkeys(keys, (self._clock_ms(), hint.holders)))

    async def _write_hints(self) -> None:
        async with self._writing:
            if hints := self._unwritten[:]:
                await finished(asyncio.to_thread(self._opened().hints.put, hints))
                self._unwritten = self._unwritten[len(hints) :]  # a new list: a lookup may still read the old one
                self._unwritten_keys -= sum(len(hint.keys) for hint in hints)

    async def _find(self, keys: Sequence[ProviderKey]) -> tuple[list[KeyHolders], dict[NodeID, bytes]]:
        """Return each key's holders, and the node records that came with their lists."""
        async with self._reading:
            index, unwritten, now_ms = self._opened(), self._unwritten, self._clock_ms()
            rows = await finished(
                asyncio.to_thread(lambda: [(index.hints.find(key, now_ms), index.find(key, now_ms)) for key in keys])
            )
        found, records = [], {}
        for key, (by_sender, listed) in zip(keys, rows, strict=True):
            hinted = list((by_sender | {hint.sender: hint.holders for hint in unwritten if key in hint.keys}).values())
            del hinted[HINTS_PER_KEY_MAX - 1 : -1]
            chosen = sorted(listed, key=self._rank)[:PROVIDERS_PER_REPLY_MAX]  # by seniority: newcomers crowd nobody out
            random.SystemRandom().shuffle(chosen)  # holders share the reads
            chosen.sort(key=self._rank)
            found.append(KeyHolders(hinted[::-1], [(each.node, each.indices) for each in chosen]))
            records.update({each.node: each.record for each in chosen})
        return found, records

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


def _named(holders: KeyHolders) -> list[NodeID]:
    groups = [*(split(each, ID_BYTES) for each in holders.hinted), [node for node, _ in holders.listed]]
    return [NodeID(node) for node in by_turns(groups)]
