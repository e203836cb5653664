"""False folds are told from true ones up to the code's bound, wherever they stand."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import combinations
from random import Random

import pytest

from dds.erasure.reed_solomon import encode
from dds.proofs.possession import agreeing

WIDTH = 64


def codeword(k: int, m: int, random: Random) -> dict[int, bytes]:
    slots = [random.randbytes(WIDTH) for _ in range(k)]
    return dict(enumerate([*slots, *encode(k, m, slots)]))


def spoiled(word: dict[int, bytes], false: Iterable[int], random: Random, *, is_sparse: bool) -> dict[int, bytes]:
    """Sparse: each in one byte only, so that no single column shows all of them."""
    changed = dict(word)
    for index in false:
        fold = bytearray(word[index])
        for column in [random.randrange(WIDTH)] if is_sparse else range(WIDTH):
            fold[column] ^= random.randrange(1, 256)
        changed[index] = bytes(fold)
    return changed


@pytest.mark.parametrize("count", [0, 1, 2, 3])
def test_up_to_three_false_folds_of_sixteen_are_found_at_every_placement(count: int) -> None:
    random = Random(count)
    word = codeword(10, 6, random)
    for false in combinations(word, count):
        assert agreeing(10, 6, spoiled(word, false, random, is_sparse=False)) == word.keys() - false, false


@pytest.mark.parametrize(("k", "m"), [(1, 1), (1, 6), (2, 3), (10, 6), (20, 12), (64, 64), (2, 126), (1, 127)])
@pytest.mark.parametrize("is_sparse", [False, True])
def test_every_geometry_is_decoded_to_its_bound_and_no_further(k: int, m: int, is_sparse: bool) -> None:
    random = Random(k * 1000 + m)
    for absent in (0, 1, m // 2):
        full = codeword(k, m, random)
        word = {index: full[index] for index in random.sample(range(k + m), k + m - absent)}
        bound = (len(word) - k) // 2
        false = random.sample(sorted(word), bound + 1)
        within = spoiled(word, false[:bound], random, is_sparse=is_sparse)
        assert agreeing(k, m, within) == (word.keys() - false[:bound] if len(word) > k else set())
        assert agreeing(k, m, spoiled(within, false[bound:], random, is_sparse=is_sparse)) == set()


def test_liars_who_agree_on_another_codeword_are_outvoted() -> None:
    random = Random(1)
    true, other = codeword(4, 8, random), codeword(4, 8, random)
    assert agreeing(4, 8, true | {index: other[index] for index in (0, 3, 6, 9)}) == true.keys() - {0, 3, 6, 9}
