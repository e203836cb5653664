"""Decides which nodes to ask for an object's manifests, and when. resolver.py checks the replies.

Remembered holders come first, then those that the provider index names. The DHT and asking known nodes are fallbacks,
and for the home's own objects the holders on the ledger.

A full reply may be large, so full requests go out one at a time, and one more after each wait without progress. Over a distant
link the nodes of the fallbacks are probed in parallel: a probe's reply is small, yet holds a whole post.
Source: docs/spec/reading.md.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from itertools import islice
from typing import Final

from dds.client.discovery.connections import SMALL_NETWORK_NODES_MAX
from dds.client.discovery.holders import registered_holders
from dds.client.discovery.network import ContentProviders, Network
from dds.client.discovery.upkeep import marked
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import ContentRefused, DDSError, PeerRefused, UnavailableError
from dds.primitives.ids import NodeID
from dds.protocol.lookup import Presence, after_failure, after_search
from dds.protocol.providers import by_turns
from dds.wire.api import CONTENT_REPLY_BYTES_MAX, PROBE, PROBE_REPLY_BYTES_MAX, PROBED_HOLDERS, ContentReply
from dds.wire.providers import content_key

ASK_TIMEOUT_S: Final = 5.0
ASK_PATIENCE_S: Final = 0.4  # without progress for this long, one more node is asked
HEAD_START_S: Final = 0.6  # for remembered holders and the provider index, one hedged request included; then the DHT is asked
DIRECT_PATIENCE_S: Final = 0.3  # how long the DHT lookup runs before known nodes are also asked directly
ANNOUNCED_FIRST: Final = 16  # announced holders asked before known nodes; limited, since anyone can announce false ones
PROBES_AT_ONCE: Final = 9  # two waves cannot miss the 7 copies of a post among 24 nodes


class ManifestSearch:
    """One search. `hints`: holders that this home remembers. `look_up` starts the DHT lookup."""

    def __init__(
        self, network: Network, content: CID, hints: Sequence[NodeID], look_up: Callable[[], asyncio.Task[ContentProviders]]
    ) -> None:
        self.answers: dict[NodeID, Presence] = {}  # of every node that was asked
        self._refusing: set[NodeID] = set()
        self._network, self._hints, self._look_up = network, hints, look_up
        self._content = content
        self._path, self._order = f"/v1/content/{cid_text(content)}", os.urandom(16)
        self._now, self._wait_s = asyncio.get_running_loop().time, network.connections.wait_s
        self._lookup: asyncio.Task[ContentProviders] | None = None
        self._index = network.search_providers(content_key(content))
        self._advancing: asyncio.Task[None] | None = None  # the index search, up to its next answer
        self._look_up_at = self._now() + self._wait_s(HEAD_START_S)
        self._named: list[NodeID] = []  # by the index so far, best first
        self._is_direct = False  # whether unannounced nodes are being asked yet
        self._requests: dict[asyncio.Task[ContentReply], NodeID] = {}
        self._probes: dict[asyncio.Task[ContentReply], NodeID] = {}
        self._confirmed: list[NodeID] = []  # probed nodes whose manifests did not fit in the reply
        self._stalls = 0
        self._has_asked_ledger = False

    @property
    def asked(self) -> set[NodeID]:
        return set(self.answers)

    @property
    def answered(self) -> set[NodeID]:
        return {node for node, answer in self.answers.items() if answer is not Presence.UNKNOWN}

    def require_answers(self) -> None:
        """After the last reply, raise UnavailableError if nodes that gave no answer are likely to have more manifests."""
        if after_search(self.answers, self._hints, self._named, self._refusing) is Presence.UNKNOWN:
            unknown = f"{len(self.answers) - len(self.answered)} of {len(self.answers)} nodes are unreachable"
            raise UnavailableError(
                f"cannot locate {cid_text(self._content)}: {unknown}{' or refuse to answer' if self._refusing else ''}, "
                "and the others do not have it",
                hint="the nodes that have it may be offline; try again later, or run: dds doctor",
            )

    async def replies(self) -> AsyncGenerator[tuple[NodeID, ContentReply]]:
        """Yield replies as they arrive. No request starts while the caller processes one."""
        try:
            while True:
                self._ask_more()
                running = [*self._requests, *self._probes]
                is_idle = not running and self._advancing is None
                if self._lookup is None and (is_idle or self._now() >= self._look_up_at):
                    self._lookup, self._look_up_at = self._look_up(), self._now()
                    continue
                if is_idle and self._is_looked_up():
                    if await self._add_registered_holders():
                        continue
                    return
                await self._wait()
                for task in running:
                    if task.done() and (reply := self._collect(task)) is not None:
                        yield reply
        finally:
            for task in self._requests:
                task.cancel()
            if self._advancing is not None:
                self._advancing.cancel()
            for task in self._probes:
                self._network.connections.detach(task)

    async def _add_registered_holders(self) -> bool:
        """The last resort, which needs no index node. The holders of the first and the last segment keep the manifest."""
        if self._has_asked_ledger or self._network.is_small or Presence.PRESENT in self.answers.values():
            return False
        self._has_asked_ledger = True
        segments = await asyncio.to_thread(self._network.listed_segments, self._content)
        for segment in dict.fromkeys([*segments[:1], *segments[-1:]]):
            self._hints = [*self._hints, *(node for _, node in await registered_holders(self._network, segment))]
        return bool(segments)

    def _is_looked_up(self) -> bool:
        return self._lookup is not None and self._lookup.done() and self._index.is_over

    def _ask_more(self) -> None:
        if self._advancing is not None and self._advancing.done():
            self._advancing.result()
            self._advancing, self._named = None, self._index.manifest_holders(self._cheapest)
        self._is_direct |= self._now() >= self._look_up_at + self._wait_s(DIRECT_PATIENCE_S)
        while self._confirmed and self._has_room():
            self._request(self._confirmed.pop(0))
        self._request_some(self._nearest(filter(self._network.is_known, self._hints)))
        if self._lookup is None:
            self._request_some(self._named[:ANNOUNCED_FIRST])
        if self._advancing is None and (self._has_room() or self._lookup is not None) and not self._index.is_over:
            self._advancing = asyncio.create_task(self._index.advance())
        if self._has_room() and (self._advancing is None or self._lookup is not None):
            self._ask_fallbacks()

    def _ask_fallbacks(self) -> None:
        """The index is exhausted or overdue. If all nodes can be asked, that is surer and cheaper than joining the DHT."""
        lookup = self._lookup
        in_dht = lookup.result().holders if lookup is not None and lookup.done() and not lookup.cancelled() else []
        announced = by_turns([self._named, in_dht])
        self._is_direct |= self._is_looked_up() or self._network.is_small
        known = self._nearest(self._network.storing_nodes())[:SMALL_NETWORK_NODES_MAX] if self._is_direct else []
        others = [*announced[:ANNOUNCED_FIRST], *known, *self._hints, *announced]
        if self._network.connections.is_distant:
            self._probe_some(others, min(PROBES_AT_ONCE, PROBED_HOLDERS + len(self.answered)) if announced else PROBES_AT_ONCE)
        else:
            self._request_some(others)

    def _has_room(self) -> bool:
        return len(self._requests) <= self._stalls

    def _nearest(self, nodes: Iterable[NodeID]) -> list[NodeID]:
        """Sort by expected latency. Each search breaks ties differently, so that the holders of a post share its reads."""
        expected_s, is_avoided = self._network.ranking.expected_s, self._network.connections.is_avoided
        return sorted(nodes, key=lambda node: (is_avoided(node), round(expected_s(node), 2), hash(self._order + node)))

    def _cheapest(self, nodes: Iterable[NodeID]) -> list[NodeID]:
        return sorted(self._nearest(nodes), key=self._network.connections.cost)

    def _request_some(self, nodes: Iterable[NodeID]) -> None:
        for node in nodes:
            if node not in self.answers and self._has_room():
                self._request(node)

    def _request(self, node: NodeID) -> None:
        self._requests[self._ask(node, self._path, CONTENT_REPLY_BYTES_MAX)] = node

    def _probe_some(self, nodes: Iterable[NodeID], at_once: int) -> None:
        room = max(0, at_once + PROBED_HOLDERS * self._stalls - len(self._probes))
        for node in islice((node for node in nodes if node not in self.answers), room):
            self._probes[self._ask(node, self._path + PROBE, PROBE_REPLY_BYTES_MAX)] = node

    def _ask(self, node: NodeID, path: str, max_bytes: int) -> asyncio.Task[ContentReply]:
        self.answers[node] = Presence.UNKNOWN
        network, timeout_s = self._network, self._wait_s(ASK_TIMEOUT_S)
        request = asyncio.create_task(network.fetch(node, marked(path), ContentReply, max_bytes=max_bytes, timeout_s=timeout_s))
        network.connections.claim(node, request)
        return request

    async def _wait(self) -> None:
        """Wait until a reply arrives or the next step is due."""
        if self._lookup is None:
            wait_s = min(self._look_up_at - self._now(), self._wait_s(ASK_PATIENCE_S))
        elif self._is_direct:
            wait_s = self._wait_s(ASK_PATIENCE_S)
        else:
            wait_s = self._look_up_at + self._wait_s(DIRECT_PATIENCE_S) - self._now()
        lookups = [task for task in (self._lookup, self._advancing) if task is not None and not task.done()]
        running = {**self._requests, **self._probes}
        progress = self._network.connections.progress(running.values())
        done, _ = await asyncio.wait({*running, *lookups}, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
        if running and not done and not progress():
            self._stalls += 1
            if wait_s >= ASK_PATIENCE_S:
                self._network.connections.avoid(running.values())

    def _collect(self, task: asyncio.Task[ContentReply]) -> tuple[NodeID, ContentReply] | None:
        is_probe = task in self._probes
        node, error = (self._probes if is_probe else self._requests).pop(task), task.exception()
        if error is not None and not isinstance(error, DDSError):
            raise error
        if is_probe and error is None and not task.result().manifests:
            self._confirmed.append(node)
            return None
        if error is None:
            self.answers[node] = Presence.PRESENT
            return node, task.result()
        # For a reader, a takedown is final: a cache must not treat it as an outage, and serve on.
        is_denied = isinstance(error, PeerRefused) and error.remote_code == ContentRefused.code
        self.answers[node] = Presence.ABSENT if is_denied else after_failure(error)
        if isinstance(error, PeerRefused) and self.answers[node] is Presence.UNKNOWN:
            self._refusing.add(node)
        return None
