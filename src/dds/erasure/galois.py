"""Coefficients of the Reed-Solomon code in GF(2^8) under polynomial 0x11d.

Source: docs/spec/segments.md, "Reed-Solomon".
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from itertools import accumulate
from typing import Final

_POLYNOMIAL: Final = 0x11D
_POWERS: Final = list(accumulate(range(254), lambda x, _: x << 1 ^ (_POLYNOMIAL if x & 0x80 else 0), initial=1))
_LOGS: Final = {power: exponent for exponent, power in enumerate(_POWERS)}
_LOG_OF: Final = bytes(_LOGS.get(x, 255) for x in range(256))  # 255 stands for zero, which has none


def coefficients(k: int, sources: tuple[int, ...], wanted: tuple[int, ...]) -> list[bytes]:
    """Each wanted fragment in terms of the k source fragments."""
    slots = _inverse([_row(k, index) for index in sources])
    return [_combined(_row(k, index), slots) for index in wanted]


def _row(k: int, index: int) -> bytes:
    """A fragment in terms of the slots: the identity, then a Cauchy matrix."""
    return bytes(index == slot if index < k else _reciprocal(index ^ slot) for slot in range(k))


def _inverse(matrix: Sequence[bytes]) -> list[bytes]:
    """Gauss-Jordan elimination. Any k different rows of the code are independent."""
    k = len(matrix)
    rows = [row + _row(k, at) for at, row in enumerate(matrix)]
    for at in range(k):
        pivot = rows.pop(next(below for below in range(at, k) if rows[below][at]))
        pivot = pivot.translate(products(_reciprocal(pivot[at])))
        rows = [_combined(bytes([1, row[at]]), [row, pivot]) if row[at] else row for row in rows]
        rows.insert(at, pivot)
    return [row[k:] for row in rows]


def _combined(factors: bytes, rows: Sequence[bytes]) -> bytes:
    total = 0
    for factor, row in zip(factors, rows, strict=True):
        total ^= int.from_bytes(row.translate(products(factor)))
    return total.to_bytes(len(rows[0]))


def _reciprocal(x: int) -> int:
    return _POWERS[-_LOGS[x] % 255]


@cache
def products(factor: int) -> bytes:
    """The products of `factor` with every byte value."""
    if not factor:
        return bytes(256)
    return _LOG_OF.translate(bytes([*_POWERS[_LOGS[factor] :], *_POWERS[: _LOGS[factor]], 0]))
