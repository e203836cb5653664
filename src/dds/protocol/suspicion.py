"""Decides whether a new version of a backup is suspicious, and which earlier version is then held. No I/O.

A hold is recorded on the good version, because retention thins the suspicious ones like any others.
Source: docs/manual/backups.md, "Suspicious versions".
"""

from __future__ import annotations

from collections.abc import Sequence
from statistics import median_low
from typing import Final

from msgspec.structs import replace

from dds.primitives.hashing import tagged_hash
from dds.primitives.text import counted
from dds.primitives.units import KIB, MIB, human_bytes
from dds.protocol.histories import History, Version
from dds.protocol.probes import Turnover, turnover
from dds.wire.histories import Findings, Hold, VersionNote

PARTIAL: Final = "partial"
SMALLER: Final = "smaller"
REWRITTEN: Final = "rewritten"

ALL_PPM: Final = 1_000_000
SMALLER_PART: Final = 4  # a version that has lost 1/N of its files or bytes is much smaller, above these minimums
SMALLER_FILES_MIN: Final = 3
SMALLER_BYTES_MIN: Final = 64 * KIB
SHRINKING_MS: Final = 31 * 86_400_000  # smaller losses add up over this time
REWRITTEN_PPM_MIN: Final = 25_000
REWRITTEN_FILES_MIN: Final = 4
REWRITTEN_BYTES_MIN: Final = MIB  # of a folder with fewer files, if all of them are rewritten
USUAL_FACTOR: Final = 4
USUAL_VERSIONS_MIN: Final = 3  # with fewer, no rewrite is usual
USUAL_VERSIONS_MAX: Final = 15
PARTIAL_HOLDS_MAX: Final = 3  # besides the oldest
MISSED_BYTES: Final = 8


def judged(history: History, probe: bytes, missed: Sequence[str]) -> list[Version]:
    """Judge the newest version, and return the versions whose notes change.

    `missed`: the paths that it lacks, or that may be torn.
    """
    content, new = history.newest
    earlier = _earlier(history)
    last = earlier[0] if earlier else None
    before = (last and last.note.findings) or Findings()
    change = turnover(before.probe, probe)
    rewrites_ppm = (*before.rewrites_ppm, _ppm(change)) if before.probe else ()
    digest = tagged_hash(b"dds/missed/v1", repr(sorted(missed)).encode())[:MISSED_BYTES] if missed else b""
    doubts = list[tuple[Version | None, str, str]]()
    if last and _is_rewritten(change, before.rewrites_ppm, new.size_bytes):
        doubts.append((last, REWRITTEN, f"about {_ppm(change) * 100 // ALL_PPM} % of its files were rewritten"))
    since_ms = max(before.shrunk_ms, new.put_ms - SHRINKING_MS)
    recent = [*earlier[:1], *(each for each in earlier[1:] if each.note.put_ms >= since_ms)]
    if larger := next((each for each in recent if _is_smaller(new, each.note)), None):
        doubts.append((larger, SMALLER, f"it has shrunk from {_size_text(larger.note)} to {_size_text(new)}"))
    if missed and digest != before.missed:
        doubts.append((last, PARTIAL, f"{counted(len(missed), 'file')} could not be stored, or changed meanwhile"))
    doubt = "; ".join(why for _, _, why in doubts)
    holding = dict[VersionNote, Version]()
    for held, kind, _ in doubts:
        if held is not None and (held.note.hold is None or held.note.hold.kind == PARTIAL):
            hold = Hold(kind, new.put_ms, doubt, change.gone + max(0, held.note.files - new.files))
            holding.setdefault(held.note, Version(held.content, replace(held.note, hold=hold)))
    released = _surplus([holding.get(each.note, each) for each in history.versions])
    findings = Findings(probe, rewrites_ppm[-USUAL_VERSIONS_MAX:], digest, new.put_ms if larger else before.shrunk_ms)
    return [*holding.values(), *released, Version(content, replace(new, findings=findings, doubt=doubt))]


def accepted(history: History) -> list[Version]:
    """The versions whose notes change when the owner accepts all changes so far."""
    return [
        Version(content, replace(note, hold=None, is_accepted=bool(note.doubt)))
        for content, note in history.versions
        if note.hold is not None or (note.doubt and not note.is_accepted)
    ]


def _earlier(history: History) -> list[Version]:
    """The versions to compare with, newest first. One that no backup has judged may be bad itself."""
    newest, *earlier = history.versions
    if history.is_shared:
        home = newest.note.places[0].home
        earlier = [each for each in earlier if any(run.home == home for run in each.note.runs)] or earlier
    return [each for each in earlier if each.note.findings is not None] or earlier[:1]


def _is_smaller(new: VersionNote, old: VersionNote) -> bool:
    lost_files = old.files - new.files
    lost_bytes = old.size_bytes - new.size_bytes
    is_fewer = lost_files >= SMALLER_FILES_MIN and lost_files * SMALLER_PART >= old.files
    is_less = lost_bytes >= SMALLER_BYTES_MIN and lost_bytes * SMALLER_PART >= old.size_bytes
    return is_fewer or is_less or new.size_bytes == 0 < old.size_bytes


def _is_rewritten(change: Turnover, earlier_ppm: Sequence[int], size_bytes: int) -> bool:
    is_all = change.rewritten == change.before and (change.before >= SMALLER_FILES_MIN or size_bytes >= REWRITTEN_BYTES_MIN)
    usual_ppm = median_low(earlier_ppm) if len(earlier_ppm) >= USUAL_VERSIONS_MIN else 0
    far_more_ppm = min(USUAL_FACTOR * usual_ppm, (usual_ppm + ALL_PPM) // 2)
    return (is_all or change.rewritten >= REWRITTEN_FILES_MIN) and _ppm(change) > max(REWRITTEN_PPM_MIN, far_more_ppm)


def _ppm(change: Turnover) -> int:
    return min(ALL_PPM, change.rewritten * ALL_PPM // max(1, change.before))


def _size_text(note: VersionNote) -> str:
    return f"{counted(note.files, 'file')} ({human_bytes(note.size_bytes)})"


def _surplus(versions: Sequence[Version]) -> list[Version]:
    """A busy folder is partial every night. Of the holds for that, keep the oldest and those after which most was lost."""
    held = [(hold.lost, hold.since_ms, each) for each in versions if (hold := each.note.hold) and hold.kind == PARTIAL]
    surplus = sorted(held[:-1], key=lambda row: row[:2], reverse=True)[PARTIAL_HOLDS_MAX:]
    return [Version(each.content, replace(each.note, hold=None)) for _, _, each in surplus]
