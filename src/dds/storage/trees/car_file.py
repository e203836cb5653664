"""An index of the CAR files of one import: where each block is, and the DAG below each root.

The files form one pool of blocks, so a DAG may be split across them. Each is read once and every block is verified. Later a
block is read on demand and verified again, because its file may have changed. The blocks of a stream or a compressed file are
copied to a temporary file. Memory: about 400 bytes for each block. Storing is client/write's job.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import IO, BinaryIO, Final

from dds import platforms
from dds.content.block import Built
from dds.content.builder import Sink
from dds.content.car import CarReader
from dds.content.foreign_dag import ForeignDag, Sums, kind_of
from dds.primitives.cid import CID, matches
from dds.primitives.errors import FormatError, InputError, IntegrityError, LimitError, SourceChangedError
from dds.primitives.foreign_cid import cid_in_text, inline_block, kept_cid, why_unkept
from dds.primitives.units import MIB
from dds.storage.disk.fileops import disk_errors
from dds.storage.trees.decompress import Decompressed
from dds.storage.trees.source import Readable
from dds.storage.trees.source_types import BuiltTree

READ_BYTES: Final = 4 * MIB
MISSING_SHOWN_MAX: Final = 5
OPEN_FILES_MAX: Final = 16
AGAIN_HINT: Final = "copy or download the file again"
PLACEHOLDER_ROOT: Final = b"\x01\x55\x00\x00"  # bafkqaaa, which splitters write into parts that have no root


@dataclass(frozen=True, slots=True)
class ImportedTree(BuiltTree):
    """`root_kind` also covers roots that are not files or directories, such as "dag-cbor"."""

    root_kind: str = ""

    @property
    def kind(self) -> str:
        return self.root_kind


class CarFile:
    """Use as a context manager. `roots` lists each root once, as the files spell it. `name` names the files in messages."""

    def __init__(
        self,
        source: Path | Readable | Sequence[Path | Readable],
        spool_dir: Path,
        progress: Callable[[int], None] = lambda read: None,
    ) -> None:
        """Reads every file; run it in a thread. `progress` receives the number of bytes read.

        Raises:
            InputError: a file cannot be read, or none names a root. IntegrityError, LimitError: see CarReader.
            DiskFullError, StorageError: `spool_dir` has no room for a copy.
        """
        sources = list(source) if isinstance(source, Sequence) else [source]
        self._places: dict[CID, tuple[Path | None, int, int]] = {}  # file (None: the copy), offset, length
        self._strange: dict[bytes, str] = {}  # blocks that are present but cannot be stored, and why
        self._origins: dict[bytes, int] = {}  # by root: the first source that names it
        self._reached: set[CID] = set()
        self._files: dict[Path, BinaryIO] = {}  # most recently used last
        self._copy: IO[bytes] | None = None
        self._spool_dir, self._progress, self._read_bytes = spool_dir, progress, 0
        self._names = [each.name if isinstance(each, Path) else "-" for each in sources]
        self.name = self._names[0] if len(sources) == 1 else f"this set of {len(sources):,} CAR files"
        try:
            for number, each in enumerate(sources):
                self._scan(number, each)
            self._origins.pop(PLACEHOLDER_ROOT, None)
            self.roots = tuple(self._origins)
            if not self.roots:
                raise InputError(
                    f"{self.name} names no root for its {len(self._places):,} blocks",
                    hint="if the DAG is split, import all its CAR files in one command; 'ipfs dag export' writes a root",
                )
        except BaseException:
            self.close()
            raise

    def _scan(self, number: int, source: Path | Readable) -> None:
        name = self._names[number]
        try:
            self._take(number, source)
        except (IntegrityError, LimitError) as error:
            raise type(error)(f"{name}: {error.message}", hint=error.hint or AGAIN_HINT) from None
        except FormatError as error:
            hint = "dds put stores files as they are" if "not a CAR file" in error.message else AGAIN_HINT
            raise InputError(f"{name}: {error.message}", hint=hint) from None

    def _take(self, number: int, source: Path | Readable) -> None:
        file = self._file(source) if isinstance(source, Path) else source
        if isinstance(source, Path) and source.is_file():
            self._file(source).seek(0)  # it may be named twice

        def read(size: int) -> bytes:
            with disk_errors(f"reading {self._names[number]}"):
                return file.read(size)

        reader, plain = CarReader(), Decompressed(read)
        path = source if isinstance(source, Path) and source.is_file() and not plain.is_compressed else None
        while data := plain.read(READ_BYTES):
            for cid, block in reader.feed(data):
                kept = kept_cid(cid)
                if kept is None:
                    if inline_block(CID(cid)) is None:
                        self._strange[cid] = why_unkept(cid)
                elif kept not in self._places:
                    offset = self._spool(block) if path is None else reader.position - len(block)
                    self._places[kept] = path, offset, len(block)
            self._progress(self._read_bytes + plain.read_bytes)
        reader.finish()
        self._read_bytes += plain.read_bytes
        for root in reader.roots or ():
            self._origins.setdefault(root, number)

    def _spool(self, block: bytes) -> int:
        """Append a block to the copy, and return its offset."""
        with disk_errors(f"copying a CAR file to {self._spool_dir}"):
            if self._copy is None:
                self._spool_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
                self._copy = tempfile.TemporaryFile(dir=self._spool_dir)  # noqa: SIM115 - `close` closes it
            offset = self._copy.tell()
            self._copy.write(block)
            self._copy.flush()
        return offset

    def _file(self, path: Path) -> BinaryIO:
        file = self._files[path] = self._files.pop(path) if path in self._files else _open(path)
        if len(self._files) > OPEN_FILES_MAX:
            self._files.pop(next(iter(self._files))).close()
        return file

    @property
    def unreached(self) -> int:
        """How many blocks belong to none of the DAGs returned by `dag`."""
        return len(self._places) - len(self._reached)

    def length(self, cid: CID) -> int | None:
        """Return a block's length in bytes, or None if the files lack it."""
        place = self._places.get(cid)
        return None if place is None else place[2]

    def read(self, cid: CID) -> bytes | None:
        """Return a block, or None if the files lack it.

        Raises:
            SourceChangedError: the block has changed since it was indexed.
        """
        place = self._places.get(cid)
        if place is None:
            return None
        path, offset, length = place
        file, name = (self._copy, self.name) if path is None else (self._file(path), path.name)
        assert file is not None
        with disk_errors(f"reading {name}"):
            block = platforms.pread(file.fileno(), length, offset)
        if not matches(cid, block):
            raise SourceChangedError(f"{name} changed while it was read")
        return block

    def dag(self, root: bytes, *, partial: bool = False) -> CarDag:
        """Return the DAG below a root. It must be complete, unless `partial` is set.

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
        self._reached |= walk.cids()
        source, kind = self._origins.get(root, 0), kind_of(kept, block)
        return CarDag(
            self, root, kept, kind, sums, walk.blocks, walk.unique_bytes, walk.missing_count, len(walk.external), source
        )

    def name_of(self, source: int) -> str:
        """Name the content of one source after its file, without the CAR's suffixes."""
        name = self._names[source]
        return name.removesuffix(".gz").removesuffix(".zst").removesuffix(".car") or name

    def _incomplete(self, root: bytes, walk: ForeignDag) -> InputError:
        names = [cid_in_text(each) for each in walk.missing]
        shown = [
            f"{name} ({self._strange[cid]})" if cid in self._strange else name
            for name, cid in zip(names, walk.missing[:MISSING_SHOWN_MAX], strict=False)
        ]
        more = f" and {walk.missing_count - len(shown):,} more" if walk.missing_count > len(shown) else ""
        return InputError(
            f"{self.name} lacks blocks below {cid_in_text(root)}: {', '.join(shown)}{more}",
            hint="add the content again with --hash sha2-256, and export that"
            if self._strange.keys() & set(walk.missing)
            else "if the DAG is split, import all its CAR files in one command; "
            "--partial (in Python, partial=True) stores only the blocks present",
            missing=names,
            missing_count=walk.missing_count,
        )

    def __enter__(self) -> CarFile:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        for each in (*self._files.values(), self._copy):
            if each is not None:
                each.close()


