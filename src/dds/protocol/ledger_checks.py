"""Decides when others' clocks and roots confirm what a ledger host says. No I/O.

Source: docs/spec/hosts.md, "Checking" and "Rebuilding"; docs/manual/engines.md, "The clock".
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from dds.wire.discovery import CLOCK_SKEW_MS_MAX
from dds.wire.ledger_api import Head

OPERATORS_WANTED: Final = 3  # whose nodes must have replayed the same root
SAME_TIME_MS: Final = 60_000  # clocks that differ by less agree


def is_ahead(head: Head, now_ms: int) -> bool:
    return head.time_ms > now_ms + CLOCK_SKEW_MS_MAX


def is_overruled(head: Head, decided_ms: int, now_ms: int) -> bool:
    """Whether a restore, an appointment or an accepted rollback at `decided_ms` (0: none) came after this head.

    A head from the future says nothing about when it was made, and may be the reason for the decision.
    """
    return decided_ms > 0 and (head.time_ms < decided_ms or is_ahead(head, now_ms))


@dataclass(slots=True)
class RootTally:
    """The operators of the nodes that keep a copy, by what those say about one root."""

    agreeing: set[bytes] = field(default_factory=set)
    objecting: set[bytes] = field(default_factory=set)
    unknown: set[bytes] = field(default_factory=set)

    @property
    def is_complete(self) -> bool:
        return len(self.agreeing) >= OPERATORS_WANTED and len(self.agreeing) > len(self.objecting)

    @property
    def confirms(self) -> bool:
        return self.is_complete or (bool(self.agreeing) and not self.objecting and self.unknown <= self.agreeing)


class Clock(NamedTuple):
    time_ms: int
    votes: int  # the node's part of its operator's earned votes


def agreed_time_ms(own_ms: int, clocks: Sequence[Clock]) -> int | None:
    """The time that most nodes have, preferring the host's own; None if there is none.

    They also need half of the votes, so that new bonds cannot set the time. One node alone cannot overrule the host.
    """
    times_ms = sorted(each.time_ms for each in clocks)
    for time_ms in (own_ms, times_ms[len(clocks) // 2]) if len(clocks) > 1 else (own_ms,):
        near = [each for each in clocks if abs(each.time_ms - time_ms) <= SAME_TIME_MS]
        if 2 * len(near) > len(clocks) and 2 * sum(each.votes for each in near) >= sum(each.votes for each in clocks):
            return time_ms
    return None
