"""A server's connection table: admission, phases and their deadlines.

It decides which connections are admitted or evicted at a limit, and which transfers are too slow. It does no I/O: time is an
argument, and a connection is ended through its `abort` callback.

A connection is always in one phase. HANDSHAKE, FRESH (no request yet) and IDLE (between requests) are *quiet*. At a limit, the
longest-quiet connection is evicted for a new one, so holding connections open locks nobody out. RECEIVING and SENDING must move
a body without stalling and at a minimum rate, which is stricter while other requests wait for memory.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import Enum, auto

from dds.primitives.ids import NodeID
from dds.transport.limits import ServerCounters, ServerLimits


class Phase(Enum):
    HANDSHAKE = auto()
    FRESH = auto()
    IDLE = auto()
    WAITING = auto()  # for memory
    RECEIVING = auto()
    HANDLING = auto()
    SENDING = auto()
    PARKED = auto()  # its handler waits for an event, under a deadline of its own


_QUIET = frozenset((Phase.HANDSHAKE, Phase.FRESH, Phase.IDLE))
_MOVING = frozenset((Phase.RECEIVING, Phase.SENDING))


@dataclass(slots=True, eq=False)
class Connection:
    address: str
    abort: Callable[[], None]
    since_s: float  # start of the phase
    phase: Phase = Phase.HANDSHAKE
    moving_bytes: int = 0  # size of the body in RECEIVING and SENDING
    peer: NodeID | None = None  # known after the handshake
    give_up: Callable[[], None] | None = None  # ends the handler in HANDLING; a timer for every request would cost more
    wire_bytes: Callable[[], int] = lambda: 0  # received and acknowledged so far
    _progress: tuple[int, float] = (0, 0.0)  # the latest value of `wire_bytes`, and when it changed
    is_direct: bool = True  # else it came through a relay or a tunnel
    relay: NodeID | None = None
    is_outdated: bool = False  # see `Listener.notes_outdated`

    def enter(self, phase: Phase, now_s: float, moving_bytes: int = 0) -> None:
        self.phase, self.since_s, self.moving_bytes = phase, now_s, moving_bytes

    def stalled_s(self, now_s: float) -> float:
        if (moved := self.wire_bytes()) != self._progress[0]:
            self._progress = moved, now_s
        return now_s - max(self._progress[1], self.since_s)

    @property
    def is_quiet(self) -> bool:
        return self.phase in _QUIET


def transfer_deadline_s(size_bytes: int, limits: ServerLimits, *, pressed: bool) -> float:
    """Return how many seconds a body of `size_bytes` may take."""
    if pressed:
        return limits.pressed_grace_s + size_bytes / limits.pressed_bytes_per_s_min
    return limits.transfer_grace_s + size_bytes / limits.transfer_bytes_per_s_min


class ConnectionTable:
    """All connections of a server, from before their handshake to after their end."""

    def __init__(self, limits: ServerLimits, counters: ServerCounters) -> None:
        self._limits = limits
        self._counters = counters
        self._all: set[Connection] = set()
        self._per_address: Counter[str] = Counter()

    def __len__(self) -> int:
        return len(self._all)

    def __iter__(self) -> Iterator[Connection]:
        return iter(list(self._all))

    def admit(self, connection: Connection, now_s: float) -> bool:
        """Admit a connection, evicting the longest-quiet one at a limit. Returns False if none can be evicted."""
        full_here = self._per_address[connection.address] >= self._limits.connections_per_address_max
        if full_here or len(self._all) >= self._limits.connections_max:
            quietest = self._quietest(connection.address if full_here else None, now_s)
            if quietest is None:
                self._counters.connections_refused += 1
                return False
            self._counters.connections_displaced += 1
            self.remove(quietest)
            quietest.abort()
        self._all.add(connection)
        self._per_address[connection.address] += 1
        self._counters.connections_accepted += 1
        self._counters.connections_now = len(self._all)
        return True

    def remove(self, connection: Connection) -> None:
        """Forget a connection. Idempotent."""
        if connection not in self._all:
            return
        self._all.remove(connection)
        self._per_address[connection.address] -= 1
        if not self._per_address[connection.address]:
            del self._per_address[connection.address]
        self._counters.connections_now = len(self._all)

    def cut_overdue(self, now_s: float, *, pressed: bool) -> None:
        """Abort overdue connections. `pressed` means that requests are waiting for memory that slow transfers hold."""
        for connection in self:
            lasted_s = now_s - connection.since_s
            if connection.phase in _MOVING:
                is_stalled = connection.stalled_s(now_s) > self._limits.stall_timeout_s
                if is_stalled or lasted_s > transfer_deadline_s(connection.moving_bytes, self._limits, pressed=pressed):
                    self._counters.transfers_cut += 1
                    connection.abort()
            elif connection.phase is Phase.HANDLING:
                if lasted_s > self._limits.handler_timeout_s and connection.give_up is not None:
                    connection.give_up()
            elif connection.phase is Phase.FRESH and lasted_s > self._limits.headers_timeout_s:
                self._counters.connections_timed_out += 1
                connection.abort()

    def _quietest(self, address: str | None, now_s: float) -> Connection | None:
        quiet = [c for c in self._all if c.is_quiet and (address is None or c.address == address)]
        longest = min(quiet, key=lambda c: c.since_s, default=None)
        return longest if longest is not None and now_s - longest.since_s >= self._limits.newcomer_patience_s else None
