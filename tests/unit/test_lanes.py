"""Every kernel that this processor has gives what hashlib gives."""

import hashlib
import platform
import random
import shutil
import sysconfig
from pathlib import Path

import pytest

from dds.primitives.lanes import KERNEL, Kernel, first_sound, kernels
from dds.primitives.merkle import Tree, leaf_hash, node_hash, path_length, verify_path

CAN_BUILD = platform.machine() == "x86_64" and shutil.which("cc") and Path(sysconfig.get_path("include"), "Python.h").exists()
DATA = random.Random(1).randbytes(1 << 20)


@pytest.mark.parametrize("kernel", kernels(), ids=lambda kernel: kernel.name)
def test_rows_of_any_length_and_number_at_any_address(kernel):
    for width in (*range(1, 200), 3968, 50_000):
        for prefix in (b"", b"\x01", DATA[:33], DATA[:63]):
            count, start = (width + len(prefix)) % 19, width % 7
            rows = [DATA[start + at * width :][:width] for at in range(count)] + [DATA[-width:]]
            buffers = memoryview(DATA)[start : start + (count + 1) * width - 1], b"", bytearray(rows[-1])
            assert kernel.run(buffers, width, prefix) == b"".join(hashlib.sha256(prefix + row).digest() for row in rows)
    assert kernel.run((), 1, b"") == b""


@pytest.mark.skipif(not CAN_BUILD, reason="no kernel is built here")
def test_the_compiled_kernel_is_used_and_refuses_what_it_cannot_hash():
    assert KERNEL.lanes > 1
    for arguments in [((DATA,), 0, b""), ((DATA,), -1, b""), ((DATA,), 1, bytes(64)), ((DATA, "text"), 1, b"")]:
        with pytest.raises((ValueError, TypeError)):
            KERNEL.run(*arguments)


def test_a_kernel_that_errs_in_one_lane_is_passed_over():
    plain = kernels()[-1]

    def erring(*arguments):
        right = plain.run(*arguments)
        return right[: 7 * 32] + bytes(32) + right[8 * 32 :]

    assert first_sound([Kernel("erring", 8, erring), plain]) is plain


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
