"""Exports content as a CAR: atomically to a file, or incrementally to a stream.

dag_export.py chooses the blocks and their order.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from dds.client.links import Link
from dds.client.read.completeness import StoredBlocks
from dds.client.read.dag_export import Skip, Wanted, export_dag
from dds.client.read.handles import ContentHandle
from dds.client.read.paths import find_path, split_path
from dds.client.read.write_behind import WriteBehind, Writer
from dds.client.results import Progress
from dds.content.block import Ref
from dds.content.events import CLOSE, Data, OpenFile
from dds.content.names import default_name
from dds.primitives.cid import CID
from dds.primitives.errors import InputError, NotFoundError
from dds.runtime.tasks import finished
from dds.storage.trees.named_path import suggested_path
from dds.storage.trees.sink import TreeWriter
from dds.storage.trees.stream_output import StreamWriter


@dataclass(frozen=True, slots=True)
class ExportResult:
    content: CID  # the root of the exported DAG
    blocks: int
    car_bytes: int
    seconds: float
    absent: int = 0  # linked blocks that were never stored, and are not in the file


def car_path(link: Link, out: Path | None) -> Path:
    """Where the CAR file of a link goes: `out`, or its own name in that directory or the current one.

    Raises:
        InputError: the link is a path in private content.
    """
    if link.key and link.path:
        raise InputError("private content is exported whole, and stays encrypted", hint="leave out the path")
    if out is not None and not out.is_dir():
        return out
    return (out or Path()) / suggested_path(f"{default_name(link.cid, link.path)}.car")


async def export_car(
    held: ContentHandle,
    out: Path | BinaryIO,
    path: str,
    spelled: bytes,
    progress: Callable[[Progress], None],
    *,
    overwrite: bool,
    stored: StoredBlocks | None = None,
    partial: bool = False,
) -> ExportResult:
    """Export a CAR. A block that `stored` lacks is omitted if its link is optional, or with `partial`; other gaps are errors.

    Raises:
        InputError: the path does not exist, or the output does. Whatever reading and writing raise.
    """
    began, absent = time.monotonic(), set[bytes]()

    async def skip(link: Wanted) -> bool:
        if stored is not None and (partial or link.is_optional) and await stored.lacks(link):
            absent.add(link.cid)
            return True
        return False

    root = await find_path(held.root, split_path(path), held.fetch)
    spelled = b"" if path else spelled
    try:
        if isinstance(out, Path):
            with TreeWriter(out, name=out.name, overwrite=overwrite) as writer:
                blocks, size = await _write(held, root, spelled, skip, writer, progress)
                await finished(asyncio.to_thread(writer.commit))
        else:
            blocks, size = await _write(held, root, spelled, skip, StreamWriter(out), progress)
    except NotFoundError as error:
        if not partial:
            error.hint = "; ".join(
                filter(None, [error.hint, "--partial (in Python, partial=True) exports content that was imported with gaps"])
            )
        raise
    return ExportResult(root.cid, blocks, size, time.monotonic() - began, len(absent))


async def _write(
    held: ContentHandle, root: Ref, spelled: bytes, skip: Skip, writer: Writer, progress: Callable[[Progress], None]
) -> tuple[int, int]:
    """Write the CAR, and return its block count and size."""
    pieces = size = 0
    async with WriteBehind(writer) as behind, contextlib.aclosing(export_dag(root, held.fetch, spelled, skip)) as car:
        await behind.write(OpenFile(b"", 0, root))
        async for piece in car:
            await behind.write(Data(piece))
            pieces += 1
            size += len(piece)
            progress(Progress("fetching", size, root.tsize))
        await behind.write(CLOSE)
    return pieces - 1, size
