"""Decides whether a stored segment is safe enough for a put to rely on. No I/O.

Source: docs/spec/deduplication.md, "What is relied on".
"""

from __future__ import annotations

from collections.abc import Sequence

from dds.erasure.geometry import SMALL_CLASS, STANDARD, WIDE_CLASS, WIDE_SHORT, Geometry
from dds.primitives.text import counted
from dds.wire.segment import EncodingRecord


def absent_max(m: int) -> int:
    """How many holders a reused segment may lack: a third of its parity and at least one, if it then survives another loss."""
    return max(0, min(m - 1, max(1, m // 3)))


def is_strong(record: EncodingRecord, wanted: Geometry, *, may_narrow: bool) -> bool:
    """Whether it survives as many losses as `wanted` and, unless wider in class wide, as large a share of its holders.

    `may_narrow`: the classes standard and small will do too. The default moves between them and others with the nodes that
    are online. The network can widen class small later without an upload.
    """
    m, is_wide = record.loss_tolerance, wanted == WIDE_SHORT and record.class_name == WIDE_CLASS
    if may_narrow and record.class_name == SMALL_CLASS:
        return True
    accepted = (wanted, STANDARD) if may_narrow else (wanted,)
    return any(m >= each.m and (is_wide or m * each.n >= each.m * record.width) for each in accepted)


def weakness_notes(segments: Sequence[tuple[Geometry, int]], m: int) -> list[str]:
    """Explain why a put survives fewer than `m` losses. Each segment comes with its number of live holders."""
    notes = []
    if degraded := sum(live < each.n and live - each.k < m for each, live in segments):
        notes.append(
            f"holders of {counted(degraded, 'reused segment')} are absent: until they return or a repair replaces them, the "
            f"content survives fewer than {m} losses. '--dedup off' stores a new copy"
        )
    if narrow := [each for each, _ in segments if each.m < m]:
        notes.append(f"reused data stays at {min(narrow, key=lambda each: each.m)}. 'dds tier upgrade' widens it")
    return notes
