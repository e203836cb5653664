"""Runs the announce queue: signs, seals and publishes due announcements in batches, at a bounded rate.

protocol/announce.py decides when one is due, storage/node_state/announce_queue.py stores the queue, and wire/discovery.py
defines the records.

The DHT has room for only a sample, for older releases; under ledger rules 8 it gets no holdings. The provider index
(provider_lists.py) lists everything that a node holds, and learns of changes through `on_stored`.

DHT nodes keep values in memory, so mass restarts lose announcements long before they are due again. A few of this node's
announcements are therefore looked up periodically, and if most are missing, all are repeated.

Before an announcement is sent, `held` checks that the node still has the data; otherwise it is withdrawn. So code that deletes
data need not know about announcements.

Source: docs/spec/discovery.md, "Announcing"; the rates: docs/why/discovery.md.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Final

from dds.node.part import Part
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, StorageError
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.keys import SigningKey
from dds.protocol.announce import PUTS_PER_S, REPEAT_MS_MAX, Announcement, Lane, Pacer, Schedule, Turn
from dds.runtime.tasks import cancel_all, wait_for_event
from dds.runtime.workers import NOW, Wait, Worker, start_workers
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.node_state.announce_queue import AnnounceQueue, Queued
from dds.transport.dht import DHTNode, ValueType
from dds.wire.discovery import (
    CONTENT_ANNOUNCE,
    CONTENT_PROVIDER,
    PROVIDER_LIFETIME_MS,
    RECORD_VERSION,
    SEGMENT_PROVIDER,
    ContentAnnounce,
    ContentProvider,
    DhtPlace,
    SegmentProvider,
    content_place,
    open_record,
    seal,
    segment_place,
    sign_record,
    unseal,
)
from dds.wire.providers import ProviderKey, content_key, segment_key

log = logging.getLogger("dds.announce")

BATCH_MAX: Final = 20  # taken from the queue, sent concurrently and rescheduled together
UNWRITTEN_MAX: Final = 20_000  # changes not yet in the queue; the store offers any excess at the next start
GATHER_PART: Final = 0.1  # of `first_after_s`; changes within it are written and sent together
BUSY_PUTS_PER_S: Final = 4.0  # while new data keeps arriving
REST_S_MAX: Final = 3600.0
AFTER_DISK_ERROR_S: Final = 30.0
LOOKED_UP: Final = 8  # announcements sampled to check that the DHT still has them


@dataclass(frozen=True)
class AnnouncerConfig:
    puts_per_s: float = PUTS_PER_S  # sustained; each put leaves up to 10 KB in OpenDHT for an hour
    burst: int = 200  # extra puts that an idle node saves up
    puts_per_s_max: int = 20  # the peak rate
    first_after_s: float = 0.0  # the approximate delay before a first announcement
    look_up_first_s: float = 120.0  # after the start; nodes that restarted with us are back by then
    look_up_every_s: float = 3600.0


class Announcer(Part):
    """Keeps a node's content and segments announced.

    Args:
        open_queue: called in a thread at `start`.
        addresses: our current `host:port` addresses, best first; called for every put.
        seed: 32 secret bytes of this node, for the jitter.
        held: whether each announcement is still true; called in a thread before it is sent.
    """

    serves_requests = True

    def __init__(
        self,
        key: SigningKey,
        network: str,
        dht: DHTNode,
        open_queue: Callable[[], AnnounceQueue],
        addresses: Callable[[], list[str]],
        seed: bytes,
        *,
        held: Callable[[Sequence[Announcement]], list[bool]],
        config: AnnouncerConfig = AnnouncerConfig(),
        clock_ms: Callable[[], int] = wall_clock_ms,
    ) -> None:
        self.on_stored: Callable[[ProviderKey], None] = lambda _: None  # called for each new manifest and share
        self.omits_holdings: Callable[[], bool] = lambda: False  # then only origins and edges are announced
        self._schedule = Schedule(seed, config.puts_per_s)
        self._key = key
        self._network = network
        self._dht = dht
        self._open_queue = open_queue
        self._addresses = addresses
        self._held = held
        self._config = config
        self._clock_ms = clock_ms
        self._queue: AnnounceQueue | None = None
        self._unwritten: dict[tuple[int, bytes, str], tuple[Announcement, Turn | None]] = {}  # no turn: withdrawn
        self._written_s = -inf  # when changes were last written
        self._renewing_from: int | None = None  # a row ID; all later rows become due, step by step
        self._news = asyncio.Event()
        self._idle = asyncio.Event()
        self._workers: dict[str, Worker] = {}
        self._tasks: list[asyncio.Task[None]] = []

    def __len__(self) -> int:
        """The number of announcements being maintained."""
        return 0 if self._queue is None else len(self._queue)

    @property
    def rebuilds(self) -> int:
        """As `AnnounceQueue.rebuilds`."""
        return 0 if self._queue is None else self._queue.rebuilds

    async def start(self) -> None:
        """Open the queue and start the workers.

        Raises:
            ConfigError, StorageError: the queue cannot be opened.
        """
        self._queue = await asyncio.to_thread(self._open_queue)
        latest_ms = self._clock_ms() + self._schedule.period_ms(Lane.HINTED, len(self._queue))
        await asyncio.to_thread(self._queue.bring_forward, latest_ms)
        config = self._config
        pacer = Pacer(config.puts_per_s, config.burst, asyncio.get_running_loop().time())
        send, verify = partial(self._announce_some, self._queue, pacer), partial(self._verify, self._queue)
        self._workers = {
            "dht-announce": Worker(send, tolerate=logging.ERROR, retry=Wait(AFTER_DISK_ERROR_S)),
            "dht-verify": Worker(
                verify, Wait(config.look_up_every_s), first=Wait(config.look_up_first_s), tolerate=logging.WARNING
            ),
        }
        self._tasks = start_workers(self._workers)

    def jobs(self) -> Mapping[str, Worker]:
        return self._workers

    async def stop(self) -> None:
        await cancel_all(self._tasks)
        if self._queue is not None:
            queue, self._queue = self._queue, None
            with suppress(StorageError):
                await self._write_news(queue)
            await asyncio.to_thread(queue.close)

    def announce_content(self, content: CID, kind: str, *, list_now: bool = True) -> None:
        """Announce that we serve this content. `kind` is manifest, origin or edge.

        Without `list_now`, the provider index learns of a manifest with the next list of its bucket.
        """
        self._add(Announcement(CONTENT_PROVIDER.code, content, kind))
        if kind == "manifest" and list_now:
            self.on_stored(content_key(content))

    def announce_segment(self, segment_id: SegmentID, index: int, *, hinted: bool = False, list_now: bool = True) -> None:
        """Announce that we hold this index of the segment. `hinted`: the object's manifest already names us as a holder.
        `list_now`: as for `announce_content`.
        """
        self._add(Announcement(SEGMENT_PROVIDER.code, segment_id, str(index)), hinted=hinted)
        if list_now:
            self.on_stored(segment_key(segment_id))

    def repeat(self, signed: bytes) -> None:
        """Keep a publisher's ContentAnnounce in the DHT until it expires.

        Raises:
            FormatError, IntegrityError, UnsupportedVersion: it is invalid.
        """
        record = open_record(signed, CONTENT_ANNOUNCE, self._network)
        detail = record.publisher.hex()
        self._add(Announcement(CONTENT_ANNOUNCE.code, record.content, detail, bytes(signed), record.expires_ms))

    async def offer(self, announcements: Sequence[Announcement]) -> int:
        """Add many announcements, writing straight to the disk. Returns how many were new.

        Raises:
            StorageError
        """
        if self._queue is None:
            return 0
        turn = self._schedule.first(self._clock_ms(), delay_ms=self._delay_ms())
        fresh = await asyncio.to_thread(self._queue.add, [(each, turn) for each in announcements])
        if fresh:
            self._wake()
        return fresh

    def withdraw_content(self, content: CID, kind: str) -> None:
        self._note(Announcement(CONTENT_PROVIDER.code, content, kind), None)

    async def contents_announced(self, kind: str, limit: int) -> list[CID]:
        """Return the objects announced in this or an earlier run, and not withdrawn.

        Raises:
            StorageError
        """
        if self._queue is None:
            return []
        subjects = await asyncio.to_thread(self._queue.subjects, CONTENT_PROVIDER.code, kind, limit)
        return [CID(subject) for subject in subjects]

    def withdraw_segment(self, segment_id: SegmentID, index: int) -> None:
        self._note(Announcement(SEGMENT_PROVIDER.code, segment_id, str(index)), None)

    def addresses_changed(self) -> None:
        """Repeat all announcements with the new addresses, at the usual rate."""
        self._announce_all_again()

    def _announce_all_again(self) -> None:
        self._renewing_from = 0
        self._wake()

    async def settled(self, timeout_s: float) -> bool:
        """Wait until nothing is due. Returns False on timeout."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._idle.wait()
        return self._idle.is_set()

    def _delay_ms(self) -> int:
        return int(self._config.first_after_s * (500 + secrets.randbelow(1000)))

    def _add(self, announcement: Announcement, *, hinted: bool = False) -> None:
        self._note(announcement, self._schedule.first(self._clock_ms(), delay_ms=self._delay_ms(), hinted=hinted))

    def _is_omitted(self, announcement: Announcement) -> bool:
        return (announcement.code == SEGMENT_PROVIDER.code or announcement.detail == "manifest") and self.omits_holdings()

    def _note(self, announcement: Announcement, turn: Turn | None) -> None:
        if self._is_omitted(announcement):
            return
        if len(self._unwritten) < UNWRITTEN_MAX:
            self._unwritten[announcement.identity] = announcement, turn
        self._wake()

    def _wake(self) -> None:
        self._idle.clear()
        self._news.set()

    async def _verify(self, queue: AnnounceQueue) -> None:
        if await self._is_forgotten(queue):
            log.warning("the DHT lost this node's announcements; announcing everything again")
            self._announce_all_again()

    async def _is_forgotten(self, queue: AnnounceQueue) -> bool:
        """Whether the DHT lacks most of a sample of announcements that were sent and are not due yet."""
        now_ms = self._clock_ms()
        found = await asyncio.to_thread(queue.due, now_ms + REPEAT_MS_MAX, LOOKED_UP)
        said = [each.announcement for each in found if each.turn.lane is not Lane.NEW and each.turn.due_ms > now_ms]
        known = await asyncio.gather(*(self._is_known(each) for each in said if not each.signed and not self._is_omitted(each)))
        return 2 * sum(known) < len(known)

    async def _is_known(self, announcement: Announcement) -> bool:
        place, me = self._place(announcement), self._key.public

        def is_ours(value: bytes) -> bool:
            opened = unseal(place, value)
            return opened is not None and me in opened[1]

        return bool(await self._dht.get(place.key, limit=1, accept=is_ours))

    async def _announce_some(self, queue: AnnounceQueue, pacer: Pacer) -> Wait:
        """Send one batch and return the pause after it. A slow DHT slows this down, so requests never pile up."""
        loop = asyncio.get_running_loop()
        self._news.clear()
        await self._write_news(queue)
        if self._renewing_from is not None:
            await self._renew(queue, self._renewing_from)
        began = loop.time()
        room = pacer.take(began, BATCH_MAX)
        found, batch = await asyncio.to_thread(self._take, queue, room)
        pacer.give_back(room - len(batch))
        if batch:
            await self._send_batch(queue, batch)
        if room < BATCH_MAX:
            return Wait(BATCH_MAX / self._config.puts_per_s)
        if batch:
            is_quiet = loop.time() - self._written_s >= self._config.first_after_s  # otherwise uploads have priority
            rate = self._config.puts_per_s_max if is_quiet else BUSY_PUTS_PER_S
            return Wait(max(self._config.first_after_s * GATHER_PART, began + len(batch) / rate - loop.time()))
        return NOW if found else await self._rest(queue)

    async def _renew(self, queue: AnnounceQueue, after: int) -> None:
        self._renewing_from = None
        last = await asyncio.to_thread(queue.renew_step, after, self._clock_ms())
        if self._renewing_from is None:  # else the addresses have changed again, meanwhile
            self._renewing_from = last

    async def _write_news(self, queue: AnnounceQueue) -> None:
        news, self._unwritten = self._unwritten, {}
        if not news:
            return
        self._written_s = asyncio.get_running_loop().time()
        try:
            await asyncio.to_thread(_write, queue, list(news.values()))
        except StorageError:
            self._unwritten = news | self._unwritten
            raise

    def _take(self, queue: AnnounceQueue, room: int) -> tuple[int, list[Queued]]:
        """Return the number due, and those that are still true; withdraw the others. Runs in a thread."""
        now_ms = self._clock_ms()
        found = queue.due(now_ms, room) if room else []
        held = self._held([each.announcement for each in found])
        batch = [q for q, holds in zip(found, held, strict=True) if holds and not 0 < q.announcement.until_ms <= now_ms]
        batch = [each for each in batch if not self._is_omitted(each.announcement)]
        if len(batch) < len(found):
            kept = {each.id for each in batch}
            queue.remove([each.announcement for each in found if each.id not in kept])
        return len(found), batch

    async def _send_batch(self, queue: AnnounceQueue, batch: Sequence[Queued]) -> None:
        outcomes = await asyncio.gather(*(self._put(each, len(queue)) for each in batch))
        now_ms, count = self._clock_ms(), len(queue)
        turns = [
            (said, self._schedule.after(said.announcement, said.turn, ok, now_ms, count))
            for said, ok in zip(batch, outcomes, strict=True)
        ]
        await asyncio.to_thread(queue.reschedule, turns)

    async def _rest(self, queue: AnnounceQueue) -> Wait:
        due_ms = await asyncio.to_thread(queue.next_due_ms)
        pause_s = REST_S_MAX if due_ms is None else min((due_ms - self._clock_ms()) / 1000, REST_S_MAX)
        if pause_s <= 0 or self._news.is_set() or self._renewing_from is not None:
            return NOW
        self._idle.set()
        with self._workers["dht-announce"].idle(pause_s):
            await wait_for_event(self._news, pause_s)
        self._idle.clear()
        return Wait(self._config.first_after_s * GATHER_PART)

    async def _put(self, queued: Queued, count: int) -> bool:
        lifetime_ms = self._schedule.lifetime_ms(queued.turn.lane, count)
        try:
            key, value = self._sealed(queued.announcement, lifetime_ms)
            lasts = lifetime_ms > PROVIDER_LIFETIME_MS and not queued.announcement.signed
            return await self._dht.put(key, value, ValueType.LASTING if lasts else ValueType.PROVIDER)
        except DDSError as error:  # no address yet, or the DHT has stopped; the queue retries later
            log.warning("cannot announce %s: %s", queued.announcement.subject.hex(), error)
            return False

    def _place(self, announcement: Announcement) -> DhtPlace:
        if announcement.code == SEGMENT_PROVIDER.code:
            return segment_place(self._network, SegmentID(announcement.subject))
        return content_place(self._network, CID(announcement.subject))

    def _sealed(self, announcement: Announcement, lifetime_ms: int) -> tuple[bytes, bytes]:
        """Return the DHT key and a freshly sealed value."""
        place = self._place(announcement)
        if announcement.code == SEGMENT_PROVIDER.code:
            segment_id, index = SegmentID(announcement.subject), int(announcement.detail)
            return place.key, seal(place, SEGMENT_PROVIDER, self._segment_record(segment_id, index, lifetime_ms))
        content = CID(announcement.subject)
        if announcement.code == CONTENT_ANNOUNCE.code:
            return place.key, seal(place, CONTENT_ANNOUNCE, announcement.signed)
        return place.key, seal(place, CONTENT_PROVIDER, self._content_record(content, announcement.detail, lifetime_ms))

    def _content_record(self, content: CID, kind: str, lifetime_ms: int) -> bytes:
        now_ms, me = self._clock_ms(), self._key.public
        until_ms = now_ms + lifetime_ms
        record = ContentProvider(RECORD_VERSION, self._network, content, me, kind, self._addresses(), now_ms, until_ms)
        return sign_record(self._key, CONTENT_PROVIDER, record)

    def _segment_record(self, segment_id: SegmentID, index: int, lifetime_ms: int) -> bytes:
        now_ms, me = self._clock_ms(), self._key.public
        until_ms = now_ms + lifetime_ms
        record = SegmentProvider(RECORD_VERSION, self._network, segment_id, index, me, self._addresses(), now_ms, until_ms)
        return sign_record(self._key, SEGMENT_PROVIDER, record)


def _write(queue: AnnounceQueue, news: Sequence[tuple[Announcement, Turn | None]]) -> None:
    if withdrawn := [announcement for announcement, turn in news if turn is None]:
        queue.remove(withdrawn)
    if wanted := [(announcement, turn) for announcement, turn in news if turn is not None]:
        queue.add(wanted)


def sign_announce(key: SigningKey, network: str, content: CID, holders: Sequence[NodeID], now_ms: int) -> bytes:
    """Sign a publisher's list of a manifest's holders, for `Announcer.repeat` here or on the holders.

    Raises:
        FormatError: no holder, or more than HOLDERS_MAX.
    """
    until_ms = now_ms + PROVIDER_LIFETIME_MS
    record = ContentAnnounce(RECORD_VERSION, network, content, key.public, list(holders), now_ms, until_ms)
    return sign_record(key, CONTENT_ANNOUNCE, record)
