"""Reads one page of a directory's entries from the directory's own blocks, so that large entries cost nothing extra.

Sizes are those recorded in the links. Whether an entry is a directory is looked up only as far as a short timeout allows.
Decides a page's entries and their order; pages.py renders it.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

from dds.client.read.dag_host import Fetch, drive
from dds.content.block import Ref
from dds.content.events import TreeEntry
from dds.content.nodes import DirectoryNode, ShardNode, parse_node
from dds.content.reader import Window, list_directory
from dds.primitives.cid import CID, RAW, codec_of
from dds.primitives.errors import DDSError
from dds.primitives.foreign_cid import inline_block, why_unreadable
from dds.primitives.units import MIB
from dds.runtime.tasks import cancel_all

ROWS_MAX: Final = 1000  # per page
PAGES_MAX: Final = 1000
KINDS_PATIENCE_S: Final = 1.0
KINDS_AT_ONCE: Final = 32
KINDS_MAX: Final = 256  # entries looked up per page
_WINDOW: Final = Window(bytes_max=4 * MIB, requests_max=64)


@dataclass(frozen=True, slots=True)
class Row:
    name: bytes
    cid: CID
    size: int | None  # of all blocks below; None if the link does not record it
    is_directory: bool


@dataclass(frozen=True, slots=True)
class Page:
    rows: list[Row]
    number: int = 1
    has_more: bool = False
    withheld: int = 0  # entries on the denylist, which have no row


async def read_page(directory: Ref, number: int, fetch: Fetch) -> Page:
    """Read one page, sorted with directories first and then by name.

    Raises:
        Whatever `fetch` raises, and FormatError.
    """
    first, found, has_more, at = (number - 1) * ROWS_MAX, list[TreeEntry](), False, 0
    async with contextlib.aclosing(drive(list_directory(directory, _WINDOW), fetch)) as events:
        async for event in events:
            if not isinstance(event, TreeEntry):
                continue
            if len(found) == ROWS_MAX:
                has_more = True
                break
            if at >= first:
                found.append(event)
            at += 1
    directories = await _directories([entry.ref for entry in found], fetch)
    rows = [Row(entry.name, entry.ref.cid, entry.ref.tsize, entry.ref.cid in directories) for entry in found]
    rows.sort(key=lambda row: (not row.is_directory, row.name))
    return Page(rows, number, has_more)


async def _directories(refs: Sequence[Ref], fetch: Fetch) -> set[CID]:
    """Return the refs that are found to be directories within KINDS_PATIENCE_S."""
    found: set[CID] = set()
    room = asyncio.Semaphore(KINDS_AT_ONCE)

    async def look(ref: Ref) -> None:
        async with room:
            with contextlib.suppress(DDSError):
                block = inline_block(ref.cid)
                node = parse_node(ref.cid, (await fetch([ref]))[0] if block is None else block)
                if isinstance(node, DirectoryNode | ShardNode):
                    found.add(ref.cid)

    open_ = {ref.cid: ref for ref in refs if codec_of(ref.cid) != RAW and why_unreadable(ref.cid) is None}
    tasks = [asyncio.create_task(look(ref)) for ref in islice(open_.values(), KINDS_MAX)]
    if tasks:
        await asyncio.wait(tasks, timeout=KINDS_PATIENCE_S)
        await cancel_all(tasks)
    return found
