"""Finds the nodes that still hold segments which the ledger has lost or ended, and collects their receipts.

Trusts no node: a receipt that the ledger would refuse is dropped, and of several encodings the best attested one is taken.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from dds.client.discovery.holders import ASKED_AT_ONCE, SEGMENTS_SOUGHT_MAX, find_addresses, held_anywhere
from dds.client.discovery.network import Network
from dds.ledger import rent
from dds.ledger.records import Holding, Segment, recovery_id
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, SegmentID, id_text
from dds.runtime.tasks import gather_all
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import Need
from dds.wire.ledger import SegmentEntry, StripeRun, stripes_hash
from dds.wire.receipts import Receipt, open_receipt
from dds.wire.recovery import RECOVERY_PATH, REPLY_BYTES_MAX, SEGMENTS_MAX, HeldShare, RecoveryReply, RecoveryRequest
from dds.wire.rooms import Room, room_named

TIMEOUT_S: Final = 30.0

_log: Final = logging.getLogger(__name__)

Encoding = tuple[bytes, bytes, tuple[StripeRun, ...], Room | None]  # segment root, encoding hash, stripes


async def last_holders(ledger: LedgerClient, segments: Mapping[SegmentID, Segment]) -> dict[SegmentID, dict[NodeID, int]]:
    """The `holders` for `HeldReceipts`."""
    active = {
        at: {each.node: index for index, each in enumerate(segment.assignments) if each.state == Holding.ACTIVE}
        for at, segment in segments.items()
    }
    numbers = sorted({number for each in active.values() for number in each})
    nodes = dict(zip(numbers, await ledger.node_ids(numbers), strict=True))
    return {at: {nodes[number]: index for number, index in each.items()} for at, each in active.items()}


@dataclass(frozen=True, slots=True)
class HeldReceipts:
    """Collects receipts for one contract and epoch. `signed_for`: the ledger's sealed name. `holders`: for segments to revive,
    the only nodes that the ledger accepts, each with its index.
    """

    network: Network
    catalog: Catalog
    signed_for: str
    contract: bytes
    epoch: int
    holders: Mapping[SegmentID, Mapping[NodeID, int]] = field(default_factory=dict)
    roots: Mapping[SegmentID, bytes] = field(default_factory=dict)  # of the only encoding that the ledger accepts

    async def collect(self, needs: Mapping[SegmentID, Need]) -> dict[SegmentID, SegmentEntry]:
        """Return an entry for each segment that at least k nodes sign for."""
        segments, entries = list(needs), dict[SegmentID, SegmentEntry]()
        for at in range(0, len(segments), SEGMENTS_SOUGHT_MAX):
            signed = await self._signed(segments[at : at + SEGMENTS_SOUGHT_MAX])
            entries |= {each: entry for each, found in signed.items() if (entry := self._best(each, needs[each], found))}
        return entries

    async def prompt(self, segment: SegmentID) -> None:
        """Ask every storage node. Those with data from before the ledger then report that, which opens the recovery."""
        room = asyncio.Semaphore(ASKED_AT_ONCE)
        await gather_all([self._ask(room, node, [segment]) for node in self.network.storing_nodes()])

    async def _signed(self, segments: Sequence[SegmentID]) -> dict[SegmentID, dict[Encoding, dict[int, bytes]]]:
        """Fetch receipts, by segment, encoding and index. Each node counts at most once per encoding."""
        asked: dict[NodeID, set[SegmentID]] = {}
        lost = [segment for segment in segments if segment not in self.holders]
        noted = await asyncio.to_thread(self.catalog.holders, lost)
        found = await held_anywhere(self.network, lost) if lost else {}
        for segment in segments:
            claiming = (node for nodes in found.get(segment, {}).values() for node in nodes)
            for node in (*self.holders.get(segment, ()), *noted.get(segment, ()), *claiming):
                asked.setdefault(node, set()).add(segment)
        await find_addresses(self.network, list(asked))
        room = asyncio.Semaphore(ASKED_AT_ONCE)
        signed: dict[SegmentID, dict[Encoding, dict[int, bytes]]] = {segment: {} for segment in segments}
        for shares in await gather_all([self._ask(room, node, sorted(wanted)) for node, wanted in asked.items()]):
            used = set()
            for share, receipt in shares:
                segment, encoding = (
                    SegmentID(receipt.segment_id),
                    (receipt.segment_root, share.encoding_hash, (*share.stripes,), room_named(receipt.contract)),
                )
                by_index = signed[segment].setdefault(encoding, {})
                if receipt.index not in by_index and (segment, encoding) not in used:
                    by_index[receipt.index] = share.receipt
                    used.add((segment, encoding))
        return signed

    async def _ask(self, room: asyncio.Semaphore, node: NodeID, segments: list[SegmentID]) -> list[tuple[HeldShare, Receipt]]:
        shares = []
        async with room:
            for at in range(0, len(segments), SEGMENTS_MAX):
                request = RecoveryRequest(self.contract, self.epoch, [*segments[at : at + SEGMENTS_MAX]])
                try:
                    reply = await self.network.client.call(
                        node, RECOVERY_PATH, request, RecoveryReply, max_bytes=REPLY_BYTES_MAX, timeout_s=TIMEOUT_S
                    )
                    opened = [(share, open_receipt(share.receipt, self.network.name)) for share in reply.shares]
                except DDSError as error:
                    _log.info("no recovery receipts from %s: %s", id_text(node), error)
                    break
                shares += [each for each in opened if each[1].segment_id in request.segments and self._is_valid(node, *each)]
        return shares

    def _identifier(self, segment: bytes, encoding_hash: bytes) -> bytes:
        return recovery_id(self.signed_for, self.contract, self.epoch, segment, encoding_hash)

    def _is_valid(self, node: NodeID, share: HeldShare, receipt: Receipt) -> bool:
        stripes, index, holders = share.stripes, receipt.index, self.holders.get(SegmentID(receipt.segment_id))
        return (
            receipt.node_id == node
            and receipt.contract.startswith(self._identifier(receipt.segment_id, share.encoding_hash) + stripes_hash(stripes))
            and (holders is None or holders.get(node) == index)
            and self.roots.get(SegmentID(receipt.segment_id), receipt.segment_root) == receipt.segment_root
            and index < rent.width(stripes)
            and (receipt.fragment_bytes, receipt.leaf_count)
            == (rent.stripes_bytes(stripes, index), rent.leaf_count(stripes, index))
        )

    def _best(self, segment: SegmentID, need: Need, found: Mapping[Encoding, Mapping[int, bytes]]) -> SegmentEntry | None:
        """Prefer an encoding of the expected width to one from before a move to another class."""
        least = 1 if segment in self.holders else need.k  # it may have been re-encoded since the need was recorded
        enough = [each for each, receipts in found.items() if len(receipts) >= max(least, *(run.k for run in each[2]))]
        best = max(enough, key=lambda each: (rent.width(each[2]) == need.n, len(found[each])), default=None)
        if best is None:
            return None
        root, encoding_hash, stripes, _ = best
        receipts = [receipt for _, receipt in sorted(found[best].items())]
        return SegmentEntry(self._identifier(segment, encoding_hash), segment, root, encoding_hash, list(stripes), receipts)
