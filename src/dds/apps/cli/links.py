"""A ContentID as people give it to a command: pasted links, and paths that can be read in two ways."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from dds.apps.cli.session import Session, run_async
from dds.client.links import Link, parse_link
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError

if TYPE_CHECKING:
    from dds.client.client import Client


def find_link(session: Session, text: str, below: str = "") -> Link:
    """What a link leads to, or what lies `below` that. Where its path can be read in two ways (a name with a percent sign, or a
    space that was encoded), the network is asked which is there.

    Raises:
        InputError: it names no content, or there is nothing at the path.
    """
    link = parse_link(text)
    paths = [join_path(path, below) for path in (link.path, link.other_path) if path is not None]
    if len(paths) > 1:
        paths = [run_async(_first_path(session, link, paths), verbose=session.verbose)]
    return replace(link, path=paths[0], other_path=None, filename="" if below else link.filename)


async def _first_path(session: Session, link: Link, paths: list[str]) -> str:
    home = session.open_home()
    home.client_config()  # fails with its hint before anything heavy is imported
    from dds.client.client import open_client

    client: Client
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
        InputError: it names no content, or a part of one.
    """
    cid, path = split_content(text)
    if path:
        raise InputError("a ContentID is wanted here, without a path", hint=f"the whole content is {cid_text(cid)}")
    return cid


def join_path(path: str, below: str) -> str:
    """
    Raises:
        InputError: it has `..` in it.
    """
    parts = [part for part in f"{path}/{below}".split("/") if part not in ("", ".")]
    if ".." in parts:
        raise InputError("a path inside content has no '..'")
    return "/".join(parts)
