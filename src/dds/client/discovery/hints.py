"""Sends a publisher's hints to the index nodes of their keys, with one request to a node for all of its keys.

protocol/providers.py chooses the nodes, exactly as for a reader. Source: docs/spec/discovery.md, "Hints".
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

from dds.client.discovery.providers import IndexClient
from dds.primitives.ids import NodeID
from dds.wire.providers import HINT_HOLDERS_MAX, HINTED_KEYS_MAX, Hint, ProviderKey


async def send_hints(index: IndexClient, holders: Mapping[ProviderKey, Sequence[NodeID]], replicas: int) -> set[ProviderKey]:
    """Tell so many index nodes of each key who holds it. Returns the keys that none of them has taken."""
    named = [(key, b"".join(nodes[:HINT_HOLDERS_MAX])) for key, nodes in sorted(holders.items()) if nodes]
    missed = set(holders)
    for at in range(0, len(named), HINTED_KEYS_MAX):
        missed -= await _Delivery(index, dict(named[at : at + HINTED_KEYS_MAX]), replicas).run()
    return missed


class _Delivery:
    def __init__(self, index: IndexClient, holders: Mapping[ProviderKey, bytes], replicas: int) -> None:
        self._index, self._holders = index, holders
        self._lookups = {key: index.lookup(key, replicas) for key in holders}  # until they are over
        self._requests: dict[asyncio.Future[list[NodeID] | None], tuple[NodeID, list[ProviderKey]]] = {}
        self._taken: set[ProviderKey] = set()

    async def run(self) -> set[ProviderKey]:
        self._continue(self._holders)
        while self._lookups:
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
