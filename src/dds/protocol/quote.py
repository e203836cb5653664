"""Computes a put's quote before anything is uploaded.

Derives an upper bound on the segments and fragments from the blocks, and sums the ledger's charges. Nodes are reserved with the
same figures, so a larger segment would be refused. Compression and deduplication only lower the cost, and unused funds are
returned.
Source: docs/spec/ledger.md, "Contracts"; docs/spec/segments.md, "What a put takes at most".
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from dds.erasure.geometry import Geometry, copies_excess_bytes, stripes_max
from dds.ledger.params import Params
from dds.ledger.rent import Quote, quote
from dds.primitives.amounts import duration_text, minutes_warning, parse_duration_ms, parse_epochs
from dds.primitives.errors import InputError
from dds.primitives.ids import ID_BYTES
from dds.primitives.money import format_tokens
from dds.primitives.units import CHUNK_BYTES, KIB, SEGMENT_ENTRIES_MAX, SLOT_BYTES_MAX, STRIPES_PER_SEGMENT_MAX
from dds.wire.ledger import EPOCH_MAX
from dds.wire.manifest import INLINE_BODY_BYTES_MAX
from dds.wire.segment import INDEX_HEAD_BYTES, INDEX_ROW_BYTES, IndexEntry, StripeShape

TIB_MIBS: Final = 1 << 20
MONTH_EPOCHS: Final = 720  # 30 days of hourly epochs, the period for which prices are quoted
EXTRA_BLOCK_BYTES: Final = 32  # a segment may have one extra block of this size, with its own index row
SEGMENT_FRAME_BYTES: Final = INDEX_HEAD_BYTES + EXTRA_BLOCK_BYTES + INDEX_ROW_BYTES  # overhead per segment
SEGMENT_UNUSED_BYTES_MAX: Final = CHUNK_BYTES + 4 * KIB  # a segment closes when the next block and its rows do not fit
MANIFEST_ROW_BYTES: Final = 128  # of a segment in a manifest, with its run and without its holders
ENTRIES_BEFORE_CLOSE: Final = SEGMENT_ENTRIES_MAX - 1  # content blocks in a segment that closes at the block limit


@dataclass(frozen=True, slots=True)
class PutQuote:
    """An upper bound; money in base units."""

    data_bytes: int
    stored_bytes: int  # by all nodes together
    term_epochs: int
    price: int  # per MiB-epoch
    rent: int
    fee: int
    reserve: int  # for repairs; the unused part is refunded

    @property
    def total(self) -> int:
        return self.rent + self.fee + self.reserve

    @property
    def price_per_tib_month(self) -> int:
        return price_per_tib_month(self.price)


def price_per_tib_month(price: int) -> int:
    """Convert a price per MiB-epoch to one per TiB of fragments and 720 epochs."""
    return price * TIB_MIBS * MONTH_EPOCHS


def month_text(epoch_ms: int) -> str:
    """The period for which prices are quoted: `30 d`, or less where epochs are shorter than an hour."""
    return duration_text(MONTH_EPOCHS * epoch_ms)


def month_price_text(price: int, epoch_ms: int) -> str:
    """A price per MiB-epoch, in the unit of `--max-price`."""
    return f"{format_tokens(price_per_tib_month(price))} per TiB for {month_text(epoch_ms)}"


def price_per_mib_epoch(per_tib_month: int) -> int:
    """The inverse of `price_per_tib_month`, rounded down so that a limit is never exceeded."""
    return per_tib_month // (TIB_MIBS * MONTH_EPOCHS)


def put_quote(params: Params, geometry: Geometry, packed_bytes: int, price: int, epochs: int) -> PutQuote:
    """The most that `packed_bytes` of blocks cost for `epochs`, at `price` per MiB-epoch."""
    return segments_quote(params, list(segments_of(geometry, packed_bytes)), packed_bytes, price, epochs)


def segments_quote(params: Params, segments: Sequence[list[StripeShape]], data_bytes: int, price: int, epochs: int) -> PutQuote:
    """The cost of segments with these stripes; exact if they are registered as given."""
    parts = [quote(params, sizes_by_index(shapes), price, epochs) for shapes in segments]
    stored = sum(sum(sizes_by_index(shapes)) for shapes in segments)
    return PutQuote(data_bytes, stored, epochs, price, *_sums(parts))


def _sums(parts: list[Quote]) -> tuple[int, int, int]:
    return sum(part.rent for part in parts), sum(part.fee for part in parts), sum(part.reserve for part in parts)


def packed_bytes_max(geometry: Geometry, block_bytes: int, blocks: int) -> int:
    """The most space that `blocks` blocks totalling `block_bytes` take in segments, including their index rows.

    A segment that closes at the block limit may end with a stripe of verbatim copies, which is included.
    """
    closed_early = blocks // ENTRIES_BEFORE_CLOSE
    ends = closed_early + 1 if closed_early else 0
    return block_bytes + blocks * INDEX_ROW_BYTES + ends * (SEGMENT_FRAME_BYTES + copies_excess_bytes(geometry))


def taken_bytes(entries: Sequence[IndexEntry]) -> int:
    """A lower bound on how much of a put's `packed_bytes_max` a closed segment has used."""
    return sum(entry.raw_bytes + INDEX_ROW_BYTES for entry in entries) - EXTRA_BLOCK_BYTES - INDEX_ROW_BYTES


