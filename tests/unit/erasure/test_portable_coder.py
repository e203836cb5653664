"""The coder for installations without pyeclib gives the same fragments."""

import random

import pytest

from dds.erasure import reed_solomon
from dds.erasure.portable import SUMS_BYTES
from dds.erasure.reed_solomon import decode, encode

GEOMETRIES = [(10, 6), (10, 10), (16, 16), (6, 6), (20, 12), (64, 64), (2, 1), (2, 126)]


@pytest.mark.parametrize("length", [1, 63, SUMS_BYTES // 8 + 77])
@pytest.mark.parametrize(("k", "m"), GEOMETRIES)
def test_it_encodes_and_decodes_as_pyeclib_does(k: int, m: int, length: int, monkeypatch: pytest.MonkeyPatch) -> None:
    draw = random.Random(f"{k} {m} {length}")
    slots = [draw.randbytes(length) for _ in range(k)]
    assert reed_solomon.library() == "pyeclib"
    fragments = [*slots, *encode(k, m, slots)]
    monkeypatch.setattr(reed_solomon, "library", lambda: "numpy")
    monkeypatch.delattr(reed_solomon, "_codec")
    assert encode(k, m, slots) == fragments[k:]
    for count in (1, m):
        lost = draw.sample(range(k + m), count)
        have = {index: memoryview(fragment) for index, fragment in enumerate(fragments) if index not in lost}
        assert decode(k, m, have, lost) == {index: fragments[index] for index in lost}
