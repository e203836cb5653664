"""Possession proofs: folds a share into 64 bytes that depend on a seed and on every byte. The only module that uses numpy.

A fold only moves whole bytes and XORs them, so it commutes with Reed-Solomon: the folds of a stripe's fragments are again a
codeword (proofs/possession.py). Rows are XORed into a sum at random offsets; a changed row gives a different sum at each
offset, so at most one offset can hide it. Different shares have the same fold with probability below 2^-62.
Source: docs/spec/proofs.md, "Possession".
"""

from __future__ import annotations

import struct
from hashlib import shake_128
from typing import Final

import numpy as np
from numpy.typing import NDArray

from dds.wire.fold import FOLD_BYTES

WIDE_ROW_BYTES: Final = 1 << 16
WIDE_SUMS: Final = 4
NARROW_ROW_BYTES: Final = 1 << 11
NARROW_SUMS: Final = 6

Bytes = NDArray[np.uint8]


class Fold:
    """Accumulates the fold of one share; its fragments may be added in any order."""

    def __init__(self, seed: bytes) -> None:
        self._seed = seed
        self._sums = np.zeros((WIDE_SUMS, 2 * WIDE_ROW_BYTES), np.uint8)

    def add(self, stripe: int, fragment: bytes) -> None:
        _scatter(self._sums, np.frombuffer(fragment, np.uint8), self._seed + bytes((0, stripe)))

    def digest(self) -> bytes:
        narrow = np.zeros((NARROW_SUMS, 2 * NARROW_ROW_BYTES), np.uint8)
        _scatter(narrow, self._sums.ravel(), self._seed + b"\x01")
        drawn = shake_128(self._seed + b"\x02").digest(FOLD_BYTES * narrow.size // 8)
        taken = np.unpackbits(np.frombuffer(drawn, np.uint8)).reshape(FOLD_BYTES, narrow.size)
        return bytes(np.bitwise_xor.reduce(taken * narrow.ravel(), axis=1))


def _scatter(sums: Bytes, data: Bytes, seed: bytes) -> None:
    """XOR each row of `data` into each of the sums, which are two rows long."""
    row_bytes = sums.shape[1] // 2
    starts, lines = range(0, len(data), row_bytes), list(sums)
    count = len(starts) * len(lines)
    offsets = iter(struct.unpack(f">{count}H", shake_128(seed).digest(2 * count)))
    for start in starts:
        row = data[start : start + row_bytes]
        for line in lines:
            at = next(offsets) % row_bytes
            line[at : at + len(row)] ^= row