def segments_of(geometry: Geometry, packed_bytes: int) -> Iterator[list[StripeShape]]:
    """Upper bounds, singly and in total, on the stripes of the segments that hold `packed_bytes` (see `packed_bytes_max`).

    The segments for the manifest's sections come last, if it needs any.
    """
    left, full = packed_bytes, geometry.segment_bytes - SEGMENT_UNUSED_BYTES_MAX
    count = 0
    while left > 0 or not count:
        yield stripes_max(geometry, min(left + SEGMENT_FRAME_BYTES, geometry.segment_bytes))
        left -= full
        count += 1
    body_bytes = count * (geometry.n * ID_BYTES + MANIFEST_ROW_BYTES)
    if body_bytes > INLINE_BODY_BYTES_MAX:
        yield from segments_of(geometry, body_bytes)


def reserved_shapes(shapes: list[StripeShape]) -> list[StripeShape]:
    """A segment's stripes as its reservation counts them: as if every node held a fragment of each."""
    return [StripeShape(shapes[0].k, shapes[0].m, each.slot_bytes, each.data_bytes) for each in shapes]


def fragment_bytes_max(geometry: Geometry, packed_bytes: int | None) -> int:
    """The most bytes that one node stores of a put's first segment. `packed_bytes` is None if the put's size is unknown."""
    if packed_bytes is None:
        return STRIPES_PER_SEGMENT_MAX * SLOT_BYTES_MAX
    return max(sizes_by_index(next(segments_of(geometry, packed_bytes))))


def sizes_by_index(shapes: list[StripeShape]) -> list[int]:
    """Bytes that the holder of each index keeps."""
    width = max(shape.k + shape.m for shape in shapes)
    return [sum(shape.slot_bytes for shape in shapes if index < shape.k + shape.m) for index in range(width)]


def parse_term(text: str, epoch_ms: int) -> int:
    """Parse `30d`, `12h` or `720` (epochs) into epochs, rounded up.

    Raises:
        InputError: the term is malformed, too long, or so few minutes that months must be meant.
    """
    epochs = parse_epochs(text, epoch_ms)
    if minutes_warning(text) and parse_duration_ms(text) < epoch_ms:
        hint = f"for months write {text.strip()[:-1].strip()}mo"
        raise InputError(f"{text[:40]!r} means minutes, but one ledger epoch lasts {duration_text(epoch_ms)}", hint=hint)
    if epochs > EPOCH_MAX:
        raise InputError(f"a term of {epochs} epochs is too long")
    return epochs
