"""Keeps one reading of a source in memory, so that the next needs no walk. It gives up once that takes too much.

An unchanged file takes little, because its bytes are read only if they are needed, and then checked against their CID.
Source: docs/spec/deduplication.md, "Quoting a repeated put".
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dds.content.block import Block, Leaves, UnreadBlock
from dds.content.builder import LeavesSink, Sink
from dds.primitives.units import MIB
from dds.storage.trees.source_types import BuiltTree

RECORDED_BYTES_MAX: Final = 32 * MIB
BLOCK_MEMORY_BYTES: Final = 800  # without its data
LEAF_MEMORY_BYTES: Final = 150  # of a file in a run

Reading = Callable[[Sink, LeavesSink], BuiltTree]


class Recording:
    def __init__(self) -> None:
        self._blocks = list[tuple[Block | Leaves, int]]()
        self._left_bytes = RECORDED_BYTES_MAX
        self._tree: BuiltTree | None = None

    def read(self, reading: Reading, sink: Sink, leaves_sink: LeavesSink) -> BuiltTree:
        """Run `reading`, or repeat the last one that finished and was small enough."""
        if self._tree is not None:
            for each, position in self._blocks:
                if isinstance(each, Leaves):
                    leaves_sink(each, position)
                else:
                    sink(each, position)
            return self._tree

        def take(block: Block, position: int) -> None:
            self._keep(block, position, BLOCK_MEMORY_BYTES + (0 if isinstance(block, UnreadBlock) else block.size_bytes))
            sink(block, position)

        def take_leaves(leaves: Leaves, position: int) -> None:
            self._keep(leaves, position, BLOCK_MEMORY_BYTES + LEAF_MEMORY_BYTES * len(leaves.cids))
            leaves_sink(leaves, position)

        self._blocks.clear()  # of a reading that was cut short
        tree = reading(take, take_leaves)
        if self._left_bytes >= 0:
            self._tree = tree
        return tree

    def _keep(self, blocks: Block | Leaves, position: int, memory_bytes: int) -> None:
        self._left_bytes -= memory_bytes
        if self._left_bytes >= 0:
            self._blocks.append((blocks, position))
        else:
            self._blocks.clear()
