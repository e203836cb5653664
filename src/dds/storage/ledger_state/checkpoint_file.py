"""A ledger's checkpoint as a file, and the directory in which a host keeps its own.

    magic || for each piece: u32 length, big endian || the piece
    pieces: the genesis; then the parts as hosts serve them: the signed head, the index, parts of entries

Files are written atomically, and an interrupted download can be resumed. ledger/checkpoint.py verifies the data against a root;
the caller decides whose signature to trust.
Source: docs/spec/ledger.md, "Checkpoints".
"""

from __future__ import annotations

import os
import re
import struct
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

from dds import platforms
from dds.ledger.genesis import GENESIS_BYTES_MAX
from dds.primitives.errors import ConfigError, FormatError, IntegrityError
from dds.storage.disk.fileops import FILE_MODE, FileOps, disk_errors
from dds.wire.ledger_api import open_head
from dds.wire.ledger_checkpoint import FIRST_PART, HEAD_PART, PART_BYTES_MAX, PARTS_MAX, CheckpointOffer

MAGIC: Final = b"dds ledger checkpoint\n"
UNFINISHED: Final = ".part"  # suffix of a file that is being written
_NAME: Final = re.compile(r"(\d{1,18})\.checkpoint")
_LENGTH: Final = struct.Struct(">I")


class CheckpointFile:
    """An existing checkpoint file. Thread-safe; it stays readable after it is unlinked."""

    def __init__(self, path: Path) -> None:
        """
        Raises:
            ConfigError: it cannot be read. FormatError: not a checkpoint. IntegrityError: it is truncated.
        """
        self.path = path
        try:
            self._file = path.open("rb")
        except OSError as error:
            raise ConfigError(f"cannot read {path}: {error.strerror}") from None
        try:
            self._places, end = scan(self._file)
            if end != os.fstat(self._file.fileno()).st_size or len(self._places) <= FIRST_PART + 1:
                raise IntegrityError(f"{path} is truncated or damaged", hint="download or copy it again")
        except BaseException:
            self._file.close()
            raise
        self.size = end

    @property
    def parts(self) -> int:
        """The parts that hosts serve: the head, the index, and the entries."""
        return len(self._places) - 1

    def genesis(self) -> bytes:
        return self._piece(0)

    def part(self, number: int) -> bytes:
        return self._piece(number + 1)

    def close(self) -> None:
        self._file.close()

    def _piece(self, number: int) -> bytes:
        at, length = self._places[number] if number < len(self._places) else (0, -1)
        with disk_errors(f"reading {self.path}"):
            raw = platforms.pread(self._file.fileno(), max(0, length), at)
        if len(raw) != length:
            raise IntegrityError(f"{self.path} is truncated", hint="download or copy it again")
        return raw


def is_checkpoint(path: Path) -> bool:
    """Return whether a file starts with the checkpoint magic."""
    try:
        with path.open("rb") as file:
            return file.read(len(MAGIC)) == MAGIC
    except OSError:
        return False


def scan(file: BinaryIO) -> tuple[list[tuple[int, int]], int]:
    """Return (offset, length) of each complete piece, and the end of the last one.

    Raises:
        FormatError: not a checkpoint.
    """
    size = os.fstat(file.fileno()).st_size
    if platforms.pread(file.fileno(), len(MAGIC), 0) != MAGIC:
        raise FormatError(f"{file.name} is not a ledger checkpoint")
    places: list[tuple[int, int]] = []
    at = len(MAGIC)
    while at + _LENGTH.size <= size and len(places) < PARTS_MAX + 3:
        (length,) = _LENGTH.unpack(platforms.pread(file.fileno(), _LENGTH.size, at))
        if length > (PART_BYTES_MAX if places else GENESIS_BYTES_MAX) or at + _LENGTH.size + length > size:
            break
        places.append((at + _LENGTH.size, length))
        at += _LENGTH.size + length
    return places, at


