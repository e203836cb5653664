"""The index nodes that a node must know when the network is larger than its peer table, and when that is so. No I/O.

A node's *landmarks* are its neighbours on the ring, and the nearest nodes of the buckets that lie 1, 2, 4, ... after its own.
Each referral at least halves the distance to a bucket, and the last one is exact (the successor lists and fingers of Stoica et
al., Chord, SIGCOMM 2001). Source: docs/spec/discovery.md, "Beyond the peer table".
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Final

from dds.primitives.ids import ID_BYTES, NodeID
from dds.wire.api import PEERS_MAX
from dds.wire.providers import BUCKET_BYTES, BUCKETS, NEAREST_PER_REPLY_MAX, bucket_of

NEIGHBOURS: Final = NEAREST_PER_REPLY_MAX  # on each side
LOOK_UP_FROM_PEERS: Final = PEERS_MAX - 1  # with fewer, one peer exchange names all nodes
PARTIAL_ABOVE_NODES: Final = 2048  # half the peer table, because the size is an estimate
COMPLETE_BELOW_NODES: Final = 1024  # far lower, since each change makes a holder send all its lists
_STEPS: Final = (0, *(1 << level for level in range(8 * BUCKET_BYTES)))
_IDS: Final = 1 << 8 * ID_BYTES


def landmark_buckets(own: NodeID) -> list[int]:
    start = bucket_of(own)
    return [(start + step) % BUCKETS for step in _STEPS]


def is_landmark(own: NodeID, node: NodeID, members: Sequence[NodeID]) -> bool:
    """`members`: the index nodes that answer `own`, sorted; with or without `node`."""
    if len(members) <= 2 * NEIGHBOURS:
        return True
    before, after = _span(node, members)
    if _distance(before, own) < _distance(before, after):
        return True
    first, count = bucket_of(node), (bucket_of(after) - bucket_of(node)) % BUCKETS
    return any((bucket - first) % BUCKETS < count for bucket in landmark_buckets(own))


def estimated_nodes(own: NodeID, members: Sequence[NodeID]) -> int:
    """The number of index nodes, from the density of the neighbours among `members`. The standard error is a quarter."""
    if len(members) <= 2 * NEIGHBOURS:
        return len(members)
    return (2 * NEIGHBOURS - 1) * _IDS // _distance(*_span(own, members))


def _span(node: NodeID, members: Sequence[NodeID]) -> tuple[NodeID, NodeID]:
    """The node's farthest neighbour on each side."""
    first, last = bisect_left(members, node) - NEIGHBOURS, bisect_right(members, node) + NEIGHBOURS - 1
    return members[first], members[last % len(members)]


def _distance(start: NodeID, end: NodeID) -> int:
    return (int.from_bytes(end, "big") - int.from_bytes(start, "big")) % _IDS
