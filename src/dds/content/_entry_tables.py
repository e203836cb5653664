"""The entries of recently searched directories. Parsing one of 2,000 entries takes as long as serving 100 cached pages."""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Mapping
from typing import Final

from dds.content.block import Ref, child_refs
from dds.content.nodes import DirectoryNode, Node, parse_node
from dds.primitives.units import KIB, MIB

BLOCKS_BYTES_MAX: Final = 4 * MIB  # their tables take about six times as much


class EntryTables:
    """Thread-safe."""

    def __init__(self) -> None:
        self._tables = OrderedDict[tuple[Ref, bytes], dict[bytes, Ref]]()  # most recently used last
        self._lock, self._bytes = threading.Lock(), 0

    def parse(self, ref: Ref, block: bytes) -> Node | Mapping[bytes, Ref]:
        """As `parse_node`, but a basic directory is returned as its entries by name."""
        with self._lock:
            if (key := (ref, bytes(block))) in self._tables:
                self._tables.move_to_end(key)
                return self._tables[key]
            if not isinstance(node := parse_node(ref.cid, block), DirectoryNode):
                return node
            table = {link.name or b"": child for link, child in zip(node.links, child_refs(ref.start, node.links), strict=True)}
            if len(block) >= KIB:
                self._tables[key], self._bytes = table, self._bytes + len(block)
            while self._bytes > BLOCKS_BYTES_MAX:
                self._bytes -= len(self._tables.popitem(last=False)[0][1])
            return table