def _open(path: Path) -> BinaryIO:
    try:
        return path.open("rb", buffering=0)
    except OSError as error:
        raise InputError(f"cannot read {path}: {error.strerror}") from None


@dataclass(frozen=True, slots=True)
class CarDag:
    """One root's DAG. `blocks` and `unique_bytes` count distinct blocks."""

    car: CarFile
    root: bytes
    content: CID
    kind: str
    sums: Sums
    blocks: int
    unique_bytes: int
    missing: int = 0  # linked blocks that should be there and are not
    external: int = 0  # linked blocks that are absent and need not be there (content/dag_links.py)
    source: int = 0  # which of the files names the root

    @property
    def name(self) -> str:
        return self.car.name_of(self.source)

    def cids(self) -> set[CID]:
        """The CIDs of its distinct blocks."""
        walk = ForeignDag(self.car)
        walk.run(self.root)
        return walk.cids()

    def replay(self, sink: Sink) -> ImportedTree:
        """Hand every block with its position to `sink`, children first.

        Raises:
            SourceChangedError: the file has changed. Whatever `sink` raises.
        """
        sums = ForeignDag(self.car).run(self.root, sink)
        built = Built(self.content, sums.tsize, sums.content_bytes)
        return ImportedTree(built, sums.files, sums.directories, sums.symlinks, sums.content_bytes, root_kind=self.kind)
