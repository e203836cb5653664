"""One round of client peer exchange: queries contacts in growing parallel waves until one returns other nodes.

Decides how many to query and for how long. directory.py chooses the contacts and keeps the results.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from dds.client.discovery.queries import peers_of
from dds.client.discovery.retry import is_transient
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, id_text
from dds.transport.client import PeerClient

log = logging.getLogger(__name__)

PEX_TIMEOUT_S: Final = 3.0
LATE_TIMEOUTS_S: Final = (10.0, 10.0)  # for retries: the link may be slow, or the network just starting
LATE_ASKED_MAX: Final = 12  # retries in total
FIRST_WAVE: Final = 3  # requests in flight; doubles every WAVE_S
WAVE_MAX: Final = 24
WAVE_S: Final = 1.0
HEAD_START_S: Final = 0.05  # for the first contact, which was the fastest last time
LINGER_S: Final = 0.25  # wait for more answers if the first is our only source


class Exchange:
    """`learn` takes signed records and returns their nodes. `ledger_hosts` are asked for more contacts after the first wave."""

    def __init__(
        self,
        client: PeerClient,
        contacts: Sequence[NodeID],
        ledger_hosts: Sequence[NodeID],
        learn: Callable[[Sequence[bytes]], list[NodeID]],
    ) -> None:
        self._client, self._learn, self._ledger_hosts = client, learn, list(ledger_hosts)
        self._waiting = deque((node, 0) for node in contacts)  # with the number of earlier attempts
        self._running: set[asyncio.Task[None]] = set()
        self._late_left = LATE_ASKED_MAX
        self._is_informed = False
        self.answered: dict[NodeID, float] = {}  # in order of arrival, with response times in seconds

    async def run(self, *, one_is_enough: bool) -> None:
        now = asyncio.get_running_loop().time
        width, widen_at_s = (1, now() + HEAD_START_S) if one_is_enough else (FIRST_WAVE, now() + WAVE_S)
        try:
            while not self._is_informed and self._fill(width):
                done, self._running = await asyncio.wait(
                    self._running, timeout=widen_at_s - now(), return_when=asyncio.FIRST_COMPLETED
                )
                for task in done:
                    task.result()
                if not done:
                    width, widen_at_s = min(max(2 * width, FIRST_WAVE), WAVE_MAX), now() + WAVE_S
            if self._running and not one_is_enough:
                await asyncio.wait(self._running, timeout=LINGER_S)
        finally:
            for task in self._running:
                task.cancel()
            await asyncio.gather(*self._running, return_exceptions=True)

    def _fill(self, width: int) -> bool:
        """Start requests up to `width`. Returns whether any is in flight."""
        while self._waiting and len(self._running) < width:
            self._running.add(asyncio.create_task(self._ask_node(*self._waiting.popleft())))
        while self._ledger_hosts and not self.answered and (width > FIRST_WAVE or not self._running):
            self._running.add(asyncio.create_task(self._ask_ledger(self._ledger_hosts.pop(0))))
        return bool(self._running)

    async def _ask_node(self, node: NodeID, attempt: int) -> None:
        now = asyncio.get_running_loop().time
        began_s = now()
        try:
            records = await peers_of(self._client, node, timeout_s=(PEX_TIMEOUT_S, *LATE_TIMEOUTS_S)[attempt])
        except DDSError as error:
            log.info("node %s does not answer: %s", id_text(node), error.message)
            if is_transient(error) and not self.answered and attempt < len(LATE_TIMEOUTS_S) and self._late_left:
                self._late_left -= 1
                self._waiting.append((node, attempt + 1))
            return
        self.answered[node] = now() - began_s
        self._is_informed |= any(other != node for other in self._learn(records))

    async def _ask_ledger(self, host: NodeID) -> None:
        try:
            records = await peers_of(self._client, host, timeout_s=LATE_TIMEOUTS_S[0])
        except DDSError as error:
            log.info("cannot get the node list from ledger host %s: %s", id_text(host), error.message)
        else:
            self._waiting.extendleft((node, 0) for node in reversed(self._learn(records)))
