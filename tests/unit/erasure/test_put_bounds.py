"""What is reserved and quoted before a put is never less than what its segments turn out to be; real packer, no network."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from dds.client.write.packer import Packer, Twin
from dds.content.block import Block
from dds.erasure import segment_builder
from dds.erasure.geometry import ARCHIVE, ARCHIVE_SMALL, HOT, STANDARD, Geometry, stripe_shapes, stripes_max
from dds.erasure.segment_builder import ClosedSegment
from dds.erasure.stripes import EncodedStripe
from dds.ledger.params import Params
from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.primitives.units import KIB, MIB
from dds.protocol.quote import (
    SEGMENT_FRAME_BYTES,
    fragment_bytes_max,
    packed_bytes_max,
    put_quote,
    segments_quote,
    sizes_by_index,
    taken_bytes,
)
from dds.storage.trees.source import build_dag, measure_dag
from dds.storage.trees.source_types import SourceOptions
from dds.wire.segment import INDEX_HEAD_BYTES, INDEX_ROW_BYTES, EncodingRecord, StripeShape

GEOMETRIES = [STANDARD, HOT, ARCHIVE_SMALL, ARCHIVE, Geometry(2, 1), Geometry(1, 2)]
NOISE = random.Random(1).randbytes(MIB)
PRICE, EPOCHS = 1_000, 720


@pytest.fixture(autouse=True)
def without_parity(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the sizes of stripes are looked at: their bytes are not encoded."""
    monkeypatch.setattr(segment_builder, "encode_stripe", lambda shape, data, number: EncodedStripe(number, shape, (), ()))


@dataclass
class Sent:
    """What would go to the network, and what would have been reserved for it."""

    geometry: Geometry
    segments: list[list[StripeShape]] = field(default_factory=list)
    alone: list[bool] = field(default_factory=list)  # the segment's only stripe is complete when nodes are reserved
    closed_ones: list[ClosedSegment] = field(default_factory=list)
    is_damaged: bool = False  # each segment is stored already, and not whole: it gets a mark, and is the larger for it
    _looked_for: set[SegmentID] = field(default_factory=set)

    def twin(self, record: EncodingRecord) -> Twin:
        if not self.is_damaged or len(self._looked_for) > len(self.closed_ones):
            return Twin.NONE
        self._looked_for.add(record.segment_id)
        return Twin.UNFIT

    def found(self, segment: int, closed: ClosedSegment) -> None:
        raise AssertionError

    def known(self, cid: CID) -> None:
        return None

    def stripe(self, segment: int, stripe: EncodedStripe, last: bool) -> None:
        if segment == len(self.segments):
            self.segments.append([])
            self.alone.append(last)
        self.segments[segment].append(stripe.shape)

    def closed(self, segment: int, closed: ClosedSegment, final: bool) -> None:
        self.closed_ones.append(closed)

    def reserved(self, packed_bytes: int | None) -> Iterator[int]:
        """For the largest fragment of each segment."""
        for shapes, alone, closed in zip(self.segments, self.alone, self.closed_ones, strict=True):
            yield shapes[0].slot_bytes if alone else fragment_bytes_max(self.geometry, packed_bytes)
            packed_bytes = None if packed_bytes is None else packed_bytes - taken_bytes(closed.entries)


def pack(geometry: Geometry, blocks: list[bytes], *, is_damaged: bool = False) -> Sent:
    sent = Sent(geometry, is_damaged=is_damaged)
    packer = Packer(geometry, "custom", sent)
    position = 0
    for number, data in enumerate(blocks):
        packer.block(Block(CID(number.to_bytes(36, "big")), data), position)
        position += len(data)
    packer.finish()
    return sent


def check(sent: Sent, packed_bytes: int) -> None:
    largest = [sizes_by_index(shapes)[0] for shapes in sent.segments]
    for known in (packed_bytes, None):
        assert all(has <= most <= 64 * MIB for has, most in zip(largest, sent.reserved(known), strict=True))
    bound = put_quote(Params(), sent.geometry, packed_bytes, PRICE, EPOCHS)
    cost = segments_quote(Params(), sent.segments, packed_bytes, PRICE, EPOCHS)
    assert cost.stored_bytes <= bound.stored_bytes and cost.total <= bound.total


def put(geometry: Geometry, blocks: list[bytes]) -> Sent:
    packed_bytes = packed_bytes_max(geometry, sum(map(len, blocks)), len(blocks))
    sent, beside = pack(geometry, blocks), pack(geometry, blocks, is_damaged=True)
    check(sent, packed_bytes)
    check(beside, packed_bytes)
    assert [len(closed.entries) for closed in beside.closed_ones] == [len(closed.entries) + 1 for closed in sent.closed_ones]
    return sent


