"""The part of `dds restore` and `dds list --removed` that is about buckets and a gateway's uploads."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import groupby
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.asking import ask_yes
from dds.apps.cli.common.ledger_text import table
from dds.apps.cli.common.session import Session, command_hint, fields, with_client
from dds.primitives.errors import DDSError, InputError, UnavailableError
from dds.primitives.money import short_tokens
from dds.primitives.text import counted, printable
from dds.primitives.units import human_bytes
from dds.runtime.dates import date_text, exact_text

if TYPE_CHECKING:
    from dds.client.buckets.restoring import BucketRestore, RemovedObject
    from dds.client.session import ClientSession
    from dds.primitives.time_span import Span

BucketOption = Annotated[
    str | None, typer.Option("--bucket", metavar="BUCKET[/PREFIX]", help="The deleted and overwritten objects of this bucket.")
]
PublicOption = Annotated[bool, typer.Option("--public", help="With --bucket: also bring back public ACLs and policies.")]
UploadsOption = Annotated[bool, typer.Option("--uploads", help="With --at: the owners that a gateway's records have lost.")]


def list_removed_keys(session: Session, path: str) -> None:
    from dds.client.buckets.restoring import removed_objects, select

    selection = select(path)
    found = sorted(with_client(session, lambda client: removed_objects(client, selection)), key=lambda each: each.removed_ms)
    rows = [
        (
            printable(each.key),
            human_bytes(each.size_bytes),
            "deleted" if each.is_deleted else "overwritten",
            exact_text(each.removed_ms - 1),  # the last moment of this version, so that --at brings it back
            date_text(each.restorable_until_ms),
        )
        for each in found
    ]
    text = table(("key", "size", "change", "at", "restorable until"), rows, right=(1,)) if rows else "nothing to restore"
    session.result({"objects": [*map(fields, found)]}, text)
    if found:
        session.say(f"to bring back the deleted keys: dds restore --bucket {shlex.quote(path)}")
        session.say("to undo overwrites too, add --at with a time before the mistake")


@dataclass(slots=True)
class BucketListing:
    """The part of `dds list --removed` that sums up each bucket."""

    rows: list[dict[str, object]] = field(default_factory=list)
    lines: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    async def read(self, client: ClientSession) -> None:
        from dds.client.buckets.restoring import removed_objects
        from dds.protocol.buckets.restoring import Selection

        try:
            found = await removed_objects(client, Selection())
        except DDSError as error:
            self.notes.append(f"what buckets have lost is unknown: {error.message}")
            return
        for name, objects in groupby(found, key=lambda each: each.bucket):
            self._add(name, [*objects])

    def _add(self, name: str, objects: Sequence[RemovedObject]) -> None:
        deleted = sum(each.is_deleted for each in objects)
        overwritten = len(objects) - deleted
        size = sum(each.size_bytes for each in objects)
        until_ms = min(each.restorable_until_ms for each in objects)
        counts = {"deleted": deleted, "overwritten": overwritten, "size_bytes": size}
        self.rows.append({"bucket": name, **counts, "restorable_until_ms": until_ms})
        self.lines.append(
            f"bucket {name}: {deleted:,} deleted, {overwritten:,} overwritten ({human_bytes(size)}), restorable until "
            f"{date_text(until_ms)} or later; see: dds list --removed --bucket {shlex.quote(name)}"
        )


def restore_bucket(session: Session, path: str, at_ms: int | Span | None, *, public: bool, dry_run: bool, yes: bool) -> None:
    from dds.client.buckets.restoring import planning, select
    from dds.client.undo.wording import bucket_lines

    selection = select(path, at_ms, public=public)

    async def work(client: ClientSession) -> BucketRestore:
        async with planning(client, selection) as restore:
            for note in restore.planned.notes:
                session.say(f"note: {printable(note)}")
            for problem in restore.planned.problems:
                session.say(f"warning: {printable(problem)}")
            if dry_run or not restore.planned.buckets:
                return restore.planned
            restore.require_no_server()
            _confirm(session, [*bucket_lines(restore.planned), _quote_line(restore.planned)], yes=yes)
            return await restore.run()

    done = with_client(session, work)
    lines = bucket_lines(done, path, lambda line: command_hint(line.removeprefix("dds "), session))
    if not done.buckets:
        lines.append("nothing to restore" + ("; --at TIME also undoes overwrites" if at_ms is None else ""))
    elif dry_run:
        lines.append(_quote_line(done))
    session.result({**fields(done), "dry_run": dry_run}, lines)
    if done.problems and not dry_run:
        problem = f"{counted(len(done.unavailable), 'object')} did not come back" if done.unavailable else done.gaps[0]
        raise UnavailableError(problem, hint="if nodes are offline, repeat the command when they are back")


def restore_uploads(session: Session, at_ms: int | None, *, dry_run: bool, yes: bool) -> None:
    from dds.client.uploads.restoring import find_lost, restore_owners

    if at_ms is None:
        raise InputError("--uploads needs --at", hint="give a time before the records were lost")

    async def work(client: ClientSession) -> int:
        lost = await find_lost(client, at_ms)
        if lost and not dry_run:
            plan = f"the owners of {counted(len(lost), 'upload')} can be restored; that stops a gateway that accepts uploads"
            _confirm(session, [plan], yes=yes)
            await restore_owners(client, lost)
        return len(lost)

    count = with_client(session, work)
    text = f"{'would restore' if dry_run else 'restored'} the owners of {counted(count, 'upload')}"
    session.result({"uploads": count, "dry_run": dry_run}, text if count else "nothing to restore")


def _quote_line(restore: BucketRestore) -> str:
    price = f"at most {short_tokens(restore.cost, up=True)}" if restore.cost else "free"
    return f"quote: {price}; rent then goes on as before the deletion"


def _confirm(session: Session, lines: Sequence[str], *, yes: bool) -> None:
    for line in lines:
        session.say(line)
    if not (yes or (not session.json and sys.stdin.isatty() and ask_yes("Restore?"))):
        raise InputError("nothing was restored", hint="pass --yes to confirm")
