"""Keeps handshakes off the path of small requests, and scales short timeouts to the round-trip time.

TCP and TLS cost two round trips, more than reading a post. A session therefore connects ahead and pings its peers while it is
in use. Pings also keep NAT mappings alive, and work whatever a node's idle timeout is. Source: docs/why/latency.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

from cachetools import FIFOCache

from dds.client.discovery.silence import Silence
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID
from dds.primitives.units import KIB
from dds.protocol.addresses import all_loopback
from dds.runtime.tasks import cancel_all
from dds.transport.client import PeerClient

SMALL_NETWORK_NODES_MAX: Final = 24  # storage nodes; querying all of them costs less than a DHT lookup
WARM_NODES_MAX: Final = 64  # storage nodes; up to this many, a session stays connected to all
AVOIDED_S: Final = 60.0  # after a node has failed or stalled, lookups prefer others for this long
AVOIDED_NODES_MAX: Final = 1024
DISTANT_S: Final = 0.01  # below this round-trip time, extra requests cost more CPU than they save waiting
WAIT_ROUND_TRIPS: Final = 6  # twice what a request on a new connection takes
PROGRESS_BYTES_MIN: Final = 2 * KIB  # per wait, so that a peer that trickles data cannot stall a read
OPENING_S: Final = 0.4  # how long a new session waits for its connections
PING_EVERY_S: Final = 25.0  # below the idle timeouts of clients (30 s) and nodes (75 s)
IN_USE_S: Final = 3.0  # a peer heard this recently is not pinged: the ping would occupy its connection
PINGS_MAX: Final = 24  # rounds after the last use: ten minutes
PING_TIMEOUT_S: Final = 10.0
PING_REPLY_BYTES_MAX: Final = 4 * KIB


class Connections:
    """A session's warm connections. `pings` returns the peers to stay connected to, each with a path that is cheap to GET."""

    def __init__(self, client: PeerClient, pings: Callable[[], Mapping[NodeID, str]]) -> None:
        self.are_borrowed = False  # from the home's daemon, which keeps them open
        self.silence = Silence(client, self.wait_s)
        self._client, self._pings = client, pings
        self._pinging: asyncio.Task[None] | None = None
        self._rounds_left = 0
        self._detached: set[asyncio.Task[Any]] = set()
        self._claims: dict[NodeID, asyncio.Task[Any]] = {}  # the latest
        self._avoided_until_s = FIFOCache[NodeID, float](AVOIDED_NODES_MAX)

    def avoid(self, nodes: Iterable[NodeID]) -> None:
        """Note that these nodes have failed or stalled."""
        for node in nodes:
            self._avoided_until_s[node] = asyncio.get_running_loop().time() + AVOIDED_S

    def is_avoided(self, node: NodeID) -> bool:
        has_failed = node in self._avoided_until_s and self._avoided_until_s[node] > asyncio.get_running_loop().time()
        return has_failed or self.silence.has_lasted(node)

    def cost(self, node: NodeID) -> tuple[bool, bool, bool]:
        """A sort key for nodes that can all answer a small request."""
        is_idle = self._client.has_idle_connection(node) and node not in self._claims
        return self.is_avoided(node), not is_idle, not self._client.known(node)

    def claim(self, node: NodeID, request: asyncio.Task[Any]) -> None:
        """Count the node as busy until the request ends. A task takes its connection only once it runs, and concurrent
        searches would choose the same one meanwhile.
        """
        self._claims[node] = request
        request.add_done_callback(lambda done: self._claims.get(node) is done and self._claims.pop(node))

    @property
    def is_distant(self) -> bool:
        return self._client.link.base_round_trip_s >= DISTANT_S

    def wait_s(self, local_s: float) -> float:
        """Scale a timeout of `local_s` on a local network to this link."""
        return local_s + (WAIT_ROUND_TRIPS * self._client.link.base_round_trip_s if self.is_distant else 0.0)

    def timeout_s(self, node: NodeID, local_s: float) -> float:
        """As `wait_s`, but short for a node that has been silent for long."""
        return self.silence.timeout_s(node, self.wait_s(local_s))

    def progress(self, nodes: Collection[NodeID]) -> Callable[[], bool]:
        """Return a check for whether these nodes have sent data since now. If so, asking others only splits the bandwidth."""

        def received() -> int:
            counters = self._client.counters
            return sum(counters[node].received_bytes for node in nodes if node in counters)

        before = received()
        return lambda: received() - before >= PROGRESS_BYTES_MIN

    def keep_open(self) -> None:
        """Connect in the background, and stay connected for PINGS_MAX rounds after each `used`."""
        self._rounds_left = PINGS_MAX
        if not self.are_borrowed and (self._pinging is None or self._pinging.done()):
            self._ping_all()
            self._pinging = asyncio.create_task(self._keep_pinging())

    async def open(self) -> None:
        """Like `keep_open`, but wait for the peers that answer promptly."""
        self.keep_open()
        if self._detached:
            await asyncio.wait(self._detached, timeout=self.wait_s(OPENING_S))

    def used(self) -> None:
        if self._pinging is not None:
            self.keep_open()

    def detach(self, request: asyncio.Task[Any]) -> None:
        """Let a small request finish unobserved: cancelling it would close its connection."""
        self._detached.add(request)
        request.add_done_callback(self._detached.discard)
        request.add_done_callback(lambda done: done.cancelled() or done.exception())

    async def close(self) -> None:
        pinging, self._pinging = self._pinging, None
        await cancel_all([*self._detached, *([pinging] if pinging else [])])
        await self.silence.close()

    async def _keep_pinging(self) -> None:
        while self._rounds_left:
            self._rounds_left -= 1
            await asyncio.sleep(PING_EVERY_S)
            self._ping_all()

    def _ping_all(self) -> None:
        for node, path in self._pings().items():
            if self._client.link.heard_at(node) > asyncio.get_running_loop().time() - IN_USE_S:
                continue
            if self.is_distant or not all_loopback(self._client.known(node)):
                self.detach(asyncio.create_task(self._ping(node, path)))

    async def _ping(self, node: NodeID, path: str) -> None:
        with suppress(DDSError):
            await self._client.get(node, path, max_bytes=PING_REPLY_BYTES_MAX, timeout_s=PING_TIMEOUT_S)
