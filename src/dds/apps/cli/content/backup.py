"""`dds backup`: store a folder as the next version of its history, and apply its retention."""

from __future__ import annotations

import sys
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from dds.apps.cli.common import exits
from dds.apps.cli.common.session import Session, command, fields, progress_on, run_async, with_client
from dds.apps.cli.content.backup_answers import settle
from dds.apps.cli.content.cid import STDIN, Chunker, QuietOption
from dds.apps.cli.content.put import (
    ClassName,
    MaxPriceOption,
    RereadOption,
    parse_price_max,
    put_options,
    puts_until,
    quote_prompt,
    summary,
)
from dds.primitives.cid import cid_text
from dds.primitives.errors import DDSError, InputError
from dds.primitives.money import parse_tokens, short_tokens
from dds.primitives.text import counted, printable

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from dds.client.histories.backing_up import Backup, Preview, Request
    from dds.client.session import ClientSession
    from dds.ledger_client.spending import Priced
    from dds.protocol.histories import Version
    from dds.storage.homes.schedules import Schedule

WAIT: Final = "5min"  # for the Wi-Fi after waking, or a router after a power cut


def register(app: typer.Typer) -> None:
    command(app, transfers=True)(backup)


def backup(
    session: Session,
    paths: Annotated[
        list[str] | None, typer.Argument(metavar="PATH", help="Folders or files. Each has a history of its own.")
    ] = None,
    every: Annotated[
        str,
        typer.Option(
            metavar="INTERVAL", help="Back up now, and have the system repeat it every hour, day or week; off ends that."
        ),
    ] = "",
    at: Annotated[
        str,
        typer.Option(
            metavar="TIME",
            help="With --every: the local time, as HH:MM. [default: between 04:00 and 05:00] With --accept: "
            "the suspicious version, as its alert names it.",
        ),
    ] = "",
    schedules: Annotated[
        bool, typer.Option("--schedules", help="Store nothing, but list the scheduled backups. PATH is optional.")
    ] = False,
    name: Annotated[
        str, typer.Option("--name", metavar="NAME", help="The history to continue or begin. [default: found by PATH]")
    ] = "",
    keep_last: Annotated[str, typer.Option(metavar="N", help="Keep the last N runs. Any N may be 'unlimited'.")] = "",
    keep_hourly: Annotated[str, typer.Option(metavar="N", help="Keep the last run of each of the last N hours with one.")] = "",
    keep_daily: Annotated[str, typer.Option(metavar="N", help="The same for days.")] = "",
    keep_weekly: Annotated[str, typer.Option(metavar="N", help="The same for weeks.")] = "",
    keep_monthly: Annotated[str, typer.Option(metavar="N", help="The same for months.")] = "",
    keep_yearly: Annotated[str, typer.Option(metavar="N", help="The same for years.")] = "",
    keep_within: Annotated[
        str, typer.Option(metavar="SPAN", help="Keep all runs within SPAN of the last, such as 14d or 1y6m (m is months).")
    ] = "",
    keep_within_hourly: Annotated[str, typer.Option(metavar="SPAN", help="Keep the last run of each hour within SPAN.")] = "",
    keep_within_daily: Annotated[str, typer.Option(metavar="SPAN", help="The same for days.")] = "",
    keep_within_weekly: Annotated[str, typer.Option(metavar="SPAN", help="The same for weeks.")] = "",
    keep_within_monthly: Annotated[str, typer.Option(metavar="SPAN", help="The same for months.")] = "",
    keep_within_yearly: Annotated[str, typer.Option(metavar="SPAN", help="The same for years.")] = "",
    exclude: Annotated[
        list[str] | None,
        typer.Option(
            "--exclude",
            metavar="PATTERN",
            help="Skip entries that match this .gitignore-style pattern. Repeatable. Replaces the stored patterns; '' clears "
            "them. A backup does not read .ddsignore files.",
        ),
    ] = None,
    exclude_file: Annotated[
        list[str] | None,
        typer.Option(
            "--exclude-file",
            metavar="FILE",
            help="Read patterns from FILE in this and later runs. Repeatable. Replaces the stored files; '' clears them.",
        ),
    ] = None,
    exclude_caches: Annotated[
        bool | None,
        typer.Option(
            "--exclude-caches/--no-exclude-caches", help="Skip the contents of folders with a CACHEDIR.TAG. [default: no]"
        ),
    ] = None,
    one_file_system: Annotated[
        bool | None,
        typer.Option("--one-file-system/--no-one-file-system", "-x", help="Skip other file systems below PATH. [default: no]"),
    ] = None,
    hidden: Annotated[bool | None, typer.Option("--hidden/--no-hidden", help="Include hidden files. [default: yes]")] = None,
    follow_symlinks: Annotated[
        bool | None,
        typer.Option("--follow-symlinks/--no-follow-symlinks", help="Store the targets of symbolic links. [default: no]"),
    ] = None,
    preserve_mode: Annotated[
        bool | None, typer.Option("--preserve-mode/--no-preserve-mode", help="Include permissions. [default: yes]")
    ] = None,
    preserve_mtime: Annotated[
        bool | None, typer.Option("--preserve-mtime/--no-preserve-mtime", help="Include modification times. [default: yes]")
    ] = None,
    term: Annotated[
        str, typer.Option(metavar="TERM", help="How long the kept versions stay paid if backups stop. [default: 15mo]")
    ] = "",
    class_name: Annotated[ClassName | None, typer.Option("--class", help="Storage class, as for 'dds put'.")] = None,
    k: Annotated[int | None, typer.Option("-k", help="Data fragments per stripe, with class custom.")] = None,
    m: Annotated[int | None, typer.Option("-m", help="Parity fragments per stripe, with class custom.")] = None,
    chunker: Annotated[Chunker | None, typer.Option("--chunker", help="How to split files, as for 'dds put'.")] = None,
    sealed: Annotated[bool | None, typer.Option("--sealed/--no-sealed", help="Make each node prove a unique copy.")] = None,
    max_price: MaxPriceOption = "",
    max_cost: Annotated[
        str, typer.Option("--max-cost", metavar="AMOUNT", help="Accept quotes up to this total for the run, without asking.")
    ] = "",
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Accept the quotes without asking.")] = False,
    allow_empty: Annotated[bool, typer.Option("--allow-empty", help="Store PATH even if it has become empty.")] = False,
    reread: RereadOption = False,
    trust_times: Annotated[
        bool | None,
        typer.Option(
            "--trust-times/--no-trust-times",
            help="On macOS, Windows, ZFS, tmpfs and overlayfs too, skip files with unchanged size and times. A change through "
            "a memory map may then be missed for 30 days. [default: no]",
        ),
    ] = None,
    new_key: Annotated[
        bool, typer.Option("--new-key", help="Change the key, so that earlier links open no later version. Sends all again.")
    ] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show the options, the cost and what retention would remove. Changes nothing.")
    ] = False,
    accept: Annotated[
        bool,
        typer.Option(
            "--accept",
            help="Store nothing, but accept a suspicious version. PATH may be a backup's name. Without --at, it asks about "
            "each; a script accepts only a single one.",
        ),
    ] = False,
    until: Annotated[
        str | None, typer.Option(metavar="TIME", help="With --accept: every suspicious version up to this time.")
    ] = None,
    ended: Annotated[
        bool, typer.Option("--ended", help="Store nothing, but stop expecting regular runs. PATH may be a backup's name.")
    ] = False,
    wait: Annotated[str, typer.Option(metavar="SPAN", help="How long to wait for the network; 0 fails at once.")] = WAIT,
    quiet: QuietOption = False,
) -> None:
    """Back up folders privately, with versions and retention.

    Hidden files, modes and dates are included. Each run that finds a change stores a version, and prints its ContentID.
    Then it removes the versions that the --keep options do not keep, as restic does; the default is --keep-within 60d
    --keep-last 3 --keep-daily 7 --keep-weekly 5 --keep-monthly 12. The last version from each machine and path always stays.
    Later runs, in any home, repeat the options. Any --keep option replaces all the earlier ones.

    If a version is partial, much smaller or largely rewritten, the one before it stays until you pass --accept. If the
    network lacks the space for the usual safety, the version is stored with less, and the run exits with status 1.
    """
    own = locals()
    from dds.client.histories.backing_up import Request
    from dds.client.waiting import parse_wait_ms
    from dds.protocol.retention import COUNTS, DURATIONS, parse_policy
    from dds.storage.trees.named_path import as_stored

    session = replace(session, quiet=quiet)
    paths = paths or []
    if "" in paths or STDIN in paths or not (paths or schedules):
        raise InputError("a backup needs the path of a folder or file", hint="in a script, check for an unset variable")
    if name and len(paths) > 1:
        raise InputError("--name needs a single PATH", hint="run one backup for each name")
    if until is not None and not accept:
        raise InputError("--until selects the versions to accept", hint="add --accept; to pay for longer, pass --term")
    cost_max = parse_tokens(max_cost) if "max_cost" in session.given else None
    planned: dict[Path, Schedule] = {}
    if session.given & {"every", "schedules"} or ("at" in session.given and not accept):
        from dds.apps.cli.content import backup_schedule

        backup_schedule.check_options(session)
        if schedules:
            backup_schedule.show(session, paths)
            return
        if (wish := backup_schedule.wish_of(session, every, at, cost_max, name)) is None:
            backup_schedule.remove(session, paths)
            return
        planned = backup_schedule.plan(session, [Path(as_stored(path)) for path in paths], wish)
    if accept or ended:
        if dry_run:
            raise InputError("--dry-run cannot be combined with --accept or --ended", hint="remove one of the options")
        when = at if "at" in session.given else None
        settle(session, [name] if name else paths, when, until, accept=accept, ended=ended, yes=yes)
        return
    rules = {each: own[f"keep_{each}"] for each in (*COUNTS, *DURATIONS) if f"keep_{each}" in session.given}
    plain = ("hidden", "follow_symlinks", "preserve_mode", "preserve_mtime", "term", "chunker", "sealed")
    settings: dict[str, Any] = {
        each: own[each] for each in (*plain, "exclude_caches", "one_file_system", "trust_times") if each in session.given
    }
    if exclude_file:
        settings["exclude_files"] = tuple(map(as_stored, exclude_file))
    if exclude:
        settings["exclude"] = tuple(filter(None, exclude))
    if "max_price" in session.given:
        settings["price_max"] = parse_price_max(max_price)
    if session.given & {"class_name", "k", "m"}:
        chosen = put_options(class_name or "auto", k, m, "fixed", "all", hidden=True, dedup="network")
        settings |= {"class_name": chosen.class_name, "k": k, "m": m}
    retention = parse_policy(rules) if rules else None
    requests = [Request(Path(as_stored(path)), name, retention, settings, allow_empty, reread, new_key) for path in paths]
    if dry_run:
        _preview(session, requests)
        return
    with exits.resumable(True), _without_routine_notes() if quiet else nullcontext():
        status = _run(session, requests, planned, cost_max, parse_wait_ms(wait), yes=yes)
    if status:
        raise typer.Exit(status)


