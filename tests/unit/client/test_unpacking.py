"""Verifying a batch frees its columns as it goes, but never one that may have to be traced to a lying node."""

import random

import pytest

from dds.client.read.unpacking import BLOCKS_AT_ONCE, StripeBytes, pieces_of, take_blocks
from dds.client.transfer.stripe import Piece
from dds.erasure.layout import Layout, SlotRange
from dds.primitives.cid import cid_of
from dds.wire.segment import CODEC_PLAIN, IndexEntry, StripeShape

K, SLOT, STRIPES, BLOCK = 5, 100, 8, 90
DATA = random.Random(1).randbytes(K * SLOT * STRIPES)
OFFSETS = range(0, len(DATA) - BLOCK, BLOCK)
BLOCKS = [DATA[at : at + BLOCK] for at in OFFSETS]
ENTRIES = [IndexEntry(cid_of(block), at, BLOCK, BLOCK, CODEC_PLAIN) for at, block in zip(OFFSETS, BLOCKS, strict=True)]
PLANS = list(map(Layout([StripeShape(K, 2, SLOT, K * SLOT)] * STRIPES).locate_entry, ENTRIES))


def downloaded(data, decoded):
    stripes = {number: StripeBytes(decoded=decoded) for number in range(STRIPES)}
    for at in range(0, len(data), SLOT):
        number, slot = divmod(at // SLOT, K)
        stripes[number].slots[slot] = (0, data[at : at + SLOT])
        stripes[number].pieces.append(Piece(slot, bytes(32), 0, data[at : at + SLOT]))
    return stripes


def test_only_the_columns_of_the_last_blocks_are_left():
    stripes = downloaded(DATA, decoded=False)
    assert [block for block, _ in take_blocks(stripes, ENTRIES, PLANS)] == BLOCKS
    start = 2 * BLOCKS_AT_ONCE * BLOCK // SLOT * SLOT
    assert b"".join(piece.data for stripe in stripes.values() for piece in stripe.pieces) == DATA[start:]
    assert b"".join(data for stripe in stripes.values() for _, data in stripe.slots.values()) == DATA[start:]


@pytest.mark.parametrize("decoded", [False, True])
def test_whatever_went_into_a_wrong_block_is_kept(decoded):
    for wrong in range(0, len(BLOCKS) * BLOCK, 10):
        stripes = downloaded(DATA[:wrong] + bytes([DATA[wrong] ^ 1]) + DATA[wrong + 1 :], decoded)
        assert [block for block, _ in take_blocks(stripes, ENTRIES, PLANS)] == BLOCKS[: wrong // BLOCK]
        number, slot = divmod(wrong // SLOT, K)
        assert {piece.index for piece in stripes[number].pieces} >= (set(range(K)) if decoded else {slot})
        suspects = pieces_of(stripes, PLANS[wrong // BLOCK])
        covering = {each.index for at, each in suspects if at == number and 0 <= wrong % SLOT - each.lo < len(each.data)}
        assert covering == (set(range(K)) if decoded else {slot})
        assert sum(len(piece.data) for _, piece in suspects) == (K if decoded else 1) * BLOCK


def test_a_verbatim_copy_is_traced_whatever_its_index():
    stripes = {0: StripeBytes({0: (10, DATA[10:50])}, [Piece(3, bytes(32), 10, DATA[10:50])])}
    assert pieces_of(stripes, [SlotRange(0, 0, 20, 30)]) == [(0, Piece(3, bytes(32), 20, DATA[20:30]))]
