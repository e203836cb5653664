"""Detects whether a client's own link works, by tracking when each host last responded and probing when none does.

An unresponsive node and a dead link look the same from one connection. They are told apart by asking other hosts.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Collection, Coroutine
from contextlib import suppress
from typing import Any, Final

from dds.primitives.errors import LinkDown, RemoteError
from dds.primitives.ids import NodeID
from dds.transport.long_outage import keeps_waiting

OUTAGE_S_MAX: Final = 300.0  # a router restarts within this time
SLEPT_S_MIN: Final = 60.0  # a timeout that is this late was slept through, so the hosts have not had their chance
PROBED_MAX: Final = 8  # hosts at once; half of them the most recently heard
PROBE_TIMEOUT_S: Final = 4.0
PROBE_INTERVAL_S: Final = 0.5  # between probes of one host
QUORUM_MAX: Final = 3  # hosts that show the link to work; one or two may be on this side of the router
HOSTS_REMEMBERED_MAX: Final = 1024

Probe = Callable[[NodeID, float], Coroutine[Any, Any, object]]


class Presence:
    def __init__(self, known: Callable[[], Collection[NodeID]], probe: Probe) -> None:
        self.heard_s = 0.0  # the last response from any host, in loop time
        self._known, self._probe = known, probe
        self._heard: dict[NodeID, float] = {}  # the latest last
        self._probes: dict[NodeID, asyncio.Task[None]] = {}
        self._news = asyncio.Event()

    def heard(self, node: NodeID) -> None:
        """Record that something arrived from the node's address: data, an acknowledgement or a refusal."""
        self._heard.pop(node, None)
        self._heard[node] = self.heard_s = asyncio.get_running_loop().time()
        if len(self._heard) > HOSTS_REMEMBERED_MAX:
            del self._heard[next(iter(self._heard))]
        self._news.set()

    def heard_at(self, node: NodeID) -> float:
        return self._heard.get(node, 0.0)

    def probe(self, count: int = PROBED_MAX) -> None:
        """Probe up to `count` more hosts in the background."""
        if (room := min(count, PROBED_MAX - len(self._probes))) <= 0:
            return
        recent = [node for node in list(self._heard)[-PROBED_MAX // 2 :] if node not in self._probes]
        others = [node for node in self._known() if node not in self._probes and node not in recent]
        for node in [*reversed(recent), *random.SystemRandom().sample(others, min(room, len(others)))][:room]:
            self._probes[node] = asyncio.create_task(self._ask(node))

    async def wait_online(self, tell: Callable[[str], None] = lambda text: None, silent_s: float = 0.0) -> bool:
        """Return once enough hosts answer; True if there was an outage to wait for. `tell` is given a sentence, then "".

        `silent_s`: how long the failed request was on the wire. Hosts heard during its last moments count.

        Raises:
            LinkDown: the outage lasted longer than OUTAGE_S_MAX, and than long_outage.py allows.
        """
        since_s, known = asyncio.get_running_loop().time() - min(silent_s, PROBE_INTERVAL_S), len(self._known())
        quorum = min(QUORUM_MAX, (known + 1) // 2)
        if await self._hears(quorum, since_s, PROBE_TIMEOUT_S):
            return False
        tell(f"waiting for the network connection, up to {OUTAGE_S_MAX:.0f} s")
        while not await self._hears(quorum, since_s, OUTAGE_S_MAX):
            if keeps_waiting("the network"):
                tell("waiting for the network connection")
                continue
            raise LinkDown(
                f"the network is unreachable: {self._count(since_s)} of {known} known hosts answered in {OUTAGE_S_MAX:.0f} s",
                hint="check this machine's connection, then run the same command again to resume",
            )
        tell("")
        return True

    async def close(self) -> None:
        for task in self._probes.values():
            task.cancel()
        await asyncio.gather(*self._probes.values(), return_exceptions=True)

    def _count(self, since_s: float) -> int:
        return sum(at >= since_s for at in self._heard.values())

    async def _hears(self, quorum: int, since_s: float, timeout_s: float) -> bool:
        now = asyncio.get_running_loop().time
        while True:
            due_s = now() + timeout_s
            with suppress(TimeoutError):
                async with asyncio.timeout_at(due_s):
                    while self._count(since_s) < quorum:
                        self.probe()
                        self._news.clear()
                        await self._news.wait()
                    return True
            if now() < due_s + SLEPT_S_MIN:
                return False

    async def _ask(self, node: NodeID) -> None:
        try:
            with suppress(RemoteError):
                await self._probe(node, PROBE_TIMEOUT_S)
            await asyncio.sleep(PROBE_INTERVAL_S)
        finally:
            del self._probes[node]
            self._news.set()
