"""The anchor of a head or log as the source of a put: a room, or before rules 8 its filler. Source: docs/spec/rooms.md."""

from __future__ import annotations

from dataclasses import dataclass

from dds.content.anchors import anchor_blocks, anchor_bytes, find_anchor
from dds.content.block import Built
from dds.content.builder import Sink
from dds.ledger.records import UPGRADE
from dds.ledger.versions import Rules
from dds.ledger_client.client import LedgerClient
from dds.storage.trees.source import BuiltTree
from dds.wire.rooms import Room


@dataclass(frozen=True, slots=True)
class Filler:
    room: Room

    def replay(self, sink: Sink) -> BuiltTree:
        position = 0
        for block in anchor_blocks(self.room.key, self.room.log_bytes):
            sink(block, position)
            position += len(block.data)
        return anchor_tree(self.room)


def anchor_tree(room: Room) -> BuiltTree:
    anchor, size = find_anchor(room), anchor_bytes(room.log_bytes)
    return BuiltTree(Built(anchor.content, anchor.block_bytes, size), 1, 0, 0, size)


async def has_rooms(ledger: LedgerClient | None) -> bool:
    """Whether the ledger's rules support rooms. Raises RemoteError if it is unreachable."""
    if ledger is None:
        return False
    if ledger.upgrade.version >= Rules.V8:
        return True
    upgrade = await ledger.find(UPGRADE)
    return upgrade is not None and upgrade.version >= Rules.V8
