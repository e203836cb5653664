"""Records the judgement of a backup's new version, and its owner's answer. protocol/suspicion.py decides.

Each change reads the notes again inside its transaction, so that it never undoes another command's hold or acceptance.
Source: docs/manual/backups.md, "Suspicious versions".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from msgspec.structs import replace

from dds.client.alerts.backups import accept_command, suspicion_date
from dds.client.results import PutOptions, PutResult
from dds.client.session import ClientSession
from dds.primitives.errors import InputError
from dds.primitives.text import counted, printable
from dds.primitives.time_span import Span
from dds.protocol.held_versions import Suspicion, accept_versions, is_one_incident, open_suspicions, select_shown
from dds.protocol.histories import History, Version
from dds.protocol.rhythm import with_beat
from dds.protocol.suspicion import Gaps, judge_version, record_gaps
from dds.runtime.dates import span_text
from dds.storage.client_state.catalog import Catalog
from dds.storage.trees.probing import take_probe
from dds.storage.trees.source_types import SourceOptions
from dds.wire.histories import Claim


@dataclass(frozen=True, slots=True)
class Acceptance:
    history: History  # afterwards
    released: int  # the versions that are no longer held


def judge_backup(
    catalog: Catalog, stored: PutResult, source: Path, options: PutOptions, claim: Claim | None, *, is_answer: bool
) -> History:
    """The probe is taken after the put, so that a version is never better than its probe says. Blocks.

    `claim`: the one that was open before the run. Unless the run answers it, it passes to a new source with the options.
    """

    def current() -> History:
        history = catalog.histories.get(stored.history)
        if history is None or history.newest.content != stored.content:
            raise InputError("another command has changed this backup's versions meanwhile", hint="run it again")
        return history

    probe = None if current().newest.note.is_judged else take_probe(source, SourceOptions.of(options))
    gaps = Gaps(stored.unreadable, stored.changed)

    def record() -> History:
        history = current()
        is_judged = probe is None or history.newest.note.is_judged
        *held, (content, note) = [record_gaps(history, gaps)] if is_judged else judge_version(history, probe or (), gaps)
        for each in (*held, Version(content, replace(note, beats_ms=with_beat(history.beats_ms, note.last_run_ms)))):
            catalog.histories.write(*each)
        if claim is not None:
            for each in _passed_on(current(), claim, is_answer=is_answer):
                catalog.histories.write(*each)
        return current()

    return catalog.database.batch("recording a backup", record)


def _passed_on(history: History, claim: Claim, *, is_answer: bool) -> list[Version]:
    if not is_answer:
        return [] if history.claim else [Version(history.newest.content, replace(history.newest.note, claim=claim))]
    answered = {claim, *(note.claim for _, note in history.earlier(history.newest))} - {None}
    return [Version(content, replace(note, claim=None)) for content, note in history.versions if note.claim in answered]


def choose_suspicions(history: History, when: Span | None, until: Span | None) -> list[Suspicion]:
    """Those that an owner means who cannot be asked: the one of `when`, or all up to `until`.

    Nothing means "all", because that would include damage that has struck since the owner last looked.

    Raises:
        InputError: `when` selects no version or several; both times are given; or none, and there is more than one incident.
    """
    suspicions = open_suspicions(history)
    if until is not None:
        if when is not None:
            raise InputError("two times are given", hint="accept either one version, or all until a time")
        return [each for each in suspicions if each.put_ms <= until.last_ms]
    choices = [
        f"for {suspicion_date(history, each)} ({printable(each.why)}): {accept_command(history, each)}"
        for each in select_shown(suspicions)[0]
    ]
    hint = f"accept each one that is right; {'; '.join(choices)}" if choices else "nothing is held"
    if when is None:
        if is_one_incident(suspicions):
            return suspicions
        problem = f"{history.label} has {counted(len(suspicions), 'suspicious version')}, so nothing was accepted"
        raise InputError(problem, hint=f"{hint}; for all of these: {accept_command(history, suspicions[-1], '--until')}")
    found = [each for each in suspicions if when.first_ms <= each.put_ms <= when.last_ms]
    is_repeated = any(note.is_accepted and when.first_ms <= note.put_ms <= when.last_ms for _, note in history.versions)
    if len(found) > 1 or not (found or is_repeated):
        count = "several suspicious versions" if found else "no suspicious version"
        raise InputError(f"{history.label} has {count} from {span_text(when)}", hint=hint)
    return found


async def accept_changes(client: ClientSession, history: History, shown: Sequence[Suspicion]) -> Acceptance:
    """Accept these versions and no others, whatever has become suspicious since. The next backup applies retention."""
    puts_ms = {each.put_ms for each in shown}
    after, changed = await _change(client, history, lambda now: accept_versions(now, puts_ms))
    held = {note.key for _, note in history.versions if note.holds}
    return Acceptance(after, sum(note.key in held and not note.holds for _, note in changed))


async def end_backups(client: ClientSession, history: History) -> None:
    """Expect no more runs, and so none that completes a partial version."""

    def end(now: History) -> list[Version]:
        last = [(content, note, note.findings) for content, note in now.last_versions if note.findings and note.findings.missed]
        return [Version(content, replace(note, findings=replace(found, is_final=True))) for content, note, found in last]

    await _change(client, history, end)
    await forget_rhythm(client, history)


async def forget_rhythm(client: ClientSession, history: History) -> None:
    """Expect no more runs, until they are regular again."""
    await _change(client, history, lambda now: [Version(c, replace(n, beats_ms=())) for c, n in now.versions if n.beats_ms])


async def _change(
    client: ClientSession, history: History, change: Callable[[History], list[Version]]
) -> tuple[History, list[Version]]:
    histories = client.catalog.histories

    def write() -> tuple[History, list[Version]]:
        changed = change(now) if (now := histories.get(history.id)) else []
        for each in changed:
            histories.write(*each)
        return histories.get(history.id) or history, changed

    client.catalog.check_writable()
    done = await asyncio.to_thread(client.catalog.database.batch, "recording a backup", write)
    client.batching.changed()
    return done
