"""Finds the wrong symbols of a Reed-Solomon word, where reed_solomon.py only fills in missing ones.

The Cauchy code is a generalized Reed-Solomon code: fragment i, times the product of (i xor j) over the other data slots j, is
the value at i of a polynomial of degree below k. So each column of bytes has syndromes, Berlekamp-Massey gives their error
locator, and its roots name the wrong fragments. A column of r fragments costs O(r^2). For short words, such as folds.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache
from typing import Final

from dds.primitives.units import N_MAX

_POLYNOMIAL: Final = 0x11D
_ORDER: Final = 255


def _powers() -> list[int]:
    powers = [1]
    while len(powers) < _ORDER:
        doubled = powers[-1] << 1
        powers.append(doubled ^ _POLYNOMIAL if doubled > 0xFF else doubled)
    return powers


_EXP: Final = _powers()
_LOG: Final = {value: power for power, value in enumerate(_EXP)}


def wrong_by_column(k: int, word: Mapping[int, bytes]) -> Iterator[set[int]]:
    """Yield the wrong indices of each column that is not a codeword; exact for up to (len(word) - k) / 2 errors.

    `word`: more than k fragments of one length, by index.
    """
    for syndromes in dict.fromkeys(zip(*_syndromes(k, word), strict=True)):
        if any(syndromes):
            locator = _locator(syndromes)
            yield {index for index in word if _is_root(locator, _point(index))}


def _point(index: int) -> int:
    """Adding a constant preserves all differences and avoids the point zero, which a locator cannot represent."""
    return index ^ N_MAX


@cache
def _times(factor: int) -> bytes:
    """The multiplication by `factor`, as a table."""
    return bytes(_EXP[(_LOG[factor] + _LOG[value]) % _ORDER] if factor and value else 0 for value in range(256))


def _log_distances(index: int, others: Iterable[int]) -> int:
    return sum(_LOG[index ^ other] for other in others if other != index)


def _syndromes(k: int, word: Mapping[int, bytes]) -> list[bytes]:
    """len(word) - k rows, with a byte for each column."""
    rows, width = [0] * (len(word) - k), len(next(iter(word.values())))
    for index, fragment in word.items():
        weight = _log_distances(index, range(k)) if k > 1 else 0  # k = 1 makes verbatim copies
        term = fragment.translate(_times(_EXP[(weight - _log_distances(index, word)) % _ORDER]))
        for power in range(len(rows)):
            rows[power] ^= int.from_bytes(term, "big")
            term = term.translate(_times(_point(index)))
    return [row.to_bytes(width, "big") for row in rows]


def _locator(syndromes: Sequence[int]) -> list[int]:
    """Berlekamp-Massey: the shortest recurrence that gives the syndromes, 1 first."""
    locator, previous, previous_error, shift = [1], [1], 1, 1
    for at in range(len(syndromes)):
        error = 0
        for coefficient, syndrome in zip(locator, syndromes[at::-1], strict=False):
            error ^= _times(coefficient)[syndrome]
        if error:
            scale = _times(_EXP[(_LOG[error] - _LOG[previous_error]) % _ORDER])
            corrected = locator + [0] * (shift + len(previous) - len(locator))
            for place, coefficient in enumerate(previous, shift):
                corrected[place] ^= scale[coefficient]
            if len(corrected) > len(locator):
                previous, previous_error, shift = locator, error, 0
            locator = corrected
        shift += 1
    return locator


def _is_root(locator: Sequence[int], point: int) -> bool:
    value, times = 0, _times(point)
    for coefficient in locator:
        value = times[value] ^ coefficient
    return value == 0
