"""`dds restore` and `dds list --removed`: bring back what was removed or replaced."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.asking import ask_yes
from dds.apps.cli.common.session import Session, command, command_hint, with_client
from dds.apps.cli.content import restore_bucket
from dds.apps.cli.content.restore_bucket import BucketOption, PublicOption, UploadsOption
from dds.primitives.cid import cid_text
from dds.primitives.errors import InputError, UnavailableError
from dds.primitives.text import printable
from dds.primitives.units import human_bytes
from dds.runtime.dates import date_text, span_text
from dds.runtime.time_parsing import AT_EXAMPLES, parse_span

if TYPE_CHECKING:
    from dds.client.session import ClientSession
    from dds.client.undo.restoring import Restore
    from dds.storage.client_state.selection import Selection


def register(app: typer.Typer) -> None:
    command(app)(restore)


def restore(
    session: Session,
    names: Annotated[
        list[str] | None, typer.Argument(metavar="[NAME]...", help="Names, sites, ContentIDs or patterns such as '*.jpg'.")
    ] = None,
    at: Annotated[
        str | None,
        typer.Option("--at", metavar="TIME", help=f"Go back to this time: {AT_EXAMPLES}."),
    ] = None,
    bucket: BucketOption = None,
    public: PublicOption = False,
    uploads: UploadsOption = False,
    erased: Annotated[bool, typer.Option("--erased", help="Also bring back what 'dds rm --erase' has erased.")] = False,
    term: Annotated[
        str, typer.Option(metavar="TERM", help="Pay for this long, instead of until the objects' former dates.")
    ] = "",
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the plan and its quote, and change nothing.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Accept the plan and its quote without asking.")] = False,
) -> None:
    """Bring back removed objects, or an earlier state.

    A name undoes its last removal. --at undoes all removals since that time, and publishes each site's version of that time
    again: for the given names, or for the whole home. No content is uploaded, and nothing newer is removed.

    It writes no local files. To get files back from a backup, use 'dds get NAME'; for an overwritten file, use
    'dds get NAME/PATH --at TIME'.

    --bucket brings back its deleted keys, and with --at also undoes overwrites. Stop 'dds s3 run' first.

    'dds list --removed' shows what can come back, and until when. For expired objects use 'dds renew'.

    If you have lost your machine, use 'dds key restore'. If nodes have failed, use 'dds repair'. If the ledger was rolled back
    or replaced, use 'dds recover'.
    """
    from dds.client.undo import restoring
    from dds.client.undo.wording import earlier_lines, plan_lines, result_lines, whole_home_warning
    from dds.storage.disk.clock import wall_clock_ms

    span = None if at is None else parse_span(at, wall_clock_ms())
    at_ms = None if span is None else span.first_ms
    shown = set[str]()

    def show_notes(found: Restore) -> None:
        for line in (*(f"note: {each}" for each in found.notes), *(f"warning: {each}" for each in found.problems)):
            if line not in shown:
                shown.add(line)
                session.say(printable(line))

    def hint(line: str) -> str:
        return command_hint(line.removeprefix("dds "), session)

    def described(plan: Restore) -> list[str]:
        return [*plan_lines(plan), *earlier_lines(plan, hint), *(() if names else whole_home_warning(plan))]

    def confirm(plan: Restore) -> bool:
        for line in described(plan):
            session.say(printable(line))
        show_notes(plan)
        return yes or (not session.json and sys.stdin.isatty() and ask_yes("Restore?"))

    async def work(client: ClientSession) -> Restore:
        return await restoring.restore(
            client, names or (), at_ms=span, erased=erased, term=term, dry_run=dry_run, confirm=confirm
        )

    if span is not None:
        session.say(f"going back to {span_text(span)}")
    if public and bucket is None:
        raise InputError("--public needs --bucket")
    if (bucket is not None) + uploads + bool(names or erased or term) > 1:
        raise InputError("--bucket and --uploads cannot be combined with each other, a name, --erased or --term")
    if bucket is not None:
        restore_bucket.restore_bucket(session, bucket, span, public=public, dry_run=dry_run, yes=yes)
        return
    if uploads:
        restore_bucket.restore_uploads(session, at_ms, dry_run=dry_run, yes=yes)
        return
    done = with_client(session, work)
    data = {
        "dry_run": dry_run,
        "at_ms": at_ms,
        "restored": done.objects,
        "sites": done.sites,
        "buckets": done.buckets,
        "earlier_versions": done.earlier,
        "cost": done.total,
        "ends_ms": {cid_text(content): end_ms for content, end_ms in done.ends_ms.items()},
        "notes": done.notes,
        "problems": done.problems,
    }
    lines = described(done) if dry_run else [*result_lines(done, hint), *earlier_lines(done, hint)]
    session.result(data, [*map(printable, lines)])
    show_notes(done)
    if done.problems and not dry_run:
        raise UnavailableError("not everything came back", hint="repeating the command is safe")


def list_removed(session: Session, selection: Selection) -> None:
    from dds.apps.cli.common.ledger_text import table
    from dds.client.undo.removed import Removed, find_removed, put_times
    from dds.client.undo.wording import title
    from dds.storage.client_state.selection import EVERYTHING

    times = dict[str, dict[int, str]]()

    async def work(client: ClientSession) -> tuple[Removed, restore_bucket.BucketListing]:
        import asyncio

        buckets = restore_bucket.BucketListing()
        if selection == EVERYTHING:
            await buckets.read(client)
        found = await find_removed(client)
        times.update(await asyncio.to_thread(put_times, client.catalog, found.rows(found.tombstones)))
        return found, buckets

    found, buckets = with_client(session, work)
    rows = found.select(selection)
    cells = [
        [
            printable(title(row)),
            human_bytes(row.size_bytes),
            times[row.name][row.put_ms],
            date_text(row.removed_ms),
            "?" if row.restorable_until_ms is None else date_text(row.restorable_until_ms),
            cid_text(row.content),
        ]
        for row in rows
    ]
    head = ["name", "size", "stored on", "removed on", "restorable until", "ContentID"]
    empty = "no removed object matches" if found.tombstones else "there is no removed object to restore"
    lines = [*([table(head, cells, right=(1,))] if rows else []), *buckets.lines]
    notes = [*found.notes, *buckets.notes]
    session.result({"removed": rows, "buckets": buckets.rows, "notes": notes}, "\n".join(lines) or empty)
    if rows:
        session.say(f"to bring one back, run: {command_hint('restore NAME', session)}; for all since a time, use --at")
    for note in notes:
        session.say(f"note: {printable(note)}")
