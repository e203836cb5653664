"""Parses ContentIDs as people give them: pasted links, and paths that can be read in two ways."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from dds.apps.cli.common.session import Session, command_hint, printable, run_async, with_client
from dds.client.links import Link, is_plain_name, parse_link
from dds.client.named_links import find_name
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, InputError

if TYPE_CHECKING:
    from dds.client.session import ClientSession


def find_link(session: Session, text: str, below: str = "") -> Link:
    """Resolve a link or a name of this home's, or the path `below` it. If the path is ambiguous, the first reading that exists
    is used, and the user is told if that is not the most literal one.

    Raises:
        InputError: it names no content, or there is nothing at the path.
    """
    try:
        link = parse_link(resolved(session, text))
    except InputError:
        if (own := _own_link(session, text)) is None:
            _require_not_removed(session, text)
            raise
        link = own
    paths = [join_path(path, below) for path in link.paths]
    path = paths[0] if len(paths) == 1 else run_async(_first_path(session, link, paths), verbose=session.verbose)
    if path != paths[0]:
        session.say(f"{paths[0]!r} does not exist; using {path or '/'!r}")
    return Link(link.cid, path, filename="" if below else link.filename, spelled=link.spelled, key=link.key)


def refresh_catalog(session: Session) -> None:
    """Synchronize before names are looked up. If the network does not answer, the command uses the local catalog."""
    from dds.storage.homes.catalog_mode import CatalogMode, catalog_mode

    home = session.open_home()
    if not catalog_mode(home).is_on:
        return
    try:
        notes = with_client(replace(session, quiet=True), lambda client: client.refresh_catalog(to_list=True))
    except DDSError:
        if catalog_mode(home) == CatalogMode.RESTORING:
            raise
        return
    for note in notes:
        session.say(f"note: {note}")


def _own_link(session: Session, text: str) -> Link | None:
    """Read NAME/PATH. The name means the newest of the objects that were put from one path, or else a site's live version."""
    from dds.storage.client_state.catalog import Catalog

    name, _, path = text.replace(os.sep, "/").removeprefix("./").partition("/")
    if not name or "://" in text:
        return None
    with suppress(DDSError):
        refresh_catalog(session)
    if not (named := objects_named(session, name)):
        if name == "site" and not _is_site(session, name):  # as a listing shows it
            name, _, path = path.partition("/")
        if not _is_site(session, name):
            return None
        from dds.client.sites.sites import site_contents

        named = with_client(replace(session, quiet=True), lambda client: site_contents(client, name))[:1]
    if len(named) > 1:
        with Catalog(session.open_home().catalog_file) as catalog:
            sources = catalog.histories.of(named)
        what = f"{len(named):,} objects are named {printable(name[:80])}"
        if not set.intersection(*(sources[each] for each in named)):
            raise InputError(what, hint=f"give a ContentID from 'dds list'; the newest is {cid_text(named[0])}")
        session.say(f"{what}; using the newest, {cid_text(named[0])}")
    return Link(named[0], path, filename=name if is_plain_name(name) and not join_path(path, "") else "")


def _require_not_removed(session: Session, text: str) -> None:
    """Raise an InputError that names the way back, if NAME or NAME/PATH has a tombstone."""
    import shlex

    from dds.protocol.restoring import site_of
    from dds.runtime.dates import date_text
    from dds.storage.client_state.catalog import Catalog

    name = text.replace(os.sep, "/").removeprefix("./").partition("/")[0]
    last = None
    with suppress(DDSError):
        if name and (path := session.open_home().catalog_file).exists():
            with Catalog(path) as catalog:
                last = next((each for each in catalog.deleted.since() if name in (each.entry.name, site_of(each))), None)
    if last is not None:
        word = name if name == printable(name) and not name.startswith("-") else cid_text(CID(last.content))
        undo = command_hint(shlex.join(["restore", word, *["--erased"] * last.is_erased]), session)
        message = f"{printable(name[:80])} was {'erased' if last.is_erased else 'removed'} on {date_text(last.removed_ms)}"
        raise InputError(message, hint=f"while nodes still have it, this brings it back: {undo}") from None


def _is_site(session: Session, name: str) -> bool:
    from dds.protocol._references import Role
    from dds.storage.client_state.catalog import Catalog

    with suppress(DDSError):
        path = session.open_home().catalog_file
        if name.isprintable() and path.exists():
            with Catalog(path) as catalog:
                return any(note.references[0].owner == name for note in catalog.referred(Role.ADDRESS))
    return False


def objects_named(session: Session, text: str) -> list[CID]:
    """List the objects with this name in the home's catalog, newest first, without using the network."""
    from dds.storage.client_state.catalog import Catalog

    name = text.rstrip("/")
    with suppress(DDSError):
        path = session.open_home().catalog_file
        if name and name.isprintable() and path.exists():
            with Catalog(path) as catalog:
                return [note.cid for note in catalog.called(name)]
    return []


def resolved(session: Session, text: str) -> str:
    """Replace a site's address in a link with its current ContentID. Other text is returned unchanged."""
    named = find_name(text)
    if named is None:
        return text
    return with_client(replace(session, quiet=True), lambda client: client.heads.names.follow(named))


async def _first_path(session: Session, link: Link, paths: list[str]) -> str:
    home = session.open_home()
    home.client_config()  # fails with its hint before anything heavy is imported
    from dds.client.session import open_client

    client: ClientSession
    async with open_client(home) as client:
        return await client.first_path(link.cid, paths, link.key or client.keys.key_of)


def split_content(text: str, path: str = "") -> tuple[CID, str]:
    """`CONTENTID/a/b` and `--path c` -> the ContentID and `a/b/c`; empty and `.` parts are dropped.

    Raises:
        InputError: not a ContentID, or a path with `..`.
    """
    link = parse_link(text)
    return link.cid, join_path(link.path, path)


def whole_content(text: str) -> CID:
    """
    Raises:
        InputError: it is not a ContentID, or has a path.
    """
    cid, path = split_content(text)
    if path:
        raise InputError("this command takes a ContentID without a path", hint=f"use {cid_text(cid)} for the whole object")
    return cid


def join_path(path: str, below: str) -> str:
    """
    Raises:
        InputError: it has `..` in it.
    """
    parts = [part for part in f"{path}/{below}".split("/") if part not in ("", ".")]
    if ".." in parts:
        raise InputError("a path inside content cannot contain '..'")
    return "/".join(parts)
