"""A segment's spool: what is read back is what was appended, until it is closed."""

from __future__ import annotations

import os
import random
import shutil
import time
from pathlib import Path

import pytest

from dds.client.write.spool import STRAY_S, Spool
from dds.content.block import Block
from dds.content.chunking import CHUNKERS, FIXED
from dds.erasure.compression import store_block
from dds.erasure.segment_builder import SegmentBuilder
from dds.erasure.stripes import EncodedStripe, encode_stripe
from dds.primitives.errors import SourceChangedError, StorageError
from dds.primitives.units import KIB, MIB
from dds.storage.trees.large_file import OPEN_FILES_MAX
from dds.storage.trees.source import build_dag, compute_cid
from dds.storage.trees.source_types import SourceOptions
from dds.wire.segment import StripeShape
from tests.support.descriptors import descriptors


def test_any_part_of_any_slot_is_read_back(tmp_path: Path) -> None:
    spool, source = Spool(tmp_path / "spool"), random.Random(1)
    shapes = [StripeShape(4, 2, 1000, 4000), StripeShape(4, 2, 500, 1999), StripeShape(1, 2, 70, 70)]
    stripes = [encode_stripe(shape, source.randbytes(shape.data_bytes), number) for number, shape in enumerate(shapes)]
    for stripe in stripes:
        spool.append(stripe)
    assert list(tmp_path.iterdir()) == []  # it has no name
    for stripe in stripes:
        shape = stripe.shape
        assert spool.read(stripe.number) == (shape, b"".join(stripe.fragments[: shape.k]))
        for slot in range(shape.k):
            lo = source.randrange(shape.slot_bytes)
            hi = source.randrange(lo, shape.slot_bytes) + 1
            assert spool.read_slot(stripe.number, slot, lo, hi) == stripe.fragments[slot][lo:hi]
    spool.close()
    spool.close()
    with pytest.raises(StorageError):
        spool.read_slot(0, 0, 0, 1)


def test_a_spool_that_a_killed_put_left_goes_with_the_next_one(tmp_path: Path) -> None:
    for name, age_s in (("left", 2 * STRAY_S), ("new", 0)):
        (tmp_path / name).touch()
        os.utime(tmp_path / name, (time.time() - age_s,) * 2)
    spool = Spool(tmp_path / "spool")
    spool.append(encode_stripe(StripeShape(1, 2, 70, 70), bytes(70), 0))
    spool.close()
    assert os.listdir(tmp_path) == ["new"]


@pytest.mark.parametrize("chunker", CHUNKERS)
def test_a_large_file_is_read_again_instead_of_copied_and_a_change_is_noticed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, chunker: str
) -> None:
    tree, source, options = tmp_path / "tree", random.Random(2), SourceOptions(chunker)
    tree.mkdir()
    (tree / "a").write_bytes(source.randbytes(1000))  # so that chunks lie across slots and stripes
    (tree / "b").write_bytes(source.randbytes(3 * MIB) + bytes(MIB) + source.randbytes(MIB + 77))
    plain_cid, open_before = compute_cid(tree, options), descriptors()
    monkeypatch.setattr("dds.storage.trees.walk.LARGE_FILE_BYTES_MIN", MIB)
    spool, builder, expected, written = Spool(tmp_path / "spool"), SegmentBuilder(2, 1, "custom"), [], []
    pwritev = os.pwritev
    monkeypatch.setattr(os, "pwritev", lambda *arguments: written.append(pwritev(*arguments)) or written[-1])

    def keep(stripes: list[EncodedStripe]) -> None:
        for stripe in stripes:
            spool.append(stripe)
            expected.append(b"".join(stripe.fragments[: stripe.shape.k]))

    def take(block: Block, _: int) -> None:
        keep(builder.add_stored(store_block(block.cid, block.data), block.reread))

    assert build_dag(tree, options, take).root.cid == plain_cid
    keep(builder.close().stripes)
    builder = SegmentBuilder(2, 1, "custom")
    assert 0 < sum(written) < (16 * KIB if chunker == FIXED else 2 * MIB)  # what is small, or is stored compressed
    with (tree / "b").open("r+b") as file:
        shutil.rmtree(tree)
        assert [spool.read(number)[1] for number in range(len(expected))] == expected
        assert spool.read_slot(0, 1, 900, 1100) == expected[0][MIB + 900 : MIB + 1100]
        for change in (lambda: os.pwrite(file.fileno(), b"other", 5), lambda: file.truncate(3)):
            change()
            with pytest.raises(SourceChangedError, match="b changed while it was being stored"):
                spool.read(0)
    spool.close()
    assert descriptors() <= open_before


def test_only_so_many_large_files_are_kept_open(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dds.storage.trees.walk.LARGE_FILE_BYTES_MIN", 1)
    for number in range(OPEN_FILES_MAX + 5):
        (tmp_path / str(number)).write_text(str(number))
    blocks: list[Block] = []
    for _ in range(2):  # the second time, those of the first are closed
        blocks.clear()
        build_dag(tmp_path, SourceOptions(), lambda block, _: blocks.append(block))
        same = [block.reread() == block.data for block in blocks if block.reread]
        assert all(same) and 0 < len(same) <= OPEN_FILES_MAX
