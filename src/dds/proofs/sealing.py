"""Sealing: a node's own encoding of a fragment, slow to compute and fast to read. The only module that uses gmpy2.

Each 32 bytes are masked and replaced by their cube root modulo a prime. Values not below the prime are unchanged, so sealing is
a permutation: each leaf has one sealed form, and any bytes unseal to something. The mask depends on the fragment's root, so
nobody can craft a fragment to get a chosen sealed form.
Source: docs/spec/proofs.md, "Sealing".
"""

from __future__ import annotations

from hashlib import shake_128
from struct import Struct
from typing import Final

from dds.primitives.hashing import tagged_hash
from dds.primitives.units import LEAF_BYTES

ELEMENT_BYTES: Final = 32
PRIME: Final = 0xFFFFFFFF6F18A87BE2911A2A47BBC785D6B446C542087F5BBB4F47F49EAC168D
_CUBE_ROOT: Final = (2 * PRIME - 1) // 3
_ELEMENTS: Final = Struct(f"{ELEMENT_BYTES}s" * (LEAF_BYTES // ELEMENT_BYTES))


def seal_key(node_id: bytes, fragment_root: bytes) -> bytes:
    """The key is public."""
    return tagged_hash(b"dds/seal/v1", node_id, fragment_root)


def seal_leaves(key: bytes, data: bytes, first: int = 0) -> bytes:
    """Seal the leaves numbered from `first`, padding the last with zero bytes. Releases the GIL."""
    from gmpy2 import mpz, powmod_base_list

    sealed, prime = [], mpz(PRIME)
    for leaf, at in enumerate(range(0, len(data), LEAF_BYTES), first):
        masked = _masked(key, leaf, data[at : at + LEAF_BYTES].ljust(LEAF_BYTES, b"\0"))
        numbers = list(map(mpz.from_bytes, _ELEMENTS.unpack(masked)))
        roots = zip(numbers, powmod_base_list(numbers, _CUBE_ROOT, prime), strict=True)
        sealed.append(b"".join([(root if number < prime else number).to_bytes(ELEMENT_BYTES) for number, root in roots]))
    return b"".join(sealed)


def unseal_leaves(key: bytes, sealed: bytes, first: int = 0) -> bytes:
    """Unseal complete leaves numbered from `first`."""
    from gmpy2 import mpz

    assert len(sealed) % LEAF_BYTES == 0
    leaves, prime = [], mpz(PRIME)
    for leaf, elements in enumerate(_ELEMENTS.iter_unpack(sealed), first):
        cubes = [(x * x * x % prime if x < prime else x).to_bytes(ELEMENT_BYTES) for x in map(mpz.from_bytes, elements)]
        leaves.append(_masked(key, leaf, b"".join(cubes)))
    return b"".join(leaves)


def _masked(key: bytes, leaf: int, data: bytes) -> bytes:
    mask = shake_128(key + leaf.to_bytes(4)).digest(LEAF_BYTES)
    return (int.from_bytes(data) ^ int.from_bytes(mask)).to_bytes(LEAF_BYTES)
