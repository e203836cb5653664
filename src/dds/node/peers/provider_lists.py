"""A storage node as a provider: it sends lists of its holdings to the index nodes.

There is no queue. The store's index is ordered by key, so each list is read from it when it is sent, and after a start all
lists are due. This module sets the size and pace of requests; protocol/providers.py decides which node gets which lists.

Source: docs/spec/discovery.md, "The provider index".
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from math import inf
from typing import Final

from dds.node.part import Part
from dds.node.peers.host import PeerHost
from dds.node.peers.index_node import IndexNode
from dds.node.peers.ring_walk import RingWalk
from dds.primitives.cid import CID, CODEC_NAMES, cid_from_digest, digest_of
from dds.primitives.errors import DDSError, PeerTimeout, PeerUnreachable
from dds.primitives.ids import ID_BYTES, NodeID, id_text
from dds.protocol.providers import Delivery, Outbox, Ring
from dds.runtime.tasks import gather_all
from dds.runtime.workers import Wait, Worker
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.manifest_anchors import catch_up
from dds.storage.fragments.pointers import keys_between
from dds.storage.fragments.reader import FragmentReader
from dds.storage.node_state.log_store import LogStore
from dds.wire.annotations import Annotation, Purpose
from dds.wire.providers import (
    BUCKET_BYTES,
    ENTRY_BYTES,
    LIST_ENTRIES_MAX,
    LISTS_PER_REQUEST_MAX,
    MANIFEST,
    ProviderKey,
    ProviderList,
    ProviderLists,
    bucket_of,
    content_key,
    entry,
)

log = logging.getLogger("dds.announce")

ENTRIES_PER_REQUEST: Final = 8192  # a request ends with the list that reaches this
RUNS_PER_REQUEST_MAX: Final = 1024  # ranges of buckets that are read for one request
ROUTED_LISTS_MAX: Final = 64  # whose keepers are looked up together
SENT_AT_ONCE: Final = 4
ANNOTATED_KEYS_MAX: Final = 1 << 18  # between two rounds; they touch nearly every bucket by then
LOGGED_POSTS_MAX: Final = 16_384  # that wait to be listed; the daily refresh covers any excess
LIST_LOGGED_AFTER_MS: Final = 10 * 60_000  # until then the publisher's hint leads to a post, and a busy log is packed sooner

SendLists = Callable[[NodeID, ProviderLists], Awaitable[None]]  # raises RemoteError
_Source = Callable[[FragmentReader, bytes, bytes], Sequence[tuple[bytes, int]]]  # (identifier, index) between two identifiers


@dataclass(frozen=True)
class SendingPace:
    """Each request is charged a pause, so that announcing takes a bounded share of the CPU and the link."""

    request_s: float = 0.5  # most requests need a handshake
    entries_per_s: float = 5000.0
    credit_s: float = 60.0  # the pauses that an idle node may skip
    gather_s: float = 5.0  # after a start or a change, to batch changes and let the upload finish
    poll_s: float = 60.0  # for changes of the ring and for retries

    def pause_s(self, lists: Iterable[ProviderList]) -> float:
        return self.request_s + sum(len(each.entries) for each in lists) / ENTRY_BYTES / self.entries_per_s


class ListSender(Part):
    def __init__(
        self,
        store: FragmentStore,
        index: IndexNode,
        peers: PeerHost,
        send: SendLists,
        pace: SendingPace = SendingPace(),
        clock_ms: Callable[[], int] = wall_clock_ms,
    ) -> None:
        self._store, self._index, self._peers, self._send = store, index, peers, send
        self._pace, self._clock_ms = pace, clock_ms
        self.logs: LogStore | None = None  # whose posts are listed too
        self.walk: RingWalk | None = None  # routes the lists while the peer table is partial
        self._outbox, self._is_routed = Outbox(), False
        self._whole_ring = Ring([peers.table.own_id])  # routed lists are queued as one arc
        self._news = asyncio.Event()
        self._paused_until_s = self._queued_s = -inf
        self._annotated: list[ProviderKey] = []  # new pointers, which the store may not have filed yet
        self._logged_ms: dict[CID, int] = {}  # when posts that are not listed yet arrived

    def jobs(self) -> Mapping[str, Worker]:
        wait = Wait(self._pace.poll_s, self._news, self._pace.gather_s)
        return {"provider-lists": Worker(self.send_due, wait, first=Wait(self._pace.gather_s))}

    def changed(self, key: ProviderKey, turn: int | None = None) -> None:
        """Note that the store has new data under this key. `turn`: see `Outbox.changed`."""
        self._outbox.changed(bucket_of(key), turn)
        self._news.set()

    def logged(self, content: CID) -> None:
        """Note a new post in a log. It is listed if it is still there after LIST_LOGGED_AFTER_MS."""
        if len(self._logged_ms) < LOGGED_POSTS_MAX:
            self._logged_ms.setdefault(content, self._clock_ms())

    async def _still_logged(self) -> list[ProviderKey]:
        now_ms, logs = self._clock_ms(), self.logs
        due = [content for content, at_ms in self._logged_ms.items() if abs(now_ms - at_ms) >= LIST_LOGGED_AFTER_MS]
        for content in due:
            del self._logged_ms[content]
        if not due or logs is None:
            return []
        return await asyncio.to_thread(lambda: [content_key(each) for each in due if logs.contents_between(each, each, 1)])

    def annotated(self, annotation: Annotation) -> None:
        """Note a new annotation. Fingerprints wait for the daily refresh, because the DHT has them for the first days."""
        if annotation.purpose is Purpose.BLOCKS and len(self._annotated) < ANNOTATED_KEYS_MAX:
            self._annotated += annotation.keys
            self._news.set()

    async def send_due(self) -> None:
        """Send all due lists, except to nodes that have just failed."""
        if self._is_routed != self._must_route():
            self._outbox, self._is_routed = Outbox(), not self._is_routed
        await self._queue_news()
        await gather_all([self._work() for _ in range(SENT_AT_ONCE)])

    async def _queue_news(self) -> None:
        self._queued_s = asyncio.get_running_loop().time()
        keys, self._annotated = self._annotated, []
        is_behind = bool(keys)
        while is_behind:
            is_behind = await asyncio.to_thread(catch_up, self._store)
        for bucket in set(map(bucket_of, keys + await self._still_logged())):
            self._outbox.changed(bucket)

    def _must_route(self) -> bool:
        return self.walk is not None and self._peers.table.is_partial

    async def _work(self) -> None:
        now_s = asyncio.get_running_loop().time
        while self._is_routed == self._must_route():
            await asyncio.sleep(max(0.0, self._paused_until_s - now_s()))
            if now_s() - self._queued_s >= self._pace.poll_s:  # a refresh may take hours
                await self._queue_news()
            self._outbox.follow(self._whole_ring if self._is_routed else self._index.ring(), self._clock_ms())
            if (delivery := self._outbox.take(self._clock_ms())) is None:
                return
            last_bucket = None
            try:
                last_bucket = await self._deliver(delivery)
            except DDSError as error:
                log.info("provider lists for %s are postponed: %s", id_text(delivery.node), error.message)
                if isinstance(error, PeerUnreachable | PeerTimeout):
                    self._peers.report(delivery.node, False)
            finally:
                if last_bucket is None:
                    self._outbox.failed(delivery, self._clock_ms())
                else:
                    self._outbox.sent(delivery, last_bucket)

    async def _deliver(self, delivery: Delivery) -> int:
        """Send one request, or route some lists. Returns the last bucket that it covers."""
        lists, last_bucket = await asyncio.to_thread(read_lists, self._store, delivery.runs(), self.logs)
        if lists and self._is_routed and self.walk is not None:
            if len(lists) > ROUTED_LISTS_MAX:
                lists, last_bucket = lists[:ROUTED_LISTS_MAX], lists[ROUTED_LISTS_MAX - 1].bucket
            for request in await self.walk.send_lists(lists):
                self._charge(request.lists)
        elif lists:
            self._charge(lists)
            message = ProviderLists(self._peers.own_record(), lists)
            if delivery.node == self._peers.table.own_id:
                await self._index.keep(delivery.node, message)
            else:
                await self._send(delivery.node, message)
                self._peers.report(delivery.node, True)
        return last_bucket

    def _charge(self, lists: Sequence[ProviderList]) -> None:
        earliest_s = asyncio.get_running_loop().time() - self._pace.credit_s
        self._paused_until_s = max(self._paused_until_s, earliest_s) + self._pace.pause_s(lists)


def read_lists(store: FragmentReader, runs: Iterable[range], logs: LogStore | None = None) -> tuple[list[ProviderList], int]:
    """Return as many of these buckets' lists as fit a request, and the last bucket covered. May block.

    Raises:
        StorageError
    """
    lists: list[ProviderList] = []
    size, last_bucket = 0, 0
    for run in islice(runs, RUNS_PER_REQUEST_MAX):
        entries, last_bucket = _read_run(store, run, logs)
        for bucket in sorted(each for each in entries if each <= last_bucket):
            lists.append(ProviderList(bucket, b"".join(islice(entries[bucket], LIST_ENTRIES_MAX))))
            size += len(lists[-1].entries)
            if size >= ENTRIES_PER_REQUEST * ENTRY_BYTES or len(lists) == LISTS_PER_REQUEST_MAX:
                return lists, bucket
        if last_bucket < run[-1]:
            break
    return lists, last_bucket


def _read_run(store: FragmentReader, run: range, logs: LogStore | None) -> tuple[dict[int, dict[bytes, None]], int]:
    """Distinct entries by bucket, and the last bucket up to which they are complete."""
    entries = defaultdict[bytes, dict[bytes, None]](dict)
    first, last = run[0], run[-1]
    sources: list[_Source] = [_shares, *(partial(_contents, codec=codec) for codec in CODEC_NAMES)]
    if logs is not None:
        sources += [partial(_posts, logs=logs, codec=codec) for codec in CODEC_NAMES]
    for source in (*sources, _pointers):
        low = first.to_bytes(BUCKET_BYTES, "big").ljust(ID_BYTES, b"\x00")
        high = last.to_bytes(BUCKET_BYTES, "big").ljust(ID_BYTES, b"\xff")
        rows = source(store, low, high)
        if len(rows) == LIST_ENTRIES_MAX:  # the last bucket is cut off; if it is the first too, its list is full
            last = max(first, bucket_of(rows[-1][0]) - 1)
        for identifier, index in rows:
            entries[identifier[:BUCKET_BYTES]][entry(identifier, index)] = None
    return {bucket_of(prefix): found for prefix, found in entries.items()}, last


def _shares(store: FragmentReader, low: bytes, high: bytes) -> Sequence[tuple[bytes, int]]:
    return store.shares_between(low, high, LIST_ENTRIES_MAX)


def _contents(store: FragmentReader, low: bytes, high: bytes, codec: int) -> Sequence[tuple[bytes, int]]:
    contents = store.contents_between(cid_from_digest(low, codec), cid_from_digest(high, codec), LIST_ENTRIES_MAX)
    return [(digest_of(content), MANIFEST) for content in contents]


def _posts(_store: FragmentReader, low: bytes, high: bytes, logs: LogStore, codec: int) -> Sequence[tuple[bytes, int]]:
    contents = logs.contents_between(cid_from_digest(low, codec), cid_from_digest(high, codec), LIST_ENTRIES_MAX)
    return [(digest_of(content), MANIFEST) for content in contents]


def _pointers(store: FragmentReader, low: bytes, high: bytes) -> Sequence[tuple[bytes, int]]:
    """Read last, so that a full list loses only these."""
    return [(key, MANIFEST) for key in keys_between(store, low, high, LIST_ENTRIES_MAX)]
