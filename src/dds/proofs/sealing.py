"""Sealing: a node's own form of a fragment, slow to make and fast to read. The one module that uses gmpy2.

Each 32 bytes are masked, and replaced by their cube root modulo a prime. What is not below the prime stays as it is, so sealing
permutes the leaves: each has one sealed form, and any bytes are the sealed form of something. The mask follows from the
fragment's root, so nobody can choose a fragment for what its seal will be. Unsealing needs nothing but Python.
Source: docs/spec/proofs.md, "Sealing".
"""

from __future__ import annotations

from hashlib import shake_128
from typing import Final

from dds.primitives.hashing import tagged_hash
from dds.primitives.units import LEAF_BYTES

ELEMENT_BYTES: Final = 32
PRIME: Final = 0xFFFFFFFF6F18A87BE2911A2A47BBC785D6B446C542087F5BBB4F47F49EAC168D
_CUBE_ROOT: Final = (2 * PRIME - 1) // 3
_ELEMENTS: Final = tuple(slice(at, at + ELEMENT_BYTES) for at in range(0, LEAF_BYTES, ELEMENT_BYTES))


def seal_key(node_id: bytes, fragment_root: bytes) -> bytes:
    """No secret."""
    return tagged_hash(b"dds/seal/v1", node_id, fragment_root)


def seal_leaves(key: bytes, data: bytes, first: int = 0) -> bytes:
    """The leaves from number `first` on; the last is filled up with zero bytes. Other threads run meanwhile."""
    from gmpy2 import powmod_base_list

    sealed = []
    for leaf, at in enumerate(range(0, len(data), LEAF_BYTES), first):
        numbers = _numbers(_masked(key, leaf, data[at : at + LEAF_BYTES].ljust(LEAF_BYTES, b"\0")))
        roots = zip(numbers, powmod_base_list(numbers, _CUBE_ROOT, PRIME), strict=True)
        sealed.append(b"".join([(root if number < PRIME else number).to_bytes(ELEMENT_BYTES, "big") for number, root in roots]))
    return b"".join(sealed)


def unseal_leaves(key: bytes, sealed: bytes, first: int = 0) -> bytes:
    """Whole leaves, from number `first` on."""
    assert len(sealed) % LEAF_BYTES == 0
    leaves = []
    for leaf, at in enumerate(range(0, len(sealed), LEAF_BYTES), first):
        numbers = _numbers(sealed[at : at + LEAF_BYTES])
        cubes = [(x * x * x % PRIME if x < PRIME else x).to_bytes(ELEMENT_BYTES) for x in numbers]
        leaves.append(_masked(key, leaf, b"".join(cubes)))
    return b"".join(leaves)


def _numbers(leaf: bytes) -> list[int]:
    return list(map(int.from_bytes, [leaf[each] for each in _ELEMENTS]))


def _masked(key: bytes, leaf: int, data: bytes) -> bytes:
    mask = shake_128(key + leaf.to_bytes(4)).digest(LEAF_BYTES)
    return (int.from_bytes(data) ^ int.from_bytes(mask)).to_bytes(LEAF_BYTES)