class CheckpointWriter:
    """Writes to a temporary file, and renames it to `path` when it is complete."""

    def __init__(self, path: Path, *, resume: bool = False) -> None:
        """`resume` continues an interrupted write."""
        self.path, self._unfinished = path, path.with_name(path.name + UNFINISHED)
        with disk_errors(f"writing {path}"):
            flags = os.O_RDWR | os.O_CREAT | (0 if resume else os.O_TRUNC)
            self._file = os.fdopen(platforms.open(self._unfinished, flags, FILE_MODE), "r+b")
        self._places: list[tuple[int, int]] = []
        end = 0
        if resume:
            with suppress(FormatError):
                self._places, end = scan(self._file)
        self._cut(end)

    @property
    def pieces(self) -> int:
        """The number of pieces written, including the genesis."""
        return len(self._places)

    def piece(self, number: int) -> bytes:
        at, length = self._places[number]
        return platforms.pread(self._file.fileno(), length, at)

    def forget(self, first: int = 0) -> None:
        """Drop the pieces from `first` on."""
        if first < len(self._places):
            self._cut(self._places[first][0] - _LENGTH.size)
            del self._places[first:]

    def add(self, piece: bytes) -> None:
        with disk_errors(f"writing {self.path}"):
            self._file.write(_LENGTH.pack(len(piece)))
            self._file.write(piece)
            self._file.flush()
        self._places.append((self._end + _LENGTH.size, len(piece)))
        self._end += _LENGTH.size + len(piece)

    def finish(self) -> None:
        """Move the file into place durably."""
        with disk_errors(f"writing {self.path}"):
            os.fsync(self._file.fileno())
            self._file.close()
            self._unfinished.replace(self.path)
            FileOps().sync_directory(self.path.parent)

    def close(self, *, keep: bool = False) -> None:
        """Without `finish`, the partial file is removed unless it is to be resumed."""
        if not self._file.closed:
            self._file.close()
            if not keep:
                self._unfinished.unlink(missing_ok=True)

    def _cut(self, end: int) -> None:
        with disk_errors(f"writing {self.path}"):
            self._file.truncate(end)
            self._file.seek(end)
            if not end:
                self._file.write(MAGIC)
                self._file.flush()
        self._end = end or len(MAGIC)


@contextmanager
def written(path: Path) -> Iterator[CheckpointWriter]:
    """Write a checkpoint file atomically."""
    writer = CheckpointWriter(path)
    try:
        yield writer
        writer.finish()
    finally:
        writer.close()


class CheckpointDirectory:
    """A host's own checkpoints, each named HEIGHT.checkpoint."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def heights(self) -> list[int]:
        """List the heights in ascending order."""
        names = os.listdir(self.directory) if self.directory.is_dir() else ()
        return sorted(int(found[1]) for name in names if (found := _NAME.fullmatch(name)))

    def path(self, height: int) -> Path:
        return self.directory / f"{height}.checkpoint"

    def open(self, height: int) -> CheckpointFile | None:
        """Return None if the checkpoint is missing or incomplete."""
        try:
            return CheckpointFile(self.path(height))
        except ConfigError, FormatError:
            return None

    def part(self, height: int, number: int) -> bytes | None:
        """Return a part as hosts serve it, or None."""
        file = self.open(height)
        if file is None:
            return None
        try:
            return file.part(number) if 0 <= number < file.parts else None
        finally:
            file.close()

    def offers(self, network: str) -> list[CheckpointOffer]:
        """Return the available checkpoints, oldest first."""
        found = []
        for height in self.heights():
            file = self.open(height)
            if file is not None:
                head, _ = open_head(file.part(HEAD_PART), network)
                if head.height == height:  # otherwise it is named after an earlier block, and its parts cannot be fetched
                    found.append(CheckpointOffer(height, head.time_ms, file.parts, file.size))
                file.close()
        return found

    def remove(self, heights: Iterable[int]) -> None:
        with disk_errors(f"removing old checkpoints in {self.directory}"):
            for height in heights:
                self.path(height).unlink(missing_ok=True)

    def clear_unfinished(self) -> None:
        """Remove the partial files of killed processes."""
        with disk_errors(f"removing old checkpoints in {self.directory}"):
            for path in self.directory.glob("*.checkpoint" + UNFINISHED) if self.directory.is_dir() else ():
                path.unlink(missing_ok=True)
