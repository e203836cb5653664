"""`dds ls`: list a stored directory."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common import exits
from dds.apps.cli.common.link_scope import tell_scope
from dds.apps.cli.common.links import AT_HELP, find_link, pointing_to_versions, typed_name
from dds.apps.cli.common.session import Session, command, command_hint, with_client
from dds.client import name_uses
from dds.primitives.cid import CID, cid_text
from dds.primitives.text import printable
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.client.results import Entry
    from dds.client.session import ClientSession

_LINE_BREAKS: Final = re.compile("[\n\r\v\f\x1c-\x1e\x85\u2028\u2029]")


def register(app: typer.Typer) -> None:
    command(app)(ls)


def ls(
    session: Session,
    content: Annotated[
        str, typer.Argument(metavar="CONTENTID[/PATH]", help="A stored directory or file. A name from 'dds list' works too.")
    ],
    at: Annotated[str | None, typer.Option("--at", metavar="TIME", help=AT_HELP)] = None,
) -> None:
    """List the entries of a stored directory.

    Each line shows kind, size, ContentID and name. Download an entry by its path: dds get CONTENTID/NAME. Control characters in
    names are escaped on a terminal; in a pipe, only line breaks are.
    """
    content = typed_name(session, content, name_uses.READ, at)
    link = find_link(session, content, at=at)
    root, path = link.cid, link.path

    async def work(client: ClientSession) -> list[Entry]:
        return await client.ls(root, path, link.key or client.keys.key_of)

    with pointing_to_versions(session, content):
        entries = with_client(session, work)
    if session.json or entries:
        shown = [row(entry, exact=session.verbose) for entry in entries]
        piped = [row(entry, exact=session.verbose, name_of=one_line) for entry in entries]
        session.result({"content": root, "path": path, "entries": entries}, shown, exact="\n".join(piped))
        if any(entry.path for entry in entries):
            example = command_hint(f"get {pasteable(root, entries, '#KEY' if link.key else '')}", session)
            session.say(f"to download an entry, use its path: {example}")
        tell_scope(session, root, is_private=bool(link.key))
    for entry in entries:
        if entry.problem is not None:
            session.say(f"{entry.name}: {entry.problem}")
    if any(entry.kind == "missing" for entry in entries):
        raise typer.Exit(exits.UNAVAILABLE)


def pasteable(root: CID, entries: list[Entry], key: str = "") -> str:
    """Return a shell-quoted 'dds get' argument for the first entry whose name needs no escaping on a terminal."""
    shown = [entry.path for entry in entries if entry.problem is None and printable(entry.path) == entry.path]
    return shlex.quote(f"{cid_text(root)}{key}/{shown[0]}") if shown else f"{cid_text(root)}{key}/PATH"


def row(entry: Entry, *, exact: bool, name_of: Callable[[str], str] = printable) -> str:
    """Format one entry. With `exact`, the size is in bytes."""
    size = f"{entry.size:>14}" if exact else f"{human_bytes(entry.size):>10}"
    slash = "/" if entry.kind == "directory" else ""
    return f"{entry.kind:<9} {size}  {cid_text(entry.content)}  {name_of(entry.name)}{slash}"


def one_line(name: str) -> str:
    """Escape only the line breaks in a name, so that it cannot forge an entry."""
    return _LINE_BREAKS.sub(lambda found: printable(found[0]), name)