@contextmanager
def _without_routine_notes() -> Iterator[None]:
    """Cron mails whatever is printed, so a good night must print nothing."""
    import logging

    from dds.client.stores.catalog.sync import COST_NOTE
    from dds.runtime.logs import TOLD

    def is_news(record: logging.LogRecord) -> bool:
        return record.msg != COST_NOTE

    logging.getLogger(TOLD).addFilter(is_news)
    try:
        yield
    finally:
        logging.getLogger(TOLD).removeFilter(is_news)


def _run(
    session: Session,
    requests: Sequence[Request],
    planned: Mapping[Path, Schedule],
    cost_max: int | None,
    wait_ms: int,
    *,
    yes: bool,
) -> int:
    """Return the exit status. A folder that fails does not keep the others from being stored, and is not scheduled."""
    from dds.client.histories.backing_up import back_up
    from dds.client.histories.reporting import report_unconnected
    from dds.ledger_client.spending import spending_limit

    confirm, is_connected = _prompt(session, cost_max, yes=yes), False
    is_unattended = session.quiet and not (planned or sys.stderr.isatty())

    async def work(client: ClientSession) -> int:
        nonlocal is_connected
        is_connected = True
        status, last, notes = exits.OK, None, dict[str, None]()
        with nullcontext() if cost_max is None else spending_limit(cost_max, "--max-cost"):
            for request in requests:
                try:
                    with progress_on(session) as report:
                        last = await back_up(client, replace(request, is_unattended=is_unattended), report, confirm=confirm)
                except DDSError as error:
                    if len(requests) == 1:
                        raise
                    error.message = f"{request.source} was not backed up: {error.message}"
                    status = exits.tell_error(error, as_json=session.json)
                    continue
                until = await puts_until(session, client, [last.stored])
                if planned:
                    from dds.apps.cli.content.backup_schedule import install

                    show = partial(_show, session, request, last, until)
                    status = await install(session, client, planned[request.source], last, show) or status
                else:
                    _show(session, request, last, until, {})
                notes |= dict.fromkeys(last.notes)
                status = status or (exits.FAILED if last.failures else exits.OK)
        for line in [*notes, *(f"{each.found}; {each.todo}" for each in last.alerts)] if last else ():
            _warn(session, line)
        return status

    try:
        return with_client(session, work, is_put=True, wait_ms=wait_ms)
    except DDSError as error:
        if not is_connected:
            sources = [each.source for each in requests]
            run_async(report_unconnected(session.open_home(), sources, error, is_unattended=is_unattended))
        raise


