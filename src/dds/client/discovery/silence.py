"""Remembers which nodes have stopped answering, so that a session waits for each once, and not in every operation.

A machine that is frozen or switched off refuses nothing. It is pinged until it answers, and still gets every request: silence
only ends waits that the caller can do without. Source: docs/spec/transfers.md, "Silent nodes".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from dds.primitives.errors import DDSError, PeerTimeout
from dds.primitives.ids import NodeID
from dds.runtime.tasks import cancel_all
from dds.transport.client import PROBE_PATH, PeerClient
from dds.transport.limits import ERROR_BODY_BYTES_MAX

GRACE_S: Final = 0.05  # the wait for a silent node, which may just have returned
LATE_S: Final = 0.25  # behind the others; then a node is pinged
SILENT_S: Final = 0.75  # without an answer; then other nodes are preferred
GONE_S: Final = 5.0  # then its timeouts are short
WATCHED_S_MAX: Final = 600.0  # after the last question about it
WATCHED_NODES_MAX: Final = 64
PING_PAUSE_S: Final = 1.0


class Silence:
    """`wait_s` scales a time on a local network to this link."""

    def __init__(self, client: PeerClient, wait_s: Callable[[float], float]) -> None:
        self._client, self._wait_s = client, wait_s
        self._since_s: dict[NodeID, float] = {}
        self._asked_s: dict[NodeID, float] = {}
        self._pinging: dict[NodeID, asyncio.Task[None]] = {}

    def suspect(self, nodes: Iterable[NodeID], waited_s: float) -> None:
        """Note that these nodes have not answered for `waited_s`, while others have."""
        for node in nodes:
            if node not in self._pinging and len(self._pinging) < WATCHED_NODES_MAX:
                self._since_s[node], self._asked_s[node] = _now() - waited_s, _now()
                self._pinging[node] = asyncio.create_task(self._ping(node))

    def failed(self, node: NodeID, error: DDSError) -> None:
        """A timeout may be the fault of this machine's link, so it counts for no more than SILENT_S."""
        self.suspect([node] if _is_timeout(error) else (), self._wait_s(SILENT_S))

    def has_lasted(self, node: NodeID, local_s: float = SILENT_S) -> bool:
        if node not in self._since_s:
            return False
        self._asked_s[node] = _now()
        return _now() - self._since_s[node] >= self._wait_s(local_s)

    def timeout_s(self, node: NodeID, usual_s: float) -> float:
        """For a small request that other nodes can answer too."""
        return min(usual_s, self._wait_s(LATE_S)) if self.has_lasted(node, GONE_S) else usual_s

    async def wait(
        self, requests: Mapping[asyncio.Task[Any], NodeID], local_s: float, is_enough: Callable[[], bool] = lambda: False
    ) -> None:
        """Wait up to `local_s` for the rest of `requests`, which may grow. A node that has been silent as long gets GRACE_S."""
        began_s, is_suspected = _now(), False
        while (running := [each for each in requests if not each.done()]) and not is_enough():
            waited_s, late = _now() - began_s, [requests[each] for each in running]
            if not is_suspected and waited_s >= self._wait_s(LATE_S):
                is_suspected = True
                self.suspect(late, waited_s)
            is_vain = all(self.has_lasted(node, max(local_s, SILENT_S)) for node in late)
            if waited_s >= self._wait_s(GRACE_S if is_vain else local_s):
                return
            await asyncio.wait(running, timeout=GRACE_S, return_when=asyncio.FIRST_COMPLETED)

    async def close(self) -> None:
        await cancel_all([*self._pinging.values()])

    async def _ping(self, node: NodeID) -> None:
        """A refusal ends the silence too: nobody has to wait for one."""
        try:
            while _now() < self._asked_s[node] + WATCHED_S_MAX:
                try:
                    await self._client.get(node, PROBE_PATH, max_bytes=ERROR_BODY_BYTES_MAX, timeout_s=self._wait_s(GONE_S))
                    return
                except DDSError as error:
                    if not _is_timeout(error):
                        return
                await asyncio.sleep(PING_PAUSE_S)
        finally:
            del self._since_s[node], self._asked_s[node], self._pinging[node]


def _is_timeout(error: DDSError) -> bool:
    return isinstance(error, PeerTimeout) or bool(error.fields.get("silent"))


def _now() -> float:
    return asyncio.get_running_loop().time()
