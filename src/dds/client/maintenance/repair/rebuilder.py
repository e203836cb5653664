"""Rebuilds fragments of one segment from those that its holders have.

Decides what is read from whom, and how many stripes at a time. Every result is checked against its root, and on a mismatch so
is the input. A wanted fragment that still exists is copied, not computed. segment.py decides what is wanted and where it goes.
Source: docs/spec/repair.md, "Repairing a segment", step 3.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.retry import is_transient
from dds.client.maintenance.repair.holdings import Holdings
from dds.client.transfer.fragment import Downloader
from dds.client.transfer.ranges import read_together
from dds.client.transfer.stripe import Piece, StripeDownload
from dds.erasure.fragment_tree import matches_record
from dds.erasure.reed_solomon import decode
from dds.primitives.errors import IntegrityError, NotEnoughFragments
from dds.primitives.ids import NodeID, id_text
from dds.primitives.units import MIB, SLOT_BYTES_MAX
from dds.protocol.download import StripeRead, Stuck, Wanted
from dds.protocol.speeds import slow_nodes
from dds.runtime.tasks import gather_all
from dds.wire.api import FRAME_BODY_BYTES_MAX
from dds.wire.segment import FragmentRecord, StripeShape

RUN_STRIPES_MAX: Final = FRAME_BODY_BYTES_MAX // SLOT_BYTES_MAX  # one request carries a node's fragments for a whole run
RUN_BYTES_MAX: Final = 44 * MIB  # a run's inputs and outputs, unless it is a single stripe

log = logging.getLogger(__name__)

AtHand = Callable[[FragmentRecord], Awaitable[bytes | None]]  # returns a fragment that the repairer holds itself


@dataclass(slots=True)
class _Sources:
    """One stripe's fragments by index, and the senders of those not verified yet."""

    have: dict[int, bytes | memoryview] = field(default_factory=dict)
    unchecked: dict[int, NodeID] = field(default_factory=dict)


