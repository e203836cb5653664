"""Compares a single host's clock with those of registered nodes, at the start and after it has jumped.

Source: docs/manual/engines.md, "The clock".
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from dds.engines.ledger_time import LEAP_MS_MAX, SteadyClock, passed_ms
from dds.engines.replica import Replica
from dds.ledger.host_records import Voters
from dds.ledger.params import HOUR_MS
from dds.ledger.records import NODES, NUMBERS, VOTERS, number_key
from dds.ledger_client.following import ASK_TIMEOUT_S, contacts_of
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID
from dds.primitives.units import KIB
from dds.protocol.ledger_checks import SAME_TIME_MS, Clock, agreed_time_ms
from dds.runtime.logs import event
from dds.runtime.tasks import gather_all
from dds.storage.disk.clock import wall_clock_ms
from dds.transport.client import PeerClient
from dds.wire.discovery import READY_PATH
from dds.wire.ledger_api import Number

REPLY_BYTES_MAX: Final = 64 * KIB
RESTART_MS_MAX: Final = 2 * HOUR_MS  # since the last block; a longer pause counts as a jump
CONFIRMING_NODES_MIN: Final = 3  # must answer before this machine's clock may leap by more than LEAP_MS_MAX
PAUSE_S_MIN: Final = 1.0  # between two comparisons; doubled each time
PAUSE_S_MAX: Final = 30.0
UNDECIDED_S_MAX: Final = 3600.0  # then the host's clock counts: it may be unable to dial any node

_log: Final = logging.getLogger("dds.ledger.time")


class _Time(msgspec.Struct):
    time_ms: Number


class Timekeeper:
    """`records` gives the signed records of registered nodes."""

    def __init__(self, replica: Replica, records: Callable[[], Sequence[bytes]]) -> None:
        self._replica = replica
        self._records = records
        self._jumped = asyncio.Event()
        loop = asyncio.get_running_loop()
        self.clock = SteadyClock(lambda: loop.call_soon_threadsafe(self._jumped.set))

    async def start(self) -> None:
        """Call before the engine starts. After more than LEAP_MS_MAX, the engine needs the nodes or the operator to confirm."""
        last_ms = self._replica.time_ms
        if self._records() and not await self._compare() and RESTART_MS_MAX < wall_clock_ms() - last_ms <= LEAP_MS_MAX:
            self.clock.set(last_ms, is_confirmed=False)

    async def run(self) -> None:
        while True:
            await self._jumped.wait()
            self._jumped.clear()
            if self.clock.is_apart():
                text = "this machine's clock differs from elapsed time, and is ignored unless most nodes agree with it"
                event(_log, logging.ERROR, text, ahead_s=(wall_clock_ms() - self.clock.now_ms()) // 1000)
                await self._settle()

    async def _settle(self) -> None:
        pause_s = PAUSE_S_MIN
        undecided_s = 0.0
        while self.clock.is_apart():
            undecided_s = 0.0 if await self._compare() else undecided_s + pause_s
            if undecided_s > UNDECIDED_S_MAX or not self._records():
                self.clock.set(wall_clock_ms(), is_confirmed=False)
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, PAUSE_S_MAX)

    async def _compare(self) -> bool:
        """Take the time that most nodes have. Returns whether there is one."""
        offsets_ms = await self._offsets_ms()
        try:
            votes = await asyncio.to_thread(self._votes, list(offsets_ms))
        except DDSError:  # the database has failed, which the next block reports
            return False
        clocks = [Clock(int(offsets_ms[node] + passed_ms()), each) for node, each in votes.items()]
        time_ms = agreed_time_ms(wall_clock_ms(), clocks)
        if time_ms is None or len(clocks) < min(2, len(self._records())):  # one node may run on this machine
            return False
        self.clock.set(
            time_ms, is_confirmed=len(clocks) >= CONFIRMING_NODES_MIN and abs(time_ms - wall_clock_ms()) <= SAME_TIME_MS
        )
        return True

    async def _offsets_ms(self) -> dict[NodeID, float]:
        """Each answering node's time, minus this machine's elapsed time."""
        found: dict[NodeID, float] = {}

        async def ask(node: NodeID, addresses: list[tuple[str, int]]) -> None:
            with suppress(DDSError, msgspec.DecodeError):
                peers.learn(node, addresses)
                asked_ms = passed_ms()
                raw = await peers.get(node, READY_PATH, max_bytes=REPLY_BYTES_MAX, timeout_s=ASK_TIMEOUT_S)
                if passed_ms() - asked_ms < SAME_TIME_MS:  # otherwise this machine was suspended meanwhile
                    found[node] = msgspec.json.decode(raw, type=_Time).time_ms - passed_ms()

        async with PeerClient(None, network=self._replica.network) as peers:
            await gather_all([ask(*each) for each in contacts_of(self._records(), self._replica.network).items()])
        return found

    def _votes(self, nodes: Sequence[NodeID]) -> Mapping[NodeID, int]:
        find = self._replica.find
        numbers = filter(None, (find(NUMBERS, node) for node in nodes))
        entries = list(filter(None, (find(NODES, number_key(each.number)) for each in numbers)))
        voters = find(VOTERS) or Voters()
        counts = Counter(each.operator for each in entries)
        return {NodeID(each.node_id): voters.bond_of([each.operator]) // counts[each.operator] for each in entries}
