"""SHA-256 of many rows of equal length: in parallel with a compiled kernel (_lanes.c), otherwise one by one.

A compiled kernel can also compute Reed-Solomon parity in the same pass (erasure/reed_solomon.py). A kernel is used only if it
agrees with hashlib on this machine, so a miscompilation cannot produce wrong ContentIDs.
Source: docs/why/segments.md, "The code".
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from hashlib import sha256
from importlib import import_module
from typing import Final, NamedTuple

from dds.primitives.hashing import Buffer

DIGEST_BYTES: Final = 32
PROBED_ROWS: Final = (2, 8, 16)  # a kernel delegates small batches to a narrower one

# (slots, multiplication tables, width, prefix) -> (parity fragments, `hash_rows` of the slots and the parity)
Coder = Callable[[tuple[Buffer, ...], bytes, int, bytes], tuple[tuple[bytes, ...], bytes]]


class Kernel(NamedTuple):
    name: str
    lanes: int  # rows that it hashes at once
    run: Callable[[tuple[Buffer, ...], int, bytes], bytes]
    code: Coder | None = None
    root: Callable[[bytes, bytes], bytes] | None = None  # (digests, prefix) -> the root of their Merkle tree


def one_by_one(buffers: tuple[Buffer, ...], width: int, prefix: bytes) -> bytes:
    rows = [memoryview(each)[at : at + width] for each in buffers for at in range(0, len(each) - width + 1, width)]
    return b"".join([sha256(prefix + row if prefix else row).digest() for row in rows])


def kernels() -> list[Kernel]:
    """The kernels available on this installation and processor, fastest first."""
    plain = Kernel("hashlib", 1, one_by_one)
    try:
        compiled = import_module("dds.primitives._lanes")
    except ImportError:
        return [plain]
    can_code = hasattr(compiled, "has_coder") and compiled.has_coder()  # a checkout may have an earlier build
    found = [
        Kernel(
            name,
            lanes,
            partial(compiled.hash_rows, at),
            partial(compiled.code_rows, at) if can_code else None,
            partial(compiled.tree_root, at) if hasattr(compiled, "tree_root") else None,
        )
        for at, (name, lanes) in enumerate(compiled.kernels())
    ]
    return [*found, plain]


def first_sound(found: Sequence[Kernel]) -> Kernel:
    probes = [((bytes(range(256)) * rows,), 249, b"\x01") for rows in PROBED_ROWS]
    return next(kernel for kernel in found if all(kernel.run(*probe) == one_by_one(*probe) for probe in probes))


KERNEL: Final = first_sound(kernels())


def hash_rows(buffers: tuple[Buffer, ...], width: int, prefix: bytes = b"") -> bytes:
    """The concatenated SHA-256(prefix || row) of every full row of `width` bytes in each buffer; `prefix` is under 64 bytes."""
    return KERNEL.run(buffers, width, prefix)


def split_digests(digests: bytes) -> list[bytes]:
    return [digests[at : at + DIGEST_BYTES] for at in range(0, len(digests), DIGEST_BYTES)]
