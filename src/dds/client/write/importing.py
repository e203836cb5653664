"""The DAGs of a CAR file as sources of puts: what a put needs to know of each before it begins.

Decides that a file is read to its end, and every root's DAG found whole, before the first is stored. How a CAR is read is
storage/car_file.py's; storing is put.py's, which cannot tell these blocks from those that it makes itself.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import BinaryIO

from dds.client.results import Progress, PutOptions, PutResult
from dds.client.write.put import KeptSource
from dds.client.write.stoppable_input import StoppableInput
from dds.erasure.geometry import class_geometry
from dds.placement.content_type import UNKNOWN
from dds.placement.policy import Facts
from dds.primitives.cid import cid_text
from dds.primitives.errors import UnavailableError
from dds.primitives.foreign_cid import cid_in_text, kept_cid, split_cid
from dds.primitives.hashing import tagged_hash
from dds.protocol.quote import packed_bytes_max
from dds.storage.car_file import CarDag, CarFile


@dataclass(frozen=True, slots=True)
class ImportedRoot:
    """`root`: the CID as the file has it."""

    root: bytes
    result: PutResult

    @property
    def root_text(self) -> str:
        return cid_in_text(self.root)

    @property
    def content(self) -> str:
        """The ContentID for people: that of IPFS, also where DDS keeps the block under another codec."""
        kept = self.result.content
        return cid_text(kept) if split_cid(self.root).codec == split_cid(kept).codec else self.root_text


@asynccontextmanager
async def read_car(
    source: Path | BinaryIO, spool_dir: Path, progress: Callable[[Progress], None], *, partial: bool = False
) -> AsyncIterator[list[CarDag]]:
    """The DAGs below the roots of a CAR file, in their order.

    Raises:
        InputError, FormatError, LimitError, StorageError: see CarFile.
    """
    stopped = False
    total_bytes = source.stat().st_size or None if isinstance(source, Path) and source.is_file() else None

    def report(read_bytes: int) -> None:
        if stopped:
            raise UnavailableError("the import was stopped")
        progress(Progress("reading", read_bytes, total_bytes))

    def read() -> tuple[CarFile, list[CarDag]]:
        stream = source if isinstance(source, Path) else StoppableInput(source, lambda: stopped)
        car = CarFile(stream, spool_dir, report)
        try:
            return car, [car.dag(root, partial=partial) for root in {kept_cid(root): root for root in car.roots}.values()]
        except BaseException:
            car.close()
            raise

    try:
        car, dags = await asyncio.to_thread(read)
        with car:
            yield dags
    finally:
        stopped = True


def facts_of_dag(dag: CarDag) -> Facts:
    """For the class policy: the file's name says nothing of what is in it."""
    kind = "directory" if dag.kind == "directory" else "file"
    return Facts(dag.name, kind, UNKNOWN, dag.sums.content_bytes)


def kept_source(dag: CarDag, options: PutOptions, publisher: bytes) -> KeptSource:
    """As a put takes it. The same DAG with the same options goes on where a put of it stopped, whichever file it comes from."""
    described = repr(replace(options, archive_after_days=None)).encode()
    packed = packed_bytes_max(class_geometry(options.class_name, options.k, options.m), dag.unique_bytes, dag.blocks)
    return KeptSource(dag, dag.name, tagged_hash(b"dds/put-dag/v1", publisher, dag.content, described), packed, dag.missing > 0)
