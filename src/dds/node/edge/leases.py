"""Whether holders still serve an object that an edge has cached. Nobody tells an edge of a removal, so it asks.

Source: docs/spec/erasure.md, "Caches".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import aclosing, closing
from dataclasses import dataclass, replace
from typing import Final

from cachetools import LRUCache

from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Resolver
from dds.client.discovery.upkeep import upkeep
from dds.node.edge.warming import LOOKUP_TIMEOUT_S
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, NotFoundError
from dds.primitives.ids import NodeID
from dds.protocol.edge_cache import ENTRIES_MAX
from dds.protocol.erasure import EDGE_LEASE_S
from dds.runtime.tasks import cancel_all

LOOKUPS_MAX: Final = 64  # at once
WAIT_S: Final = 2.0  # for a lookup; then the request is a miss, and its reader turns to the holders


@dataclass(frozen=True, slots=True)
class _Lease:
    asked_s: float  # in event loop time
    is_online: bool
    holders: Sequence[NodeID] = ()


class Leases:
    """Call `stop` at the end."""

    def __init__(self, network: Callable[[], Network]) -> None:
        self._network = network
        self._leases = LRUCache[CID, _Lease](ENTRIES_MAX)
        self._lookups: dict[CID, asyncio.Task[None]] = {}

    async def is_online(self, content: CID) -> bool:
        """A lease is renewed in its second half, so the readers of a popular object never wait."""
        if (age_s := self._age_s(content)) >= EDGE_LEASE_S / 2:
            if content not in self._lookups and len(self._lookups) < LOOKUPS_MAX:
                self._lookups[content] = asyncio.create_task(self._renew(content))
            if age_s >= EDGE_LEASE_S and content in self._lookups:
                await asyncio.wait([self._lookups[content]], timeout=WAIT_S)
        return self._age_s(content) < EDGE_LEASE_S and self._leases[content].is_online

    def _age_s(self, content: CID) -> float:
        lease = self._leases.get(content)
        return float("inf") if lease is None else asyncio.get_running_loop().time() - lease.asked_s

    @upkeep
    async def _renew(self, content: CID) -> None:
        now_s = asyncio.get_running_loop().time()
        lease = replace(self._leases.get(content) or _Lease(now_s, True), asked_s=now_s)
        network = self._network()
        try:
            with closing(Resolver(network)) as resolver:
                async with asyncio.timeout(LOOKUP_TIMEOUT_S), aclosing(resolver.manifests(content, lease.holders)) as manifests:
                    found = await anext(manifests)
            lease = _Lease(now_s, True, [node for row in found.manifest.body.segments[:1] for node in row.holders])
        except NotFoundError:
            lease = _Lease(now_s, False) if network.storing_nodes() else lease
        except DDSError, TimeoutError:
            pass  # in an outage the last verdict stands
        finally:
            del self._lookups[content]
        self._leases[content] = lease

    async def stop(self) -> None:
        await cancel_all(list(self._lookups.values()))
