"""The queries sent to a single node: its known peers, the fragments that it holds, and leaves that prove them.

Builds each request and bounds the response. Callers choose the nodes and interpret the results: a reader looking for corrupt
data (read/fetcher.py), a move verifying new holders (maintenance/tiering/holding_proof.py), or a witness confirming a loss
(node/audit/recheck.py).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dds.erasure.fragment_tree import verify_leaf
from dds.primitives.errors import DDSError, FormatError, PeerProtocolError
from dds.primitives.ids import ID_BYTES, FragmentRoot, NodeID, SegmentID, id_text
from dds.primitives.units import KIB, LEAF_BYTES
from dds.transport.client import PeerClient
from dds.wire.api import (
    PEERS_REPLY_BYTES_MAX,
    SEGMENTS_PER_QUERY_MAX,
    HoldingRequest,
    LeavesReply,
    LeavesRequest,
    PeersReply,
    peers_query,
)
from dds.wire.codec import decode
from dds.wire.holding import WITH_CAP, HoldingAnswer
from dds.wire.segment import FragmentRecord

HOLDING_TIMEOUT_S: Final = 3.0
HOLDING_ROUND_TRIPS: Final = 30  # added to the timeout: many nodes are asked at once, and their handshakes share the link
HOLDING_REPLY_BYTES_MAX: Final = 256 * KIB
LEAF_REPLY_BYTES_MAX: Final = LEAF_BYTES + 16 * (ID_BYTES + 2)  # including its Merkle path
REPLY_FRAME_BYTES: Final = 4 * KIB


async def peers_of(client: PeerClient, node: NodeID, *, timeout_s: float, known: Sequence[bytes] = ()) -> list[bytes]:
    """Fetch the signed, unverified records of the nodes that `node` knows. It may omit the `known` ones.

    Raises:
        RemoteError: the node is unreachable, or its reply is malformed.
    """
    raw = await client.get(node, "/v1/peers" + peers_query(known), max_bytes=PEERS_REPLY_BYTES_MAX, timeout_s=timeout_s)
    try:
        return decode(raw, PeersReply, max_bytes=PEERS_REPLY_BYTES_MAX).records
    except FormatError as error:
        raise PeerProtocolError(error.message, peer=id_text(node)) from None


async def held_by(
    client: PeerClient, node: NodeID, segments: Sequence[SegmentID], capped: set[NodeID] | None = None
) -> dict[SegmentID, list[int]]:
    """Return the fragment indices of these segments that a node claims to hold. Stops at the first failed request.

    Updates whether the node is in `capped`, the nodes whose traffic caps make them refuse reads.
    """
    said: dict[SegmentID, list[int]] = {}
    for at in range(0, len(segments), SEGMENTS_PER_QUERY_MAX):
        part = segments[at : at + SEGMENTS_PER_QUERY_MAX]
        question = HoldingRequest(list(part))
        try:
            reply = await client.call(
                node,
                "/v1/segments" if capped is None else f"/v1/segments?{WITH_CAP}",
                question,
                HoldingAnswer,
                max_bytes=HOLDING_REPLY_BYTES_MAX,
                timeout_s=HOLDING_TIMEOUT_S + HOLDING_ROUND_TRIPS * client.link.base_round_trip_s,
            )
        except DDSError:
            break
        if len(reply.indices) != len(part):
            break
        if capped is not None:
            (capped.add if reply.is_capped else capped.discard)(node)
        said.update(zip(part, reply.indices, strict=True))
    return said


async def leaves_of(
    client: PeerClient, node: NodeID, root: FragmentRoot, first: int, count: int, *, timeout_s: float
) -> LeavesReply:
    """Fetch `count` leaves of a fragment from `first` on, with their Merkle paths, unverified.

    Raises:
        RemoteError: the node refused or is unreachable. FormatError: the reply is malformed.
    """
    most = count * LEAF_REPLY_BYTES_MAX + REPLY_FRAME_BYTES
    question = LeavesRequest(root, first, count)
    return await client.call(node, "/v1/leaves", question, LeavesReply, max_bytes=most, timeout_s=timeout_s)


def are_proven(reply: LeavesReply, record: FragmentRecord, first: int, count: int) -> bool:
    """Whether the reply proves exactly these leaves of the fragment that `record` describes.

    The last leaf may have zeros beyond the fragment's end. They do not change its root, so anybody can upload such a copy, and
    an honest node keeps the longest one.
    """
    if not len(reply.leaves) == len(reply.paths) == count:
        return False
    proofs = zip(range(first, first + count), reply.leaves, reply.paths, strict=True)
    return all(verify_leaf(record, at, _unpadded(leaf, record.size - at * LEAF_BYTES), path) for at, leaf, path in proofs)


def _unpadded(leaf: bytes, bytes_left: int) -> bytes:
    return leaf if any(leaf[bytes_left:]) else leaf[:bytes_left]