def _prompt(session: Session, cost_max: int | None, *, yes: bool) -> Callable[[Priced], bool]:
    from dds.apps.cli.content import renew
    from dds.client.objects.renewal import RenewalOffer
    from dds.client.payment.offers import Offer

    is_accepted = yes or cost_max is not None
    for_put = quote_prompt(session, accept=is_accepted)
    for_extension = renew.quote_prompt(session, "Extend the earlier versions?", accept=False)

    def confirm(offer: Priced) -> bool:
        if cost_max is not None and offer.total > cost_max:
            problem = f"it costs at most {short_tokens(offer.total, up=True)}, and --max-cost is {short_tokens(cost_max)}"
            raise InputError(problem, hint="raise --max-cost, or run it once by hand without it", cost=offer.total)
        if isinstance(offer, Offer):
            return for_put(offer)
        assert isinstance(offer, RenewalOffer)
        return is_accepted or for_extension(offer)

    return confirm


def _show(session: Session, request: Request, done: Backup, until: str, more: Mapping[str, object]) -> None:
    """The link is not shown: its key opens every version, and a nightly job's output goes to logs and mail."""
    from dds.protocol.held_versions import open_doubt, partial_text
    from dds.protocol.retention import policy_text

    history, stored = done.history, done.stored
    assert history.retention is not None
    data = {
        "path": str(request.source),
        **fields(stored),
        "name": history.label,
        "source_label": done.source_label,
        "is_new": done.is_new,
        "versions": len(history.versions),
        "retention": history.retention,
        "doubt": open_doubt(history.newest.note) or None,
        "partial": partial_text(history.newest.note) or None,
        "removed": _rows(done.removed),
        "extended": done.extended,
        "extension_cost": done.extension_cost,
        "problems": done.problems,
        "alerts": [{"code": each.code, "found": each.found, "todo": each.todo} for each in done.alerts],
        "notes": [*stored.notes, *done.notes],
        **more,
    }
    session.result(data, cid_text(stored.content))
    first, *others = summary(stored, verbose=session.verbose, until=until)
    lines = [f"{done.source_label or history.label}: {first}{'' if done.is_new else '; nothing has changed'}", *others]
    removed = f", removed {len(done.removed):,}" if done.removed else ""
    sources = f" from {len(history.by_source):,} sources" * bool(done.source_label)
    lines.append(f"keeps {counted(len(history.versions), 'version')}{sources}{removed} ({policy_text(history.retention)})")
    if done.extended:
        lines.append(f"extended {counted(done.extended, 'earlier version')} for {short_tokens(done.extension_cost)}")
    for line in lines:
        session.say(line)
    for line in done.failures:
        _warn(session, line)


