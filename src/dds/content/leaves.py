"""The leaves of a file: raw blocks, or dag-pb nodes if modes or dates are stored.

A raw block has no room for metadata. Kubo then wraps every chunk of every file, and equal ContentIDs require the same here.
Source: docs/spec/content-id.md, "Dates and modes".
"""

from __future__ import annotations

from contextlib import suppress

from dds.content.block import Block
from dds.content.dagpb import PBNode, decode_node, encode_node, varint_bytes
from dds.content.unixfs import NO_METADATA, DataType, Metadata, UnixFSData, decode_unixfs, encode_unixfs, metadata_bytes
from dds.primitives.cid import CID, DAG_PB, RAW, cid_of, codec_of
from dds.primitives.errors import FormatError
from dds.primitives.units import CHUNK_BYTES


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
    data_bytes = 2 + 2 * (1 + varint_bytes(chunk_bytes)) + chunk_bytes + metadata_bytes(metadata)
    return 1 + varint_bytes(data_bytes) + data_bytes


def leaf_codec(metadata: Metadata | None) -> int:
    return RAW if metadata is None else DAG_PB


def leaf_block(chunk: bytes, metadata: Metadata | None) -> Block:
    data = encode_leaf(chunk, metadata)
    return Block(cid_of(data, leaf_codec(metadata)), data)


def wrapped_leaves(cid: CID, block: bytes) -> set[CID]:
    """The dag-pb chunks of a file node: children whose stated sizes leave no room for links. Other blocks have none."""
    if codec_of(cid) == DAG_PB:
        with suppress(FormatError):
            node = decode_node(block)
            return {
                link.cid
                for link, size in zip(node.links, decode_unixfs(node.data or b"").blocksizes, strict=False)
                if codec_of(link.cid) == DAG_PB and size <= CHUNK_BYTES and link.tsize == leaf_bytes(size, NO_METADATA)
            }
    return set()
