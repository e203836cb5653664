"""Schedules a node's DHT announcements and their repetition.

Decides their order, how often each is repeated (as often as the rate limit permits, with jitter), the backoff after a failure,
record lifetimes and the put rate. The queue is in storage/node_state/announce_queue.py; node/peers/announce.py signs and puts.
Source: docs/spec/discovery.md, "Announcing"; the numbers: docs/why/discovery.md.

An announcement names a subject, not a record: addresses and times are filled in when it is published. The exception is a
publisher's own record, which a node without the publisher's key republishes unchanged until it expires.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from dds.primitives.hashing import tagged_hash
from dds.wire.codec import Message
from dds.wire.discovery import PROVIDER_LIFETIME_MS

ANNOUNCEMENTS_MAX: Final = 24_000  # kept by one node: OpenDHT has room for 27,000 values for each node of the network
PUTS_PER_S: Final = 0.1  # repeats ANNOUNCEMENTS_MAX within REPEAT_MS_MAX
REPEAT_MS: Final = PROVIDER_LIFETIME_MS // 2
REPEAT_MS_MAX: Final = 7 * PROVIDER_LIFETIME_MS // 2
JITTER_FRACTION: Final = 8  # a repetition comes up to 1/8 earlier
USED_PERCENT: Final = 80  # of the put rate is planned for repetitions; the rest is for retries and new records
RETRY_MS_MIN: Final = 10_000
RETRY_MS_MAX: Final = 30 * 60_000


class Announcement(Message, frozen=True):
    """An entry that the node keeps announcing, identified by (code, subject, detail)."""

    code: int  # wire.discovery Kind.code
    subject: bytes  # ContentID or segment id
    detail: str = ""  # a content provider's kind, or a segment's fragment index in decimal
    signed: bytes = b""  # a record signed by someone else, republished unchanged
    until_ms: int = 0  # with `signed`: when it expires; 0 means until withdrawn

    @property
    def identity(self) -> tuple[int, bytes, str]:
        return self.code, self.subject, self.detail


class Lane(IntEnum):
    """Priority among due announcements: a new one must not wait behind hours of repetitions."""

    NEW = 0
    REPEATED = 1
    HINTED = 2  # a manifest already names this node, so readers find it without the DHT unless its address changes


@dataclass(frozen=True, slots=True)
class Turn:
    """When an announcement is next published, and at which priority."""

    lane: Lane
    due_ms: int
    failures: int = 0


class Schedule:
    """Computes announcement times from its arguments alone.

    Args:
        seed: determines the jitter; each node uses its own secret, so that nodes do not repeat in step.
        puts_per_s: the sustained put rate.
    """

    def __init__(self, seed: bytes, puts_per_s: float) -> None:
        assert puts_per_s > 0
        self._seed = seed
        self._puts_per_s = puts_per_s

    def first(self, now_ms: int, *, delay_ms: int = 0, hinted: bool = False) -> Turn:
        """Schedule a new announcement."""
        return Turn(Lane.HINTED if hinted else Lane.NEW, now_ms + delay_ms)

    def after(self, announcement: Announcement, turn: Turn, ok: bool, now_ms: int, count: int) -> Turn:
        """Schedule the next attempt after a success or failure. `count` is the node's total number of announcements."""
        failures = 0 if ok else turn.failures + 1
        pause_ms = self.period_ms(turn.lane, count) if ok else min(RETRY_MS_MIN << min(failures - 1, 16), RETRY_MS_MAX)
        lane = Lane.REPEATED if ok and turn.lane is Lane.NEW else turn.lane
        return Turn(lane, now_ms + pause_ms - self._jitter(announcement, now_ms, pause_ms), failures)

    def period_ms(self, lane: Lane, count: int) -> int:
        """The longest time between repetitions: half a day, or as long as `count` puts take, up to REPEAT_MS_MAX."""
        if lane is Lane.HINTED:
            return REPEAT_MS_MAX
        round_ms = int(count * 1000 * 100 / (self._puts_per_s * USED_PERCENT))
        return min(max(REPEAT_MS, round_ms), REPEAT_MS_MAX)

    def lifetime_ms(self, lane: Lane, count: int) -> int:
        """The lifetime of a new record: two periods, so that it survives one failed repetition."""
        return 2 * self.period_ms(lane, count)

    def _jitter(self, announcement: Announcement, now_ms: int, pause_ms: int) -> int:
        subject, detail = announcement.subject, announcement.detail.encode()
        drawn = tagged_hash(b"dds/announce-jitter/v1", self._seed, now_ms.to_bytes(8, "big"), subject, detail)
        return int.from_bytes(drawn[:8], "big") % (pause_ms // JITTER_FRACTION + 1)


class Pacer:
    """A token bucket for puts: `puts_per_s` sustained, with a reserve of `burst` for new announcements.

    The reserve lets an idle node announce an upload at once. A restart gains no more than the reserve.
    """

    def __init__(self, puts_per_s: float, burst: int, now_s: float) -> None:
        self._puts_per_s, self._burst = puts_per_s, burst
        self._left, self._as_of_s = float(burst), now_s

    def take(self, now_s: float, most: int) -> int:
        """Take up to `most` tokens; 0 means that no put may start yet."""
        self._left = min(self._burst, self._left + max(0.0, now_s - self._as_of_s) * self._puts_per_s)
        self._as_of_s = now_s
        taken = min(most, int(self._left))
        self._left -= taken
        return taken

    def give_back(self, count: int) -> None:
        """Return unused tokens."""
        self._left = min(self._burst, self._left + count)
