"""The events that a DAG reader emits, in order.

`OpenDirectory` and `OpenFile` are followed by their contents and then `Close`. Names are the entry's bytes, empty at the root,
and have passed names.check_name. A file's `Data` events add up to exactly its `size`, or to the requested range.
"""

from __future__ import annotations

from dataclasses import dataclass

from dds.content.block import Ref
from dds.content.unixfs import NO_METADATA, Metadata


@dataclass(frozen=True, slots=True)
class OpenDirectory:
    """`below_bytes` is the size of all blocks below, including repeats, according to the links."""

    name: bytes
    ref: Ref
    below_bytes: int = 0
    metadata: Metadata = NO_METADATA


@dataclass(frozen=True, slots=True)
class OpenFile:
    """`size` is the whole file's, in bytes, even when only a range of it follows. The host sets `is_in_place`."""

    name: bytes
    size: int
    ref: Ref
    metadata: Metadata = NO_METADATA
    is_in_place: bool = False  # the destination's file is to be corrected, because a second copy would not fit


@dataclass(frozen=True, slots=True)
class Data:
    data: bytes


@dataclass(frozen=True, slots=True)
class Symlink:
    name: bytes
    target: bytes
    metadata: Metadata = NO_METADATA


@dataclass(frozen=True, slots=True)
class TreeEntry:
    """One entry of a directory that is being listed, not descended into."""

    name: bytes
    ref: Ref


@dataclass(frozen=True, slots=True)
class Unreadable:
    """A directory entry that is not a file, directory or symbolic link; `what` describes it."""

    name: bytes
    ref: Ref
    what: str


@dataclass(frozen=True, slots=True)
class KeptFile:
    """A whole file that the host has verified on disk: in an earlier run's output if `is_staged`, else in the destination."""

    name: bytes
    size: int
    is_staged: bool
    metadata: Metadata = NO_METADATA  # what is stored; it may be omitted if the destination's file has it


@dataclass(frozen=True, slots=True)
class Missing:
    """The host gave up a block of the entry at `path`. If it `is_part` of the open file, its `Data` events are incomplete."""

    path: tuple[bytes, ...]
    why: str
    is_part: bool


@dataclass(frozen=True, slots=True)
class Close:
    """The innermost open file or directory is complete."""


Event = OpenDirectory | OpenFile | Data | Symlink | TreeEntry | Unreadable | KeptFile | Missing | Close
CLOSE = Close()
