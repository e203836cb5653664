"""The anchor of a head or log as the source of a put. Source: docs/spec/rooms.md."""

from __future__ import annotations

from dataclasses import dataclass

from dds.content.anchors import anchor_bytes, find_anchor
from dds.content.block import Built
from dds.content.builder import Sink
from dds.storage.trees.source_types import BuiltTree
from dds.wire.rooms import Room


@dataclass(frozen=True, slots=True)
class RoomAnchor:
    """It has a ContentID, but no blocks to store."""

    room: Room

    def replay(self, sink: Sink) -> BuiltTree:
        anchor, size = find_anchor(self.room), anchor_bytes(self.room.log_bytes)
        return BuiltTree(Built(anchor.content, anchor.block_bytes, size), 1, 0, 0, size)
