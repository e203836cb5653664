"""Turns a small source into a post that holders can serve, and a post back into blocks.

A post has a format that readers of every release understand: a manifest, an encoding record and one fragment. Its segment is
never registered. Source: docs/spec/log.md, "Posts".
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from dds.client.read.unpacking import unpack
from dds.client.results import PutOptions
from dds.client.write.put_source import KeptSource
from dds.content.block import Block, Built
from dds.content.builder import Sink
from dds.erasure.segment_builder import SegmentBuilder
from dds.primitives.cid import CID
from dds.primitives.errors import IntegrityError, LimitError, SourceChangedError
from dds.primitives.ids import PublisherID
from dds.primitives.keys import SigningKey
from dds.storage.trees.source import build_dag
from dds.storage.trees.source_types import BuiltTree, SourceOptions
from dds.wire.log import LOGGED_CLASS, POST_BYTES_MAX, Post
from dds.wire.manifest import Body, Manifest, Run, SegmentRow
from dds.wire.posts import Tree
from dds.wire.segment import ENCODING_TAG, INDEX_HEAD_BYTES, INDEX_ROW_BYTES, decode_index
from dds.wire.signed import sign

POST_BLOCKS_MAX: Final = 32


@dataclass(frozen=True, slots=True)
class NewPost:
    post: Post
    manifest: Manifest
    tree: Tree
    history: bytes = b""  # see `Entry`


def make_post(source: Path | KeptSource, options: PutOptions, key: SigningKey, network: str, now_ms: int) -> NewPost | None:
    """Build a post, or return None if the source is too large. Does blocking I/O, and raises as reading the source does."""
    builder, positions, sizes = SegmentBuilder(1, 1, LOGGED_CLASS), dict[CID, int](), list[int]()

    def add(block: Block, position: int) -> None:
        if position + len(block.data) > POST_BYTES_MAX or len(positions) == POST_BLOCKS_MAX:
            raise LimitError("this is no post")
        if block.cid not in positions:
            positions[block.cid] = position
            sizes.append(len(block.data))
            builder.add(block.cid, block.data)

    how = replace(SourceOptions.of(options), file_bytes_max=POST_BYTES_MAX)
    try:
        built = build_dag(source, how, add) if isinstance(source, Path) else source.blocks.replay(add)
    except LimitError, SourceChangedError:  # an ordinary put can report the change
        return None
    closed = builder.close_beside(builder.close().record.segment_id)  # so that a pack of this post alone is a different segment
    record, (stripe,) = closed.record, closed.stripes
    manifest = Manifest(
        content=built.root.cid,
        publisher=PublisherID(key.public),
        kind=built.kind,
        class_name=LOGGED_CLASS,
        chunker=options.chunker,
        content_bytes=built.content_bytes,
        dag_bytes=built.root.tsize,
        unique_bytes=sum(sizes),
        stored_bytes=builder.stored_bytes,
        created_ms=now_ms,
        body=Body((SegmentRow(record.segment_id, ()),), (Run(0, 0, len(positions), 0),)),
    )
    encoding = sign(key, ENCODING_TAG, network, record.encode())
    post = Post(built.root.cid, manifest.sign(key, network), encoding, stripe.records[0].root, bytes(stripe.fragments[0]))
    tree = Tree([*positions.values()], built.root.tsize, built.files, built.directories, built.symlinks, built.content_bytes)
    return NewPost(post, manifest, tree)


@dataclass(frozen=True, slots=True)
class PostBlocks:
    """A post as the source of a put."""

    post: Post
    tree: Tree

    def replay(self, sink: Sink) -> BuiltTree:
        """Raises FormatError if `make_post` did not make the record."""
        tree, fragment = self.tree, self.post.fragment
        index_bytes = INDEX_HEAD_BYTES + (len(tree.positions) + 1) * INDEX_ROW_BYTES
        for entry, position in zip(decode_index(fragment[-index_bytes:]), tree.positions, strict=False):  # the last is the mark
            if (data := unpack(entry, fragment[entry.offset : entry.offset + entry.stored_bytes])) is None:
                raise IntegrityError("a block of a post in the log does not match its CID")
            sink(Block(entry.cid, data), position)
        root = Built(CID(self.post.content), tree.dag_bytes, 0 if tree.directories else tree.content_bytes)
        return BuiltTree(root, tree.files, tree.directories, tree.symlinks, tree.content_bytes)

    @property
    def packed_bytes(self) -> int:
        """An upper bound on its size in a segment."""
        return self.tree.dag_bytes + len(self.tree.positions) * INDEX_ROW_BYTES
