"""Which holder forwards the next stripe, to whom, and when, sans I/O.

In a *turn*, one holder gets a stripe's data, computes the parity and delivers the other holders' fragments. Nothing here
decides what counts as stored: upload.py sends whatever is missing and waits for the receipts.
Source: docs/spec/forwarding.md.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Mapping
from dataclasses import dataclass, field
from math import inf
from typing import Final

from dds.primitives.ids import NodeID
from dds.primitives.units import KIB, MIB
from dds.protocol.bottleneck import Bottleneck
from dds.wire.forwarding import AMPLIFICATION_MAX, TURN_MS_MAX
from dds.wire.segment import StripeShape

SLOT_BYTES_MIN: Final = 64 * KIB  # less is not worth the round trips
NODE_BYTES_MAX: Final = 64 * MIB  # of encoded stripes in a node's memory: one of 30+20, or ten of 2+4
CLIENT_BYTES_MAX: Final = 200 * MIB  # the same in a client's, as for a batch on a fast link
PAUSE_S: Final = 10.0  # after a first failure
PAUSE_FACTOR: Final = 4  # for each further one
PAUSE_S_MAX: Final = 3600.0
FAILURES_IN_ROW_MAX: Final = 3  # then all forwarders pause: a large network never runs out of untried ones
EVERYONE: Final = "everyone"
REMEMBERED_MAX: Final = 4096
TURN_S_MIN: Final = 5.0
TURN_FACTOR: Final = 4  # a turn may take this many times as long as the client would need for the whole stripe
LEAD_S: Final = 0.4  # a turn begins when the link has work for less than this
LEAD_ROUND_TRIPS: Final = 4  # in addition
USAGE_S: Final = 2.0  # the link's usage is measured over this time
USAGE_FULL: Final = 0.75  # of its best throughput
CREDIT_STRIPES: Final = 2  # the most that a segment may count itself ahead of a direct upload


@dataclass(frozen=True, slots=True)
class Turn:
    forwarder: NodeID
    targets: dict[int, NodeID]  # by fragment index
    shape: StripeShape


def encoded_bytes(shape: StripeShape) -> int:
    return (shape.k + shape.m) * shape.slot_bytes


def is_forwardable(shape: StripeShape) -> bool:
    return shape.m > 0 and shape.slot_bytes >= SLOT_BYTES_MIN and encoded_bytes(shape) <= NODE_BYTES_MAX


@dataclass(slots=True)
class Pace:
    """When a segment's next stripe leaves. Call `stripe_ready` once for each, and then ask at every tick."""

    link: Bottleneck
    _direct_s: float = -inf  # when a direct upload would have sent the stripe
    _mark: tuple[float, int] = (0.0, 0)  # a time, and the link's bytes then

    def stripe_ready(self, shape: StripeShape, now: float) -> None:
        stripe_s = self._seconds(encoded_bytes(shape))
        self._direct_s = min(max(self._direct_s + stripe_s, now), now + CREDIT_STRIPES * stripe_s)
        self._mark = now, self.link.moved_bytes

    def is_turn_due(self, backlog_bytes: int, now: float) -> bool:
        """Turns begin one after another, since a forwarder needs all the data, unless one alone does not fill the link."""
        since_s, moved_bytes = self._mark
        if now - since_s >= USAGE_S:
            self._mark = now, self.link.moved_bytes
            if self._seconds(self.link.moved_bytes - moved_bytes) < USAGE_FULL * (now - since_s):
                return True
        return self._seconds(backlog_bytes) < LEAD_S + LEAD_ROUND_TRIPS * self.link.base_round_trip_s

    def is_direct_due(self, backlog_bytes: int, now: float) -> bool:
        """Whether waiting longer for a free holder would be slower than not forwarding at all."""
        return now >= self._direct_s and self.is_turn_due(backlog_bytes, now)

    def turn_s(self, shape: StripeShape) -> float:
        """How long a forwarder may take once it has the data."""
        return min(max(TURN_FACTOR * self._seconds(encoded_bytes(shape)), TURN_S_MIN), TURN_MS_MAX / 1000)

    def _seconds(self, size_bytes: int) -> float:
        return size_bytes / max(self.link.best_bytes_per_s, 1)


