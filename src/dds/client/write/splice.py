"""A source that names rows of stored segments in place of their blocks, so that its put neither reads nor sends those.

Decides which rows are copied all the same: those of a segment that a put may not rely on, and small remains, which would
otherwise leave a version with one segment for each change before it. Source: docs/spec/edits.md, "Storing a version".
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import batched
from typing import Final, NamedTuple

from dds.client.discovery.pointers import Pointer
from dds.client.objects.home_terms import cached_stripes
from dds.client.payment.put_plan import Missing
from dds.client.write.dedup import Reuse
from dds.client.write.loop_reads import BATCH_BLOCKS_MAX, LoopReads
from dds.client.write.missing import PUT_MS_MAX, section_bytes_max
from dds.client.write.packer import Packer
from dds.client.write.read_back import UsableSegment
from dds.client.write.stored_segments import StoredSegments
from dds.content.block import Block
from dds.content.builder import Sink
from dds.erasure.geometry import Geometry
from dds.primitives.ids import SegmentID
from dds.primitives.units import CHUNK_BYTES, KIB, MIB
from dds.protocol.quote import packed_bytes_max
from dds.storage.client_state.catalog import Catalog
from dds.storage.trees.source_types import BuiltTree

ROW_WEIGHT_BYTES: Final = KIB  # so that a segment with a quarter of the most rows is never small
SMALL_BYTES_MAX: Final = 4 * MIB
SMALL_ROWS_MAX: Final = 1024
TINY_BYTES_MAX: Final = 64 * KIB  # sending it again takes fewer requests than relying on its segment
TIER_FACTOR_BITS: Final = 2
TIER_SEGMENTS_MAX: Final = 3
SPARSE_PART: Final = 4
FOLDED_BYTES_MAX: Final = 32 * MIB  # in one put
READ_BYTES: Final = 8 * MIB  # of rows that are copied, at a time


class Rows(NamedTuple):
    """Consecutive blocks of a tree that are consecutive rows of a segment. With `length` 0: repeats that no run names."""

    segment: Pointer
    first: int
    length: int
    size_bytes: int
    read: Callable[[int, int], Awaitable[list[Block]]]  # takes the first row and a count

    @property
    def segment_id(self) -> SegmentID:
        return self.segment.row.segment_id


Emit = Callable[[Block | Rows], None]


class Used(NamedTuple):
    """What a tree needs of one segment."""

    size_bytes: int
    rows: int
    segment_bytes: int
    is_linked: bool  # by this very change

    @property
    def weight(self) -> int:
        return self.size_bytes + self.rows * ROW_WEIGHT_BYTES


def segments_to_copy(used: Mapping[SegmentID, Used]) -> set[SegmentID]:
    """Small ones are merged in tiers of size, so a byte is copied only a few times. No I/O."""
    small = {at: each for at, each in used.items() if each.size_bytes < SMALL_BYTES_MAX and each.rows < SMALL_ROWS_MAX}
    tiers = defaultdict[int, list[SegmentID]](list)
    chosen = []
    for at, each in small.items():
        if each.weight * SPARSE_PART < each.segment_bytes or (each.weight <= TINY_BYTES_MAX and not each.is_linked):
            chosen.append(at)
        elif not each.is_linked:
            tiers[each.weight.bit_length() // TIER_FACTOR_BITS].append(at)
    chosen += [at for _, tier in sorted(tiers.items()) if len(tier) > TIER_SEGMENTS_MAX for at in tier]
    total_bytes = 0
    return {at for at in chosen if (total_bytes := total_bytes + used[at].weight) <= FOLDED_BYTES_MAX}


@dataclass(slots=True)
class Splice:
    """The blocks of a `KeptSource`, whose put must run inside `reads.during`.

    `produce` passes on the tree in post-order, and may be called again. `rows`: all that it passes on as such.
    """

    produce: Callable[[Emit], BuiltTree]
    rows: Sequence[Rows]
    new_bytes: int  # at most
    new_blocks: int
    reads: LoopReads
    linked: Collection[SegmentID] = ()
    commit: Callable[[Callable[[], None]], Awaitable[None]] | None = None  # lists the object, by calling its argument
    kept: dict[SegmentID, UsableSegment] = field(default_factory=dict, init=False)
    written: list[Block] = field(default_factory=list, init=False)  # small ones, which the next change may need

    def packed_bytes(self, geometry: Geometry, kept: Collection[SegmentID] = ()) -> int:
        copied = [each for each in self.rows if each.length and each.segment_id not in kept]
        size_bytes = self.new_bytes + sum(each.size_bytes for each in copied)
        return packed_bytes_max(geometry, size_bytes, self.new_blocks + sum(each.length for each in copied))

    async def choose(self, reuse: Reuse, stored: StoredSegments, catalog: Catalog) -> Missing | None:
        """Set `kept`, and return what is left to pay for. Raises as `StoredSegments.look`."""
        sizes, bits = Counter[SegmentID](), defaultdict[SegmentID, int](int)
        for each in self.rows:
            if (mask := ((1 << each.length) - 1) << each.first) & ~bits[each.segment_id]:
                sizes[each.segment_id] += each.size_bytes
                bits[each.segment_id] |= mask
        used = {at: Used(sizes[at], bits[at].bit_count(), 0, at in self.linked) for at in sizes}
        tiny = {at for at in segments_to_copy(used) if used[at].weight <= TINY_BYTES_MAX}
        pointers = {each.segment_id: each.segment for each in self.rows if each.length and each.segment_id not in tiny}
        await reuse.learn(list(pointers.values()))
        stripes = partial(cached_stripes, catalog, stored.network.name)
        needs = await asyncio.to_thread(lambda: {at: each for at in pointers if (each := stripes(at, bits[at]))})
        copied = segments_to_copy({at: used[at]._replace(segment_bytes=record.data_bytes) for at, (record, _) in needs.items()})
        self.kept = await reuse.usable([at for at in needs if at not in copied])
        if (desk := stored.desk) is None or not self.kept:
            return None
        ahead_epochs = -(-PUT_MS_MAX // desk.terms.params.epoch_ms)
        costs = {at: stored.share_cost(*needs[at]) for at in self.kept}
        new_bytes = self.packed_bytes(desk.geometry, self.kept)
        widths = [needs[at][0].width for at in self.kept] + [desk.geometry.n] * (new_bytes // desk.geometry.segment_bytes + 2)
        return Missing(
            packed_bytes=new_bytes,
            section_bytes=section_bytes_max(widths, 2 * len(self.rows) + 1, self.new_blocks),
            repack_bytes=0,
            extended=[list(needs[at][0].stripes) for at, cost in costs.items() if cost],
            reuse_cost=sum(costs.values()),
            reuse_cost_max=sum(stored.share_cost(*needs[at], ahead_epochs) for at in self.kept),
            copies={},
        )

    def replay(self, sink: Sink, packer: Packer | None = None) -> BuiltTree:
        """Call it in the put's thread. `packer` takes the rows that `choose` has kept, and `sink` all other blocks."""
        position = written_bytes = 0
        self.written.clear()

        def store(block: Block) -> None:
            nonlocal position, written_bytes
            sink(block, position)
            position += block.size_bytes
            if block.size_bytes < CHUNK_BYTES and written_bytes < READ_BYTES:
                written_bytes += block.size_bytes
                self.written.append(block)

        def emit(piece: Block | Rows) -> None:
            nonlocal position
            if isinstance(piece, Block):
                store(piece)
            elif packer is None or piece.segment_id not in self.kept:
                at_once = min(BATCH_BLOCKS_MAX, max(1, piece.length * READ_BYTES // max(1, piece.size_bytes)))
                for some in batched(range(piece.first, piece.first + piece.length), at_once, strict=False):
                    for block in self.reads.call(partial(piece.read, some[0], len(some))):
                        store(block)
                position += 0 if piece.length else piece.size_bytes
            else:
                sizes = self.kept[piece.segment_id].stored_sizes[piece.first : piece.first + piece.length]
                if piece.length:
                    packer.reuse(piece.segment_id, piece.first, piece.length, position, piece.size_bytes, sum(sizes))
                position += piece.size_bytes

        built = self.produce(emit)
        assert position == built.root.tsize, "the pieces cover the tree"
        return built
