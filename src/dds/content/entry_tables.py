"""The entries of recently searched directories. Parsing one of 2,000 entries takes as long as serving 100 cached pages."""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Final

from dds.content.block import Ref, child_refs
from dds.content.nodes import DirectoryNode, Node, parse_node
from dds.primitives.units import KIB

SMALL_BYTES_MAX: Final = 8 * KIB
LARGE_BYTES_MAX: Final = 384 * KIB  # larger directories are normally sharded
SMALL_KEPT_MAX: Final = 256  # a table takes about six times the size of its block
LARGE_KEPT_MAX: Final = 16


def parse_for_lookup(ref: Ref, block: bytes) -> Node | Mapping[bytes, Ref]:
    """As `parse_node`, but a basic directory is returned as its entries by name."""
    parse = _small if len(block) <= SMALL_BYTES_MAX else _large if len(block) <= LARGE_BYTES_MAX else _parse
    return parse(ref, bytes(block))


def _parse(ref: Ref, block: bytes) -> Node | Mapping[bytes, Ref]:
    if not isinstance(node := parse_node(ref.cid, block), DirectoryNode):
        return node
    return {link.name or b"": child for link, child in zip(node.links, child_refs(ref.start, node.links), strict=True)}


_small: Final = lru_cache(SMALL_KEPT_MAX)(_parse)
_large: Final = lru_cache(LARGE_KEPT_MAX)(_parse)