def run_length(stripes_left: int, stripe_bytes: int) -> int:
    """Return the next run's stripe count on a fast link: runs of equal length, as few as memory allows."""
    most = max(1, min(RUN_STRIPES_MAX, RUN_BYTES_MAX // stripe_bytes))
    runs = -(-stripes_left // most)
    return -(-stripes_left // runs)


class Rebuilder:
    """Rebuilds fragments. Holders that fail or send corrupt data are dropped from `holdings`."""

    def __init__(self, network: Network, holdings: Holdings, at_hand: AtHand | None) -> None:
        self._network, self._holdings, self._at_hand = network, holdings, at_hand
        self._downloader = Downloader(network, for_repair=True)
        self.read_bytes = 0
        self.liars: set[NodeID] = set()

    def next_run(self, stripes_left: int, wanted_count: int) -> int:
        """Return how many stripes to rebuild together, given `wanted_count` fragments of each."""
        if not self._downloader.is_bulk():
            return 1
        stripes = self._holdings.record.stripes
        return run_length(stripes_left, max((shape.k + wanted_count) * shape.slot_bytes for shape in stripes))

    async def rebuild(self, wanted: Mapping[int, Sequence[int]]) -> dict[int, dict[int, bytes]]:
        """Return the verified fragments, by stripe and index.

        Raises:
            NotEnoughFragments: a stripe has too few good fragments.
            IntegrityError: a stripe was encoded incorrectly.
            LinkDown
        """
        sources = await self._first_sources(wanted)
        return {number: await self._rebuilt(number, indices, sources.pop(number)) for number, indices in wanted.items()}

    async def _first_sources(self, wanted: Mapping[int, Sequence[int]]) -> dict[int, _Sources]:
        """Collect, by stripe, the repairer's own fragments and, for several stripes, one batched request to each holder."""
        record, own = self._holdings.record, NodeID(self._network.key.public)
        found = {number: _Sources() for number in wanted}
        for number, sources in found.items() if self._at_hand is not None else ():
            held = await gather_all([self._own(row) for row in record.records[number]])
            sources.have |= {index: data for index, data in enumerate(held) if data is not None}
        if len(wanted) > 1:
            plans = {number: self._plan(record.stripes[number], wanted[number], found[number].have) for number in wanted}
            for number, plan in plans.items():
                for index, data in found[number].have.items():
                    plan.offer(index, own, 0, len(data))
            for number, pieces in (await read_together(self._downloader, record, plans)).items():
                self.read_bytes += sum(len(piece.data) for piece in pieces)
                for piece in pieces:
                    found[number].unchecked[piece.index], found[number].have[piece.index] = piece.node, piece.data
        return found

    async def _rebuilt(self, number: int, wanted: Sequence[int], sources: _Sources) -> dict[int, bytes]:
        """One corrupt source spoils every output, so the k sources are hashed only if an output is wrong."""
        shape, rows = self._holdings.record.stripes[number], self._holdings.record.records[number]
        have, unchecked = sources.have, sources.unchecked
        while True:
            for piece in await self._download(shape, rows, wanted, have):
                unchecked[piece.index], have[piece.index] = piece.node, piece.data
            try:
                return await asyncio.to_thread(_rebuild, shape, rows, wanted, have)
            except IntegrityError:
                wrong = await asyncio.to_thread(lambda: [i for i in unchecked if not matches_record(rows[i], have[i])])
                if not wrong:
                    raise
            for index in wrong:
                self._lied(unchecked[index], rows[index])
                del have[index]
            unchecked.clear()

    def _lied(self, node: NodeID, row: FragmentRecord) -> None:
        log.warning("node %s sent wrong bytes of fragment %s", id_text(node), row.root.hex()[:16])
        self._network.lied(node)
        self.liars.add(node)
        self._holdings.drop(row.index, node)

    async def _own(self, row: FragmentRecord) -> bytes | None:
        data = None if self._at_hand is None else await self._at_hand(row)
        return data if data is not None and await asyncio.to_thread(matches_record, row, data) else None

    async def _download(
        self, shape: StripeShape, rows: Sequence[FragmentRecord], wanted: Sequence[int], have: Mapping[int, bytes | memoryview]
    ) -> list[Piece]:
        """Download what is needed besides `have` to rebuild `wanted`. A failed download counts as a missing fragment.

        Raises:
            NotEnoughFragments, LinkDown
        """
        if len(have) >= shape.k:
            return []
        at_hand = [Piece(index, NodeID(self._network.key.public), 0, data) for index, data in have.items()]
        download = StripeDownload(self._downloader, rows, self._plan(shape, wanted, have), at_hand)
        outcome = await download.run()
        for (index, node), error in download.failures.items():
            log.info("fragment %d not received from %s: %s", index, id_text(node), error.message)
            self._holdings.drop(index, node)
            if is_transient(error):
                self._holdings.silent.add(node)
        pieces = [piece for piece in download.pieces.values() if piece.index not in have]
        self.read_bytes += sum(len(piece.data) for piece in pieces)
        if isinstance(outcome, Stuck):
            raise NotEnoughFragments(f"{outcome.need} fragments are needed but only {outcome.have} could be fetched")
        return pieces

    def _plan(self, shape: StripeShape, wanted: Sequence[int], have: Collection[int]) -> StripeRead:
        """Copy wanted fragments that still exist, unless decoding needs fewer downloads; prefer the fastest holders."""
        step = 1 / len(self._holdings.record.stripes)
        rank = self._ranks(step).__getitem__
        holders = {index: sorted(nodes, key=rank) for index, nodes in self._holdings.holders.items() if nodes}
        lacking = frozenset(wanted).difference(have)
        decoded = lacking if len(lacking) > shape.k - len(have) else frozenset()
        order = sorted(holders, key=lambda index: (rank(holders[index][0]), index))
        if self._network.speeds.samples:
            first = [holders[index][0] for index in order if index not in have][: max(0, shape.k - len(have))]
            self._network.source_loads.count(first, step)
        return StripeRead(shape.k, shape.m, [Wanted(i, 0, shape.slot_bytes) for i in sorted(lacking)], holders, decoded, order)

    def _ranks(self, step: float) -> dict[NodeID, tuple[bool, float]]:
        """The lowest is asked first: by speed and load or, if no speed is known, by latency."""
        network, nodes = self._network, self._holdings.nodes
        if not (speeds := network.speeds.speeds()):
            return {node: (False, network.ranking.expected_s(node)) for node in nodes}
        slow, now = slow_nodes(speeds), asyncio.get_running_loop().time()
        times = network.source_loads.finish_times(nodes, speeds, step)
        return {node: (node in slow or network.ranking.avoided(node, now), times[node]) for node in nodes}


def _rebuild(
    shape: StripeShape, rows: Sequence[FragmentRecord], wanted: Sequence[int], have: Mapping[int, bytes | memoryview]
) -> dict[int, bytes]:
    """Decode the wanted fragments. Raises IntegrityError if one does not match its record."""
    made = decode(shape.k, shape.m, have, wanted)
    wrong = [index for index in made if not matches_record(rows[index], made[index])]
    if wrong:
        raise IntegrityError(
            f"fragment {wrong[0]} cannot be rebuilt: the segment was encoded incorrectly, the nodes are not at fault",
            index=wrong[0],
        )
    return made
