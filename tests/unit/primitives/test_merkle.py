"""Merkle trees have the leaves, the shape and the paths of RFC 9162."""

import hashlib
import random

from dds.primitives.merkle import Tree, leaf_hash, leaf_level, node_hash, path_length, verify_path

DATA = random.Random(1).randbytes(1 << 16)


def test_leaves_of_any_length_and_number_end_with_a_padded_one():
    for width in (1, 2, 63, 64, 3968):
        for size in (0, 1, width - 1, width, width + 1, 7 * width, 8 * width - 1):
            leaves = [DATA[:size][at : at + width].ljust(width, b"\x00") for at in range(0, size, width)]
            expected = b"".join(hashlib.sha256(b"\x00" + leaf).digest() for leaf in leaves)
            for data in (DATA[:size], bytearray(DATA[:size]), memoryview(DATA)[:size]):
                assert leaf_level(data, width) == expected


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
