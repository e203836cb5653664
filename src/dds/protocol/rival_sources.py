"""Tells the sources of a history that have succeeded each other, as after a move, from those that differ side by side. No I/O.

The answer decides only what a bare name may mean, and never a removal. Source: docs/spec/histories.md, "Sources".
"""

from __future__ import annotations

from collections import Counter
from itertools import pairwise
from typing import Final

from dds.protocol.histories import History, runs_of
from dds.protocol.probes import PROBE_FILES, rows_of
from dds.protocol.rhythm import DAY_MS
from dds.wire.histories import Source, VersionNote

ALONE_MS: Final = 60 * DAY_MS  # after this, retention may have removed the version with which a successor began
LACKING_PART: Final = 10  # a source that begins without 1/N of another's files is no successor, above this minimum
LACKING_FILES_MIN: Final = 3


def has_rivals(history: History) -> bool:
    """Whether some source has not simply taken over from the one before."""
    return not all(_succeeds(history, new, old) for new, old in pairwise(history.by_source))


def runs_ms(history: History, source: Source) -> list[int]:
    """The times of a source's runs, in order. An adopted version has none of its own."""
    notes = [note for _, note in history.by_source[source].versions]
    own = [run.at_ms for note in notes for run in runs_of(note) if history.source_of(note, run) == source]
    return sorted(own or [notes[0].put_ms])


def _succeeds(history: History, new: Source, old: Source) -> bool:
    last, versions = history.by_source[old].newest, history.by_source[new].versions
    if last in versions:
        return True
    times_ms = runs_ms(history, new)
    if times_ms[0] < runs_ms(history, old)[-1]:
        return False
    return times_ms[-1] - times_ms[0] >= ALONE_MS or not _lacks_files(versions[-1].note, last.note)


def _lacks_files(new: VersionNote, old: VersionNote) -> bool:
    """By their names, as far as probes tell."""
    now, before = ([row.rank for row in rows_of(each.findings)] if each.findings else [] for each in (new, old))
    if len(now) >= PROBE_FILES:  # it says nothing about later ranks
        before = [each for each in before if each <= now[-1]]
    lacking = (Counter(before) - Counter(now)).total() if now else 0
    return lacking >= LACKING_FILES_MIN and lacking * LACKING_PART >= len(before)
