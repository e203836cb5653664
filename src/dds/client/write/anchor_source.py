"""The anchor of a head or log as the source of a put. Source: docs/spec/rooms.md."""

from __future__ import annotations

from dataclasses import dataclass

from dds.content.anchors import anchor_blocks, anchor_bytes, find_anchor
from dds.content.block import Built
from dds.content.builder import Sink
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
