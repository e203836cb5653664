"""Reads a dag-cbor or dag-json root, which is neither a file nor a directory, as a file of its own bytes.

The blocks that it links to are read with `dds export` or one by one.
"""

from __future__ import annotations

from collections.abc import Sequence

from dds.client.read.edge_blocks import BlockSource
from dds.content.block import Ref
from dds.primitives.cid import DAG_CBOR, RAW, cid_from_digest, codec_of, digest_of


class LoneBlock:
    """A source whose root has the CID that a file of the same bytes would have."""

    def __init__(self, source: BlockSource) -> None:
        self.root = source.root._replace(cid=cid_from_digest(digest_of(source.root.cid), RAW))
        self.kind, self.content_bytes = source.kind, source.content_bytes
        self._source = source

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        """Return the root block for each ref. Raises what the source raises."""
        root = self._source.root
        return await self._source.fetch([root._replace(bytes_max=ref.bytes_max) for ref in refs])


def as_file(source: BlockSource, root: Ref) -> tuple[BlockSource, Ref]:
    """Return the source and ref to read. A root that is an IPLD data block is presented as a file."""
    if root.cid != source.root.cid or codec_of(root.cid) != DAG_CBOR:
        return source, root
    alone = LoneBlock(source)
    return alone, alone.root