@dataclass(slots=True)
class Backoff:
    """Pauses whatever has failed, for longer each time."""

    _pauses: dict[Hashable, tuple[float, float]] = field(default_factory=dict)  # their length and their end

    def allows(self, key: Hashable, now: float) -> bool:
        return key not in self._pauses or now >= self._pauses[key][1]

    def note(self, key: Hashable, now: float, *, has_worked: bool) -> None:
        before_s, _ = self._pauses.pop(key, (0.0, 0.0))
        if not has_worked:
            pause_s = min(max(PAUSE_FACTOR * before_s, PAUSE_S), PAUSE_S_MAX)
            self._pauses[key] = pause_s, now + pause_s
        if len(self._pauses) > REMEMBERED_MAX:
            del self._pauses[next(iter(self._pauses))]


@dataclass(slots=True)
class Turns:
    """The turns of all of a client's segments. Pair each `begin` with `end`."""

    joins: Backoff = field(default_factory=Backoff)  # by node
    _forwarders: Backoff = field(default_factory=Backoff)
    _paths: Backoff = field(default_factory=Backoff)  # by forwarder and target: not every node reaches one behind a relay
    _running: dict[NodeID, int] = field(default_factory=dict)  # forwarder -> the bytes of its stripe
    _began: dict[NodeID, float] = field(default_factory=dict)
    _failures_in_row: int = 0

    def possible(
        self, shape: StripeShape, lacking: Mapping[int, NodeID], willing: Collection[NodeID], now: float
    ) -> list[Turn]:
        """The turns that would save the client bytes. `lacking`: the holders that need their fragment and have joined."""
        if not self._forwarders.allows(EVERYONE, now):
            return []
        turns = []
        for forwarder in [node for node in willing if self._forwarders.allows(node, now)]:
            own = [index for index, node in lacking.items() if node == forwarder]
            others = [
                index for index, node in lacking.items() if node != forwarder and self._paths.allows((forwarder, node), now)
            ]
            indices = own + others[: AMPLIFICATION_MAX * shape.k]
            if len(indices) > shape.k:
                turns.append(Turn(forwarder, {index: lacking[index] for index in indices}, shape))
        return turns

    def choose(self, turns: Collection[Turn]) -> Turn | None:
        """The one that can begin now, and whose forwarder has waited longest."""
        room_bytes = CLIENT_BYTES_MAX - sum(self._running.values())
        free = [each for each in turns if each.forwarder not in self._running and encoded_bytes(each.shape) <= room_bytes]
        return min(free, key=lambda each: self._began.get(each.forwarder, -inf), default=None)

    def begin(self, turn: Turn, now: float) -> None:
        self._running[turn.forwarder] = encoded_bytes(turn.shape)
        self._began[turn.forwarder] = now
        if len(self._began) > REMEMBERED_MAX:
            del self._began[next(iter(self._began))]

    def judge(self, turn: Turn, delivered: Collection[int], now: float) -> None:
        """A turn that saved nothing is its forwarder's failure. Otherwise only the paths that failed are avoided."""
        has_saved = len(delivered) > turn.shape.k
        self._forwarders.note(turn.forwarder, now, has_worked=has_saved)
        self._failures_in_row = 0 if has_saved else self._failures_in_row + 1
        if self._failures_in_row % FAILURES_IN_ROW_MAX == 0:
            self._forwarders.note(EVERYONE, now, has_worked=has_saved)
        for index, node in turn.targets.items() if has_saved else ():
            self._paths.note((turn.forwarder, node), now, has_worked=index in delivered)

    def end(self, turn: Turn) -> None:
        del self._running[turn.forwarder]
