"""The part of `dds restore` and `dds list --removed` that is about buckets and a gateway's uploads."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Sequence
from itertools import groupby
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common import exits
from dds.apps.cli.common.asking import ask_yes
from dds.apps.cli.common.ledger_text import table
from dds.apps.cli.common.session import Session, fields, printable, with_client
from dds.primitives.errors import InputError
from dds.primitives.money import short_tokens
from dds.primitives.text import counted
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.client.buckets.restoring import BucketRestore, RemovedObject
    from dds.client.session import ClientSession

KEYS_SHOWN_MAX: Final = 50  # --json has all

BucketOption = Annotated[
    str | None, typer.Option("--bucket", metavar="BUCKET[/PREFIX]", help="The deleted and overwritten objects of this bucket.")
]
PublicOption = Annotated[bool, typer.Option("--public", help="In buckets, also bring back public ACLs and policies.")]
UploadsOption = Annotated[bool, typer.Option("--uploads", help="With --at: the owners that a gateway's records have lost.")]


def list_removed_keys(session: Session, path: str) -> None:
    from dds.client.buckets.restoring import removed_objects, select
    from dds.runtime.dates import date_text, iso_text

    selection = select(path)
    found = sorted(with_client(session, lambda client: removed_objects(client, selection)), key=lambda each: each.removed_ms)
    rows = [
        (
            printable(each.key),
            human_bytes(each.size_bytes),
            "deleted" if each.is_deleted else "overwritten",
            iso_text(each.removed_ms),
            date_text(each.until_ms),
        )
        for each in found
    ]
    text = table(("key", "size", "change", "at", "restorable until"), rows, right=(1,)) if rows else "nothing to restore"
    session.result({"objects": [*map(fields, found)]}, text)
    if found:
        session.say(f"to bring back the deleted keys: dds restore --bucket {shlex.quote(path)}")
        session.say("to undo overwrites too, add --at with a time before the mistake")


def removed_by_bucket(found: Sequence[RemovedObject]) -> tuple[list[dict[str, object]], list[str]]:
    """The JSON rows and the lines for a listing of the whole home."""
    from dds.runtime.dates import date_text

    rows: list[dict[str, object]] = []
    lines = []
    for name, group in groupby(found, key=lambda each: each.bucket):
        objects = [*group]
        deleted = sum(each.is_deleted for each in objects)
        overwritten = len(objects) - deleted
        size = sum(each.size_bytes for each in objects)
        until_ms = min(each.until_ms for each in objects)
        rows.append({"bucket": name, "deleted": deleted, "overwritten": overwritten, "size_bytes": size, "until_ms": until_ms})
        lines.append(
            f"bucket {name}: {deleted:,} deleted, {overwritten:,} overwritten ({human_bytes(size)}), restorable until "
            f"{date_text(until_ms)} or later; see: dds list --removed --bucket {shlex.quote(name)}"
        )
    return rows, lines


def restore_bucket(session: Session, path: str, at_ms: int | None, *, public: bool, dry_run: bool, yes: bool) -> None:
    from dds.client.buckets.restoring import planning, select

    selection = select(path, at_ms, public=public)

    async def work(client: ClientSession) -> BucketRestore:
        async with planning(client, selection) as restore:
            if dry_run or not restore.planned.buckets:
                return restore.planned
            restore.require_no_server()
            _confirm(session, [*bucket_lines(restore.planned), _quote_line(restore.planned)], yes=yes)
            return await restore.run()

    done = with_client(session, work)
    lines = bucket_lines(done, path)
    if not done.buckets:
        lines.append("nothing to restore" + ("; --at TIME also undoes overwrites" if at_ms is None else ""))
    elif dry_run:
        lines.append(_quote_line(done))
    session.result({**fields(done), "dry_run": dry_run}, lines)
    if done.unavailable and not dry_run:
        raise typer.Exit(exits.UNAVAILABLE)


def bucket_lines(restore: BucketRestore, path: str = "") -> list[str]:
    """Describe a plan or a result. `path`: what --bucket has selected."""
    from dds.runtime.dates import iso_text

    verb = "to restore" if restore.started_ms is None else "restored"
    lines = [
        f"bucket {name}{' (was deleted)' * (name in restore.created)}: {counted(count, 'object')} {verb}"
        for name, count in restore.buckets.items()
    ]
    if restore.objects:
        lines.append(f"{human_bytes(restore.size_bytes)} in all, in place of {counted(restore.replaced, 'later version')}")
    lines += [f"NOT restored: {each}" for each in restore.unavailable[:KEYS_SHOWN_MAX]]
    if restore.unavailable:
        count = counted(len(restore.unavailable), "object")
        lines.append(f"the data of {count} was not found; if nodes are offline, repeat this when they are back")
    if restore.started_ms is None:
        lines += [f"note: {each}" for each in restore.notes]
    elif restore.replaced:
        moment = f"{iso_text(restore.started_ms).removesuffix('Z')}.{restore.started_ms % 1000:03}Z"
        for each in [path] if path else restore.buckets:
            lines.append(f"to get the later versions back: dds restore --bucket {shlex.quote(each)} --at {moment}")
    return lines


def restore_uploads(session: Session, at_ms: int, *, dry_run: bool, yes: bool) -> None:
    from dds.client.uploads.restoring import find_lost, restore_owners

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
    return f"quote: at most {short_tokens(restore.cost, up=True)}; rent then goes on as before the deletion"


def _confirm(session: Session, lines: Sequence[str], *, yes: bool) -> None:
    for line in lines:
        session.say(line)
    if not (yes or (not session.json and sys.stdin.isatty() and ask_yes("Restore?"))):
        raise InputError("nothing was restored", hint="pass --yes to confirm")