def _warn(session: Session, line: str) -> None:
    replace(session, quiet=False).say(f"warning: {line}")


def _rows(versions: Sequence[Version]) -> list[dict[str, object]]:
    return [{"content": content, "put_ms": note.put_ms} for content, note in versions]


def _preview(session: Session, requests: Sequence[Request]) -> None:
    from dds.apps.cli.content.policy import describe
    from dds.client.histories.backing_up import preview
    from dds.content.names import name_text
    from dds.protocol.retention import policy_text

    async def work(client: ClientSession) -> None:
        for request in requests:
            found = await preview(client, request)
            options, label = found.options, found.history and found.history.label
            assert options.retention is not None
            data: dict[str, object] = {
                "name": label,
                "retention": options.retention,
                "exclude": options.exclude,
                "removed": _rows(found.removed),
            }
            files = [name_text(each.path) for each in options.exclude_files]
            data |= {
                "exclude_files": files,
                "exclude_caches": options.exclude_caches,
                "one_file_system": options.one_file_system,
            }
            lines = [
                *describe(found.put if session.verbose else replace(found.put, passed_over=())),
                f"history      {f'continues {label}' if label else 'begins a new one'}",
                f"retention    {policy_text(options.retention)}",
                *(f"excludes     {each}" for each in options.exclude),
                *(f"excludes     the patterns in {printable(each)}" for each in files),
                *["excludes     caches"] * options.exclude_caches,
                *["excludes     other file systems"] * options.one_file_system,
                *_removal_lines(found),
            ]
            session.result({"path": str(request.source), **fields(found.put), **data, "dry_run": True}, lines)

    with_client(session, work)


def _removal_lines(found: Preview) -> Iterator[str]:
    from dds.runtime.dates import date_texts

    dates = date_texts([note.put_ms for _, note in found.history.versions] if found.history else [])
    for version in found.removed:
        is_newest = found.history is not None and version.content == found.history.newest.content
        condition = ", but only if the source has changed since" if is_newest else ""
        yield f"would remove {dates[version.note.put_ms]}  {cid_text(version.content)}{condition}"
