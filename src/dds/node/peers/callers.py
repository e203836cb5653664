"""Where other nodes' connections have come from lately. A witness locates a relayed node by that, since it answers elsewhere.

Source: docs/spec/locations.md, "Observing".
"""

from __future__ import annotations

import asyncio
from typing import Final

from dds.primitives.ids import NodeID
from dds.protocol.addresses import parse_ip
from dds.protocol.peers import PEERS_MAX, PeerTable
from dds.transport.connections import Connection
from dds.wire.discovery import relays_of

KEPT_S: Final = 3 * 3600.0  # a node that holds anything calls each witness in every epoch


class Callers:
    def __init__(self, table: PeerTable) -> None:
        self._table = table
        self._latest: dict[NodeID, dict[int, tuple[str, float]]] = {}  # by IP version: the address, and when

    def note(self, connection: Connection) -> None:
        """A node's first call brings its record, so it counts before the table knows the node. Strangers are dropped first."""
        if connection.peer is None or (address := parse_ip(connection.address)) is None:
            return
        self._latest.setdefault(connection.peer, {})[address.version] = str(address), asyncio.get_running_loop().time()
        if len(self._latest) > 2 * PEERS_MAX:
            self._latest = {node: seen for node, seen in self._latest.items() if self._table.get(node) is not None}

    def of_relayed(self, node: NodeID) -> list[str] | None:
        """The addresses from which a node has called; None unless its record names relays."""
        peer, now_s = self._table.get(node), asyncio.get_running_loop().time()
        if peer is None or peer.record is None or not relays_of(peer.record):
            return None
        return [host for host, at_s in self._latest.get(node, {}).values() if now_s - at_s < KEPT_S]
