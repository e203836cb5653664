"""A CAR on this machine's disk, whose DAGs are to be stored: where in it each block lies, and the DAG below each root.

The file is read once, every block checked, to learn where blocks are; then a block is read where it is needed, and checked
again by its CID, for the file may change meanwhile. What comes as a stream is copied into a file of ours first. Memory: some
300 bytes for each block, nothing for its bytes. Does not decide how blocks are stored (client/write).
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Final, cast

from dds.content.block import Built
from dds.content.builder import Sink
from dds.content.car import CarReader
from dds.content.foreign_dag import ForeignDag, Sums, kind_of
from dds.primitives.cid import CID, matches
from dds.primitives.errors import FormatError, InputError, IntegrityError, LimitError, SourceChangedError
from dds.primitives.foreign_cid import cid_in_text, inline_block, kept_cid, why_unkept
from dds.primitives.units import MIB
from dds.storage.fileops import disk_errors
from dds.storage.source import BuiltTree, Readable

READ_BYTES: Final = 4 * MIB
MISSING_SHOWN_MAX: Final = 5
AGAIN_HINT: Final = "copy or download the file again"


@dataclass(frozen=True, slots=True)
class ImportedTree(BuiltTree):
    """`root_kind`: also of a root that is no file or directory, such as "dag-cbor"."""

    root_kind: str = ""

    @property
    def kind(self) -> str:
        return self.root_kind


class CarFile:
    """Use as a context. `roots`: as the file spells them, each once."""

    def __init__(self, source: Path | Readable, spool_dir: Path, progress: Callable[[int], None] = lambda read: None) -> None:
        """Read all of it; run it in a thread. `progress` is told how many bytes were read.

        Raises:
            InputError: it cannot be opened, or names no root. FormatError, IntegrityError, LimitError: see CarReader.
            DiskFullError, StorageError: a stream has no room in `spool_dir`.
        """
        self._places: dict[CID, tuple[int, int]] = {}  # offset and length
        self._strange: dict[bytes, str] = {}  # blocks that are there and cannot be kept, and why
        self._copy: BinaryIO | None = None
        self._opened: BinaryIO | None = None
        self.name = source.name if isinstance(source, Path) else "-"
        try:
            if isinstance(source, Path):
                self._opened = _open(source)
            if self._opened is None or not self._opened.seekable():
                with disk_errors(f"making a file in {spool_dir}"):
                    spool_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
                    self._copy = tempfile.TemporaryFile(dir=spool_dir)  # noqa: SIM115 - `close` closes it
            self._scan(self._opened or cast("Readable", source), progress)
        except BaseException:
            self.close()
            raise

    def _scan(self, file: Readable, progress: Callable[[int], None]) -> None:
        try:
            self._take(file, progress)
        except (IntegrityError, LimitError) as error:
            raise type(error)(f"{self.name}: {error.message}", hint=error.hint or AGAIN_HINT) from None
        except FormatError as error:
            hint = "dds put stores files as they are" if "not a CAR file" in error.message else AGAIN_HINT
            raise InputError(f"{self.name}: {error.message}", hint=hint) from None

    def _take(self, file: Readable, progress: Callable[[int], None]) -> None:
        reader, read = CarReader(), 0
        while data := self._next(file):
            read += len(data)
            for cid, block in reader.feed(data):
                kept = kept_cid(cid)
                if kept is not None:
                    self._places.setdefault(kept, (reader.position - len(block), len(block)))
                elif inline_block(CID(cid)) is None:
                    self._strange[cid] = why_unkept(cid)
            progress(read)
        reader.finish()
        assert reader.roots is not None
        self.roots = tuple(dict.fromkeys(reader.roots))
        if not self.roots:
            raise InputError(
                f"{self.name} names no root: which of its {len(self._places):,} blocks a content begins with is not known",
                hint="make it with 'ipfs dag export', which names one",
            )

    def _next(self, file: Readable) -> bytes:
        with disk_errors(f"reading {self.name}"):
            data = file.read(READ_BYTES)
        if self._copy is not None:
            with disk_errors("copying a CAR file that comes as a stream"):
                self._copy.write(data)
                if not data:
                    self._copy.flush()
        return data

    def length(self, cid: CID) -> int | None:
        """Of a block, in bytes; None where the file has none of that name."""
        place = self._places.get(cid)
        return None if place is None else place[1]

    def read(self, cid: CID) -> bytes | None:
        """A block; None where the file has none of that name.

        Raises:
            SourceChangedError: it had it before.
        """
        place = self._places.get(cid)
        if place is None:
            return None
        file = self._copy or self._opened
        assert file is not None
        with disk_errors(f"reading {self.name}"):
            block = os.pread(file.fileno(), place[1], place[0])
        if not matches(cid, block):
            raise SourceChangedError(f"{self.name} changed while it was read")
        return block

    def dag(self, root: bytes, *, partial: bool = False) -> CarDag:
        """What lies below a root; all of it must be there, with `partial` only the root.

        Raises:
            InputError: blocks are missing, or cannot be kept; the first of them are named.
            FormatError: a block is not what its codec says.
        """
        kept = kept_cid(root)
        if kept is None:
            raise InputError(f"the root {cid_in_text(root)} of {self.name} is {why_unkept(root)}")
        walk = ForeignDag(self)
        try:
            sums = walk.run(root)
        except FormatError as error:
            raise FormatError(f"{self.name}, below {cid_in_text(root)}: {error.message}", hint=error.hint) from None
        block = self.read(kept)
        if block is None or (walk.missing_count and not partial):
            raise self._incomplete(root, walk)
        return CarDag(self, root, kept, kind_of(kept, block), sums, walk.blocks, walk.unique_bytes, walk.missing_count)

    def _incomplete(self, root: bytes, walk: ForeignDag) -> InputError:
        names = [cid_in_text(each) for each in walk.missing]
        shown = [
            f"{name} ({self._strange[cid]})" if cid in self._strange else name
            for name, cid in zip(names, walk.missing[:MISSING_SHOWN_MAX], strict=False)
        ]
        more = f" and {walk.missing_count - len(shown):,} more" if walk.missing_count > len(shown) else ""
        return InputError(
            f"{self.name} has not all blocks below {cid_in_text(root)}: {', '.join(shown)}{more}",
            hint="add the content again with --hash sha2-256, and export that"
            if self._strange.keys() & set(walk.missing)
            else "export it again where all of it is: ipfs dag export; --partial stores what is there",
            missing=names,
            missing_count=walk.missing_count,
        )

    def __enter__(self) -> CarFile:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        for each in (self._opened, self._copy):
            if each is not None:
                each.close()


def _open(path: Path) -> BinaryIO:
    try:
        return path.open("rb", buffering=0)
    except OSError as error:
        raise InputError(f"cannot read {path}: {error.strerror}") from None


@dataclass(frozen=True, slots=True)
class CarDag:
    """One root's DAG. `blocks`, `unique_bytes`: of distinct blocks. `missing`: links that lead to none."""

    car: CarFile
    root: bytes
    content: CID
    kind: str
    sums: Sums
    blocks: int
    unique_bytes: int
    missing: int = 0

    @property
    def name(self) -> str:
        """As a list of contents has it: what is stored is not the CAR file."""
        return self.car.name.removesuffix(".car") or self.car.name

    def cids(self) -> set[CID]:
        """Of its distinct blocks."""
        walk = ForeignDag(self.car)
        walk.run(self.root)
        return walk.cids()

    def replay(self, sink: Sink) -> ImportedTree:
        """Hand every block with its position to `sink`, children first.

        Raises:
            SourceChangedError: the file is not what it was. Whatever `sink` raises.
        """
        sums = ForeignDag(self.car).run(self.root, sink)
        built = Built(self.content, sums.tsize, sums.content_bytes)
        return ImportedTree(built, sums.files, sums.directories, sums.symlinks, sums.content_bytes, root_kind=self.kind)
