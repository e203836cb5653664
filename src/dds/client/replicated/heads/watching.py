"""Learns of the new records of names as they are written, for `Client.watch` and the gateway.

One request to each node, for all names that are watched there, waits until a record changes. A name that no holder watches is
polled. Every record is verified, and only a newer one counts. Source: docs/spec/heads.md, "Watching".
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

from cachetools import FIFOCache

from dds.client.discovery.network import Network
from dds.client.replicated.heads.names import NameCache
from dds.client.replicated.heads.resolving import Resolver
from dds.primitives.errors import DDSError, FormatError, IntegrityError, PeerProtocolError, PeerRefused
from dds.primitives.ids import NodeID, id_text
from dds.primitives.ipns_names import ed25519_key, ed25519_public
from dds.protocol.heads import read_quorum
from dds.runtime.tasks import cancel_all, wait_for_event
from dds.wire.heads import NEWS_BYTES_MAX, WATCH_PATH, WATCH_S, WATCHED_MAX, HeadNews, HeadWatch, anchor_of, verify_record
from dds.wire.ipns import Record, open_record
from dds.wire.labels import record_rank

log = logging.getLogger(__name__)

POLL_S: Final = 1.0  # at least, between two lookups of one name, and between two requests that bring no news
POLLS_PER_S_MAX: Final = 10  # for all polled names together
LOOKUPS_AT_ONCE: Final = 16
RECHECK_S: Final = 900.0  # at most, between lookups of a name that enough holders watch: they may all withhold a record
RECHECK_FEW_S: Final = 60.0  # the same if too few do
HOLDERS_MIN: Final = 3  # that watch a name; also at least a read quorum
NODES_MAX: Final = 96  # each takes a connection; the last third is for names that no other node watches
GATHER_S: Final = 0.05  # new names share one new request
ANSWER_S: Final = 10.0  # beyond the holder's wait
LINGER_S: Final = 2.0  # after the last reader, who usually asks again
SHUNNED_S: Final = 300.0  # a node that lacks the route, or has lied, is not asked for this long


@dataclass(eq=False, slots=True)
class Watched:
    """What is known of one name. `is_known`: a lookup has succeeded, so no `record` means that it has none."""

    name: str
    public: bytes
    anchor: bytes
    record: Record | None = None
    is_known: bool = False
    readers: set[asyncio.Event] = field(default_factory=set)
    nodes: set[NodeID] = field(default_factory=set)  # that watch it
    lost_node: asyncio.Event = field(default_factory=asyncio.Event)
    ending: asyncio.TimerHandle | None = None

    @property
    def sequence(self) -> int:
        return 0 if self.record is None else self.record.sequence

    def wake(self) -> None:
        for reader in self.readers:
            reader.set()

    def update(self, record: Record | None) -> bool:
        """Take a verified record if it is newer. An absence never replaces a record."""
        is_newer = record is not None and (self.record is None or record_rank(record) > record_rank(self.record))
        if is_newer or not self.is_known:
            self.record, self.is_known = record, True
            self.wake()
        return is_newer


class Watcher:
    """For one session. A record that it reports is in the session's cache, and the home remembers it."""

    def __init__(self, network: Network, resolver: Resolver, cache: NameCache) -> None:
        self.is_closed = False
        self._network, self._resolver, self._cache = network, resolver, cache
        self._names: dict[str, tuple[Watched, asyncio.Task[None]]] = {}
        self._watched_at: dict[NodeID, dict[bytes, Watched]] = {}  # by anchor
        self._listeners: dict[NodeID, asyncio.Task[None]] = {}
        self._gathering: set[NodeID] = set()  # their next request has not been sent
        self._shunned_until_s: dict[NodeID, float] = {}
        self._failed = FIFOCache[NodeID, None](NODES_MAX)  # others are preferred
        self._tasks: set[asyncio.Task[None]] = set()
        self._lookups = asyncio.Semaphore(LOOKUPS_AT_ONCE)

    @contextmanager
    def watching(self, name: str, news: asyncio.Event) -> Iterator[Watched]:
        """Set `news` whenever the name of an Ed25519 key gets a newer record, and when the session ends."""
        if name not in self._names:
            public = ed25519_public(name)
            assert public is not None
            watched = Watched(name, public, anchor_of(public).segment)
            self._names[name] = watched, self._own(asyncio.create_task(self._keep_watched(watched)))
        watched, _ = self._names[name]
        if watched.ending is not None:
            watched.ending.cancel()
        watched.readers.add(news)
        try:
            yield watched
        finally:
            watched.readers.discard(news)
            if not (watched.readers or self.is_closed):
                watched.ending = asyncio.get_running_loop().call_later(LINGER_S, self._end, watched)

    def wake(self, name: str) -> None:
        if name in self._names:
            self._names[name][0].wake()

    async def close(self) -> None:
        self.is_closed = True
        for name in self._names:
            self.wake(name)
        await cancel_all(self._tasks)

    def _own(self, task: asyncio.Task[None]) -> asyncio.Task[None]:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def _end(self, watched: Watched) -> None:
        if not watched.readers and watched.name in self._names:
            self._names.pop(watched.name)[1].cancel()
            for node in list(watched.nodes):
                self._drop(node, watched)

    # -- one name ---------------------------------------------------------------------------------------------------------

    async def _keep_watched(self, watched: Watched) -> None:
        """Look the name up, which finds its holders too, and again when one of them stops watching."""
        while not self.is_closed:
            watched.lost_node.clear()
            try:
                async with self._lookups:
                    watched.update(await self._cache.record(watched.name, is_fresh=True))
            except DDSError as error:
                log.debug("cannot look up %s: %s", watched.name, error.message)
            is_enough = self._choose_nodes(watched)
            await asyncio.sleep(POLL_S)
            if watched.nodes:  # at random, so that many names are not looked up together
                share = random.SystemRandom().uniform(0.5, 1)
                await wait_for_event(watched.lost_node, share * (RECHECK_S if is_enough else RECHECK_FEW_S))
            else:
                polled = sum(not each.nodes for each, _ in self._names.values())
                await asyncio.sleep(max(0, polled / POLLS_PER_S_MAX - POLL_S))

    def _choose_nodes(self, watched: Watched) -> bool:
        """Returns whether enough holders watch it. Prefers nodes that have not failed, and those that watch other names."""
        width, holders = self._resolver.holders.pop(watched.public, (1, []))
        wanted, now_s = min(width, max(HOLDERS_MIN, read_quorum(width))), asyncio.get_running_loop().time()
        self._shunned_until_s = {node: until_s for node, until_s in self._shunned_until_s.items() if until_s > now_s}
        usable = [node for node in holders if node not in watched.nodes and node not in self._shunned_until_s]
        random.SystemRandom().shuffle(usable)
        for node in sorted(usable, key=lambda node: (node in self._failed, node not in self._watched_at)):
            if node in self._watched_at:
                has_room = len(self._watched_at[node]) < WATCHED_MAX
            else:
                has_room = len(self._watched_at) < (2 * NODES_MAX // 3 if watched.nodes else NODES_MAX)
            if has_room and len(watched.nodes) < wanted:
                self._add(node, watched)
        return len(watched.nodes) >= wanted

    # -- one node ---------------------------------------------------------------------------------------------------------

    def _add(self, node: NodeID, watched: Watched) -> None:
        watched.nodes.add(node)
        self._watched_at.setdefault(node, {})[watched.anchor] = watched
        if node not in self._gathering:
            self._gathering.add(node)
            if node in self._listeners:
                self._listeners[node].cancel()
            self._listeners[node] = self._own(asyncio.create_task(self._listen(node)))

    def _drop(self, node: NodeID, watched: Watched) -> None:
        watched.nodes.discard(node)
        watched.lost_node.set()
        del self._watched_at[node][watched.anchor]
        if not self._watched_at[node]:
            del self._watched_at[node]
            self._gathering.discard(node)
            self._listeners.pop(node).cancel()

    async def _listen(self, node: NodeID) -> None:
        await asyncio.sleep(GATHER_S)
        self._gathering.discard(node)
        now = asyncio.get_running_loop().time
        try:
            while node in self._watched_at:
                began_s = now()
                if not await self._ask(node):  # a crowded node answers at once
                    await asyncio.sleep(max(0, began_s + POLL_S - now()))
        except DDSError as error:
            log.debug("node %s watches no heads: %s", id_text(node), error.message)
            if isinstance(error, PeerRefused | PeerProtocolError | FormatError):
                self._shunned_until_s[node] = now() + SHUNNED_S
            self._failed[node] = None
            for watched in list(self._watched_at[node].values()):
                self._drop(node, watched)

    async def _ask(self, node: NodeID) -> bool:
        """Returns whether the node had a record that was newer when it was asked."""
        names = self._watched_at[node]
        asked = {anchor: watched.sequence for anchor, watched in names.items()}
        request, timeout_s = HeadWatch([*asked.items()]), WATCH_S + self._network.connections.wait_s(ANSWER_S)
        news = await self._network.client.call(
            node, WATCH_PATH, request, HeadNews, max_bytes=NEWS_BYTES_MAX, timeout_s=timeout_s
        )
        for anchor, raw in news.records:
            if anchor not in asked or (watched := names.get(anchor)) is None:
                continue
            numbered = verify_record(watched.public, raw)
            if numbered.sequence <= asked[anchor]:
                raise IntegrityError("it has sent an old record as news")
            if watched.update(record := open_record(ed25519_key(watched.public), raw)):
                self._cache.keep(watched.name, record, self._network.now_ms())
                await self._resolver.remember(watched.public, numbered)
        for anchor in names.keys() & news.not_held:
            self._failed[node] = None
            self._drop(node, names[anchor])
        return any(anchor in asked for anchor, _ in news.records)
