"""Predicts the segment ID of a small source before the put begins.

The ledger can then be asked for that segment together with the quote. A wrong guess (the source changes, or blocks are reused)
only costs the round trip that a right one saves.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from dds.client.results import PutOptions
from dds.content.block import Block
from dds.erasure.compression import store_block
from dds.erasure.geometry import class_geometry
from dds.erasure.segment_builder import SegmentBuilder
from dds.primitives.cid import CID
from dds.primitives.errors import LimitError
from dds.primitives.ids import SegmentID
from dds.primitives.units import KIB
from dds.storage.trees.source import build_dag
from dds.storage.trees.source_types import SourceOptions

SMALL_PUT_BYTES_MAX: Final = 256 * KIB  # up to here round trips matter more than bytes


def is_small_file(source: object, bytes_max: int = SMALL_PUT_BYTES_MAX) -> bool:
    try:
        return isinstance(source, Path) and source.is_file() and source.stat().st_size <= bytes_max
    except OSError:  # reading it will report the error
        return False


def preview_segment(source: Path, options: PutOptions) -> SegmentID | None:
    """Return None if the source is not small. Does blocking I/O, and raises what reading the source raises."""
    builder = SegmentBuilder(*class_geometry(options.class_name, options.k, options.m), options.class_name)
    seen: set[CID] = set()

    def add(block: Block, position: int) -> None:
        if position + len(block.data) > SMALL_PUT_BYTES_MAX:
            raise LimitError("the source has grown")
        if block.cid not in seen:
            seen.add(block.cid)
            list(builder.add_stored(store_block(block.cid, block.data)))

    try:
        build_dag(source, SourceOptions.of(options), add)
    except LimitError:
        return None
    return builder.close().record.segment_id
