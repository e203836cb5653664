"""Probes: a random choice of a folder's files, by which a backup estimates how many were rewritten. No I/O.

A file is chosen by its name and recognized by its first bytes. So a new key, new dates, a move within the folder and an append
are no rewrite. Source: docs/manual/backups.md, "Suspicious versions".
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple
from zlib import crc32

from dds.primitives.hashing import tagged_hash

PROBE_FILES: Final = 400  # a rewrite of 5 % shows in 20 of them, give or take 4
RANK_BYTES: Final = 3
ROW_BYTES: Final = RANK_BYTES + 3
_SPREAD: Final = 0x9E3779B1  # similar names have related CRCs


class Turnover(NamedTuple):
    """Counts of probed files."""

    before: int
    gone: int  # their bytes are no longer in the folder
    new: int

    @property
    def rewritten(self) -> int:
        return min(self.gone, self.new)


def rank(name: bytes) -> int:
    """The files of the lowest ranks are probed."""
    return (crc32(name) * _SPREAD & 0xFFFF_FFFF) >> 8 * (4 - RANK_BYTES)


def probe_of(heads: Iterable[tuple[int, bytes]]) -> bytes:
    """From the rank and the first bytes of each chosen file."""
    rows = (at.to_bytes(RANK_BYTES) + tagged_hash(b"dds/probe/v1", head)[: ROW_BYTES - RANK_BYTES] for at, head in heads)
    return b"".join(sorted(rows))


def turnover(before: bytes, after: bytes) -> Turnover:
    old, new = ([each[at : at + ROW_BYTES] for at in range(0, len(each), ROW_BYTES)] for each in (before, after))
    # A full probe says nothing about files beyond its last rank.
    last = min((each[-1][:RANK_BYTES] for each in (old, new) if len(each) >= PROBE_FILES), default=b"\xff" * RANK_BYTES)

    def missing(rows: list[bytes], others: list[bytes]) -> int:
        heads = {each[RANK_BYTES:] for each in others}
        return sum(each[:RANK_BYTES] <= last and each[RANK_BYTES:] not in heads for each in rows)

    return Turnover(sum(each[:RANK_BYTES] <= last for each in old), missing(old, new), missing(new, old))
