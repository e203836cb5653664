"""`dds backup`: store a folder as the next version of its history, and apply its retention."""

from __future__ import annotations

from contextlib import contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dds.apps.cli.common import exits
from dds.apps.cli.common.session import Session, command, fields, progress_on, with_client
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
from dds.primitives.text import counted

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from dds.client.histories.backing_up import Backup, Preview, Request
    from dds.client.session import ClientSession
    from dds.ledger_client.spending import Priced
    from dds.protocol.histories import Version


def register(app: typer.Typer) -> None:
    command(app, transfers=True)(backup)


def backup(
    session: Session,
    paths: Annotated[list[str], typer.Argument(metavar="PATH", help="Folders or files. Each has a history of its own.")],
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
            "them. Patterns are also read from .ddsignore files.",
        ),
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
    new_key: Annotated[
        bool, typer.Option("--new-key", help="Change the key, so that earlier links open no later version. Sends all again.")
    ] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show the options, the cost and what retention would remove. Changes nothing.")
    ] = False,
    accept: Annotated[
        bool,
        typer.Option("--accept", help="Store nothing, but accept the suspicious versions so far. PATH may be a backup's name."),
    ] = False,
    ended: Annotated[
        bool, typer.Option("--ended", help="Store nothing, but stop expecting regular runs. PATH may be a backup's name.")
    ] = False,
    quiet: QuietOption = False,
) -> None:
    """Back up folders privately, with versions and retention.

    Hidden files, modes and dates are included. Each run that finds a change stores a version, and prints its ContentID.
    Then it removes the versions that the --keep options do not keep, as restic does; the default is --keep-last 3
    --keep-daily 7 --keep-weekly 5 --keep-monthly 12.
    Later runs, in any home, repeat the options. Any --keep option replaces all the earlier ones.

    If a version is partial, much smaller or largely rewritten, the one before it stays until you pass --accept.
    """
    own = locals()
    from dds.client.histories.backing_up import Request
    from dds.protocol.retention import COUNTS, DURATIONS, parse_policy
    from dds.storage.trees.named_path import as_stored

    session = replace(session, quiet=quiet)
    if "" in paths or STDIN in paths:
        raise InputError("a backup needs the path of a folder or file", hint="in a script, check for an unset variable")
    if name and len(paths) > 1:
        raise InputError("--name needs a single PATH", hint="run one backup for each name")
    if accept or ended:
        if dry_run:
            raise InputError("--dry-run cannot be combined with --accept or --ended", hint="remove one of the options")
        _settle(session, [name] if name else paths, accept=accept, ended=ended)
        return
    rules = {each: own[f"keep_{each}"] for each in (*COUNTS, *DURATIONS) if f"keep_{each}" in session.given}
    plain = ("hidden", "follow_symlinks", "preserve_mode", "preserve_mtime", "term", "chunker", "sealed")
    settings: dict[str, Any] = {each: own[each] for each in plain if each in session.given}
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
        status = _run(session, requests, parse_tokens(max_cost) if "max_cost" in session.given else None, yes=yes)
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


def _run(session: Session, requests: Sequence[Request], cost_max: int | None, *, yes: bool) -> int:
    """Return the exit status. A folder that fails does not keep the others from being stored."""
    from dds.client.histories.backing_up import back_up
    from dds.ledger_client.spending import spending_limit

    confirm = _prompt(session, cost_max, yes=yes)

    async def work(client: ClientSession) -> int:
        status, last = exits.OK, None
        with nullcontext() if cost_max is None else spending_limit(cost_max, "--max-cost"):
            for request in requests:
                try:
                    with progress_on(session) as report:
                        last = await back_up(client, request, report, confirm=confirm)
                except DDSError as error:
                    if len(requests) == 1:
                        raise
                    error.message = f"{request.source} was not backed up: {error.message}"
                    status = exits.tell_error(error, as_json=session.json)
                    continue
                _show(session, request, last, await puts_until(session, client, [last.stored]))
                status = status or (exits.FAILED if last.problems or last.stored.warnings else exits.OK)
        for line in [*last.notes, *(f"{each.found}; {each.todo}" for each in last.alerts)] if last else ():
            _warn(session, line)
        return status

    return with_client(session, work, is_put=True)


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


def _show(session: Session, request: Request, done: Backup, until: str) -> None:
    """The link is not shown: its key opens every version, and a nightly job's output goes to logs and mail."""
    from dds.protocol.retention import policy_text

    history, stored = done.history, done.stored
    assert history.retention is not None
    data = {
        "path": str(request.source),
        **fields(stored),
        "name": history.label,
        "is_new": done.is_new,
        "versions": len(history.versions),
        "retention": history.retention,
        "doubt": history.newest.note.doubt or None,
        "removed": _rows(done.removed),
        "extended": done.extended,
        "extension_cost": done.extension_cost,
        "problems": done.problems,
        "alerts": [{"code": each.code, "found": each.found, "todo": each.todo} for each in done.alerts],
        "notes": [*stored.notes, *done.notes],
    }
    session.result(data, cid_text(stored.content))
    first, *others = summary(stored, verbose=session.verbose, until=until)
    lines = [f"{history.label}: {first}{'' if done.is_new else '; nothing has changed'}", *others]
    removed = f", removed {len(done.removed):,}" if done.removed else ""
    lines.append(f"keeps {counted(len(history.versions), 'version')}{removed} ({policy_text(history.retention)})")
    if done.extended:
        lines.append(f"extended {counted(done.extended, 'earlier version')} for {short_tokens(done.extension_cost)}")
    for line in lines:
        session.say(line)
    for line in (*stored.warnings, *done.problems):
        _warn(session, line)


def _warn(session: Session, line: str) -> None:
    replace(session, quiet=False).say(f"warning: {line}")


def _rows(versions: Sequence[Version]) -> list[dict[str, object]]:
    return [{"content": content, "put_ms": note.put_ms} for content, note in versions]


def _preview(session: Session, requests: Sequence[Request]) -> None:
    from dds.apps.cli.content.policy import describe
    from dds.client.histories.backing_up import preview
    from dds.protocol.retention import policy_text

    async def work(client: ClientSession) -> None:
        for request in requests:
            found = await preview(client, request)
            options, label = found.options, found.history and found.history.label
            assert options.retention is not None
            data = {"name": label, "retention": options.retention, "exclude": options.exclude, "removed": _rows(found.removed)}
            lines = [
                *describe(found.put if session.verbose else replace(found.put, passed_over=())),
                f"history      {f'continues {label}' if label else 'begins a new one'}",
                f"retention    {policy_text(options.retention)}",
                *(f"excludes     {each}" for each in options.exclude),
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


def _settle(session: Session, names: Sequence[str], *, accept: bool, ended: bool) -> None:
    from dds.client.histories.backing_up import accept_changes, end_backups

    async def work(client: ClientSession) -> None:
        for name in names:
            if accept:
                history, count = await accept_changes(client, name)
                text = f"accepted; the next backup applies retention to {counted(count, 'held version')}"
                session.result(
                    {"name": history.label, "released": count}, f"{history.label}: {text if count else 'nothing is held'}"
                )
            if ended:
                label = (await end_backups(client, name)).label
                text = "no more runs are expected. Its versions stay while they are paid: see 'dds list'"
                session.result({"name": label, "ended": True}, f"{label}: {text}")

    with_client(session, work)
