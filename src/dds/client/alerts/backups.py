"""What the owner of a backup must hear: a suspicious or partial version, a failed run, or that the runs have stopped.

All but the failure follow from the catalog alone, so every home finds them. Their commands give the full label, which means
the same in every directory. All of it blocks.
Source: docs/manual/backups.md, "Alerts".
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Sequence
from typing import Final

from dds.client.alerts.claims import claim_findings
from dds.client.alerts.notices import leave_notice, withdraw_notice
from dds.primitives.errors import DDSError
from dds.protocol.held_versions import Suspicion, last_good, open_suspicions, partial_text, select_shown
from dds.protocol.histories import History, Machine, Version, source_text
from dds.protocol.rhythm import has_stopped
from dds.protocol.verdict import Finding
from dds.runtime.dates import date_text, date_texts, exact_text
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.home import Home
from dds.storage.trees.pattern_check import literal_pattern
from dds.wire.histories import CUT_MARK, PARTIAL, Source, VersionNote

SOURCE: Final = "backups"
SUSPICIOUS: Final = "backup-suspicious"
INCOMPLETE: Final = "backup-partial"
STOPPED: Final = "backup-stopped"
FAILED: Final = "backup-failed"
ACCEPTED_BEFORE: Final = "it was accepted with a key that is now revoked, which a thief could have done"


def findings_of(history: History, now_ms: int, machine: Machine | None = None) -> list[Finding]:
    """For a terminal. A version that has just become partial is named once, as suspicious."""
    shown, groups = select_shown(open_suspicions(history))
    named = {each.put_ms for each in shown if PARTIAL in each.kinds}
    return [
        *(_suspicious(history, each, machine) for each in shown),
        *(_summed(history, each) for each in groups),
        *(_partial(history, source, note) for source, note in _partial_sources(history) if note.put_ms not in named),
        *_stopped(history, now_ms),
        *claim_findings(history),
    ]


def backup_findings(catalog: Catalog, now_ms: int) -> list[Finding]:
    return [
        each for history in catalog.histories.backups() for each in findings_of(history, now_ms, catalog.histories.machine())
    ]


def backup_sources(catalog: Catalog, now_ms: int) -> dict[str, list[Finding]]:
    """For the channels. Each suspicious version is an alert of its own, so that one that was ignored hides no later one."""
    sources: dict[str, list[Finding]] = {SOURCE: []}
    for history in catalog.histories.backups():
        own, machine = f"{SOURCE}/{history.id.hex()}", catalog.histories.machine()
        sources[own] = [*_stopped(history, now_ms), *claim_findings(history)]
        sources |= {f"{own}/{each.put_ms}": [_suspicious(history, each, machine)] for each in open_suspicions(history)}
        sources |= {f"{own}/{each.id.hex()}": [_partial(history, each, note)] for each, note in _partial_sources(history)}
    return sources


def accept_command(history: History, suspicion: Suspicion, option: str = "--at") -> str:
    """It names the version, so it accepts no later one, however late it is run."""
    return f"dds backup {shlex.quote(history.full_label)} --accept {option} {exact_text(suspicion.put_ms)}"


def suspicion_date(history: History, suspicion: Suspicion) -> str:
    """It differs from every other version's. `dds status` shows equal findings once."""
    puts_ms = [*(each.put_ms for each in open_suspicions(history)), *(note.put_ms for _, note in history.versions)]
    return date_texts([suspicion.put_ms, *puts_ms])[suspicion.put_ms]


def note_failure(home: Home, history: History, error: DDSError, now_ms: int) -> None:
    found = f"the backup of {history.label} has failed: {error.message}"
    leave_notice(home, FAILED, found, error.hint or "run it again", now_ms, about=history.id.hex())


def note_success(home: Home, history: History) -> None:
    withdraw_notice(home, FAILED, about=history.id.hex())


