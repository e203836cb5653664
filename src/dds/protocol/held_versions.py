"""The suspicious versions that a backup's owner has not accepted, and the earlier versions that are held for them. No I/O.

A hold is recorded on the good version, because retention thins the suspicious ones like any others.
Source: docs/manual/backups.md, "Suspicious versions".
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from dds.protocol.histories import History, Version
from dds.wire.histories import PARTIAL, RESTORED, SCRAMBLED, TORN, Hold, Paths, VersionNote

ALIKE_NEWEST_SHOWN: Final = 3  # suspicious versions of one kind, besides the oldest
ALIKE_WORST_SHOWN: Final = 4
_ONLY_PARTIAL: Final = re.compile(r"[\d,]+ \w+ could not be stored")  # a doubt names that last


@dataclass(frozen=True, slots=True)
class Suspicion:
    """A suspicious version, which retention may have removed."""

    put_ms: int
    why: str
    kinds: frozenset[str]  # empty if nothing is held for it
    lost: int  # roughly, in files
    good: Version | None  # the oldest version that is held for it


def open_suspicions(history: History) -> list[Suspicion]:
    """Oldest first. A partial version for which nothing is held is none: there is nothing to accept."""
    holds: dict[int, list[tuple[Version, Hold]]] = {}
    for version in reversed(history.versions):
        for hold in version.note.holds:
            if hold.kind != TORN:
                holds.setdefault(hold.since_ms, []).append((version, hold))
    found = {
        note.put_ms: Suspicion(note.put_ms, note.doubt, frozenset(), 0, None)
        for _, note in history.versions
        if open_doubt(note) and not is_only_partial(note.doubt)
    }
    for put_ms, ((good, hold), *others) in holds.items():
        found[put_ms] = Suspicion(put_ms, hold.why, frozenset([hold.kind, *(each.kind for _, each in others)]), hold.lost, good)
    return [found[put_ms] for put_ms in sorted(found)]


def last_good(history: History, suspicion: Suspicion) -> Version | None:
    """The version to go back to: after several bad nights, the one before the first. None if the change has undone another."""
    good = None if RESTORED in suspicion.kinds else suspicion.good
    for each in reversed(open_suspicions(history)):
        if good is None or each.put_ms > good.note.put_ms or each.good not in history.earlier(good):
            continue
        if RESTORED in each.kinds:
            break
        if SCRAMBLED in each.kinds or (each.put_ms == good.note.put_ms and each.kinds != {PARTIAL}):
            good = each.good
    return good


def open_doubt(note: VersionNote) -> str:
    """Why the version is suspicious, until its owner accepts it."""
    return "" if note.is_accepted else note.doubt


def precedes_damage(note: VersionNote) -> bool:
    """Whether it is held for a version that is more than partial."""
    return any(each.kind not in (PARTIAL, TORN) for each in note.holds)


def is_only_partial(doubt: str) -> bool:
    return bool(_ONLY_PARTIAL.match(doubt))


def select_shown(suspicions: Sequence[Suspicion]) -> tuple[list[Suspicion], list[list[Suspicion]]]:
    """For a terminal: those to name one by one, and groups of one kind to sum up. A group never has the worst of its kind."""
    kinds: dict[frozenset[str], list[Suspicion]] = {}
    for each in suspicions:
        kinds.setdefault(each.kinds, []).append(each)
    groups = []
    for alike in kinds.values():
        lesser = sorted(alike[1:-ALIKE_NEWEST_SHOWN], key=lambda each: -each.lost)[ALIKE_WORST_SHOWN:]
        if len(lesser) > 1:
            groups.append(sorted(lesser, key=lambda each: each.put_ms))
    summed = {each.put_ms for group in groups for each in group}
    return [each for each in suspicions if each.put_ms not in summed], groups


def is_one_incident(suspicions: Sequence[Suspicion]) -> bool:
    """Whether an owner who names no version can mean only these: one change, and perhaps its undoing."""
    return sum(each.kinds != {RESTORED} for each in suspicions) <= 1


def accept_versions(history: History, puts_ms: Collection[int]) -> list[Version]:
    """Return the versions whose notes change. A version that is also held for another suspicious one stays held."""
    changed = []
    for content, note in history.versions:
        new = note.with_holds(each for each in note.holds if each.kind == TORN or each.since_ms not in puts_ms)
        if note.doubt and note.put_ms in puts_ms:
            new = replace(new, is_accepted=True)
        if new != note:
            changed.append(Version(content, new))
    return changed


def warnings_of(history: History, version: Version, time_text: Callable[[int], str]) -> list[str]:
    """What a reader of this version must know, as predicates. After a suspicious change, later nights look normal again."""
    note, earlier = version.note, history.earlier(version)
    grave = [
        each
        for each in open_suspicions(history)
        if each.kinds != {PARTIAL} and (each.put_ms == note.put_ms or (each.put_ms < note.put_ms and each.good in earlier))
    ]
    warnings = list[str]()
    shown = select_shown(grave)[0]
    last = next((each for each in reversed(shown) if RESTORED not in each.kinds), None)
    for each in shown:
        how = "is suspicious" if each.put_ms == note.put_ms else "follows a suspicious change"
        good = last_good(history, each) if each is last else None
        advice = f"; for the last good one, use --at '{time_text(good.note.put_ms)}'" if good else ""
        warnings.append(f"{how}: {each.why}{advice}")
    if lacking := partial_text(note):
        complete = next((each.note for each in earlier if not partial_text(each.note)), None)
        advice = f"; for the last complete one, use --at '{time_text(complete.put_ms)}'" if complete else ""
        warnings.append(f"is partial: {lacking}{advice}")
    if note.findings is not None and note.findings.torn is not None:
        warnings.append(
            f"has files that changed while they were read, and may be inconsistent: {paths_text(note.findings.torn)}"
        )
    return warnings


def held_text(note: VersionNote) -> str:
    """Why a later version is suspicious, if this one is kept for that."""
    return "; ".join(each.why for each in note.holds if each.kind != TORN)


def partial_text(note: VersionNote) -> str:
    """What the version lacks; empty if it is complete."""
    if note.findings is None or not note.findings.missed:
        return ""
    if note.findings.lacking is None:  # release 0.4 has written the note
        return "some files could not be stored, or changed meanwhile"
    return lacking_text(note.findings.lacking)


def lacking_text(paths: Paths) -> str:
    return f"{paths.total:,} {'entry' if paths.total == 1 else 'entries'} could not be stored: {paths_text(paths)}"


def paths_text(paths: Paths) -> str:
    return ", ".join(paths.first) + ", ..." * (paths.total > len(paths.first))
