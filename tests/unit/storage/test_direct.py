"""Direct I/O gives the same bytes as the page cache, which takes over where a file system refuses."""

from __future__ import annotations

import errno
import gc
import random
from collections.abc import Sequence
from pathlib import Path

import pytest

from dds.primitives.errors import CorruptError
from dds.primitives.hashing import Buffer
from dds.primitives.units import MIB
from dds.storage.disk.direct import ALIGNMENT_BYTES, DIRECT_BYTES_MAX, IDLE_BUFFERS_MAX, borrow, read_uncached, write_uncached
from dds.storage.disk.fileops import FileOps
from dds.storage.fragments.image import IN_PLACE_BYTES_MIN, ImageBuffer
from dds.storage.trees.output_file import BUFFER_BYTES, CACHED_FILE_BYTES_MAX, HOLE_BYTES, OutputFile
from tests.support.storage.store_kit import OWNER, UPLOAD, open_store

DATA = random.Random(1).randbytes(DIRECT_BYTES_MAX + 1)
LARGE = CACHED_FILE_BYTES_MAX + 1


class WithoutDirect(FileOps):
    def set_direct(self, fd: int, is_direct: bool) -> bool:
        return False


class Refusing(FileOps):
    """Takes the flag, and fails each direct transfer."""

    def __init__(self, code: int) -> None:
        self._code, self._is_direct = code, False

    def set_direct(self, fd: int, is_direct: bool) -> bool:
        self._is_direct = is_direct
        return True

    def write(self, fd: int, parts: Sequence[Buffer], at: int) -> None:
        if self._is_direct:
            raise OSError(self._code, "refused")
        super().write(fd, parts, at)

    def read_into(self, fd: int, buffer: memoryview, at: int) -> int:
        raise OSError(self._code, "refused")


@pytest.mark.parametrize("ops", [FileOps(), WithoutDirect(), Refusing(errno.EINVAL)], ids=lambda ops: type(ops).__name__)
def test_files_of_any_size_are_written_and_read_exactly(tmp_path: Path, ops: FileOps) -> None:
    for size in (DIRECT_BYTES_MAX + 1, DIRECT_BYTES_MAX, 300_001, ALIGNMENT_BYTES, ALIGNMENT_BYTES - 1):
        path, data = tmp_path / str(size), DATA[-size:]
        fd = ops.create(path)
        try:
            write_uncached(ops, fd, [data[:77], memoryview(data)[77:]])
            assert path.read_bytes() == data
            is_direct = type(ops) is FileOps and ops.set_direct(fd, True) and size <= DIRECT_BYTES_MAX
            ops.set_direct(fd, False)
            assert read_uncached(ops, fd, size) == (data if is_direct else None)
            assert read_uncached(ops, fd, size + 1) is None  # not what the buffer held before
            assert ops.read(fd, 5, 3) == data[3:8]
        finally:
            ops.close(fd)


def test_a_failing_disk_is_not_taken_for_a_lack_of_direct_io(tmp_path: Path) -> None:
    ops = Refusing(errno.EIO)
    fd = ops.create(tmp_path / "file")
    try:
        with pytest.raises(OSError, match="refused"):
            write_uncached(ops, fd, [DATA[:10_000]])
        with pytest.raises(OSError, match="refused"):
            read_uncached(ops, fd, 10_000)
        with pytest.raises(OSError, match="refused"):
            OutputFile(ops, fd, LARGE).write(DATA * 4)
    finally:
        ops.close(fd)


class Counting(FileOps):
    """Reads as if directly on every file system."""

    direct_reads = 0

    def set_direct(self, fd: int, is_direct: bool) -> bool:
        return True

    def read_into(self, fd: int, buffer: memoryview, at: int) -> int:
        self.direct_reads += 1
        return super().read_into(fd, buffer, at)


@pytest.mark.parametrize("ops", [FileOps(), WithoutDirect()], ids=lambda ops: type(ops).__name__)
def test_fragments_received_in_place_give_the_same_files(tmp_path: Path, ops: FileOps) -> None:
    sizes = (MIB, IN_PLACE_BYTES_MIN, IN_PLACE_BYTES_MIN - 1, MIB - 1)
    with open_store(tmp_path / "copied") as copied, open_store(tmp_path / "in-place", ops=ops) as in_place:
        for at, size in enumerate(sizes):
            buffer = ImageBuffer(size)
            buffer.data[:] = DATA[at : at + size]
            assert in_place.stage(UPLOAD, OWNER, buffer) == copied.stage(UPLOAD, OWNER, DATA[at : at + size])
            assert in_place.files.path(at).read_bytes() == copied.files.path(at).read_bytes()


