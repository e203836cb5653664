"""Asks a node again for a leaf that it has not proven, before a loss is reported.

A leaf counts as lost if the node responds and either reports the segment or leaf missing or damaged, or returns wrong bytes. It
is not a loss if the node is offline, busy or otherwise failing, or if the ledger's entry disagrees with the encoding record.
protocol/audit_round.py chooses the nodes and acts on the result.
Source: docs/spec/proofs.md, "Witnesses".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dds.client.discovery.queries import are_proven, leaves_of
from dds.node.peers.address_lookup import Learn, locate
from dds.primitives.errors import DDSError, FormatError, PeerRefused, PeerTimeout, PeerUnreachable
from dds.primitives.ids import NodeID, id_text
from dds.primitives.units import RECORD_BYTES_MAX
from dds.proofs.audit import Asked, statement_holds, statement_of
from dds.proofs.challenge import SegmentFacts, Target, spot_of
from dds.protocol.audit_round import NO_LEAF, LeafOutcome
from dds.transport.client import PROBE_PATH, PeerClient
from dds.wire.api import SEGMENT_REPLY_BYTES_MAX, LeavesReply, SegmentReply
from dds.wire.codec import decode
from dds.wire.discovery import SIGNED_RECORD_BYTES_MAX
from dds.wire.segment import EncodingRecord, FragmentRecord, decode_encoding
from dds.wire.signed import ENVELOPE_BYTES_MAX, Signed

TIMEOUT_S: Final = 10.0
LOST_CODES: Final = frozenset({"not-found", "corrupt"})


class Rechecker:
    """Queries nodes by NodeID. `learn` gives the client a node's address, or raises PeerUnreachable."""

    def __init__(self, client: PeerClient, learn: Learn) -> None:
        self._client, self._learn = client, learn

    async def look_at(self, asked: Asked, targets: tuple[Target, ...]) -> tuple[tuple[Target, LeafOutcome], ...]:
        """Check each target once. Skips the rest if the node is offline."""
        if targets == (NO_LEAF,):
            return ((NO_LEAF, await self.greet(NodeID(asked.node_id))),)
        found: list[tuple[Target, LeafOutcome]] = []
        for target in targets:
            held = await self.look(NodeID(asked.node_id), target, asked.segments[target.segment_id])
            found.append((target, held))
            if held is LeafOutcome.OFFLINE:
                break
        return tuple(found)

    async def greet(self, node: NodeID) -> LeafOutcome:
        """HELD if the node answers at all. Never raises."""
        try:
            await locate(self._learn, node)
            await self._client.get(node, PROBE_PATH, max_bytes=SIGNED_RECORD_BYTES_MAX, timeout_s=TIMEOUT_S)
        except DDSError:
            return LeafOutcome.UNKNOWN
        return LeafOutcome.HELD

    async def seek(
        self, node: NodeID, segment_id: bytes, index: int, stripes: Sequence[int], facts: SegmentFacts
    ) -> Target | LeafOutcome:
        """Read these stripes of a share and return the first leaf that the node fails to serve. Only `look` can declare it
        lost.

        HELD: it served everything required. UNKNOWN: it did not answer, or sent another encoding record.
        """
        first = Target(segment_id, index, stripes[0], 0)
        try:
            encoding = await self._encoding(node, first, facts)
            if encoding is None:
                return LeafOutcome.UNKNOWN
            for stripe in stripes:
                if _agree(encoding, Target(segment_id, index, stripe, 0), facts):
                    leaf = await self._first_lacking(node, encoding.records[stripe][index])
                    if leaf is not None:
                        return Target(segment_id, index, stripe, leaf)
        except DDSError as error:
            return first if _says_lost(error) else LeafOutcome.UNKNOWN
        return LeafOutcome.HELD

    async def _first_lacking(self, node: NodeID, record: FragmentRecord) -> int | None:
        """Bisect, because a node refuses a whole range if one leaf is damaged."""
        first, behind = 0, record.leaf_count
        if await self._shows(node, record, first, behind):
            return None
        while behind - first > 1:
            middle = (first + behind) // 2
            first, behind = (middle, behind) if await self._shows(node, record, first, middle - first) else (first, middle)
        return first

    async def _shows(self, node: NodeID, record: FragmentRecord, first: int, count: int) -> bool:
        try:
            reply = await leaves_of(self._client, node, record.root, first, count, timeout_s=TIMEOUT_S)
        except PeerRefused as error:
            if _says_lost(error):
                return False
            raise
        return are_proven(reply, record, first, count)

    async def look(self, node: NodeID, target: Target, facts: SegmentFacts) -> LeafOutcome:
        """Never raises."""
        try:
            await locate(self._learn, node)
            encoding = await self._encoding(node, target, facts)
            if encoding is None or not _agree(encoding, target, facts):
                return LeafOutcome.UNKNOWN
            root = encoding.records[target.stripe][target.index].root
            reply = await leaves_of(self._client, node, root, target.leaf, 1, timeout_s=TIMEOUT_S)
        except PeerRefused as error:
            return LeafOutcome.LOST if _says_lost(error) else LeafOutcome.UNKNOWN
        except PeerUnreachable, PeerTimeout:
            return LeafOutcome.OFFLINE
        except DDSError:
            return LeafOutcome.UNKNOWN
        return LeafOutcome.HELD if _gives(reply, encoding, target, facts) else LeafOutcome.LOST

    async def _encoding(self, node: NodeID, target: Target, facts: SegmentFacts) -> EncodingRecord | None:
        """Fetch the encoding record with the ledger's root. The root is verified, so the signer does not matter."""
        path = f"/v1/segments/{id_text(target.segment_id)}"
        raw = await self._client.get(node, path, max_bytes=SEGMENT_REPLY_BYTES_MAX, timeout_s=TIMEOUT_S)
        for signed in decode(raw, SegmentReply, max_bytes=SEGMENT_REPLY_BYTES_MAX).encodings:
            try:
                envelope = decode(signed, Signed, max_bytes=RECORD_BYTES_MAX + ENVELOPE_BYTES_MAX)
                encoding = decode_encoding(envelope.payload)
            except FormatError:
                continue
            if encoding.segment_id == target.segment_id and encoding.root() == facts.segment_root:
                return encoding
        return None


def _says_lost(error: DDSError) -> bool:
    return isinstance(error, PeerRefused) and error.remote_code in LOST_CODES


def _agree(encoding: EncodingRecord, target: Target, facts: SegmentFacts) -> bool:
    """Whether the ledger and the encoding record map the target to the same fragment."""
    spot = spot_of(facts.stripes, target.stripe, target.index)
    if spot is None or target.stripe >= len(encoding.records) or target.index >= len(encoding.records[target.stripe]):
        return False
    before = sum(len(row) for row in encoding.records[: target.stripe])
    return spot.position == before + target.index and spot.size == encoding.records[target.stripe][target.index].size


def _gives(reply: LeavesReply, encoding: EncodingRecord, target: Target, facts: SegmentFacts) -> bool:
    if len(reply.leaves) != 1 or len(reply.paths) != 1:
        return False
    return statement_holds(statement_of(encoding, target, reply.leaves[0], reply.paths[0]), facts)
