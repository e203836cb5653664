"""Finds the previously stored stripes that a put reuses and must therefore help pay for, unless a copy is cheaper.

Uses the manifest's runs and the segment indexes in the catalog; reuse_cost.py chooses, and put_payment.py pays.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import groupby, islice

from dds.client.discovery.segments import Segment, open_segment
from dds.client.objects.home_terms import cached_stripes
from dds.client.payment.put_payment import PutPayment
from dds.client.payment.reusing import Reused
from dds.client.write.manifest_bodies import section_sizes_max
from dds.client.write.packer import Packer
from dds.client.write.repeats import PlacedRun
from dds.client.write.reuse_cost import Choice, Copies, Costs, blocks_to_copy, sparse_blocks
from dds.client.write.stored_segments import StoredSegments
from dds.erasure.savings import rows_of
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import SegmentID
from dds.protocol.quote import packed_bytes_max
from dds.storage.client_state.catalog import Catalog
from dds.wire.ledger import BATCH_MAX
from dds.wire.segment import INDEX_ROW_BYTES, StripeShape, decode_index


async def pay_for_reused(desk: PutPayment, catalog: Catalog, network: str, runs: Sequence[PlacedRun]) -> None:
    """Sponsor every stripe of earlier segments that `runs` use. Raises UnavailableError if a payment fails."""
    await pay_for_rows(desk, catalog, network, _reused_rows(runs).items())


async def pay_for_rows(desk: PutPayment, catalog: Catalog, network: str, used: Iterable[tuple[SegmentID, int]]) -> None:
    """The same, for these bit masks of index rows."""
    wanted = iter(used)

    def needs(part: Sequence[tuple[SegmentID, int]]) -> list[Reused]:
        found = [each for at, bits in part if (each := cached_stripes(catalog, network, at, bits))]
        if len(found) < len(part):
            raise UnavailableError("another put has found a segment unusable that this one reuses", hint="run it again")
        return found

    while part := list(islice(wanted, BATCH_MAX)):
        await desk.reuse_all(await asyncio.to_thread(needs, part))


def cheaper_to_copy(
    stored: StoredSegments, catalog: Catalog, packer: Packer, *, is_replacing: bool = False, width: int | None = None
) -> Copies:
    """Return the reused blocks to store again, once the packer has seen all blocks. Blocking; call it in a thread.

    `width`: the most holders of a segment in the manifest. None: its sections need not be counted.
    """
    payment = stored.desk
    if payment is None or all(isinstance(run.segment, int) for run in packer.runs):
        return {}
    used = _reused_rows(packer.runs)
    missing = payment.missing
    decided = {} if missing is None else missing.copies  # with the quote
    planned = {at: rows for at, rows in decided.items() if rows and at in used}

    def reused() -> Iterator[tuple[Segment, set[int]]]:
        for segment_id, bits in used.items():
            if segment_id not in decided and (segment := cached_segment(catalog, stored.network.name, segment_id)):
                yield segment, set(rows_of(bits))

    new_bytes = packed_bytes(packer) + sum(Choice(0, rows).copied_bytes for rows in planned.values())
    quote = payment.cost_max - (0 if missing is None else missing.reuse_cost)
    naming = 0
    # A quote for the whole source expects only new segments in the manifest. A survey has counted the reused ones too.
    if missing is None and width is not None and (sections := _sections_cost(payment, packer.runs, width)):
        quote -= sections
        naming = max(0, sections - _sections_cost(payment, _without_reuse(packer), packer.geometry.n))
    costs = Costs(lambda segment, stripes: stored.share_cost(segment.record, stripes), payment.storing_cost, quote, naming)
    copies = blocks_to_copy(reused(), new_bytes, costs)
    return planned | (sparse_blocks(reused(), new_bytes, costs) if is_replacing and not copies else copies)


def _sections_cost(payment: PutPayment, runs: list[PlacedRun], width: int) -> int:
    sizes = section_sizes_max(runs, width)
    return payment.storing_cost(packed_bytes_max(payment.geometry, sum(sizes), len(sizes))) if sizes else 0


def _without_reuse(packer: Packer) -> list[PlacedRun]:
    """Roughly the runs after copying everything: adjacent reused ones become one, in the last new segment."""
    last = max(packer.starts, default=0)
    runs: list[PlacedRun] = []
    for is_reused, adjacent in groupby(packer.runs, lambda run: isinstance(run.segment, bytes)):
        part = list(adjacent)
        runs += [replace(part[0], segment=last)] if is_reused else part
    return runs


def packed_bytes(packer: Packer) -> int:
    """The size of the new blocks with their index rows."""
    return packer.stored_bytes + INDEX_ROW_BYTES * sum(run.count for run in packer.runs if isinstance(run.segment, int))


def reused_shapes(catalog: Catalog, network: str, runs: Sequence[PlacedRun]) -> list[list[StripeShape]]:
    """All stripes of the reused segments, because a contract extends a segment as a whole."""
    return [list(each.record.stripes) for at in _reused_rows(runs) if (each := cached_segment(catalog, network, at))]


def _reused_rows(runs: Sequence[PlacedRun]) -> dict[SegmentID, int]:
    """As bit masks."""
    rows: dict[SegmentID, int] = {}
    for run in runs:
        if isinstance(run.segment, bytes):
            rows[run.segment] = rows.get(run.segment, 0) | ((1 << run.count) - 1) << run.first
    return rows


def cached_segment(catalog: Catalog, network: str, segment_id: SegmentID) -> Segment | None:
    cached = catalog.segment(segment_id)
    segment = None if cached is None else open_segment(cached.encoding_raw, segment_id, network)
    if cached is not None and segment is not None:
        segment.entries = decode_index(cached.index_raw)
    return segment
