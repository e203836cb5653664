"""`dds versions`: the versions of a name or of one path in it, and what they changed."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common import exits
from dds.apps.cli.common.links import find_named, join_path, span_of, typed_name
from dds.apps.cli.common.session import Session, command, command_hint, progress_on, with_client
from dds.client import name_uses
from dds.primitives.cid import cid_text
from dds.primitives.errors import InputError
from dds.primitives.text import counted, printable
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.client.own_names import Named, NamedVersion
    from dds.client.read.tree_changes import Change
    from dds.client.session import ClientSession
    from dds.client.versions import VersionList, VersionRow

MARKS: Final = {"added": "+", "removed": "-", "changed": "M", "metadata": "U"}  # as in `restic diff`
CHANGES: Final = {"oldest": "oldest version", "metadata": "only dates or modes", "unknown": "UNKNOWN"}


def register(app: typer.Typer) -> None:
    command(app, transfers=True)(versions)


def versions(
    session: Session,
    name: Annotated[
        str, typer.Argument(metavar="NAME[/PATH]", help="A name from 'dds list', a site, or a file or folder in either.")
    ],
    changes: Annotated[bool, typer.Option("--changes", help="List the paths that the newest version changed.")] = False,
    at: Annotated[
        str | None, typer.Option("--at", metavar="TIME", help="List the paths that the version of that time changed.")
    ] = None,
    since: Annotated[
        str | None,
        typer.Option("--since", metavar="TIME", help="List the paths that differ from the version of that time."),
    ] = None,
    limit: Annotated[int | None, typer.Option("--limit", metavar="N", help="Only the N newest versions.")] = None,
) -> None:
    """List the versions of a name, and what each changed.

    With a path, lists the versions of that file or folder, also of a deleted one. 'dds get' and 'dds ls' take each date with
    --at. Changed paths are marked + (added), - (removed), M (modified) or U (only its date or mode).

    Exits with status 4 if a version cannot be read.
    """
    wants_paths = changes or at is not None or since is not None
    if wants_paths and limit is not None:
        raise InputError("--limit applies to the list of versions", hint="leave out --limit, or --changes, --at and --since")
    spans = span_of(at), span_of(since)
    name = typed_name(session, name, name_uses.BROWSE)
    named, path = find_named(session, name)
    path = join_path(path, "")
    if wants_paths:
        _show_changes(session, named, path, *named.to_compare(*spans))
        return

    async def work(client: ClientSession) -> VersionList:
        from dds.client.versions import list_versions

        with progress_on(session) as report:
            return await list_versions(client, named, path, limit=limit, progress=report)

    found = with_client(session, work)
    session.result(found, describe(found))
    for row in found.versions:
        held = row.held and f"held, because a later version is suspicious: {row.held}"
        partial = f"partial: {row.partial}" * (row.partial not in row.doubt)
        for text in filter(None, (row.doubt and f"suspicious: {row.doubt}", partial, held, row.problem)):
            session.say(f"{row.time}: {text}")
    if found.restore is not None:
        what = "to bring it back" if found.versions[0].change == "removed" else "to get the version before"
        session.say(f"{what}, run: {command_hint(found.restore.removeprefix('dds '), session)}")
    if any(row.problem for row in found.versions):
        raise typer.Exit(exits.UNAVAILABLE)


def _show_changes(session: Session, named: Named, path: str, old: NamedVersion | None, new: NamedVersion) -> None:
    async def work(client: ClientSession) -> list[Change]:
        from dds.client.versions import changes_between

        with progress_on(session) as report:
            return await changes_between(client, old.content if old else None, new.content, path, report)

    found = with_client(session, work)
    sides = {
        side: each and {"content": each.content, "put_ms": each.put_ms, "time": named.time_text(each)}
        for side, each in (("before", old), ("after", new))
    }
    if found or session.json:
        data = {"name": named.name, "label": named.label, "path": path, **sides, "changes": found}
        session.result(data, [_change_line(each, named.name) for each in found])
    before = "in the oldest version," if old is None else f"from {named.time_text(old)} to"
    session.say(f"{counted(len(found), 'change')} {before} {named.time_text(new)}")


def _change_line(change: Change, name: str) -> str:
    size_bytes = change.size_before_bytes if change.change == "removed" else change.size_bytes
    size = "" if change.kind == "directory" else human_bytes(size_bytes or 0)
    was = f" (was {human_bytes(change.size_before_bytes or 0)})" if change.change == "changed" else ""
    return f"{MARKS[change.change]} {size:>10}  {change.path or name}{'/' * (change.kind == 'directory')}{was}"


def describe(found: VersionList) -> str:
    from dds.apps.cli.common.ledger_text import aligned
    from dds.protocol.histories import HERE_MARK

    has_files = any(row.files is not None and row.kind != "file" for row in found.versions)
    has_sources = any(row.source_label for row in found.versions)
    rows: list[list[object]] = [["date", "size", *["files"] * has_files, "changes", "ContentID", *["source"] * has_sources]]
    for row in found.versions:
        size = "" if row.size_bytes is None else human_bytes(row.size_bytes)
        files = "" if row.files is None else f"{row.files:,}"
        rows.append([row.time, size, *[files] * has_files, printable(_changes_text(row)), cid_text(row.content)])
        rows[-1] += [f"{printable(row.source_label)} {row.source}{HERE_MARK * row.is_from_here}"] * has_sources
    return aligned(rows, [0] * len(rows[0]), (1, 2) if has_files else (1,), 0)


def _changes_text(row: VersionRow) -> str:
    text = CHANGES.get(row.change, row.change)
    if (found := row.changes) is not None and row.change != "metadata":
        counts = {"added": found.added, "changed": found.changed, "removed": found.removed, "touched": found.metadata}
        text = "about " * (not found.is_exact) + ", ".join(f"{count:,} {word}" for word, count in counts.items() if count)
    return text + " (SUSPICIOUS)" * bool(row.doubt) + " (PARTIAL)" * bool(row.partial) + " (held)" * bool(row.held)
