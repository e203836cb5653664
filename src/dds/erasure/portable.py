"""Reed-Solomon arithmetic with NumPy, for installations without pyeclib.

One table lookup per input byte yields that byte's share of all the wanted fragments at once, so the work grows with the input,
not with input times output. NumPy releases the GIL meanwhile.
Source: docs/why/segments.md, "The code".
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Final

import numpy as np
from numpy.typing import NDArray

from dds.erasure.galois import coefficients, products
from dds.primitives.hashing import Buffer
from dds.primitives.units import KIB

SUMS_BYTES: Final = 128 * KIB  # of intermediate results, so that they stay in the processor's cache
TABLES_CACHED: Final = 64
_WORD_BYTES: Final = 8


def compute(k: int, sources: tuple[int, ...], buffers: Sequence[Buffer], wanted: tuple[int, ...]) -> list[bytes]:
    """The fragments `wanted`, from the `buffers` of the k fragments `sources`."""
    tables, length = _tables(k, sources, wanted), len(buffers[0])
    words = tables.shape[2]
    columns = min(length, SUMS_BYTES // (words * _WORD_BYTES))
    inputs = [np.frombuffer(buffer, np.uint8) for buffer in buffers]
    outputs = np.empty((len(wanted), length), np.uint8)
    sums, terms = np.empty((2, columns, words), np.uint64)
    for at in range(0, length, columns):
        total, term = sums[: length - at], terms[: length - at]
        total.fill(0)
        for table, source in zip(tables, inputs, strict=True):
            total ^= table.take(source[at : at + columns], axis=0, out=term, mode="clip")  # the default mode copies
        outputs[:, at : at + columns] = total.view(np.uint8)[:, : len(wanted)].T
    return [row.tobytes() for row in outputs]


@lru_cache(TABLES_CACHED)
def _tables(k: int, sources: tuple[int, ...], wanted: tuple[int, ...]) -> NDArray[np.uint64]:
    """For each source and byte value: its products with the coefficients of all wanted fragments, packed into words."""
    width = max(_WORD_BYTES, 1 << (len(wanted) - 1).bit_length())  # `take` is fastest for powers of two
    tables = np.zeros((k, 256, width), np.uint8)
    for at, row in enumerate(coefficients(k, sources, wanted)):
        tables[:, :, at] = np.frombuffer(b"".join(map(products, row)), np.uint8).reshape(k, 256)
    return tables.view(np.uint64)
