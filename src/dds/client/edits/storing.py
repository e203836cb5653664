"""Stores a changed tree as an object that shares the segments of its unchanged parts, in the clear or encrypted.

Source: docs/spec/edits.md, "Storing a version" and "Private versions".
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

from dds.client.edits.changes import LocalSource, Tree, measure_stored
from dds.client.edits.origins import Origin, OwnBlocks
from dds.client.links import link_text
from dds.client.payment.offers import Confirm
from dds.client.read.memory_cache import MemoryCache
from dds.client.results import Progress, PutOptions, PutResult
from dds.client.session import ClientSession
from dds.client.write.ciphertext import Ciphertext
from dds.client.write.consent import informed
from dds.client.write.loop_reads import BATCH_BLOCKS_MAX, BATCH_BYTES, LoopReads
from dds.client.write.private import LINK_BYTES_MAX
from dds.client.write.put_source import KeptSource
from dds.client.write.splice import Emit, Rows, Splice
from dds.content.block import Block, Built, Ref, child_refs
from dds.content.builder import PostOrder, build_directory
from dds.content.chunking import FASTCDC, FASTCDC_BYTES_MAX, FASTCDC_BYTES_MIN
from dds.content.nodes import FileNode, parse_node
from dds.content.private import ROOT_BYTES_MAX, TAIL, Encrypting, encrypted_bytes, entry_name, small_chunks
from dds.content.reader import EMPTY_BLOCK
from dds.content.tree_editing import Source, stretches
from dds.erasure.geometry import CUSTOM_CLASS, HOT_CLASS, Geometry
from dds.placement.content_type import UNKNOWN
from dds.placement.policy import Facts
from dds.primitives.cid import CID, RAW, cid_text, codec_of
from dds.primitives.errors import FormatError
from dds.primitives.ids import SegmentID
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.daemon_records import Private
from dds.storage.trees.file_cache import FileCache
from dds.storage.trees.source_types import BuiltTree

Record = Callable[[], None]  # changes the catalog, inside a transaction
Commit = Callable[[CID, Record], Awaitable[None]]
Take = Callable[[Block], None]


class _Part(NamedTuple):
    """Blocks that are stored anew."""

    replay: Callable[[Take], object]
    size_bytes: int
    blocks: int


class _Stored(NamedTuple):
    """A subtree of the earlier version's encrypted file."""

    built: Built
    level: int  # 0: a chunk
    rows: list[Rows]


class _Slice(NamedTuple):
    """The part of one of its chunks that stays."""

    chunk: Ref
    start: int
    stop: int


class _Pieces(NamedTuple):
    """Blocks whose ciphertext stays as it is."""

    spans: list[_Stored | _Slice]
    lengths: bytes
    size_bytes: int


@dataclass(slots=True)
class VersionStore:
    """Stores the versions of one name."""

    client: ClientSession
    name: str
    cache: MemoryCache
    progress: Callable[[Progress], None]

    async def promised_ms(self, content: CID) -> int:
        """Until when a version is prepaid, or 0. Of another home's, this one may know only the promise."""
        return (await asyncio.to_thread(self.client.catalog.wanted.promised, [content])).get(content, 0)

    async def store(
        self,
        tree: Tree,
        options: PutOptions,
        confirm: Confirm,
        *,
        salt: bytes = b"",
        commit: Commit | None = None,
    ) -> PutResult:
        """`salt`: makes it private. `commit`: lists the object, in place of the put. Raises as a put and as a read."""
        client, reads, roots = self.client, LoopReads(), list[CID]()
        client.catalog.check_writable()
        key = client.keys.key_of(salt) if salt else b""
        splice = await (_encrypted(tree, reads, self.name, salt, key) if salt else _public(tree, reads))
        produce = splice.produce

        def noting_root(emit: Emit) -> BuiltTree:
            roots.append((built := produce(emit)).root.cid)
            return built

        def listing(record: Record) -> None:
            record()
            if salt:
                client.catalog.care.note_private(roots[-1], Private(salt, "directory", tree.size.content_bytes))
                for name in self.name, cid_text(roots[-1]):  # a get may use the ContentID as the folder's name
                    client.catalog.care.guard(name)

        splice.produce = noting_root
        if commit is not None:
            splice.commit = lambda record: commit(roots[-1], partial(listing, record))
        confirm = informed(confirm, replace(options, private=bool(salt)))
        options = replace(options, private=False, chunker=FASTCDC if salt else options.chunker)
        if tree.base is not None and tree.base.own is not None:
            options = await asyncio.to_thread(_in_class_of, client.catalog, tree.base.own.root.cid, options)
        facts = Facts(self.name, "directory", UNKNOWN, splice.new_bytes)

        def source_in(geometry: Geometry) -> KeptSource:
            return KeptSource(splice, self.name, b"", splice.packed_bytes(geometry))

        stored = await reads.during(client.storing.put_kept(facts, source_in, options, self.progress, confirm))
        for block in splice.written:
            self.cache.keep(block.cid, block.data)
        client.batching.changed()
        notes = [*stored.notes, *await client.allow_moves(stored.content)]
        size = tree.size
        link = link_text(stored.content, key)
        return replace(stored, files=size.files, content_bytes=size.content_bytes, link=link, private=bool(salt), notes=notes)


