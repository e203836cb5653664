"""Saves the responsive peers for the node's next start and, in a home's daemon, for the home's commands.

The node itself comes first, since it is near and knows the others; then the fastest peers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds.node.part import Part
from dds.node.peers.host import PeerHost
from dds.primitives.errors import ConfigError, FormatError
from dds.primitives.ids import NodeID
from dds.runtime.workers import Wait, Worker
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.known_nodes import NODES_KEPT_MAX, load_known_nodes, save_known_nodes
from dds.wire.discovery import NODE, open_record

SAVE_EVERY_S: Final = 300.0  # a third of a node record's shortest lifetime
SETTLE_S: Final = 3.0  # after a change, to batch further ones


class PeerCache(Part):
    """Starts before the peer host."""

    def __init__(self, peers: PeerHost, path: Path) -> None:
        self._peers, self._path = peers, path
        self._saved: dict[NodeID, bytes] = {}

    async def start(self) -> None:
        table = self._peers.table
        for raw in await asyncio.to_thread(load_known_nodes, self._path):
            with suppress(FormatError):
                record = open_record(raw, NODE, table.network)
                self._saved[NodeID(record.node_id)] = raw
                table.pin(NodeID(record.node_id), record.addresses, wall_clock_ms())

    async def stop(self) -> None:
        if self._peers.has_news.is_set():
            with suppress(ConfigError):
                await self._save()

    def jobs(self) -> Mapping[str, Worker]:
        async def step() -> Wait | None:
            """Among so many peers that the file is full, some change all the time, and no single one matters."""
            await self._save()
            return Wait(SAVE_EVERY_S) if len(self._peers.table) > NODES_KEPT_MAX else None

        return {"peer-cache": Worker(step, Wait(SAVE_EVERY_S, self._peers.has_news, SETTLE_S))}

    async def _save(self) -> None:
        """Keep earlier entries while there is room, since this machine may be offline."""
        table = self._peers.table
        peers = {peer.node_id: peer.raw for peer in table.candidates(wall_clock_ms()) if peer.raw}
        if peers:
            records = {table.own_id: self._peers.own_record(), **peers}
            earlier = [each for each in self._saved.items() if each[0] not in records]
            self._saved = dict([*records.items(), *earlier][:NODES_KEPT_MAX])
            await asyncio.to_thread(save_known_nodes, self._path, list(self._saved.values()))
