"""Folds: frozen bytes, the specification written a second time, and what the argument for them rests on."""

from __future__ import annotations

from contextlib import suppress
from functools import reduce
from hashlib import shake_128
from itertools import compress
from operator import xor

from hypothesis import given, settings
from hypothesis import strategies as st

from dds.erasure import reed_solomon
from dds.primitives.errors import FormatError
from dds.proofs.fold import Fold
from dds.proofs.possession import agreeing
from dds.wire.codec import decode, encode
from dds.wire.fold import FoldReply, FoldRequest, fold_seed
from tests.support.effort import repeats
from tests.vectors.keystream import keystream

SEED = fold_seed(b"a" * 32, b"n" * 32)
SHARE = {0: keystream("first", 70_000), 5: keystream("second", 122)}
FOLD = (
    "f891ff600593ec4aca625e806bc0e7ffc4bc1ceb2ae5814b3af50d4e5da4b9cf"
    "06bb6010bb90087257688b58cc719305f56e5fbea1284d80e277fdc1352d5f0b"
)
REQUEST = b"\x95\xc4 " + b"s" * 32 + b"\xc4 " + b"r" * 32 + b"\x03\x92\x00\x05\xc4 " + b"n" * 32


def folded(share: dict[int, bytes]) -> bytes:
    fold = Fold(SEED)
    for each in share.items():
        fold.add(*each)
    return fold.digest()


def scattered(data: bytes, row: int, sums: int, seed: bytes) -> int:
    drawn, out = shake_128(seed).digest(4096), 0
    for at in range(-(-len(data) // row) * sums):
        offset = at % sums * 2 * row + int.from_bytes(drawn[2 * at : 2 * at + 2], "big") % row
        out ^= int.from_bytes(data[at // sums * row : (at // sums + 1) * row], "little") << 8 * offset
    return out


def test_a_fold_is_what_the_specification_says_and_what_it_was() -> None:
    wide = reduce(xor, (scattered(data, 65_536, 4, SEED + bytes((0, stripe))) for stripe, data in SHARE.items()))
    narrow = scattered(wide.to_bytes(524_288, "little"), 2_048, 6, SEED + b"\x01").to_bytes(24_576, "little")
    bits = [byte >> 7 - at & 1 for byte in shake_128(SEED + b"\x02").digest(8 * 24_576) for at in range(8)]
    told = bytes(reduce(xor, compress(narrow, bits[at * 24_576 : (at + 1) * 24_576])) for at in range(64))
    assert folded(SHARE) == told == bytes.fromhex(FOLD)
    assert encode(FoldRequest(b"s" * 32, b"r" * 32, 3, (0, 5), b"n" * 32)) == REQUEST
    assert encode(FoldReply(told)) == b"\x91\xc4@" + told


@settings(max_examples=repeats(15))
@given(st.integers(1, 4), st.integers(2, 4), st.integers(1, 140_000), st.data())
def test_folds_are_a_codeword_and_one_wrong_bit_names_its_holder(k: int, m: int, size: int, data: st.DataObject) -> None:
    slots = [shake_128(bytes([at])).digest(size) for at in range(k)]
    fragments = [*slots, *reed_solomon.encode(k, m, slots)]
    folds = {index: folded({0: each}) for index, each in enumerate(fragments)}
    assert agreeing(k, m, folds) == set(folds) and not agreeing(k, m, dict(list(folds.items())[:k]))
    liar = data.draw(st.integers(0, k + m - 1))
    wrong = bytearray(fragments[liar])
    wrong[data.draw(st.integers(0, size - 1))] ^= 1 << data.draw(st.integers(0, 7))
    assert agreeing(k, m, folds | {liar: folded({0: bytes(wrong)})}) == set(folds) - {liar}


@given(st.integers(0, len(REQUEST)), st.binary(max_size=8), st.integers(0, 8))
def test_foreign_bytes_are_refused_or_within_bounds(at: int, put: bytes, cut: int) -> None:
    with suppress(FormatError):
        asked = decode(REQUEST[:at] + put + REQUEST[at + cut :], FoldRequest)
        assert len(asked.nonce) == 32 and 0 <= min(asked.stripes) <= max(asked.stripes) < 64
    with suppress(FormatError):
        reply = encode(FoldReply(bytes(64)))
        assert len(decode(reply[:at] + put + reply[at + cut :], FoldReply).fold) == 64
