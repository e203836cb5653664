"""Describes segments for protocol/safety.py, with the way to each holder as far as the session knows it. Makes no request."""

from __future__ import annotations

from collections.abc import Iterable

from dds.client.discovery.network import Network
from dds.primitives.ids import NodeID
from dds.protocol.heads import read_quorum
from dds.protocol.safety import Holder, Part


def part_of(
    network: Network,
    k: int,
    n: int,
    holders: Iterable[NodeID],
    live: int | None = None,
    *,
    counts_caps: bool = False,
    is_head: bool = False,
) -> Part:
    """`live`: the fragments on `holders`, by default one each. `counts_caps`: for content whose holders were just polled. A
    traffic cap stops no head, log, catalog or index.
    """
    ways = tuple(Holder(node, network.relays(node), counts_caps and node in network.capped) for node in sorted(set(holders)))
    return Part(k, n, len(ways) if live is None else live, ways, read_quorum(n) if is_head else 0)