def _in_class_of(catalog: Catalog, base: CID, options: PutOptions) -> PutOptions:
    """A class that the user has chosen stays. A default follows the network."""
    note, tier = catalog.content(base), catalog.tier(base)
    if note is None or note.class_name not in (HOT_CLASS, CUSTOM_CLASS):
        return options
    k, m = (tier.k, tier.m) if note.class_name == CUSTOM_CLASS else (None, None)
    return replace(options, class_name=note.class_name, k=k, m=m)


async def _public(tree: Tree, reads: LoopReads) -> Splice:
    parts, linked = list[_Part | Rows](), set[SegmentID]()
    for each in stretches(tree.pieces):
        source = None if isinstance(each, Block) else each[0]
        if isinstance(each, tuple) and isinstance(source, Origin) and source.own is not None and source.plain is None:
            parts += (rows := await source.own.rows_of(each[1]))
            linked.update(one.segment_id for one in rows if source is not tree.base)
        else:
            parts.append(await _copy(each, reads))

    def produce(emit: Emit) -> BuiltTree:
        for part in parts:
            if isinstance(part, Rows):
                emit(part)
            else:
                part.replay(emit)
        return BuiltTree(tree.root, tree.size.files, 1, 0, tree.size.content_bytes)

    new = [each for each in parts if isinstance(each, _Part)]
    rows = [each for each in parts if isinstance(each, Rows)]
    return Splice(produce, rows, sum(each.size_bytes for each in new), sum(each.blocks for each in new), reads, linked)


async def _copy(stretch: Block | tuple[Source, list[Ref]], reads: LoopReads) -> _Part:
    if isinstance(stretch, Block):
        return _Part(lambda take: take(stretch), stretch.size_bytes, 1)
    source, refs = stretch
    size_bytes = sum(each.tsize or 0 for each in refs)
    if isinstance(source, LocalSource):
        return _Part(source.replay, size_bytes, source.size.blocks)
    assert isinstance(source, Origin)
    plain = source.plain
    blocks = (await measure_stored(source, refs)).blocks if plain is None else sum(map(plain.table.blocks_below, refs))

    def replay(take: Take) -> None:
        files, batch_bytes = list[Ref](), 0  # of one block each, fetched together
        for ref in (*refs, None):
            is_leaf = ref is not None and codec_of(ref.cid) == RAW
            if files and (not is_leaf or batch_bytes >= BATCH_BYTES or len(files) >= BATCH_BLOCKS_MAX):
                for file, data in zip(files, reads.call(partial(source.fetch, files)), strict=True):
                    if len(data) != file.tsize:
                        raise FormatError("this content is malformed: a link states the wrong size")
                    take(Block(file.cid, data))
                files, batch_bytes = [], 0
            if ref is not None and not is_leaf:
                reads.subtree(ref, source.fetch, take)
            elif ref is not None and ref.cid != EMPTY_BLOCK:
                files.append(ref)
                batch_bytes += ref.tsize or 0

    return _Part(replay, size_bytes, blocks)


