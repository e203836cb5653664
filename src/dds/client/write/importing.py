"""Turns the DAGs of a CAR file into sources for puts.

The whole file is read, and every root's DAG checked for completeness, before the first is stored. storage/trees/car_file.py
parses the CAR; put.py stores these blocks like any others.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from dds.client.results import Progress, PutOptions, PutResult
from dds.client.write.put_source import KeptSource
from dds.client.write.resume_key import dag_key
from dds.client.write.stoppable_input import StoppableInput
from dds.erasure.geometry import class_geometry
from dds.placement.content_type import UNKNOWN
from dds.placement.policy import Facts
from dds.primitives.cid import cid_text
from dds.primitives.errors import UnavailableError
from dds.primitives.foreign_cid import cid_in_text, kept_cid, split_cid
from dds.protocol.quote import packed_bytes_max
from dds.storage.trees.car_file import CarDag, CarFile

CarSources = Path | BinaryIO | Sequence[Path | BinaryIO]


@dataclass(frozen=True, slots=True)
class ImportedRoot:
    """`root`: the CID as the file spells it. `source`: the index of the first file that names it."""

    root: bytes
    result: PutResult
    source: int = 0
    blocks: int = 0  # distinct blocks in its DAG

    @property
    def root_text(self) -> str:
        return cid_in_text(self.root)

    @property
    def content(self) -> str:
        """The ContentID to display: the IPFS one, even if DDS stores the block under another codec."""
        kept = self.result.content
        return cid_text(kept) if split_cid(self.root).codec == split_cid(kept).codec else self.root_text


@asynccontextmanager
async def read_car(
    source: CarSources, spool_dir: Path, progress: Callable[[Progress], None], *, partial: bool = False
) -> AsyncIterator[list[CarDag]]:
    """Yield the DAGs below the roots of one or more CAR files, in order. A DAG may be split across the files.

    Raises:
        InputError, FormatError, LimitError, StorageError: see CarFile.
    """
    stopped = False
    sources = list(source) if isinstance(source, Sequence) else [source]
    sizes = [each.stat().st_size if isinstance(each, Path) and each.is_file() else 0 for each in sources]
    total_bytes = sum(sizes) if all(sizes) else None

    def report(read_bytes: int) -> None:
        if stopped:
            raise UnavailableError("the import was stopped")
        progress(Progress("reading", read_bytes, total_bytes))

    def read() -> tuple[CarFile, list[CarDag]]:
        inputs = [each if isinstance(each, Path) else StoppableInput(each, lambda: stopped) for each in sources]
        car = CarFile(inputs, spool_dir, report)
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


def notes_of(dag: CarDag, *, is_last: bool) -> list[str]:
    """Describe what an import does not store. Blocks outside every DAG are reported once, with the last root."""
    counts = (
        (dag.missing, "the content is partial; missing blocks"),
        (dag.external, "linked blobs or earlier commits that the repository's CAR file does not include"),
        (dag.car.unreached if is_last else 0, "blocks that were skipped because no root leads to them"),
    )
    return [f"{what}: {count:,}" for count, what in counts if count]


def facts_of_dag(dag: CarDag) -> Facts:
    """Return the facts for the class policy. The CAR file's name says nothing about its contents."""
    kind = "directory" if dag.kind == "directory" else "file"
    return Facts(dag.name, kind, UNKNOWN, dag.sums.content_bytes)


def kept_source(dag: CarDag, options: PutOptions, publisher: bytes) -> KeptSource:
    """Wrap the DAG as a put's source. The same DAG and options resume an interrupted put, even from another file."""
    packed = packed_bytes_max(class_geometry(options.class_name, options.k, options.m), dag.unique_bytes, dag.blocks)
    return KeptSource(dag, dag.name, dag_key(publisher, dag.content, options), packed, dag.missing > 0)
