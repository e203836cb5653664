"""`dds backup --every` and `--schedules`: their options and output. client/histories/scheduling.py has the rules."""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from msgspec import structs

from dds.apps.cli.common import exits
from dds.apps.cli.common.ledger_text import table
from dds.apps.cli.common.session import Session, command_hint, with_client
from dds.client.alerts.channels import channels_of, home_settings
from dds.client.histories.backing_up import Backup, find_backup
from dds.client.histories.judging import forget_rhythm
from dds.client.histories.reporting import forget_failure
from dds.client.histories.scheduling import (
    Wish,
    default_limit,
    find_schedule,
    install_schedule,
    parse_interval,
    parse_time_of_day,
    plan_schedule,
    remove_schedule,
    schedule_facts,
)
from dds.client.session import ClientSession
from dds.primitives.errors import DDSError, InputError
from dds.primitives.money import format_tokens
from dds.primitives.text import printable
from dds.protocol.rhythm import BEATS_MIN, has_stopped
from dds.runtime.dates import date_text
from dds.runtime.schedulers import next_run_ms, timing_text
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.sources import typed_path
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.schedules import INTERVALS_MS, Schedule, read_schedules


def check_options(session: Session) -> None:
    """Raises InputError."""
    modes = [
        f"--{each.replace('_', '-')}" for each in ("every", "schedules", "accept", "ended", "dry_run") if each in session.given
    ]
    if len(modes) > 1:
        raise InputError(f"{modes[0]} cannot be combined with {modes[1]}", hint="remove one of the options")
    if "at" in session.given and "every" not in session.given:
        raise InputError(
            "--at is the time of a scheduled backup, or of a version to accept", hint="add --every day, or --accept"
        )


def wish_of(session: Session, every: str, at: str, cost_max: int | None, name: str) -> Wish | None:
    """None: the schedule is to be removed. Raises InputError."""
    if (interval := parse_interval(every)) is None:
        return None
    time_of_day = parse_time_of_day(at) if "at" in session.given else None
    return Wish(interval, time_of_day, cost_max, name, session.bytes_per_s_max or None)


def plan(session: Session, sources: Sequence[Path], wish: Wish) -> dict[Path, Schedule]:
    return {each: plan_schedule(session.open_home(), typed_path(each), wish, wall_clock_ms()) for each in sources}


async def install(
    session: Session, client: ClientSession, planned: Schedule, first: Backup, show: Callable[[Mapping[str, object]], None]
) -> int:
    """`first`: the backup that was just made, which `show` prints with further JSON fields. Returns the exit status."""
    history, now_ms = first.history, client.network.now_ms()
    if has_stopped(history.beats_ms, now_ms, now_ms + INTERVALS_MS[planned.timing.every]):
        await forget_rhythm(client, history)  # the next run would count as late
    cost = first.extension_cost + (0 if first.stored.payment is None else first.stored.payment.total)
    usual_limit = default_limit(cost, first.stored.content_bytes)
    schedule = structs.replace(
        planned,
        history=history.id,
        label=history.label,
        last_run_ms=now_ms,
        problem="",
        cost_max=usual_limit if planned.cost_max is None else planned.cost_max,
    )
    installed = await asyncio.to_thread(install_schedule, client.home, schedule)
    facts = await asyncio.to_thread(schedule_facts, client.home, installed.schedule, now_ms)
    show({"schedule": {**facts, "notes": installed.notes}})
    if (error := installed.failure) is not None:
        return exits.tell(error.message, hint=error.hint, code="not-scheduled", exit_code=exits.FAILED, as_json=session.json)
    session.say(f"scheduled {timing_text(schedule.timing)}; next: {date_text(next_run_ms(schedule.timing, now_ms))}")
    session.say(f"a run may cost up to {format_tokens(schedule.cost_max or 0)}; to change that, repeat this with --max-cost")
    for note in installed.notes:
        replace(session, quiet=False).say(f"note: {note}")
    if not channels_of(home_settings(session.open_home())):
        session.say(f"to be told when it fails, run: {command_hint('alerts --url URL', session)}")
    return exits.OK


def remove(session: Session, texts: Sequence[str]) -> None:
    home = session.open_home()
    for schedule in [find_schedule(home, text) for text in texts]:
        remove_schedule(home, schedule)
        forget_failure(home, schedule.path, schedule.history)
        session.result({"path": schedule.path, "schedule": None}, [f"{schedule.path}: no longer scheduled; its versions stay"])
        if not schedule.is_confirmed:
            session.say("note: if cron runs it, remove its line with: crontab -e")
        _expect_no_runs(session, schedule)


def _expect_no_runs(session: Session, schedule: Schedule) -> None:
    """Otherwise every home would report that the backup has stopped."""
    history = None
    with suppress(DDSError), Catalog(session.open_home().catalog_file) as catalog:
        history = catalog.histories.get(schedule.history)
    if history is None or len(history.beats_ms) < BEATS_MIN:
        return

    async def work(client: ClientSession) -> None:
        await forget_rhythm(client, await find_backup(client, history.full_label))

    try:
        with_client(session, work)
    except DDSError as error:
        todo = command_hint(f"backup {shlex.quote(history.full_label)} --ended", session)
        replace(session, quiet=False).say(f"warning: {error.message}; so that no alert reports the missing runs, run: {todo}")


def show(session: Session, texts: Sequence[str]) -> None:
    home, now_ms = session.open_home(), wall_clock_ms()
    schedules = [find_schedule(home, text) for text in texts] or read_schedules(home)
    facts = [schedule_facts(home, each, now_ms) for each in schedules]
    rows = [
        (
            printable(each.path),
            timing_text(each.timing),
            format_tokens(each.cost_max or 0),
            date_text(each.last_run_ms) + " FAILED" * bool(each.problem),
            "NOT ACTIVE" if fact["active"] is False else date_text(next_run_ms(each.timing, now_ms)),
        )
        for each, fact in zip(schedules, facts, strict=True)
    ]
    lines = table(("path", "when", "limit", "last run", "next run"), rows).splitlines()
    lines += [f"{each.label}: {each.problem}" for each in schedules if each.problem]
    none = f"no backup is scheduled; to schedule one, run: {command_hint('backup DIR --every day', session)}"
    session.result({"schedules": facts}, lines if schedules else none)
