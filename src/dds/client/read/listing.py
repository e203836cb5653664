"""Lists a stored directory with the kind and size of every entry, even if some entries are unavailable.

An entry's root block gives its kind, so a listing needs one block per entry, and none for a single-block file. A missing or
unsupported entry is listed as such and does not hide the others. get.py supplies the blocks.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncGenerator, Sequence
from dataclasses import replace
from typing import Final

from dds import platforms
from dds.client.read.dag_host import READ_WINDOW, Fetch, drive
from dds.client.results import Entry
from dds.content.block import Ref
from dds.content.events import OpenFile, Symlink, TreeEntry, Unreadable
from dds.content.reader import EMPTY_BLOCK, Window, list_directory
from dds.primitives.cid import CID, RAW, codec_of
from dds.primitives.errors import FormatError, UnavailableError
from dds.primitives.foreign_cid import codec_name, is_kept
from dds.primitives.units import KIB
from dds.runtime.tasks import gather_all

DESCRIBED_AT_ONCE: Final = 64
SMALL_BYTES: Final = 16 * KIB  # an entry's size, including everything below it
MISSING: Final = "missing"
MALFORMED: Final = "malformed"


async def list_entries(root: Ref, path: str, fetch: Fetch) -> list[Entry]:
    """Collect `stream_entries` into a list."""
    return [entry async for entry in stream_entries(root, path, fetch)]


async def stream_entries(root: Ref, path: str, fetch: Fetch, window: Window = READ_WINDOW) -> AsyncGenerator[Entry]:
    """Yield the entries of the directory at `path` in stored order, as they arrive. Anything else is listed as itself.

    Raises:
        Whatever `fetch` raises for the directory's own blocks, and FormatError if they are malformed.
    """
    here = path.strip("/")
    waiting: list[tuple[str, Ref]] = []
    async with contextlib.aclosing(drive(list_directory(root, window), fetch)) as events:
        async for event in events:
            match event:
                case TreeEntry(entry_name, ref):
                    waiting.append((platforms.fsdecode(entry_name), ref))  # lossless, so it can be passed back as a path
                case OpenFile() | Symlink() | Unreadable():
                    yield replace(_entry(here.rpartition("/")[2], root, event), path=here)
                case _:
                    pass
            if len(waiting) == DESCRIBED_AT_ONCE:
                for entry in await describe_all(waiting, here, fetch):
                    yield entry
                waiting.clear()
    for entry in await describe_all(waiting, here, fetch):
        yield entry


async def describe_all(refs: Sequence[tuple[str, Ref]], here: str, fetch: Fetch) -> list[Entry]:
    at_hand = await _fetch_together([ref for _, ref in refs], fetch)

    async def fetch_rest(wanted: Sequence[Ref]) -> list[bytes]:
        return [at_hand[ref.cid] for ref in wanted] if all(ref.cid in at_hand for ref in wanted) else await fetch(wanted)

    found = await gather_all([_describe(each, ref, fetch_rest) for each, ref in refs])
    return [replace(entry, path=f"{here}/{entry.name}".lstrip("/")) for entry in found]


async def _fetch_together(refs: Sequence[Ref], fetch: Fetch) -> dict[CID, bytes]:
    """Fetch the root blocks of small entries, which are adjacent, in one request. Empty if any is unavailable."""
    small = [
        ref._replace(bytes_max=SMALL_BYTES)
        for ref in refs
        if not _is_single_block(ref) and is_kept(ref.cid) and 0 < (ref.tsize or 0) <= SMALL_BYTES
    ]
    try:
        return dict(zip((ref.cid for ref in small), await fetch(small), strict=True)) if len(small) > 1 else {}
    except FormatError, UnavailableError:
        return {}


def _is_single_block(ref: Ref) -> bool:
    """Whether the link fully describes the entry, as it does for a single-block file."""
    return is_kept(ref.cid) and codec_of(ref.cid) == RAW and bool(ref.tsize or ref.cid == EMPTY_BLOCK)


def missing(entries: Sequence[Entry]) -> int:
    """Count the unavailable entries."""
    return sum(entry.kind == MISSING for entry in entries)


def _entry(name: str, ref: Ref, event: OpenFile | Symlink | Unreadable) -> Entry:
    match event:
        case OpenFile(_, size, _):
            return Entry(name, "file", size, ref.cid)
        case Symlink(_, target):
            return Entry(name, "symlink", len(target), ref.cid)
        case Unreadable(_, _, what):
            return Entry(name, codec_name(ref.cid), ref.tsize or 0, ref.cid, problem=what)


async def _describe(name: str, ref: Ref, fetch: Fetch) -> Entry:
    """Read an entry's kind and size from its root block, or from the link for a single-block file."""
    if _is_single_block(ref):
        return Entry(name, "file", ref.tsize or 0, ref.cid)
    try:
        async with contextlib.aclosing(drive(list_directory(ref, READ_WINDOW), fetch)) as events:
            async for event in events:
                if isinstance(event, OpenFile | Symlink | Unreadable):
                    return _entry(name, ref, event)
                break
    except UnavailableError as error:
        return Entry(name, MISSING, ref.tsize or 0, ref.cid, problem=error.message)
    except FormatError as error:
        return Entry(name, MALFORMED, ref.tsize or 0, ref.cid, problem=error.message)
    return Entry(name, "directory", ref.tsize or 0, ref.cid)