def test_a_buffer_is_lent_again_only_when_its_last_view_is_gone() -> None:
    gc.collect()
    others = [borrow() for _ in range(IDLE_BUFFERS_MAX)]
    view = borrow()[5:9]
    view[:] = b"mine"
    others.append(borrow())
    others[-1][5:9] = b"else"
    assert view == b"mine"
    del view
    assert borrow()[5:9] == b"mine"


def test_views_of_many_fragments_stay_intact_while_others_are_read(tmp_path: Path) -> None:
    fragments = [DATA[at : at + MIB] for at in range(IDLE_BUFFERS_MAX + 2)]
    with open_store(tmp_path / "store", ops=Counting()) as store:
        halved, *roots = store.stage_many(UPLOAD, OWNER, [DATA[-MIB:], *fragments])
        assert isinstance(store.read_view(halved, MIB // 2), bytes)  # a view would hold twice its size
        views = [store.read_view(root, 3) for root in roots]
    assert all(isinstance(view, memoryview) for view in views)
    assert list(map(bytes, views)) == [fragment[3:] for fragment in fragments]


@pytest.mark.parametrize("ops", [FileOps(), WithoutDirect(), Refusing(errno.EINVAL)], ids=lambda ops: type(ops).__name__)
@pytest.mark.parametrize("seed", range(6))
def test_a_large_download_is_written_exactly_wherever_its_holes_and_pieces_end(tmp_path: Path, ops: FileOps, seed: int) -> None:
    draw = random.Random(seed)
    sizes = [1, ALIGNMENT_BYTES, 3 * HOLE_BYTES + 5, MIB, BUFFER_BYTES, BUFFER_BYTES + 77]
    data = b"".join((bytes, draw.randbytes)[(at + seed) % 2](draw.choice(sizes)) for at in range(7))
    fd, step = ops.create(tmp_path / "file"), draw.choice([100_001, MIB, len(data)])
    try:
        file = OutputFile(ops, fd, LARGE)
        for at in range(0, len(data), step):
            file.write(data[at : at + step])
        file.finish()
    finally:
        ops.close(fd)
    assert (tmp_path / "file").read_bytes() == data


class Recording(FileOps):
    """Writes as if directly on every file system."""

    def __init__(self) -> None:
        self.direct_writes: list[tuple[int, int]] = []
        self._is_direct = False

    def set_direct(self, fd: int, is_direct: bool) -> bool:
        self._is_direct = is_direct
        return True

    def write(self, fd: int, parts: Sequence[Buffer], at: int) -> None:
        self.direct_writes += [(at, sum(map(len, parts)))] * self._is_direct
        super().write(fd, parts, at)


def test_only_long_runs_of_a_large_download_are_written_directly_and_aligned(tmp_path: Path) -> None:
    hole, behind = bytes(HOLE_BYTES), 2 * HOLE_BYTES + ALIGNMENT_BYTES
    for size, wanted in (
        (LARGE - 1, []),
        (LARGE, [(behind, BUFFER_BYTES), (behind + BUFFER_BYTES, 2 * MIB - ALIGNMENT_BYTES)]),
    ):
        ops = Recording()
        fd = ops.create(tmp_path / str(size))
        try:
            file = OutputFile(ops, fd, size)
            for piece in (DATA[: HOLE_BYTES + 1], hole, *[DATA[:MIB]] * 6):
                file.write(piece)
            file.finish()
        finally:
            ops.close(fd)
        assert ops.direct_writes == wanted


def test_only_the_first_large_read_of_a_fragment_is_direct_and_it_is_checked(tmp_path: Path) -> None:
    ops = Counting()
    with open_store(tmp_path / "store", ops=ops) as store:
        sound, flipped, cut = store.stage_many(UPLOAD, OWNER, [DATA[at : at + MIB] for at in range(3)])
        for length, direct_reads in ((1000, 0), (MIB - 7, 1), (MIB - 7, 1)):
            assert (store.read(sound, 7, length), ops.direct_reads) == (DATA[7 : 7 + length], direct_reads)
        _, second, third = (store.files.path(number) for number, _ in sorted(store.files.listing()))
        second.write_bytes(second.read_bytes()[:-4] + b"flip")
        third.write_bytes(third.read_bytes()[:-1])
        for root in (flipped, cut):
            with pytest.raises(CorruptError):
                store.read(root)
        assert ops.direct_reads == 3
