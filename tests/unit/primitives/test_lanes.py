"""Every kernel that this processor has gives what hashlib gives."""

import hashlib
import platform
import random
import shutil
import sysconfig
from pathlib import Path

import pytest

from dds.erasure.reed_solomon import in_one_pass, in_two_passes
from dds.primitives.cid import DAG_PB, cid_of, cids_of
from dds.primitives.lanes import KERNEL, Kernel, first_sound, kernels
from dds.primitives.merkle import Tree, leaf_hash, level_root, node_hash, path_length, verify_path
from dds.primitives.units import LEAF_BYTES

CAN_BUILD = platform.machine() == "x86_64" and shutil.which("cc") and Path(sysconfig.get_path("include"), "Python.h").exists()
DATA = random.Random(1).randbytes(1 << 20)


@pytest.mark.parametrize("kernel", kernels(), ids=lambda kernel: kernel.name)
def test_rows_of_any_length_and_number_at_any_address(kernel):
    for width in (*range(1, 200), 3968, 50_000):
        for prefix in (b"", b"\x01", DATA[:33], DATA[:63]):
            count, start = (width + len(prefix)) % 19, width % 7
            rows = [DATA[start + at * width : start + (at + 1) * width] for at in range(count)] + [DATA[-width:]]
            buffers = memoryview(DATA)[start : start + (count + 1) * width - 1], b"", bytearray(rows[-1])
            assert kernel.run(buffers, width, prefix) == b"".join(hashlib.sha256(prefix + row).digest() for row in rows)
    assert kernel.run((), 1, b"") == b""


@pytest.mark.skipif(not CAN_BUILD, reason="no kernel is built here")
def test_the_compiled_kernel_is_used_and_refuses_what_it_cannot_hash():
    assert KERNEL.lanes > 1
    for arguments in [((DATA,), 0, b""), ((DATA,), -1, b""), ((DATA,), 1, bytes(64)), ((DATA, "text"), 1, b"")]:
        with pytest.raises((ValueError, TypeError)):
            KERNEL.run(*arguments)


def test_cids_side_by_side_are_those_of_each_block():
    blocks = [memoryview(DATA)[at : at + size] for at, size in enumerate([0, 0, 5, 70_000, 70_000, 70_000, 64, 64, 1])]
    assert cids_of(blocks, DAG_PB) == [cid_of(block, DAG_PB) for block in blocks]


@pytest.mark.parametrize("kernel", [kernel for kernel in kernels() if kernel.code], ids=lambda kernel: kernel.name)
def test_one_pass_gives_the_parity_of_isa_l_and_the_same_leaf_hashes(kernel):
    for k, m in [(2, 0), (2, 1), (4, 2), (3, 3), (5, 4), (10, 6), (9, 7), (20, 13), (30, 20), (64, 64)]:
        for size in (1, 33, LEAF_BYTES, 4 * LEAF_BYTES, 5 * LEAF_BYTES + 45):
            slots = [DATA[at * 997 :][:size] for at in range(k)]
            parity, levels = in_one_pass(kernel.code, m, slots)
            assert (list(parity), levels) == in_two_passes(k, m, slots)
            views = [memoryview(DATA)[at * 997 :][:size] for at in range(k)]
            assert in_one_pass(kernel.code, m, views) == (parity, levels)
    table = bytes(32)
    for slots, tables in [
        ((), b""),
        ((b"a", b"bc"), 2 * table),
        ((b"",), table),
        ((b"a", b"b"), table),
        ((b"a",), 128 * table),
    ]:
        with pytest.raises(ValueError):
            kernel.code(slots, tables, 1, b"")


@pytest.mark.parametrize("lanes", [2, 8, 16])
def test_a_kernel_that_errs_in_the_last_lane_of_one_width_is_passed_over(lanes):
    plain = kernels()[-1]

    def erring(*arguments):
        right = plain.run(*arguments)
        return right[:-32] + bytes(32) if len(right) == lanes * 32 else right

    assert first_sound([Kernel("erring", 16, erring), plain]) is plain


def by_the_rfc(hashes):
    split = 1 << (len(hashes) - 1).bit_length() >> 1
    return node_hash(by_the_rfc(hashes[:split]), by_the_rfc(hashes[split:])) if split else hashes[0]


def test_trees_of_every_small_size_and_only_paths_of_the_right_length():
    for count in range(1, 70):
        hashes = [leaf_hash(bytes([at])) for at in range(count)]
        tree = Tree(b"".join(hashes))
        assert tree.root == by_the_rfc(hashes)
        for index, leaf in enumerate(hashes):
            path = tree.path(index)
            assert len(path) == path_length(index, count)
            assert verify_path(leaf, index, count, path, tree.root)
            assert not verify_path(leaf, index, count, [*path, leaf], node_hash(tree.root, leaf))
            assert verify_path(tree.root, index, count, [], tree.root) == (count == 1)


@pytest.mark.parametrize("kernel", [kernel for kernel in kernels() if kernel.root], ids=lambda kernel: kernel.name)
def test_a_compiled_root_is_that_of_the_tree(kernel):
    for count in (*range(1, 70), 265, 4097):
        level = DATA[: 32 * count]
        assert kernel.root(level, b"\x01") == Tree(level).root == level_root(level)
    assert level_root(b"") == Tree(b"").root
    for arguments in [(b"", b""), (bytes(33), b""), (bytes(64), bytes(64))]:
        with pytest.raises(ValueError):
            kernel.root(*arguments)
