"""An origin's copy of one object's blocks, which it can serve and upload even if the source changes.

    blocks   for each distinct block, in the post-order of its first occurrence: head, then the block's bytes
             head = CID (36 bytes), length u32, position u64 (big-endian)
    index    magic, the tree's totals (root CID, then seven u64: tsize, filesize, files, directories, symbolic links, content
             bytes, blocks), SHA-256 of these, then a row for each block, sorted by CID: CID, offset u64, length u32

The index is written last, atomically, after the blocks are synced: a file without an index is unfinished and is ignored.
Looking a block up is a binary search in the index on disk, so a stored object costs no memory, however large.

node/origin/puts.py decides what is kept, and for how long.
"""

from __future__ import annotations

import os
import struct
import threading
from pathlib import Path
from typing import Final

from dds import platforms
from dds.content.block import Block, Built
from dds.content.builder import Sink
from dds.primitives.cid import CID, cid_text, matches
from dds.primitives.errors import ConfigError, CorruptError, LimitError, StorageError, UnsupportedVersion
from dds.primitives.hashing import sha256
from dds.primitives.units import BLOCK_BYTES_MAX, CID_BYTES, human_bytes
from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.trees.source_types import BuiltTree
from dds.wire.codec import UPGRADE_HINT, newer

BLOCKS_NAME: Final = "blocks"
INDEX_NAME: Final = "index"
_MAGIC: Final = b"DDSBLK1\n"
_VERSION_AT: Final = 6  # offset of the version digit
_HEAD: Final = struct.Struct(f">{CID_BYTES}sIQ")
_TOTALS: Final = struct.Struct(f">8s{CID_BYTES}s7Q")
_HEADER_BYTES: Final = _TOTALS.size + 32
_ROW: Final = struct.Struct(f">{CID_BYTES}sQI")
_BUFFER_BYTES: Final = 1 << 20


