"""A client's own link: runs every transfer of stored data when the scheduler admits it, and retries it after an interruption.

Decides which failures are retried. Does not decide how many transfers run or which are lagging (protocol/scheduling.py), nor
whether the link works (presence.py). Source: docs/spec/transfers.md.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar

from cachetools import FIFOCache

from dds.primitives.errors import PeerTimeout, PeerUnreachable
from dds.primitives.ids import NodeID
from dds.primitives.units import KIB
from dds.protocol.scheduling import Request, Scheduler
from dds.transport.flow import Flow
from dds.transport.presence import Presence

log = logging.getLogger(__name__)
T = TypeVar("T")

TICK_S: Final = 0.05
PROBE_AFTER_TICKS: Final = 3  # ticks without a response; then one more host is probed at each tick
PROGRESS_INTERVAL_S: Final = 0.5
RETRIES_MAX: Final = 2  # per transfer, for connections that failed while the link worked
ADVANCE_BYTES_MIN: Final = 64 * KIB  # an attempt that brought a download this much further is not counted
OUTAGES_MAX: Final = 16  # outages that one transfer waits out
DELIVERY_BYTES: Final = 128 * KIB  # counts like a completed request, because each range of a download may need its own payment
PAYING_S: Final = 1.0  # that one transfer may wait for payments without lagging,
PAYING_ROUND_TRIPS: Final = 24  # and this much longer
ROUND_TRIP_SMOOTHING: Final = 0.125  # RFC 6298
MEASURED_PEERS_MAX: Final = 16  # the most recent ones
LOCAL_S: Final = 0.001  # a first peer this near, such as the home's daemon, says nothing about the link
ROUND_TRIP_S_MAX: Final = 3.0  # per sample: a peer can delay its acknowledgements


@dataclass(eq=False, slots=True)
class Operation:
    """A put, get or repair. Operations share the link equally."""

    progress: Callable[[int], None] = lambda moved_bytes: None
    waiting: Callable[[str], None] = lambda text: None  # receives the reason for a wait, then ""
    moved_bytes: int = 0  # including the bytes that an interrupted run had moved
    _reported_s: float = field(default_factory=time.monotonic)

    def moved(self, count: int) -> None:
        self.moved_bytes += count
        if time.monotonic() - self._reported_s >= PROGRESS_INTERVAL_S:
            self._reported_s = time.monotonic()
            self.progress(self.moved_bytes)


class Transfer:
    """One request that is safe to repeat, with `size_bytes` to send or to receive."""

    def __init__(self, node: NodeID, size_bytes: int, operation: Operation | None = None, *, is_upload: bool = False) -> None:
        self.request = Request(node, size_bytes, operation)
        self.operation, self.is_upload = operation or Operation(), is_upload
        self.flow = Flow(size_bytes)
        self.admitted = asyncio.Event()
        self.first_byte_s: float | None = None  # after it was admitted
        self.reported_bytes = 0
        self.paying_s = 0.0
        self.failure: Exception | None = None  # raised by the operation's progress callback
        self.tails: list[Transfer] = []  # split off this download
        self.start_tail: Callable[[Transfer], None] | None = None  # required where `request.unrequested_bytes` is set

    @property
    def is_lagging(self) -> bool:
        return self.request.is_lagging or any(tail.is_lagging for tail in self.tails)


class Link:
    """`connect` opens an idle connection to a node, `disconnect` closes all idle ones."""

    def __init__(
        self, presence: Presence, connect: Callable[[NodeID], Coroutine[Any, Any, None]], disconnect: Callable[[], None]
    ) -> None:
        self.up, self.down = Scheduler(), Scheduler()
        self.round_trip_s = 0.0  # smoothed over all peers, with queueing delay
        self.base_round_trip_s = 0.0  # the same without it
        self.heard_at = presence.heard_at
        self._presence, self._connect, self._disconnect = presence, connect, disconnect
        self._transfers: dict[Request, Transfer] = {}
        self._connecting: dict[NodeID, asyncio.Task[None]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._silent_ticks = 0
        self._base_round_trips_s = FIFOCache[NodeID, float](MEASURED_PEERS_MAX)  # by peer, the most recent last

    async def run(self, transfer: Transfer, attempt: Callable[[Flow], Awaitable[T]]) -> T:
        """Run `attempt`, which makes the request with the given flow, and return its result.

        Raises:
            RemoteError: the node's fault. LinkDown: ours.
        """
        request, scheduler = transfer.request, self._scheduler(transfer)
        self._transfers[request] = transfer
        scheduler.add(request)
        self._admit(scheduler)
        self._timer = self._timer or asyncio.get_running_loop().call_later(TICK_S, self._tick)
        try:
            if not transfer.admitted.is_set():
                self._connect_ahead(request)
                await transfer.admitted.wait()
            if request.node in self._connecting:
                await asyncio.wait([self._connecting[request.node]])
            result = await self._attempts(transfer, attempt)
        finally:
            del self._transfers[request]
            self._sample(transfer)
            scheduler.remove(request, _now())
            self._admit(scheduler)
        if transfer.failure is not None:
            raise transfer.failure
        request.is_lagging = False
        if not request.is_small:
            self._split(scheduler)
        return result

    async def wait_online(self, tell: Callable[[str], None] = lambda text: None, silent_s: float = 0.0) -> bool:
        """See `Presence.wait_online`. Idle connections are dropped after an outage: our address may have changed."""
        if was_down := await self._presence.wait_online(tell, silent_s):
            self._disconnect()
        return was_down

    def measured(self, round_trip_s: float, base_s: float | None = None, peer: NodeID | None = None) -> None:
        weight = ROUND_TRIP_SMOOTHING if self.round_trip_s else 1.0
        self.round_trip_s += weight * (min(round_trip_s, ROUND_TRIP_S_MAX) - self.round_trip_s)
        if base_s is not None:
            weight = weight if self.base_round_trip_s > LOCAL_S else 1.0
            self.base_round_trip_s += weight * (min(base_s, ROUND_TRIP_S_MAX) - self.base_round_trip_s)
            self.up.bottleneck.base_round_trip_s = self.base_round_trip_s
        if base_s is not None and peer is not None:
            self._base_round_trips_s[peer] = min(base_s, ROUND_TRIP_S_MAX)
            # A nearby peer answers the most requests. If it set the average, healthy distant ones would seem to stall.
            usual_s = sum(self._base_round_trips_s.values()) / len(self._base_round_trips_s)
            self.round_trip_s = max(self.round_trip_s, usual_s)

    async def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        for task in self._connecting.values():
            task.cancel()
        await asyncio.gather(*self._connecting.values(), self._presence.close(), return_exceptions=True)

    async def _attempts(self, transfer: Transfer, attempt: Callable[[Flow], Awaitable[T]]) -> T:
        request, retries, outages = transfer.request, 0, 0
        while True:
            began_s, before = _now(), transfer.flow.received_bytes
            try:
                return await attempt(transfer.flow)
            except (PeerTimeout, PeerUnreachable) as error:
                is_silent = isinstance(error, PeerTimeout) or bool(error.fields.get("silent"))
                was_down = is_silent and await self.wait_online(transfer.operation.waiting, _now() - began_s)
                if was_down or request.saw_blackout:
                    outages += 1
                    self._scheduler(transfer).restarted(request, _now())
                elif error.fields.get("reset") or (is_silent and not request.is_lagging):
                    retries += not before + ADVANCE_BYTES_MIN <= transfer.flow.received_bytes < request.size_bytes
                else:
                    raise
                if retries > RETRIES_MAX or outages > OUTAGES_MAX:
                    raise
                log.info("retrying a request to %s: %s", error.peer, error.message)

    def _scheduler(self, transfer: Transfer) -> Scheduler:
        return self.up if transfer.is_upload else self.down

    def _admit(self, scheduler: Scheduler) -> None:
        for request in scheduler.admit(_now()):
            self._transfers[request].admitted.set()

    def _split(self, scheduler: Scheduler) -> None:
        if (parts := scheduler.split(_now(), self.round_trip_s)) is not None:
            head, request = self._transfers[parts[0]], parts[1]
            tail = Transfer(request.node, request.size_bytes, head.operation)
            tail.request = request
            head.tails.append(tail)
            assert head.start_tail is not None
            head.start_tail(tail)

    def _connect_ahead(self, request: Request) -> None:
        """A new node's handshakes overlap the wait in the queue."""
        node = request.node
        is_first = not any(other.node == node and other is not request for other in self._transfers)
        if is_first and not self.heard_at(node) and node not in self._connecting:
            self._connecting[node] = asyncio.create_task(self._connect(node))
            self._connecting[node].add_done_callback(lambda _: self._connecting.pop(node))

    def _sample(self, transfer: Transfer) -> None:
        flow, request = transfer.flow, transfer.request
        flow.update()
        moved = flow.sent_bytes if transfer.is_upload else flow.received_bytes
        if moved == transfer.reported_bytes:
            return
        if transfer.first_byte_s is None:
            transfer.first_byte_s = _now() - request.started_s
        delivery_end = min(request.size_bytes, (transfer.reported_bytes // DELIVERY_BYTES + 1) * DELIVERY_BYTES)
        if transfer.paying_s and transfer.reported_bytes < delivery_end <= moved:
            self._restart_payment_waits(request.node)
        self._presence.heard(request.node)
        self._scheduler(transfer).moved(request, moved, _now())
        new, transfer.reported_bytes = min(moved, request.size_bytes) - transfer.reported_bytes, moved
        if new > 0:
            try:
                transfer.operation.moved(new)
            except Exception as error:  # the caller's code: it fails its own operation, not the link
                transfer.failure = error

    def _restart_payment_waits(self, node: bytes) -> None:
        """The node has delivered for a payment. Its other requests have only lost the race for that credit."""
        for transfer in self._transfers.values():
            if transfer.request.node == node:
                transfer.paying_s = 0.0

    def _tick(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(TICK_S, self._tick) if self._transfers else None
        for transfer in self._transfers.values():
            if transfer.flow.is_on_wire:
                self._sample(transfer)
                if transfer.is_upload:  # the kernel measures round trips only while it sends
                    self.measured(transfer.flow.round_trip_s)
            elif transfer.flow.is_punching:
                self._scheduler(transfer).restarted(transfer.request, _now())  # the wait is ours, not the node's
            elif transfer.flow.is_paying and transfer.paying_s < PAYING_S + PAYING_ROUND_TRIPS * self.round_trip_s:
                transfer.paying_s += TICK_S
                self._scheduler(transfer).restarted(transfer.request, _now())  # a hedge would buy the same bytes again
        for scheduler in (self.up, self.down):
            scheduler.tick(_now(), self._presence.heard_s, self.round_trip_s)
            self._admit(scheduler)
        self._silent_ticks = self._silent_ticks + 1 if self.up.wants_probe or self.down.wants_probe else 0
        if self._silent_ticks >= PROBE_AFTER_TICKS:
            self._presence.probe(1)


def _now() -> float:
    return asyncio.get_running_loop().time()
