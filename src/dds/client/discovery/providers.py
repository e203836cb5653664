"""Looks up keys in the provider index. protocol/providers.py decides which nodes to ask; no answer is trusted.

Source: docs/spec/discovery.md, "Looking up".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from functools import cached_property
from itertools import islice
from typing import Final, NamedTuple

from dds.client.discovery.connections import Connections
from dds.client.discovery.directory import Directory
from dds.primitives.errors import DDSError, FormatError
from dds.primitives.ids import ID_BYTES, NodeID, id_text
from dds.protocol.providers import ASKED_MAX, PROMPT_REPLICAS, REPLICAS, Lookup, by_turns
from dds.transport.client import PeerClient
from dds.wire.providers import (
    HINT_HOLDERS_MAX,
    INDEX_PATH,
    INDEX_REPLY_BYTES_MAX,
    KEY_BYTES,
    MANIFEST,
    NEAREST_PER_REPLY_MAX,
    SOUGHT_KEYS_MAX,
    Hint,
    IndexReply,
    IndexRequest,
    KeyHolders,
    ProviderKey,
    bucket_of,
    split,
)

log = logging.getLogger(__name__)

TIMEOUT_S: Final = 3.0
HEDGE_S: Final = 0.4  # without a reply for this long, other index nodes are asked


class Answer(NamedTuple):
    holders: KeyHolders
    referrals: list[NodeID]


_Queue = dict[tuple[ProviderKey, bool], asyncio.Future[Answer | None]]


class IndexClient:
    """A session's requests to index nodes. Concurrent lookups at one node share a request, and so need no further handshake."""

    def __init__(self, client: PeerClient, directory: Directory, connections: Connections) -> None:
        self._client, self._directory, self.connections = client, directory, connections
        self._queues: dict[NodeID, _Queue] = {}

    @property
    def hedge_s(self) -> float:
        return self.connections.wait_s(HEDGE_S)

    def nearest(self, key: bytes) -> list[NodeID]:
        return self._directory.ring.nearest(bucket_of(key), NEAREST_PER_REPLY_MAX)

    def lookup(self, key: ProviderKey, width: int, among: int = 0) -> Lookup:
        """Plan a narrow lookup. It avoids nodes that were slow lately. If it may choose `among` so many, it also avoids a
        handshake, and joins a request that is about to leave.
        """
        known = self._directory.ring.nearest(bucket_of(key), ASKED_MAX)
        spared = sorted(known[:among], key=lambda node: (self.connections.cost(node), not self._queues.get(node)))[width:]
        return Lookup(bucket_of(key), known, width, {*spared, *filter(self.connections.is_avoided, known[:REPLICAS])})

    async def tell(self, node: NodeID, hints: list[Hint]) -> list[NodeID] | None:
        """Send hints. Returns the node's referrals, or None if it has failed."""
        known = self._directory.tags(self._nearest_of(key for hint in hints for key in split(hint.keys, KEY_BYTES)))
        try:
            return self._directory.learn((await self._call(node, IndexRequest([], hints, known))).nearest, are_referrals=True)
        except DDSError as error:
            self._failed(node, error)
            return None

    def is_asking(self, node: NodeID) -> bool:
        return node in self._queues

    def ask(self, node: NodeID, key: ProviderKey, *, is_hint_enough: bool) -> asyncio.Future[Answer | None]:
        """Return the node's answer, or None if it fails. The future may be shared, so do not cancel it."""
        if node not in self._queues:
            queue = self._queues[node] = {}
            draining = asyncio.create_task(self._drain(node))
            draining.add_done_callback(lambda _: self._close(node, queue))  # also if it is cancelled before it starts
            self.connections.detach(draining)
        return self._queues[node].setdefault((key, is_hint_enough), asyncio.get_running_loop().create_future())

    async def _drain(self, node: NodeID) -> None:
        queue, batch = self._queues[node], {}
        try:
            while queue:
                batch = {key: queue.pop(key) for key in list(islice(queue, SOUGHT_KEYS_MAX))}
                for future, answer in zip(batch.values(), await self._ask_all(node, list(batch)), strict=True):
                    future.set_result(answer)
        except DDSError as error:
            self._failed(node, error)
        finally:
            self._close(node, batch)
            self._close(node, queue)

    def _close(self, node: NodeID, queue: _Queue) -> None:
        if self._queues.get(node) is queue:
            del self._queues[node]
        for future in queue.values():
            if not future.done():
                future.set_result(None)

    async def _ask_all(self, node: NodeID, sought: Sequence[tuple[bytes, bool]]) -> list[Answer]:
        keys = [key for key, _ in sought]
        known = self._directory.all_tags() or self._directory.tags(self._nearest_of(keys))
        reply = await self._call(node, IndexRequest(list(sought), [], known))
        if len(reply.holders) != len(keys):
            raise FormatError(f"{len(reply.holders)} answers for {len(keys)} keys")
        self._directory.learn(reply.records)
        referrals = self._directory.learn(reply.nearest, are_referrals=True)
        return [Answer(each, referrals) for each in reply.holders]

    async def _call(self, node: NodeID, request: IndexRequest) -> IndexReply:
        most, timeout_s = INDEX_REPLY_BYTES_MAX, self.connections.timeout_s(node, TIMEOUT_S)
        return await self._client.call(node, INDEX_PATH, request, IndexReply, max_bytes=most, timeout_s=timeout_s)

    def _nearest_of(self, keys: Iterable[bytes]) -> Iterable[NodeID]:
        return dict.fromkeys(node for key in keys for node in self.nearest(key))

    def _failed(self, node: NodeID, error: DDSError) -> None:
        log.debug("index node %s does not answer: %s", id_text(node), error.message)
        self.connections.avoid([node])
        self._directory.failed(node)