def blocks_for(data_bytes: int) -> list[bytes]:
    """Chunks and a rest whose data space, index included, has exactly so many bytes."""
    count = max(1, -(-(data_bytes - INDEX_HEAD_BYTES) // (MIB + INDEX_ROW_BYTES)))
    rest = data_bytes - INDEX_HEAD_BYTES - count * INDEX_ROW_BYTES - (count - 1) * MIB
    blocks = [NOISE] * (count - 1) + [NOISE[: max(0, rest)]]
    if rest < 0:  # there is room for the last row alone, or not even for that
        blocks[-2] = NOISE[:rest]
    return blocks


@pytest.mark.parametrize("geometry", GEOMETRIES, ids=str)
def test_enough_is_reserved_around_every_edge_between_copies_and_stripes(geometry: Geometry) -> None:
    copies, stripe = geometry.k * 4 * KIB, geometry.stripe_bytes
    edges = [copies, stripe, stripe + copies, 2 * stripe, 2 * stripe + copies]
    near = [off * sign for off in (0, 1, 64, INDEX_ROW_BYTES, SEGMENT_FRAME_BYTES, 4 * KIB) for sign in (1, -1)]
    for target in [edge + off for edge in edges for off in near if edge + off > SEGMENT_FRAME_BYTES]:
        assert sum(shape.data_bytes for shape in put(geometry, blocks_for(target)).segments[0]) == target


@pytest.mark.parametrize("geometry", GEOMETRIES, ids=str)
def test_enough_is_reserved_where_a_segment_is_full_and_another_begins(geometry: Geometry) -> None:
    chunks = geometry.segment_bytes // MIB
    for count, rest in [
        (chunks - 1, 0),
        (chunks - 1, MIB - 100_000),
        (chunks - 1, MIB),
        (chunks, 40_000),
        (chunks + 11, 30_000),
    ]:
        blocks = [NOISE] * count + [NOISE[:rest]]
        sent = put(geometry, blocks)
        packed_bytes = packed_bytes_max(geometry, sum(map(len, blocks)), len(blocks))
        in_all = sum(most * geometry.n for most in sent.reserved(packed_bytes))
        assert in_all <= put_quote(Params(), geometry, packed_bytes, PRICE, EPOCHS).stored_bytes  # no more escrow than was said


@pytest.mark.parametrize("geometry", GEOMETRIES, ids=str)
def test_enough_is_reserved_for_many_tiny_blocks_and_for_those_that_shrink(geometry: Geometry) -> None:
    source = random.Random(2)
    put(geometry, [source.randbytes(source.randrange(40)) for _ in range(4_200)])
    put(geometry, [source.randbytes(2_560) for _ in range(4_200)])
    put(geometry, [bytes(MIB)] * 30 + [NOISE] * 12 + [b"text" * 9_000] * 20)


def test_a_directory_of_many_small_files_costs_no_more_than_its_measure_says(tmp_path: Path) -> None:
    for number in range(5_000):  # sharded, and more than a segment has rows
        (tmp_path / f"file {number}").write_bytes(number.to_bytes(4, "big") * (number % 7))
    (tmp_path / "large").write_bytes(bytes(range(256)) * 12_000)
    sent, count = Sent(STANDARD), 0
    packer = Packer(STANDARD, "standard", sent)

    def sink(block: Block, position: int) -> None:
        nonlocal count
        count += 1
        packer.block(block, position)

    built, measured = build_dag(tmp_path, SourceOptions(), sink), measure_dag(tmp_path)
    packer.finish()
    assert measured.root.tsize == built.root.tsize and count <= measured.blocks <= count + 4
    check(sent, packed_bytes_max(STANDARD, measured.root.tsize, measured.blocks))


def test_a_blog_post_is_quoted_as_copies_of_itself_and_a_row_or_two() -> None:
    bound = put_quote(Params(), STANDARD, packed_bytes_max(STANDARD, 2 * KIB, 1), PRICE, EPOCHS)
    assert bound.stored_bytes == 7 * (2 * KIB + INDEX_ROW_BYTES + SEGMENT_FRAME_BYTES)


@given(st.sampled_from([*GEOMETRIES, Geometry(64, 64)]), st.integers(1, 1 << 31), st.floats(0, 1), st.integers(1, 1 << 20))
@example(STANDARD, 100 * MIB, 1.0, 1)
def test_no_smaller_data_space_takes_more_than_the_bound(geometry: Geometry, data_bytes: int, share: float, less: int) -> None:
    most = sizes_by_index(stripes_max(geometry, min(data_bytes, geometry.segment_bytes)))
    for smaller in (int(data_bytes * share), data_bytes - less, data_bytes):
        if 0 < smaller <= geometry.segment_bytes:
            sizes = sizes_by_index(stripe_shapes(geometry, smaller))
            assert all(size <= bound for size, bound in zip(sizes, most, strict=False)) and sum(sizes) <= sum(most)
