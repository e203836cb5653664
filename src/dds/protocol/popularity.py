"""Exponentially decaying read counts: a node's own counts, and a publisher's aggregate of many nodes' counts.

A storage node counts thousandths of a read per segment. An edge counts bytes per object, since it cannot tell what a full read
is. Both also count how often each object is opened, with a decay so fast that the count is the daily rate.
node/reads/popularity.py and rates.py decide when a read is counted, and protocol/tiering.py acts on the counts.

A count halves every HALF_LIFE_MS. It is an integer, so that the same reads give the same count everywhere: a half-life has
TICKS parts, and each decay factor is a product of the ten roots 2^(-1/2), 2^(-1/4), ... in 64-bit fixed point.

Counts are unverified and reads are free, so anybody can inflate popularity. It moves no money by itself. Source:
docs/spec/tiering.md, "Popularity".
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import isqrt
from typing import Final

from dds.wire.codec import Message, decode_versioned, encode

DAY_MS: Final = 86_400_000
HALF_LIFE_MS: Final = 14 * DAY_MS
RATE_HALF_LIFE_MS: Final = DAY_MS * 693 // 1000  # ln 2 days: a steady r reads a day leave a count of r
READ: Final = 1000  # one full read, in thousandths
SEGMENTS_MAX: Final = 1 << 16  # counted per node: 5 MB at most
CONTENTS_MAX: Final = 1 << 14  # counted per node
VOICE_MAX: Final = 2 * READ  # for all edges of one operator: too little to restore content from the archive
STATE_BYTES_MAX: Final = 8 << 20
STATE_VERSION: Final = 1

_BITS: Final = 10
TICKS: Final = 1 << _BITS  # per half-life: 20 minutes each
_ONE: Final = 1 << 64
_SCALE: Final = 1 << 16  # extra precision, so that frequent rounding does not erode a count
_COUNT_MAX: Final = 1 << 62
_FADED_HALVES: Final = 80  # half-lives after which any count is zero


def _roots() -> tuple[int, ...]:
    """2^(-1/2), 2^(-1/4), ..., 2^(-1/1024), scaled by 2^64."""
    roots = [isqrt((_ONE // 2) << 64)]
    while len(roots) < _BITS:
        roots.append(isqrt(roots[-1] << 64))
    return tuple(roots)


_ROOTS: Final = _roots()


def faded(count: int, ticks: int) -> int:
    """`count` after `ticks` of decay, rounded down."""
    halves, part = divmod(max(0, ticks), TICKS)
    if halves > _FADED_HALVES:
        return 0
    factor = _ONE
    for bit, root in enumerate(_ROOTS):
        if part >> (_BITS - 1 - bit) & 1:
            factor = factor * root >> 64
    return count * factor >> 64 + halves  # rounded only once, so that the result never rises with time


class _Row(Message, frozen=True):
    key: bytes
    count: int
    tick: int


class _State(Message, frozen=True):
    version: int
    rows: list[_Row]


class Popularity:
    """One node's counts, by SegmentID or ContentID; the caller chooses the unit (a thousandth of a read, a byte).

    Times are Unix milliseconds; a clock that goes backwards counts as standing still.
    """

    def __init__(self, keys_max: int = SEGMENTS_MAX, half_life_ms: int = HALF_LIFE_MS) -> None:
        self._keys_max, self._half_life_ms = keys_max, half_life_ms
        self._rows: dict[bytes, tuple[int, int]] = {}  # key -> (count, as of this tick)

    def __len__(self) -> int:
        return len(self._rows)

    def add(self, key: bytes, amount: int, now_ms: int) -> None:
        """Add an amount that was served."""
        tick = self._tick(now_ms)
        count, at = self._rows.get(key, (0, tick))
        at_now = max(at, tick)
        self._rows[key] = min(_COUNT_MAX, faded(count, at_now - at) + max(0, amount) * _SCALE), at_now
        if len(self._rows) > self._keys_max:
            self._forget_least(tick)

    def reads(self, key: bytes, now_ms: int) -> int:
        """The decayed count; 0 for an unknown key."""
        count, at = self._rows.get(key, (0, 0))
        return faded(count, self._tick(now_ms) - at) // _SCALE

    def forget(self, key: bytes) -> None:
        self._rows.pop(key, None)

    def _forget_least(self, tick: int) -> None:
        """Drop the least read eighth at once, to amortize the sort."""
        order = sorted(self._rows, key=lambda each: (faded(self._rows[each][0], tick - self._rows[each][1]), each))
        for key in order[: max(1, self._keys_max // 8)]:
            del self._rows[key]

    def to_state(self) -> bytes:
        return encode(_State(STATE_VERSION, [_Row(key, *row) for key, row in sorted(self._rows.items())]))

    @classmethod
    def from_state(cls, raw: bytes, keys_max: int = SEGMENTS_MAX) -> Popularity:
        """Load the output of `to_state`; raises FormatError if it is malformed."""
        made = cls(keys_max)
        for row in decode_versioned(raw, _State, STATE_VERSION, "this state", max_bytes=STATE_BYTES_MAX).rows[:keys_max]:
            made._rows[row.key] = (min(max(0, row.count), _COUNT_MAX), max(0, row.tick))
        return made

    def _tick(self, now_ms: int) -> int:
        return max(0, now_ms) * TICKS // self._half_life_ms


# -- aggregation by a publisher ---------------------------------------------------------------------------------------------


def segment_reads(k: int, by_index: Mapping[int, int]) -> int | None:
    """A segment's reads in thousandths, from its holders' reports by fragment index; None without reports.

    Readers prefer the k data fragments, so each of their holders sees every read. Their lower median is used, which tolerates a
    lying minority. Verbatim copies (k = 1) share the reads, so their counts are summed, without the highest to tolerate one
    liar.
    """
    if k > 1:
        data = sorted(reads for index, reads in by_index.items() if index < k)
        return data[(len(data) - 1) // 2] if data else None
    copies = sorted(by_index.values())
    return sum(copies[:-1]) + (copies[-1] if len(copies) == 1 else 0) if copies else None


def content_reads(segments: Iterable[int | None]) -> int | None:
    """An object's reads: those of its most-read segment; None if no count is known."""
    return max((reads for reads in segments if reads is not None), default=None)


def edge_reads(size_bytes: int, said: Iterable[tuple[str, int]]) -> int:
    """The reads that edges served, in thousandths, from their reports of (operator, bytes served).

    The reports are summed, since a reader asks one edge in its region. They are unverified and an operator can run many edges,
    so each operator contributes at most VOICE_MAX.
    """
    voices: dict[str, int] = {}
    for operator, served_bytes in said:
        reads = max(0, served_bytes) * READ // max(1, size_bytes)
        voices[operator] = min(VOICE_MAX, voices.get(operator, 0) + reads)
    return sum(voices.values())


def idle_ms_min(reads: int) -> int:
    """A lower bound on the time since the last full read, given a decayed count of `reads` thousandths.

    Any later read alone would have left a higher count. Accurate to a tick of 20 minutes. A count of 0 gives 139 days, the time
    in which one read decays to nothing.
    """
    lo, hi = 0, (READ.bit_length()) * TICKS
    if reads >= READ:
        return 0
    while lo < hi:  # the most ticks after which a single read still leaves more than `reads`
        middle = (lo + hi + 1) // 2
        if faded(READ * _SCALE, middle) // _SCALE > reads:
            lo = middle
        else:
            hi = middle - 1
    return lo * HALF_LIFE_MS // TICKS