class BlockFileWriter:
    """Collects the blocks of one build. The file is usable as a BlockFile only after `seal`.

    Args:
        bytes_max: how large the file may become.
    """

    def __init__(self, directory: Path, bytes_max: int) -> None:
        self._directory, self._bytes_max = directory, bytes_max
        self._rows: dict[bytes, tuple[int, int]] = {}
        self._end = 0
        with disk_errors(f"opening {directory}"):
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            (directory / INDEX_NAME).unlink(missing_ok=True)
            descriptor = platforms.open(directory / BLOCKS_NAME, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        self._file = os.fdopen(descriptor, "wb", _BUFFER_BYTES)

    @property
    def size_bytes(self) -> int:
        return self._end

    def add(self, block: Block, position: int) -> None:
        """Append a block, skipping duplicates. This is the sink of a build.

        Raises:
            LimitError: the file would exceed `bytes_max`.
            DiskFullError, StorageError
        """
        if block.cid in self._rows:
            return
        after = self._end + _HEAD.size + len(block.data)
        if after > self._bytes_max:
            raise LimitError(
                f"this put does not fit: the origin has only {human_bytes(self._bytes_max)} left for local copies",
                hint="raise origin_bytes_max in node.toml, or wait until earlier copies are dropped (dds node status)",
            )
        with disk_errors(f"writing {self._directory}"):
            self._file.write(_HEAD.pack(block.cid, len(block.data), position))
            self._file.write(block.data)
        self._rows[block.cid] = self._end + _HEAD.size, len(block.data)
        self._end = after

    def seal(self, built: BuiltTree) -> BlockFile:
        """Sync the blocks and write the index.

        Raises:
            DiskFullError, StorageError
        """
        root = built.root
        counts = (root.tsize, root.filesize, built.files, built.directories, built.symlinks, built.content_bytes)
        totals = _TOTALS.pack(_MAGIC, root.cid, *counts, len(self._rows))
        rows = b"".join(_ROW.pack(cid, *self._rows[cid]) for cid in sorted(self._rows))
        with disk_errors(f"writing {self._directory}"):
            self._file.flush()
            platforms.sync_file(self._file.fileno())
            self._file.close()
        try:
            write_atomic(self._directory / INDEX_NAME, totals + sha256(totals) + rows)
        except ConfigError as error:
            raise StorageError(error.message) from None
        return BlockFile(self._directory)

    def close(self) -> None:
        with disk_errors(f"closing {self._directory}"):
            self._file.close()


class BlockFile:
    """A sealed file. Safe to use from several threads; after `close` nothing is found."""

    def __init__(self, directory: Path) -> None:
        """Open the file. With many files, use `rest` to close the descriptors until a block is read.

        Raises:
            CorruptError: it was not sealed, or is not such a file.
            StorageError
        """
        self._directory = directory
        self._lock = threading.Lock()
        self._descriptors: tuple[int, int] | None = None
        self._is_resting = False
        with disk_errors(f"opening {directory}"):
            if not (directory / INDEX_NAME).exists():
                raise CorruptError(f"{directory} is incomplete")
            index, blocks = self._descriptors = self._open()
            header = platforms.pread(index, _HEADER_BYTES, 0)
            rows_bytes = os.fstat(index).st_size - _HEADER_BYTES
            self.size_bytes = os.fstat(blocks).st_size + rows_bytes + _HEADER_BYTES
        self._take_totals(header, rows_bytes)

    def _open(self) -> tuple[int, int]:
        index = platforms.open(self._directory / INDEX_NAME, os.O_RDONLY)
        try:
            return index, platforms.open(self._directory / BLOCKS_NAME, os.O_RDONLY)
        except BaseException:
            os.close(index)
            raise

    def _take_totals(self, header: bytes, rows_bytes: int) -> None:
        totals = header[: _TOTALS.size]
        version = header[_VERSION_AT : _VERSION_AT + 1]
        if header[:_VERSION_AT] == _MAGIC[:_VERSION_AT] and version.isdigit() and version > _MAGIC[_VERSION_AT:]:
            self.close()
            message = newer(str(self._directory / INDEX_NAME), int(version), int(_MAGIC[_VERSION_AT:]))
            raise UnsupportedVersion(message, hint=UPGRADE_HINT)
        if totals[: len(_MAGIC)] != _MAGIC or sha256(totals) != header[_TOTALS.size :]:
            self.close()
            raise CorruptError(f"{self._directory / INDEX_NAME} is not a block index")
        _, root, tsize, filesize, files, directories, symlinks, content_bytes, count = _TOTALS.unpack(totals)
        if rows_bytes != count * _ROW.size:
            self.close()
            raise CorruptError(f"{self._directory / INDEX_NAME} does not contain the {count} rows that it declares")
        self.built = BuiltTree(Built(CID(root), tsize, filesize), files, directories, symlinks, content_bytes)
        self.count: int = count  # of blocks

    @property
    def content(self) -> CID:
        return self.built.root.cid

    def read(self, cid: CID) -> bytes | None:
        """Return a block's bytes, unverified, or None if it is not here.

        Raises:
            StorageError
        """
        with disk_errors(f"reading {self._directory}"), self._lock:
            if self._descriptors is None and not self._is_resting:
                return None
            index, blocks = self._descriptors or self._open()
            try:
                found = self._search(index, cid)
                return None if found is None else platforms.pread(blocks, found[1], found[0])
            finally:
                if self._is_resting:
                    os.close(index)
                    os.close(blocks)

    def cids(self) -> list[CID]:
        """List the CIDs of all blocks, sorted.

        Raises:
            StorageError
        """
        with disk_errors(f"reading {self._directory}"):
            rows = (self._directory / INDEX_NAME).read_bytes()[_HEADER_BYTES:]
        return [CID(rows[at : at + CID_BYTES]) for at in range(0, self.count * _ROW.size, _ROW.size)]

    def _search(self, index: int, cid: CID) -> tuple[int, int] | None:
        """Offset and length of a block."""
        low, high = 0, self.count
        while low < high:
            middle = (low + high) // 2
            row = platforms.pread(index, _ROW.size, _HEADER_BYTES + middle * _ROW.size)
            if len(row) != _ROW.size:
                return None
            at, offset, length = _ROW.unpack(row)
            if at == cid:
                return offset, min(length, BLOCK_BYTES_MAX)
            low, high = (middle + 1, high) if at < cid else (low, middle)
        return None

    def replay(self, sink: Sink) -> BuiltTree:
        """Hand the blocks to `sink` as the build did, verified and without duplicates. Blocks until done.

        Raises:
            CorruptError: a block is damaged.
            StorageError, and whatever `sink` raises.
        """
        last = b""
        with disk_errors(f"reading {self._directory}"), (self._directory / BLOCKS_NAME).open("rb", _BUFFER_BYTES) as file:
            while head := file.read(_HEAD.size):
                if len(head) != _HEAD.size:
                    raise CorruptError(f"{self._directory / BLOCKS_NAME} ends in the middle of a block")
                cid, length, position = _HEAD.unpack(head)
                data = file.read(length) if length <= BLOCK_BYTES_MAX else b""
                if not matches(CID(cid), data):
                    raise CorruptError(f"block {cid_text(CID(cid))} in {self._directory} is damaged")
                sink(Block(CID(cid), data), position)
                last = cid
        if last != self.content:  # the root comes last
            raise CorruptError(f"{self._directory / BLOCKS_NAME} does not end with the root of its content")
        return self.built

    def rest(self) -> None:
        """Close the descriptors until the next read."""
        with self._lock:
            if self._descriptors is not None:
                self._close_descriptors()
                self._is_resting = True

    def close(self) -> None:
        with self._lock:
            self._close_descriptors()
            self._is_resting = False

    def _close_descriptors(self) -> None:
        for descriptor in self._descriptors or ():
            os.close(descriptor)
        self._descriptors = None