class ProviderSearch:
    """One lookup. It asks one node, and more only after a miss, a stall or a further `advance`.

    It can be abandoned at any time: its requests end by themselves, or with the session.
    """

    def __init__(self, key: ProviderKey, index: IndexClient) -> None:
        self._key, self._index = key, index
        self._is_planned, self._may_widen = False, True
        self._asked_briefly: set[NodeID] = set()  # these may answer with a fresh hint alone
        self._requests: dict[asyncio.Future[Answer | None], NodeID] = {}
        self._answers: list[KeyHolders] = []

    @cached_property
    def _lookup(self) -> Lookup:
        """Planned just before the first request, when those of concurrent lookups are known."""
        self._is_planned = True
        return self._index.lookup(self._key, 1, among=PROMPT_REPLICAS)

    def be_quick(self) -> None:
        """Ask only the nearest index node that answers. Call before the lookup starts."""
        self._may_widen = False

    @property
    def is_over(self) -> bool:
        return self._is_planned and self._lookup.is_over

    async def keepers(self, without: NodeID | None) -> list[NodeID]:
        """Run the lookup only for the key's nearest nodes."""
        self.be_quick()
        if without is not None:
            self._lookup.failed(without)
        await self.finish()
        return self._lookup.nearest

    def manifest_holders(self, order: Callable[[list[NodeID]], list[NodeID]] = list) -> list[NodeID]:
        """Take turns between answers, and within one between its hints and its lists, so that none can bury the others.
        `order` sorts the holders of one hint, and as many of the listed ones, which the index node has ranked.
        """

        def named(answer: KeyHolders) -> list[NodeID]:
            hinted = [order([NodeID(node) for node in split(holders, ID_BYTES)]) for holders in answer.hinted]
            listed = [NodeID(node) for node, indices in answer.listed if MANIFEST in indices]
            return by_turns([*hinted, order(listed[:HINT_HOLDERS_MAX]) + listed[HINT_HOLDERS_MAX:]])

        return by_turns(map(named, self._answers))

    def fragment_holders(self) -> list[tuple[int, NodeID]]:
        listed = by_turns(answer.listed for answer in self._answers)
        return list(dict.fromkeys((index, NodeID(node)) for node, indices in listed for index in indices if index != MANIFEST))

    async def finish(self) -> None:
        self._widen()
        while not self.is_over:
            await self.advance()

    async def advance(self) -> None:
        """Continue until another index node has named providers, or the lookup is over."""
        answers = len(self._answers)
        await self.until(lambda: len(self._answers) > answers)

    async def until(self, is_enough: Callable[[], object]) -> None:
        while not is_enough() and not self._lookup.is_over:
            for node in self._lookup.next_requests():
                if self._may_widen:
                    self._asked_briefly.add(node)
                self._requests[self._index.ask(node, self._key, is_hint_enough=self._may_widen)] = node
            done, _ = await asyncio.wait(self._requests, timeout=self._index.hedge_s, return_when=asyncio.FIRST_COMPLETED)
            if not done:
                self._index.connections.avoid(self._requests.values())
                self._lookup.stalled()
            for request in [each for each in self._requests if each in done]:
                self._collect(self._requests.pop(request), request.result())
            if not done or self._lookup.is_over:
                self._widen()

    def _widen(self) -> None:
        if self._may_widen:
            self._may_widen = False
            self._lookup.widen()

    def _collect(self, node: NodeID, answer: Answer | None) -> None:
        if answer is None:
            self._lookup.failed(node)
            return
        nearest = [*answer.referrals, *self._index.nearest(self._key)]  # a reply omits those that the session knows by now
        self._lookup.answered(node, nearest, has_providers=bool(answer.holders.listed))
        if node in self._asked_briefly and answer.holders.hinted and not answer.holders.listed:
            self._asked_briefly.remove(node)
            self._lookup.asked.remove(node)  # if the hint is useless, the node is asked for all that it has
            self._widen()
        if answer.holders.hinted or answer.holders.listed:
            self._answers.append(answer.holders)