def _suspicious(history: History, suspicion: Suspicion, machine: Machine | None) -> Finding:
    found = f"the backup of {history.label} of {suspicion_date(history, suspicion)} is suspicious: {suspicion.why}"
    if any(note.was_accepted and note.put_ms == suspicion.put_ms for _, note in history.versions):
        found += f"; {ACCEPTED_BEFORE}"
    todo = []
    if good := last_good(history, suspicion):
        todo.append(_way_back(history, good, None if suspicion.kinds == {PARTIAL} else machine))
    if PARTIAL in suspicion.kinds:
        todo += [_remedy(history, *each) for each in _partial_sources(history) if each[1].put_ms == suspicion.put_ms]
    todo.append(f"if the change is right, run: {accept_command(history, suspicion)}")
    return Finding(SUSPICIOUS, found, "; ".join(todo), is_problem=suspicion.kinds != {PARTIAL})


def _way_back(history: History, good: Version, machine: Machine | None) -> str:
    """It overwrites only what this machine has backed up. Another's path, or a link's target, may hold something else here."""
    command = f"dds get {shlex.quote(history.full_label)} --at {exact_text(good.note.put_ms)} -o"
    source = history.source_of(good.note)
    path = os.fsdecode(source.path)
    if (
        machine
        and source.id.startswith(machine.id)
        and path.isprintable()
        and os.path.exists(path)
        and not os.path.islink(path)
    ):
        date = date_texts([note.put_ms for _, note in history.versions])[good.note.put_ms]
        return (
            f"to put the files back as they were on {date}, which overwrites your later edits too, "
            f"run: {command} {shlex.quote(path)} --force"
        )
    return f"for a copy of the last good version, run: {command} {shlex.quote(f'restored-{history.name}')}"


def _summed(history: History, alike: Sequence[Suspicion]) -> Finding:
    dates = f"from {date_text(alike[0].put_ms)} to {date_text(alike[-1].put_ms)}"
    worst = max(alike, key=lambda each: each.lost)
    found = f"{len(alike):,} other backups of {history.label} {dates} are suspicious in the same way; in the worst, {worst.why}"
    command = f"dds backup {shlex.quote(history.full_label)} --accept"
    todo = f"the versions before them are kept too; to go through them, run in a terminal: {command}"
    return Finding(SUSPICIOUS, found, todo, is_problem=worst.kinds != {PARTIAL})


def _partial_sources(history: History) -> list[tuple[Source, VersionNote]]:
    """Those whose last backup is partial, unless their owner has ended it."""
    found = []
    for source, own in history.by_source.items():
        note = next((note for _, note in own.versions if note.is_backup or note.findings), None)
        if note and note.findings and note.findings.missed and not note.findings.is_final:
            found.append((source, note))
    return found


def _partial(history: History, source: Source, note: VersionNote) -> Finding:
    where = f" from {source_text(source)}" if len(history.by_source) > 1 else ""
    found = f"the last backup of {history.label}{where} is partial: {partial_text(note)}"
    ending = f"; if that folder is no longer backed up, run: dds backup {shlex.quote(history.full_label)} --ended" * bool(where)
    return Finding(INCOMPLETE, found, _remedy(history, source, note) + ending)


def _remedy(history: History, source: Source, note: VersionNote) -> str:
    """A given --exclude replaces the stored patterns, so the command repeats them."""
    lacking = note.findings.lacking if note.findings else None
    if not (lacking and source.path) or any("\\" in each or each.endswith(CUT_MARK) for each in lacking.first):
        return "make the entries readable and back up again, or leave them out with --exclude"
    path = os.fsdecode(source.path)
    patterns = [*history.by_source[source].settings.exclude, *(literal_pattern("/" + each) for each in lacking.first)]
    naming = ["--name", history.label] * (os.path.basename(path) != history.name)
    command = shlex.join([path, *naming, *(word for each in patterns for word in ("--exclude", each))])
    which = "them" if lacking.total == len(lacking.first) else "these"
    return f"make the entries readable and back up again, or leave {which} out from now on: dds backup {command}"


def _stopped(history: History, now_ms: int) -> list[Finding]:
    if (last := history.last_backup) is None or not has_stopped(history.beats_ms, last.note.last_put_ms, now_ms):
        return []
    found = f"the regular backup of {history.label} has not run since {date_text(last.note.last_put_ms)}"
    ending = f"dds backup {shlex.quote(history.full_label)} --ended"
    return [Finding(STOPPED, found, f"check its scheduler and its disk; if it has ended on purpose, run: {ending}")]
