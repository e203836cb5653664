"""The leaves of a file: raw blocks, or dag-pb nodes if modes or dates are stored.

A raw block has no room for metadata. Kubo then wraps every chunk of every file, and equal ContentIDs require the same here.
Source: docs/spec/content-id.md, "Dates and modes".
"""

from __future__ import annotations

from collections.abc import Sequence

from dds.content.block import Block
from dds.content.dagpb import PBNode, encode_node, varint_bytes
from dds.content.unixfs import NO_METADATA, DataType, Metadata, UnixFSData, encode_metadata, encode_unixfs
from dds.primitives.cid import DAG_PB, RAW, cid_of, cids_of


def leaf_metadata(file: Metadata | None, chunks: int) -> Metadata | None:
    """What the leaves of a file carry; None for raw ones. Only a root has the file's metadata."""
    return file if file is None or chunks <= 1 else NO_METADATA


def encode_leaf(chunk: bytes, metadata: Metadata | None) -> bytes:
    if metadata is None:
        return chunk
    return encode_node(PBNode((), encode_unixfs(UnixFSData(DataType.FILE, chunk or None, len(chunk), metadata=metadata))))


def leaf_bytes(chunk_bytes: int, metadata: Metadata | None) -> int:
    """The length of `encode_leaf` for a chunk that is not empty."""
    if metadata is None:
        return chunk_bytes
    data_bytes = 2 + 2 * (1 + varint_bytes(chunk_bytes)) + chunk_bytes + len(encode_metadata(metadata))
    return 1 + varint_bytes(data_bytes) + data_bytes


def leaf_codec(metadata: Metadata | None) -> int:
    return RAW if metadata is None else DAG_PB


def leaf_block(chunk: bytes, metadata: Metadata | None) -> Block:
    data = encode_leaf(chunk, metadata)
    return Block(cid_of(data, leaf_codec(metadata)), data)


def leaf_blocks(chunks: Sequence[bytes], metadata: Metadata | None) -> list[Block]:
    """Like `leaf_block`, hashed in parallel."""
    leaves = [encode_leaf(chunk, metadata) for chunk in chunks]
    return list(map(Block, cids_of(leaves, leaf_codec(metadata)), leaves))
