"""Verifies another publisher's segment before a put relies on it: blocks against their CIDs, and parity against the data.

dedup.py finds the segments. Source: docs/spec/deduplication.md, "What is relied on".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.segments import Segment, stripes_of
from dds.client.read.fetcher import Fetcher
from dds.client.transfer.possession import check_encoding, check_parity
from dds.client.write.packer import BlockPlace
from dds.client.write.stored_segments import Stored
from dds.erasure.geometry import Geometry
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, IntegrityError
from dds.primitives.ids import SegmentID
from dds.primitives.units import MIB
from dds.transport.flow import stall_timeout

READ_BACK_TIMEOUT_S: Final = 15.0  # without progress
PARITY_TIMEOUT_S: Final = 5.0  # for a holder's proof of one batch; after that it counts as absent
RECODED_BYTES_FREE: Final = 128 * MIB  # of whole stripes that a put reads to check the fragments of absent holders,
RECODED_FACTOR_MAX: Final = 2  # plus this multiple of the blocks that it has read back


@dataclass(slots=True)
class UsableSegment:
    """A segment on the network that can be reused. A put keeps thousands, so this omits the encoding record."""

    segment_id: SegmentID
    geometry: Geometry
    stored: Stored
    is_ours: bool
    stored_sizes: Sequence[int]  # by index row; 4 bytes each

    @property
    def entry_count(self) -> int:
        return len(self.stored_sizes)

    def place(self, entry: int) -> BlockPlace:
        return BlockPlace(self.segment_id, entry, self.stored_sizes[entry])


@dataclass(slots=True)
class LoadedSegment(UsableSegment):
    """One that a hook has led to."""

    segment: Segment
    is_trusted: bool  # its blocks need no read-back
    verified: set[CID] = field(default_factory=set)  # blocks read back
    checked_stripes: set[int] = field(default_factory=set)  # whose parity is right
    announcer: bytes = b""
    changed: bool = False  # not yet saved to the catalog
    given_up: bool = False


class ReadBack:
    """The checks of one put. `give_up` is called with a segment that fails, and the reason. `notes` are for the user."""

    def __init__(
        self, network: Network, fetcher: Fetcher, notes: list[str], give_up: Callable[[LoadedSegment, str], None]
    ) -> None:
        self._network = network
        self._fetcher = fetcher
        self._notes = notes
        self._give_up = give_up
        self._parity_lock = asyncio.Lock()  # a holder queues only a few proofs
        self._recoded_bytes_left = RECODED_BYTES_FREE

    async def check_blocks(self, known: LoadedSegment, blocks: Sequence[CID]) -> bool:
        """Return whether these blocks, and the parity of their stripes, are sound."""
        segment = known.segment
        entries = [entry for block in blocks if (entry := segment.entry_of(block)) is not None]
        try:
            async with stall_timeout(READ_BACK_TIMEOUT_S, lambda: self._fetcher.downloader.operation.moved_bytes):
                await self._fetcher.blocks(segment, sorted(entries, key=lambda entry: entry.offset))
        except (DDSError, TimeoutError) as error:
            self._give_up(known, f"cannot be read back: {error}")
            return False
        if not segment.shunned.isdisjoint(known.stored.holders):
            self._give_up(known, "one of its holders sent corrupt data")
            return False
        self._recoded_bytes_left += RECODED_FACTOR_MAX * sum(entry.stored_bytes for entry in entries)
        await self.check_parity(known, stripes_of(segment, {segment.by_cid[block] for block in blocks}))
        if known.given_up:
            return False
        known.verified.update(blocks)
        known.changed = True
        return True

    async def check_parity(self, known: LoadedSegment, stripes: set[int]) -> None:
        """A read-back uses only k fragments. With wrong parity, the loss of one holder would lose the data."""
        record = known.segment.record
        async with self._parity_lock:
            if known.given_up or not (stripes := stripes - known.checked_stripes):
                return
            holders = {index: node for index, node in enumerate(known.stored.holders) if node in known.stored.confirmed}
            timeout_s = self._network.connections.wait_s(PARITY_TIMEOUT_S)
            try:
                unanswered = await check_parity(self._network.client, record, stripes, holders, timeout_s=timeout_s)
            except DDSError as error:
                self._reject(known, error)
                return
            proven = frozenset(node for index, node in holders.items() if index not in unanswered)
            known.stored = replace(known.stored, live=len(proven), confirmed=proven)
            if not known.stored.is_reusable(record.loss_tolerance):
                self._give_up(known, f"only {len(proven)} of its {known.stored.width} holders have proven their fragments")
            elif len(proven) < record.width:
                await self._check_unproven(known, stripes)
            known.checked_stripes |= stripes

    async def _check_unproven(self, known: LoadedSegment, stripes: set[int]) -> None:
        """An absent holder counts as protection once it returns, and a repair must be able to rebuild its fragments."""
        segment = known.segment
        size_bytes = sum(segment.record.stripes[each].data_bytes for each in stripes)
        if size_bytes > self._recoded_bytes_left:
            self._give_up(known, "checking the fragments of its absent holders would read too much")
            return
        self._recoded_bytes_left -= size_bytes
        try:
            for stripe in sorted(stripes):
                async with stall_timeout(READ_BACK_TIMEOUT_S, lambda: self._fetcher.downloader.operation.moved_bytes):
                    data = await self._fetcher.stripe_data(segment, stripe)
                await asyncio.to_thread(check_encoding, segment.record, stripe, data)
        except IntegrityError as error:
            self._reject(known, error)
        except (DDSError, TimeoutError) as error:
            self._give_up(known, f"cannot be read back: {error}")

    def _reject(self, known: LoadedSegment, error: DDSError) -> None:
        self._notes.append(f"another publisher's copy is not reused: {error.message}")
        self._give_up(known, error.message)
