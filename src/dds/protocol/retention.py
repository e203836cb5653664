"""Decides which runs and versions of a backup a retention policy keeps, as `restic forget` 0.18 does. No I/O.

Unlike restic, a run that is dated in the future uses up no rule. Source: docs/manual/backups.md, "Retention".
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from itertools import groupby, islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from dds.primitives.errors import InputError
from dds.protocol.histories import History, Version, recorded_source, with_runs
from dds.wire.histories import Retention, Run

UNLIMITED: Final = -1
COUNT_MAX: Final = 1_000_000
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_DURATION_PART: Final = re.compile(r"([0-9]{1,6})([ymdh])")
_PERIODS: Final[Mapping[str, Callable[[datetime], Hashable]]] = {
    "hourly": lambda at: (at.date(), at.hour),
    "daily": lambda at: at.date(),
    "weekly": lambda at: at.isocalendar()[:2],
    "monthly": lambda at: (at.year, at.month),
    "yearly": lambda at: at.year,
}
COUNTS: Final = ("last", *_PERIODS)  # the fields of a Retention
DURATIONS: Final = ("within", *(f"within_{each}" for each in _PERIODS))


class Thinning(NamedTuple):
    changed: list[Version]  # they stay, with fewer runs
    going: list[Version]


def thinned(history: History, policy: Retention, now_ms: int) -> Thinning:
    """Thin each source's runs separately, as restic groups by host and path. `policy` is for the source of the last backup;
    the others keep their own. A version goes with its last run, unless it is held, or was put or paid for by hand.
    """
    staying = _last_runs(history)
    for source, own in history.by_source.items():
        notes = [note for _, note in own.versions if note.retention is not None]
        runs = [[run for run in note.runs if history.source_of(note, run).id == source.id] for note in notes]
        staying |= _staying(runs, policy if own.last_backup == history.last_backup else own.retention or policy, now_ms)
    found = Thinning([], [])
    for content, note in (each for each in history.versions if each.note.retention is not None):
        left = tuple(run for run in note.runs if run in staying)
        if left and (note.hold or not note.is_retained):  # it outlasts its runs, and must do so for each of its sources
            lasts = {run.source: run for run in (*note.runs, *left)}.values()
            left = tuple(run for run in note.runs if run in left or run in lasts)
        if left and left != note.runs:
            found.changed.append(Version(content, replace(with_runs(note, left), thinned_ms=note.last_put_ms)))
        elif not left and note.is_retained and note.hold is None and note != history.newest.note:
            found.going.append(Version(content, note))
    return found


def _last_runs(history: History) -> set[Run]:
    """Of each source as it was recorded: the last run of release 0.4 may be from another machine than its successors."""
    return set({recorded_source(note, run).id: run for _, note in reversed(history.versions) for run in note.runs}.values())


def _staying(versions: Sequence[Sequence[Run]], policy: Retention, now_ms: int) -> set[Run]:
    """From one source's runs, by version. A span needs only a version's last run in each hour, which keeps its note small."""
    runs = [run for each in versions for run in each]
    hourly = {run for each in versions for run in _last_of_each(each[::-1], "hourly")}
    counted = kept(runs, replace(policy, within="", last=policy.last or 1), now_ms)
    return set(kept(runs, policy, now_ms)) & {*hourly, *counted}


def kept(runs: Iterable[Run], policy: Retention, now_ms: int) -> list[Run]:
    """Return the runs that some rule keeps, newest first. A policy without rules keeps all."""
    ordered = sorted(runs, key=lambda run: -run.at_ms)
    past = [run for run in ordered if run.at_ms <= now_ms]
    if not past or policy == Retention():
        return ordered
    chosen = {run.at_ms for rule in _rules(past, policy) for run in rule}
    return [run for run in ordered if run.at_ms in chosen or run.at_ms > now_ms]


def _rules(runs: Sequence[Run], policy: Retention) -> Iterator[Iterable[Run]]:
    for count_name, duration_name in zip(COUNTS, DURATIONS, strict=True):
        count, duration = getattr(policy, count_name), getattr(policy, duration_name)
        yield islice(_with_oldest(_last_of_each(runs, count_name), runs[-1]), None if count == UNLIMITED else count)
        if duration:
            since_ms = _before(runs[0], duration)
            yield (run for run in _with_oldest(_last_of_each(runs, count_name), runs[-1]) if run.at_ms > since_ms)


def _with_oldest(runs: Iterable[Run], oldest: Run) -> Iterator[Run]:
    """A rule that is not used up also keeps the oldest run."""
    return iter(dict.fromkeys([*runs, oldest]))


def _last_of_each(runs: Sequence[Run], period: str) -> Iterator[Run]:
    if period not in _PERIODS:
        return iter(runs)
    return (next(alike) for _, alike in groupby(runs, lambda run: _PERIODS[period](_local(run))))


def _local(run: Run) -> datetime:
    """The place of a run sets its hour and day, so every home decides alike."""
    return _EPOCH + timedelta(milliseconds=run.at_ms, seconds=run.utc_offset_s)


def _before(run: Run, duration: str) -> int:
    """Calendar arithmetic as in Go: a month before 31 March is "31 February", which is 3 March."""
    parts, local = _parts(duration), _local(run)
    year, month = divmod(12 * (local.year - parts["y"]) + local.month - 1 - parts["m"], 12)
    if year < _EPOCH.year - 1:
        return -1
    back = local.replace(day=1) - local.replace(year=year, month=month + 1, day=1)
    return run.at_ms - (back + timedelta(days=parts["d"], hours=parts["h"])) // timedelta(milliseconds=1)


def _parts(duration: str) -> dict[str, int]:
    return dict.fromkeys("ymdh", 0) | {unit: int(number) for number, unit in _DURATION_PART.findall(duration)}


def parse_policy(rules: Mapping[str, int | str]) -> Retention:
    """`rules`: by the names of a Retention's fields, as a user gave them. Raises InputError."""
    if unknown := rules.keys() - {*COUNTS, *DURATIONS}:
        raise InputError(f"there is no retention rule {min(unknown)!r}", hint=f"choose from: {', '.join(COUNTS + DURATIONS)}")
    counts = {name: _count(name, value) for name, value in rules.items() if name in COUNTS}
    durations = {name: _duration(name, value) for name, value in rules.items() if name in DURATIONS}
    policy = Retention(**counts, **durations)  # type: ignore[arg-type]  # mypy cannot match keys to fields
    if policy == Retention():
        raise InputError("these --keep options keep nothing", hint="to keep every version, pass --keep-last unlimited")
    return policy


