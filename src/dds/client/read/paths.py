"""Parses and resolves paths inside an object, for any block source."""

from __future__ import annotations

from collections.abc import Sequence

from dds import platforms
from dds.client.read.dag_host import Fetch
from dds.content.block import Ref
from dds.content.reader import resolve
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError
from dds.primitives.foreign_cid import is_kept, why_unreadable


async def find_path(root: Ref, names: Sequence[bytes], fetch: Fetch) -> Ref:
    """Resolve `names` below `root`.

    Raises:
        InputError: the path does not exist. FormatError: the DAG is malformed. Whatever `fetch` raises.
    """
    steps = resolve(root, names)
    block: bytes | None = None
    while True:
        try:
            wanted = next(steps) if block is None else steps.send(block)
        except StopIteration as stop:
            result: Ref = stop.value
            return result
        block = (await fetch([wanted]))[0]


def check_readable(cid: CID) -> None:
    """Raise InputError unless the CID can name a file, directory or symbolic link."""
    what = why_unreadable(cid)
    if what is not None:
        raise InputError(
            f"{cid_text(cid)} is {what}", hint="the ContentID of a file or directory has the codec raw or dag-pb, and sha2-256"
        )


def check_kept(cid: CID) -> None:
    """Raise InputError if nodes do not store this kind of block."""
    if not is_kept(cid):
        check_readable(cid)


def split_path(path: str) -> list[bytes]:
    """`a/b` -> [b"a", b"b"].

    Raises:
        InputError: empty parts, "." or "..".
    """
    if not path:
        return []
    parts = path.strip("/").split("/")
    if any(part in ("", ".", "..") for part in parts):
        raise InputError(f"invalid path inside content: {path!r}")
    return [platforms.fsencode(part) for part in parts]
