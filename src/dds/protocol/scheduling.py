"""One direction of a client's own link, sans I/O: which requests start, and which are lagging through their node's fault.

The number of large requests in flight follows the measured throughput, so that each gets about FLOW_BYTES_PER_S. A link that
gives each more than that starts more of them. So does one whose throughput grew with the last request added, because a few
slow nodes look like a slow link. A slot that no queued request needs goes to the download that would end last, which is split.

A request is lagging only when there is evidence against its node: it stalled while other hosts were heard, or concurrent
requests were much faster and the link has spare capacity. Only lagging requests are hedged (download.py) or moved to another
node (upload.py). Source: docs/spec/transfers.md.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Hashable, Iterable
from dataclasses import dataclass
from typing import Final

from dds.primitives.ids import NodeID
from dds.primitives.units import KIB, MIB
from dds.protocol.bottleneck import Bottleneck

SMALL_BYTES_MAX: Final = 32 * KIB  # such requests never queue
BURST_BYTES: Final = MIB  # may be in flight whatever the throughput, so that a page or photo costs no extra round trip
FLOW_BYTES_PER_S: Final = 32 * KIB
FLOWS_MIN: Final = 2  # one fills the link while the other waits for its reply
FLOWS_MAX: Final = 64
FLOWS_PER_NODE_MAX: Final = 4
RATE_WINDOW_S: Final = 3.0
RATE_WINDOW_S_MIN: Final = 0.5  # a shorter measurement shows a router's burst allowance, not the link
TRIAL_S: Final = RATE_WINDOW_S / 2
TRIAL_GAIN_MIN: Final = 0.25  # of one request's throughput
PROGRESS_BYTES: Final = KIB  # less than a packet does not end a stall
GRACE_ROUND_TRIPS: Final = 4  # two handshakes, the request, one retransmission
WARM_UP_S_MAX: Final = 2.0
WARM_UP_ROUND_TRIPS: Final = 50  # for the first large requests: on a narrow link they queue behind the lookup's replies
GRACE_S_MAX: Final = 10.0  # before the first byte
SLOW_FACTOR: Final = 4  # a request that moved this many times less than its fair share is slow
COMPARED_BYTES_MIN: Final = 256 * KIB  # below this, TCP slow start decides which request is ahead
BUSY_SHARE: Final = 0.5  # of the best throughput during a request; above it, another node could not do much better
BLACKOUT_S: Final = 2.0  # without a byte from any host
BACKOFF_S_MAX: Final = 30.0  # how long TCP may pause a working connection, after an outage or on a congested link
RECENT_RATES_MAX: Final = 16
SPLIT_BYTES_MIN: Final = 64 * KIB  # less is not worth another connection


@dataclass(eq=False, slots=True)
class Request:
    """The host sets the first six fields and reads `is_lagging`."""

    node: NodeID
    size_bytes: int
    owner: Hashable = None  # requests of different operations take turns
    per_node_max: int = FLOWS_PER_NODE_MAX
    unrequested_bytes: int = 0  # at the end of a download that is requested in ranges: these can be split off
    whole_bytes: int = 0  # before any split: what a hedge would have to fetch
    is_lagging: bool = False
    saw_blackout: bool = False
    moved_bytes: int = 0
    started_s: float = 0.0
    progressed_s: float = 0.0
    fair_bytes: float = 0.0  # what an average concurrent request moved in the same time
    best_bytes_per_s: float = 0.0  # of the whole link

    @property
    def is_small(self) -> bool:
        return self.size_bytes <= SMALL_BYTES_MAX


class Scheduler:
    """Call `admit` after `add`, `remove` and `tick`. Times are in seconds and never decrease."""

    def __init__(self) -> None:
        self.bytes_per_s = 0.0  # recent throughput; idle time does not count
        self.wants_probe = False  # a request has stalled, and nothing shows whether our own link works
        self.bottleneck = Bottleneck()
        self._queued: dict[Request, None] = {}
        self._active: dict[Request, None] = {}
        self._samples: deque[tuple[float, int]] = deque()  # (seconds, bytes) between ticks
        self._recent_rates: deque[float] = deque(maxlen=RECENT_RATES_MAX)  # of completed large requests
        self._tick_bytes = self._tick_ended = 0  # since the last tick
        self._ticked_s = self._heard_s = self._idle_since_s = self._busy_since_s = 0.0
        self._trial_flows, self._trial_s, self._trial_rate = 0, 0.0, 0.0

    @property
    def flows_max(self) -> int:
        rate = max(self.bytes_per_s, self._tick_bytes / RATE_WINDOW_S)
        return min(max(1 + int(rate / FLOW_BYTES_PER_S), FLOWS_MIN, self._trial_flows), FLOWS_MAX)

    def backlog_bytes(self, owner: Hashable) -> int:
        """What an operation's requests have yet to move."""
        return _left_bytes(each for each in (*self._active, *self._queued) if each.owner == owner)

    def add(self, request: Request) -> None:
        self._queued[request] = None

    def admit(self, now: float) -> list[Request]:
        """The requests that start now."""
        started = [request for request in self._queued if request.is_small]
        for request in started:
            self._start(request, now)
        while self._queued and (following := self._next()) is not None:
            self._start(following, now)
            started.append(following)
        return started

    def moved(self, request: Request, total_bytes: int, now: float) -> None:
        """The request has moved `total_bytes` so far."""
        if total_bytes - request.moved_bytes >= PROGRESS_BYTES:
            self._tick_bytes += 0 if request.is_small else total_bytes - request.moved_bytes
            request.moved_bytes, request.progressed_s = total_bytes, now

    def restarted(self, request: Request, now: float) -> None:
        """The request is sent again after an outage of our link, or a payment; its node is judged from here on."""
        request.progressed_s, request.fair_bytes = now, request.moved_bytes
        request.is_lagging = request.saw_blackout = False

    def remove(self, request: Request, now: float) -> None:
        """The request has ended, or was cancelled."""
        self._queued.pop(request, None)
        if request not in self._active:
            return
        del self._active[request]
        self._idle_since_s = now
        if not request.is_small and request.moved_bytes + PROGRESS_BYTES > request.size_bytes:
            self._tick_ended += 1
            if now > request.started_s:
                self._recent_rates.append(request.size_bytes / (now - request.started_s))

    def split(self, now: float, round_trip_s: float) -> tuple[Request, Request] | None:
        """Use a free slot to split a download. Returns the shortened request, and a request for its tail to `add`."""

        def left_s(request: Request) -> float:
            return (request.size_bytes - request.moved_bytes) * (now - request.started_s) / max(request.moved_bytes, 1)

        def tail_bytes(request: Request) -> int:
            return min(request.unrequested_bytes, (request.size_bytes - request.moved_bytes) // 2)

        divisible = [each for each in self._active if tail_bytes(each) >= SPLIT_BYTES_MIN and not each.is_lagging]
        if self._queued or not divisible or len(self._active) >= self.flows_max:
            return None
        nodes = Counter(each.node for each in self._active)
        head = max((each for each in divisible if nodes[each.node] < each.per_node_max), key=left_s, default=None)
        if head is None or left_s(head) <= GRACE_ROUND_TRIPS * round_trip_s:
            return None
        head.whole_bytes = head.whole_bytes or head.size_bytes
        tail = Request(head.node, tail_bytes(head), head.owner, head.per_node_max, whole_bytes=head.whole_bytes)
        head.size_bytes -= tail.size_bytes
        head.unrequested_bytes -= tail.size_bytes
        return head, tail

    def tick(self, now: float, heard_s: float, round_trip_s: float) -> None:
        """Decide which requests are lagging. `heard_s`: when any host last sent or acknowledged anything."""
        self.wants_probe = False
        if not self._active:
            return
        usual_rate = _median(self._recent_rates) if self._recent_rates else self.bytes_per_s / len(self._active)
        warmed_up_s = self._busy_since_s + min(WARM_UP_ROUND_TRIPS * round_trip_s, WARM_UP_S_MAX)
        self._measure(now, usual_rate)
        self._allow_for_blackout(now, heard_s, round_trip_s)
        for request in self._active:
            # Replacing a request takes as long as a usual one of its size, so waiting that long first at most doubles the cost.
            replacement_s = (request.whole_bytes or request.size_bytes) / usual_rate if usual_rate else 0.0
            grace_s = min(
                GRACE_ROUND_TRIPS * round_trip_s + replacement_s, BACKOFF_S_MAX if request.moved_bytes else GRACE_S_MAX
            )
            due_s = max(request.progressed_s + grace_s, 0.0 if request.is_small else warmed_up_s)
            request.is_lagging = heard_s > due_s or (heard_s > request.started_s + grace_s and self._is_slow(request))
            self.wants_probe |= not request.is_lagging and now > min(due_s, self._heard_s + BLACKOUT_S / 2)
        lagging = {request.node for request in self._active if request.is_lagging}
        for request in self._queued:
            request.is_lagging = request.node in lagging

    def _next(self) -> Request | None:
        """The oldest request of the operation with the fewest in flight, if a slot is free. Lagging requests take no slot."""
        large = [request for request in self._active if not request.is_small]
        nodes, owners = Counter(each.node for each in large), Counter(each.owner for each in large)
        ready = (request for request in self._queued if nodes[request.node] < request.per_node_max)
        request = min(ready, key=lambda each: owners[each.owner], default=None)
        if request is None:
            return None
        left = [max(each.size_bytes - each.moved_bytes, SMALL_BYTES_MAX) for each in large if not each.is_lagging]
        return request if len(left) < self.flows_max or sum(left) + request.size_bytes <= BURST_BYTES else None

    def _start(self, request: Request, now: float) -> None:
        if not self._active:
            self._ticked_s += now - self._idle_since_s
            self._heard_s = self._trial_s = self._busy_since_s = now
            self._trial_rate = 0.0
        del self._queued[request]
        self._active[request] = None
        request.started_s = request.progressed_s = now

    def _measure(self, now: float, usual_rate: float) -> None:
        passed_s, self._ticked_s = now - self._ticked_s, now
        moved, ended, self._tick_bytes, self._tick_ended = self._tick_bytes, self._tick_ended, 0, 0
        large = [request for request in self._active if not request.is_small]
        if not (large or ended):  # small requests do not fill a link, so they do not measure it
            return
        if not (moved or self._samples):  # nor does the wait for the very first byte
            return
        self._samples.append((passed_s, moved))
        window_s = sum(seconds for seconds, _ in self._samples)
        while window_s - self._samples[0][0] >= RATE_WINDOW_S:
            window_s -= self._samples.popleft()[0]
        self.bytes_per_s = sum(count for _, count in self._samples) / max(window_s, RATE_WINDOW_S_MIN)
        self.bottleneck.sample(passed_s, moved, _left_bytes(large), self.bytes_per_s)
        self._try_one_more(now, sum(not request.is_lagging for request in large))
        is_alone = not ended and len({request.node for request in large}) == 1  # then compare with earlier requests
        for request in large:
            request.fair_bytes += usual_rate * passed_s / len(large) if is_alone else moved / (len(large) + ended)
            request.best_bytes_per_s = max(request.best_bytes_per_s, self.bytes_per_s)

    def _try_one_more(self, now: float, flows: int) -> None:
        self._trial_flows = 0
        if flows and now - self._trial_s >= TRIAL_S and self.bytes_per_s > self._trial_rate * (1 + TRIAL_GAIN_MIN / flows):
            self._trial_flows, self._trial_s, self._trial_rate = flows + 1, now, self.bytes_per_s

    def _allow_for_blackout(self, now: float, heard_s: float, round_trip_s: float) -> None:
        """TCP doubles its retransmission timeout while the link is down, so a connection may stay silent as long again."""
        gap_s, self._heard_s = heard_s - self._heard_s, max(heard_s, self._heard_s)
        if gap_s > BLACKOUT_S + GRACE_ROUND_TRIPS * round_trip_s:
            for request in self._active:
                if not request.is_lagging:
                    self.restarted(request, now + min(gap_s, BACKOFF_S_MAX))
                    request.saw_blackout = True

    def _is_slow(self, request: Request) -> bool:
        is_behind = request.fair_bytes > max(SLOW_FACTOR * request.moved_bytes, COMPARED_BYTES_MIN)
        return is_behind and (request.is_lagging or self.bytes_per_s < BUSY_SHARE * request.best_bytes_per_s)


def _left_bytes(requests: Iterable[Request]) -> int:
    """A lagging request waits for its node, not for the link."""
    return sum(max(each.size_bytes - each.moved_bytes, 0) for each in requests if not each.is_lagging)


def _median(values: Iterable[float]) -> float:
    """Importing `statistics` would slow every command's start."""
    ordered = sorted(values)
    return (ordered[len(ordered) // 2] + ordered[(len(ordered) - 1) // 2]) / 2