async def _encrypted(tree: Tree, reads: LoopReads, name: str, salt: bytes, key: bytes) -> Splice:
    """A piece depends only on the key and its block, so under the same key only the chunks around a change are new."""
    base = tree.base
    shares_key = base is not None and base.own is not None and base.envelope is not None and base.envelope.salt == salt
    parts = list[_Part | _Pieces]()
    for each in stretches(tree.pieces):
        if shares_key and base is not None and isinstance(each, tuple) and each[0] is base:
            parts.append(await _keep(base, each[1]))
        else:
            parts.append(await _copy(each, reads))
    inner_name = os.fsencode(name) if base is None or base.plain is None else base.plain.table.name

    def produce(emit: Emit) -> BuiltTree:
        out = PostOrder(lambda block, _: emit(block))
        with FileCache(None) as cache:
            file = Ciphertext(key, cache, out, salt)
            encrypting = Encrypting(key, file.write, file.defer)
            for part in parts:
                if isinstance(part, _Part):
                    part.replay(lambda block: encrypting.add(block, encrypting.position))
                    continue
                encrypting.skip(part.lengths, part.size_bytes)
                for span in part.spans:
                    if isinstance(span, _Stored):
                        file.add_stored(span.built, span.level, lambda: [*map(emit, span.rows)])  # noqa: B023 - called at once
                    else:
                        assert base is not None and base.own is not None
                        file.write(reads.call(partial(base.own.cached, [span.chunk]))[0][span.start : span.stop])
            encrypting.finish(tree.root.cid, inner_name, salt)
            built = file.finish()
        return BuiltTree(build_directory(out, {entry_name(salt): built}), 1, 1, 0, built.filesize)

    kept = [span for part in parts if isinstance(part, _Pieces) for span in part.spans if isinstance(span, _Stored)]
    blocks = sum(each.blocks if isinstance(each, _Part) else len(each.lengths) // TAIL.size for each in parts)
    new_bytes = encrypted_bytes(tree.root.tsize, blocks, inner_name, salt) - sum(each.built.filesize for each in kept)
    chunk_bytes_min = min(small_chunks(salt).values(), default=FASTCDC_BYTES_MAX) * FASTCDC_BYTES_MIN // FASTCDC_BYTES_MAX
    new_blocks = 2 * (new_bytes // chunk_bytes_min + len(parts) * (2 + max((each.level for each in kept), default=0)))
    new_bytes += (new_blocks + len(kept)) * LINK_BYTES_MAX + ROOT_BYTES_MAX
    return Splice(produce, [rows for each in kept for rows in each.rows], new_bytes, new_blocks, reads)


async def _keep(base: Origin, refs: Sequence[Ref]) -> _Pieces:
    own, envelope, plain = base.own, base.envelope, base.plain
    assert own is not None and envelope is not None and plain is not None
    first, last = refs[0].start or 0, refs[-1].end or 0
    start, stop, lengths = plain.table.pieces(first, last)
    height, node = 0, envelope.file
    while codec_of(node.cid) != RAW:  # all chunks are at one depth
        height, node = height + 1, (await _children(own, node))[0][0]
    spans = await _spans(own, envelope.file, None, height, start, stop) if start < stop else []
    return _Pieces(spans, lengths, last - first)


async def _spans(own: OwnBlocks, ref: Ref, size: int | None, level: int, start: int, stop: int) -> list[_Stored | _Slice]:
    """Cover the bytes from `start` to `stop` of a part of the file. `size`: of that part, unless it is the whole file."""
    if size is not None and start <= 0 and size <= stop:
        return [_Stored(Built(ref.cid, ref.tsize or 0, size), level, await own.rows_of([ref]))]
    if codec_of(ref.cid) == RAW:
        return [_Slice(ref, max(0, start), stop)]
    spans = list[_Stored | _Slice]()
    for child, child_bytes in await _children(own, ref):
        if start < child_bytes and stop > 0:
            spans += await _spans(own, child, child_bytes, max(0, level - 1), start, stop)
        start, stop = start - child_bytes, stop - child_bytes
    return spans


async def _children(own: OwnBlocks, ref: Ref) -> list[tuple[Ref, int]]:
    node = parse_node(ref.cid, (await own.cached([ref]))[0])
    if not isinstance(node, FileNode) or node.inline or not node.links:
        raise FormatError("this private content is malformed: its file has an unexpected node")
    return list(zip(child_refs(ref.start, node.links), node.sizes, strict=True))
