"""Sends a publisher's hints to the index nodes of their keys, with one request to a node for all of its keys.

protocol/providers.py chooses the nodes, exactly as for a reader. Source: docs/spec/discovery.md, "Hints".
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from math import inf
from typing import Any, Final

from dds.client.discovery.providers import IndexClient
from dds.primitives.ids import NodeID
from dds.protocol.providers import PROMPT_REPLICAS, REPLICAS, Lookup
from dds.runtime.tasks import wait_for_event
from dds.wire.providers import HINT_HOLDERS_MAX, HINTED_KEYS_MAX, Hint, ProviderKey

BUSY_GAP_S: Final = 0.25  # a session with less time between two puts is busy
DEFERRED_S: Final = 10.0  # for the second copies of a busy session's hints
DEFERRED_KEYS_MAX: Final = 4096

_Planned = dict[ProviderKey, tuple[bytes, Lookup]]  # the holders, concatenated, and the search for the key's index nodes


class HintSender:
    """A session's hints. Its methods return the keys that no index node has taken.

    A busy session waits for one index node only. Its second copies go out together later, unless a pack has replaced them.
    """

    def __init__(self, index: IndexClient, in_background: Callable[[Coroutine[Any, Any, None]], None]) -> None:
        self._index, self._in_background = index, in_background
        self._deferred: dict[ProviderKey, tuple[float, _Planned]] = {}  # with the time when each is due, earliest first
        self._is_scheduled = False
        self._sent_s = -inf
        self._sending_deferred = asyncio.Lock()  # so that no older hint overtakes a pack's
        self.closing = asyncio.Event()  # once it is set, deferred hints go out at once

    async def send(self, key: ProviderKey, holders: Sequence[NodeID]) -> set[ProviderKey]:
        before_s, self._sent_s = self._sent_s, asyncio.get_running_loop().time()
        self._deferred.pop(key, None)
        is_busy = self._sent_s - before_s < BUSY_GAP_S and len(self._deferred) < DEFERRED_KEYS_MAX
        planned = self._plan({key: holders}, 1 if is_busy else PROMPT_REPLICAS)
        if not await self._deliver(planned):
            return {key}
        if is_busy:
            self._deferred[key] = asyncio.get_running_loop().time() + DEFERRED_S, planned
            if not self._is_scheduled:
                self._is_scheduled = True
                self._in_background(self._send_deferred())
        return set()

    async def send_all(self, holders: Mapping[ProviderKey, Sequence[NodeID]]) -> set[ProviderKey]:
        async with self._sending_deferred:
            for key in holders:
                self._deferred.pop(key, None)
        return holders.keys() - await self._deliver(self._plan(holders, REPLICAS))

    async def _send_deferred(self) -> None:
        """Send all when the oldest is due. A session that packs sooner sends none."""
        now_s = asyncio.get_running_loop().time
        while self._deferred and not self.closing.is_set() and (left_s := next(iter(self._deferred.values()))[0] - now_s()) > 0:
            await wait_for_event(self.closing, left_s)
        async with self._sending_deferred:
            planned = {key: plan[key] for key, (_, plan) in self._deferred.items()}
            self._deferred, self._is_scheduled = {}, False
            for _, lookup in planned.values():
                lookup.widen(PROMPT_REPLICAS)
            await self._deliver(planned)

    def _plan(self, holders: Mapping[ProviderKey, Sequence[NodeID]], replicas: int) -> _Planned:
        lookup = self._index.lookup
        return {key: (b"".join(nodes[:HINT_HOLDERS_MAX]), lookup(key, replicas)) for key, nodes in holders.items() if nodes}

    async def _deliver(self, planned: _Planned) -> set[ProviderKey]:
        keys, taken = sorted(planned), set[ProviderKey]()
        for at in range(0, len(keys), HINTED_KEYS_MAX):
            taken |= await _Delivery(self._index, {key: planned[key] for key in keys[at : at + HINTED_KEYS_MAX]}).run()
        return taken


class _Delivery:
    def __init__(self, index: IndexClient, planned: _Planned) -> None:
        self._index, self._holders = index, {key: holders for key, (holders, _) in planned.items()}
        self._lookups = {key: lookup for key, (_, lookup) in planned.items()}  # until they are over
        self._requests: dict[asyncio.Future[list[NodeID] | None], tuple[NodeID, list[ProviderKey]]] = {}
        self._taken: set[ProviderKey] = set()

    async def run(self) -> set[ProviderKey]:
        self._continue(self._holders)
        while self._lookups and self._requests:
            done, _ = await asyncio.wait(self._requests, timeout=self._index.hedge_s)
            if not done:
                self._index.connections.avoid(node for node, _ in self._requests.values())
                for lookup in self._lookups.values():
                    lookup.stalled()
            for request in [each for each in self._requests if each in done]:
                self._collect(*self._requests.pop(request), None if request.cancelled() else request.result())
            self._continue(list(self._lookups))
        return self._taken

    def _continue(self, keys: Iterable[ProviderKey]) -> None:
        due = defaultdict[NodeID, list[ProviderKey]](list)
        for key in keys:
            if not self._lookups[key].is_over:
                for node in self._lookups[key].next_requests():
                    due[node].append(key)
            elif self._lookups.pop(key).has_arrived:
                self._taken.add(key)
        for node, its_keys in due.items():
            by_holders = defaultdict[bytes, bytes](bytes)
            for key in its_keys:
                by_holders[self._holders[key]] += key
            request = asyncio.create_task(self._index.tell(node, [Hint(*each) for each in by_holders.items()]))
            self._index.connections.detach(request)
            self._requests[request] = node, its_keys

    def _collect(self, node: NodeID, keys: Iterable[ProviderKey], referrals: list[NodeID] | None) -> None:
        for key in self._lookups.keys() & keys:
            if referrals is None:
                self._lookups[key].failed(node)
            else:
                self._lookups[key].answered(node, [*referrals, *self._index.nearest(key)], has_providers=False)
