"""What the owner of a backup must hear: a suspicious version, a failed run, or that the runs have stopped.

The first and the last follow from the catalog alone, so every home finds them. All of it blocks.
Source: docs/manual/backups.md, "Alerts".
"""

from __future__ import annotations

import shlex
from typing import Final

from dds.client.alerts.notices import leave_notice, withdraw_notice
from dds.primitives.errors import DDSError
from dds.protocol.histories import History
from dds.protocol.rhythm import has_stopped
from dds.protocol.suspicion import PARTIAL
from dds.protocol.verdict import Finding
from dds.runtime.dates import date_text, exact_text
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.home import Home
from dds.wire.histories import Hold, VersionNote

SOURCE: Final = "backups"
SUSPICIOUS: Final = "backup-suspicious"
STOPPED: Final = "backup-stopped"
FAILED: Final = "backup-failed"


def findings_of(history: History, now_ms: int) -> list[Finding]:
    """For a terminal: at most one of each kind. Of several holds it names the first, which is the last good version."""
    holds = _holds(history)
    grave = [each for each in holds if each[1].kind != PARTIAL] or holds
    return [*(_suspicious(history, *each, more=len(holds) - 1) for each in grave[:1]), *_stopped(history, now_ms)]


def backup_findings(catalog: Catalog, now_ms: int) -> list[Finding]:
    return [each for history in catalog.histories.backups() for each in findings_of(history, now_ms)]


def backup_sources(catalog: Catalog, now_ms: int) -> dict[str, list[Finding]]:
    """For the channels. Each hold is an alert of its own, so that one that was ignored hides no later one."""
    sources: dict[str, list[Finding]] = {SOURCE: []}
    for history in catalog.histories.backups():
        own = f"{SOURCE}/{history.id.hex()}"
        sources[own] = _stopped(history, now_ms)
        for note, hold in _holds(history):
            sources.setdefault(f"{own}/{PARTIAL if hold.kind == PARTIAL else note.put_ms}", [_suspicious(history, note, hold)])
    return sources


def note_failure(home: Home, history: History, error: DDSError, now_ms: int) -> None:
    found = f"the backup of {history.label} has failed: {error.message}"
    leave_notice(home, FAILED, found, error.hint or "run it again", now_ms, about=history.id.hex())


def note_success(home: Home, history: History) -> None:
    withdraw_notice(home, FAILED, about=history.id.hex())


def _holds(history: History) -> list[tuple[VersionNote, Hold]]:
    """Oldest first."""
    return [(note, note.hold) for _, note in reversed(history.versions) if note.hold is not None]


def _suspicious(history: History, note: VersionNote, hold: Hold, more: int = 0) -> Finding:
    name = shlex.quote(history.label)
    found = f"the backup of {history.label} of {date_text(hold.since_ms)} is suspicious: {hold.why}"
    todo = (
        f"the version before is kept{f', and {more:,} more' if more else ''}: dds get {name} --at {exact_text(note.put_ms)}; "
        f"if the change is right, run: dds backup {name} --accept"
    )
    return Finding(SUSPICIOUS, found, todo, is_problem=hold.kind != PARTIAL)


def _stopped(history: History, now_ms: int) -> list[Finding]:
    if (last := history.last_backup) is None or not has_stopped(history.beats_ms, last.note.last_put_ms, now_ms):
        return []
    found = f"the regular backup of {history.label} has not run since {date_text(last.note.last_put_ms)}"
    todo = f"check its scheduler and its disk; if it has ended on purpose, run: dds backup {shlex.quote(history.label)} --ended"
    return [Finding(STOPPED, found, todo)]
