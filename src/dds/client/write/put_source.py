"""The sources that a put can read its blocks from, and their names."""

from __future__ import annotations

import io
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final, Protocol

from dds.client.results import Payment, PutOptions
from dds.client.write.dedup import OFF
from dds.client.write.preview import is_small_file
from dds.client.write.resume_key import path_key
from dds.client.write.stoppable_input import StoppableInput
from dds.client.write.stored_segments import Stored
from dds.content.block import Block
from dds.content.builder import Sink
from dds.placement.selection import Bend
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import SegmentID
from dds.primitives.text import valid_name
from dds.primitives.units import MIB
from dds.protocol.references import Reference, Role, reference_of, stated
from dds.storage.trees.file_cache import CACHE_NAME, FileCache, Unread
from dds.storage.trees.source import build_dag, build_stream
from dds.storage.trees.source_types import BuiltTree, SourceOptions
from dds.wire.rooms import Room

STREAM_COPY_BYTES_MAX: Final = 16 * MIB  # a stream up to this size is kept in memory, so that it can be reread


class Blocks(Protocol):
    """A DAG that was built before, by us (storage/node_state/block_file.py) or by others (storage/trees/car_file.py)."""

    def replay(self, sink: Sink) -> BuiltTree:
        """Pass every block and its position to `sink`, children first."""


@dataclass(frozen=True, slots=True)
class KeptSource:
    """An object that is already split into blocks. `key` identifies the put, so that it can be resumed; empty if it cannot."""

    blocks: Blocks
    name: str
    key: bytes
    packed_bytes: int | None = None  # the maximum size in segments, for the quote
    is_partial: bool = False  # some linked blocks are missing
    room: Room | None = None  # if set, the blocks are its filler and are not stored
    references: tuple[Reference, ...] = ()  # if it has them already, as a post or an anchor does


@dataclass(frozen=True, slots=True)
class KeptPack:
    """Several small prebuilt objects that share segments. `key` identifies the pack."""

    blocks: Sequence[Blocks]
    key: bytes


@dataclass(frozen=True, slots=True)
class Packed:
    """The segments that hold a pack's blocks."""

    segments: frozenset[SegmentID] = frozenset()  # just confirmed healthy enough
    paid: frozenset[SegmentID] = frozenset()  # those that were just stored and paid for
    until_ms: int | None = None  # Unix time until which those are paid; None on an unpaid network
    payment: Payment | None = None  # of each of its objects: the terms, and no charges
    encoded_bytes: int = 0
    sent_bytes: int = 0
    notes: tuple[str, ...] = ()
    relied: Mapping[SegmentID, tuple[int, Stored]] = field(default_factory=dict)  # as in `StoredSegments`
    twins: frozenset[SegmentID] = frozenset()  # those that would have been new, but existed already
    bends: tuple[Bend, ...] = ()  # the spread rules that were relaxed


Source = Path | BinaryIO | KeptSource


@dataclass(slots=True)
class SourceReader:
    """Passes a source's blocks to a sink, in the calling thread."""

    source: Source | KeptPack
    options: SourceOptions
    is_stopped: Callable[[], bool]
    is_repeatable: bool = True  # known after the first reading
    cache: FileCache | None = None

    def read(self, sink: Sink) -> BuiltTree:
        """Read the source and return its tree. For a pack, that is the tree of its last object."""
        match self.source:
            case KeptSource(blocks):
                return blocks.replay(sink)
            case KeptPack(contents):
                start = 0
                for each in contents:
                    built = each.replay(partial(_shifted, sink, start))
                    start += built.root.tsize
                return built
            case Path():
                return build_dag(self.source, self.options, sink, self.cache)
        stream = StoppableInput(self.source, self.is_stopped, STREAM_COPY_BYTES_MAX)
        built = build_stream(stream, self.options, sink)
        self.source, self.is_repeatable = io.BytesIO(stream.copy or b""), stream.copy is not None
        return built


def _shifted(sink: Sink, start: int, block: Block, position: int) -> None:
    sink(block, start + position)


def file_cache(spool_dir: Path, source: object, options: PutOptions, unread: Unread | None = None) -> FileCache:
    """The cache for one reading. One small file is read faster than it is looked up."""
    path = spool_dir.with_name(CACHE_NAME) if isinstance(source, Path) and not is_small_file(source) else None
    reread = options.reread or options.dedup == OFF
    return FileCache(path, reread=reread, unread=unread, backup_ms=options.backup_ms, trust_times=options.trust_times)


def listed_name(source: Source) -> str:
    """Return the object's name in the catalog."""
    if isinstance(source, Path):
        return valid_name(os.path.basename(os.path.abspath(source)))  # also for "." and ".."
    return valid_name(source.name) if isinstance(source, KeptSource) else "-"


def stated_references(source: Source, options: PutOptions) -> tuple[Reference, ...]:
    """Return the references that a put adds."""
    if isinstance(source, KeptSource) and source.references:
        return source.references
    name = options.version_name or options.name or listed_name(source)
    if options.role is None and "/" in name:  # no file has such a name: it is a stored name that implies its role
        return (reference_of(name),)
    return (stated(options.role or Role.PUT, name, options.owner),)


def resume_key(source: Source | KeptPack, options: PutOptions, publisher: bytes) -> bytes:
    """Identify a put, so that a rerun after a crash finds its staged fragments. A stream cannot be resumed."""
    if isinstance(source, KeptSource | KeptPack):
        return source.key or os.urandom(32)
    if not isinstance(source, Path):
        return tagged_hash(b"dds/put-source/v1", os.urandom(32))
    return path_key(publisher, source.resolve(), options)