def _count(name: str, value: int | str) -> int:
    text = str(value).strip()
    if text in ("unlimited", str(UNLIMITED)):
        return UNLIMITED
    if not re.fullmatch(r"[0-9]{1,9}", text) or int(text) > COUNT_MAX:
        raise InputError(f"{_flag(name)} is not a count: {text[:40]!r}", hint=f"give 0 to {COUNT_MAX:,}, or unlimited")
    return int(text)


def _duration(name: str, value: int | str) -> str:
    text = str(value).strip()
    units = [unit for _, unit in _DURATION_PART.findall(text)]
    if not units or _DURATION_PART.sub("", text) or len(set(units)) < len(units):
        hint = "give years, months, days and hours, for example 1y6m, 14d or 2d12h"
        raise InputError(f"{_flag(name)} is not a duration: {text[:40]!r}", hint=hint)
    return "".join(f"{number}{unit}" for unit, number in _parts(text).items() if number)


def policy_text(policy: Retention) -> str:
    """As the options that set it."""
    rules = ((name, getattr(policy, name)) for name in (*COUNTS, *DURATIONS))
    return " ".join(f"{_flag(name)} {'unlimited' if value == UNLIMITED else value}" for name, value in rules if value)


def _flag(name: str) -> str:
    return f"--keep-{name.replace('_', '-')}"
