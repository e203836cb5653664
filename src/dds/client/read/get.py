"""Downloads content: trees and files to disk, byte ranges, listings and metadata.

Anyone can publish a manifest, so an object may have several. They are tried in turn, and the last error is shown only if none
works. Until the network has an object, its origin serves it: an origin found in the DHT is used when no manifest arrives or
none yields the blocks. Every byte returned is verified against the ContentID.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import sys
import time
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Final, TypeVar

from dds import platforms
from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Found, Resolver
from dds.client.discovery.retry import RETRY_DEADLINE_S, Retry
from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.dag_host import READ_WINDOW, bounded, drive
from dds.client.read.disk_cache import CachedSource, DiskCache
from dds.client.read.edge_blocks import BlockSource
from dds.client.read.fetcher import Fetcher
from dds.client.read.listing import list_entries, missing
from dds.client.read.lone_block import as_file
from dds.client.read.own_parts import OwnParts
from dds.client.read.paths import check_kept, check_readable, find_path, split_path
from dds.client.read.private import Key, PlainBlocks, plain_source
from dds.client.read.size_guard import NO_ROOM_NEEDED, SizeGuard
from dds.client.read.sources import Sources, first_working
from dds.client.read.supply import Supply, missing_in_both
from dds.client.read.write_behind import WriteBehind, Writer
from dds.client.results import ContentStat, Entry, GetResult, LeftOut, Progress
from dds.content.block import Ref
from dds.content.events import Close, Data, Event, KeptFile, Missing, OpenDirectory, OpenFile, Symlink, TreeEntry, Unreadable
from dds.content.names import default_name
from dds.content.reader import DagReader, Request, list_directory, read_file, read_tree
from dds.primitives.cid import CID, DAG_PB, cid_text, codec_of
from dds.primitives.errors import DDSError, FormatError, InputError, NotEnoughFragments, NotFoundError, UnavailableError
from dds.primitives.foreign_cid import inline_block
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.text import printable
from dds.primitives.units import KIB
from dds.runtime.logs import TOLD
from dds.runtime.tasks import finished
from dds.storage.trees.named_path import open_output, takes_stream
from dds.storage.trees.screening import KEEP_GOING_HINT, NOT_FETCHED
from dds.storage.trees.sink import Room, TreeWriter
from dds.storage.trees.stream_output import StreamWriter
from dds.wire.manifest import SegmentRow

if TYPE_CHECKING:
    from dds.client.read.content_stat import KnownIndex, KnownSegment, Payers, Usage
    from dds.client.read.excluding import Exclusion
    from dds.client.read.fetch_once import FetchOnce
    from dds.storage.trees.local_blocks import LocalBlocks

T = TypeVar("T")

ESTIMATED_BYTES_MIN: Final = 64 * KIB  # for less, it is not worth a request to see what the destination has
ENTRY_BYTES_MAX: Final = 400  # that a name, a date and a mode add to a file's size in the links
_UNRESTORED: Final = "identical files with another date or mode were left unchanged (%d); --force restores those too"
READER_POLL_S: Final = 0.05  # between checks of a named pipe that has no reader yet


@dataclass(slots=True)
class Reading:
    """One read operation on one object, with its statistics."""

    network: Network
    content: CID
    hints: Sequence[NodeID] = ()
    progress: Callable[[Progress], None] = lambda progress: None
    size_max: int | None = None  # total file bytes; larger content is refused before anything is written
    key: Key = field(default=b"", repr=False)  # for private content
    own: OwnParts | None = None  # finds parts of this home's content by their own CIDs
    disk: DiskCache | None = None
    once: FetchOnce | None = field(default=None, kw_only=True)  # shares the blocks of a whole tree with other gets
    # Told the size of a download before it starts, its likely nodes, and the bytes that may be on this machine. It may refuse.
    expect: Callable[[int, Sequence[NodeID], int], Awaitable[None]] | None = field(default=None, kw_only=True)
    warn: Callable[[str], None] = field(default=lambda text: logging.getLogger(TOLD).warning("%s", text), kw_only=True)
    listed: Collection[SegmentID] = field(default=(), kw_only=True)  # its segments in the home's catalog
    fetcher: Fetcher = field(init=False)
    resolver: Resolver = field(init=False)
    _started: float = field(default_factory=time.monotonic)
    _moved_before: int = 0
    _written: int = 0
    _files: int = 0
    _file_bytes: int = 0  # the full size of the last file read
    _left_out: list[LeftOut] = field(default_factory=list)
    _missing: dict[str, LeftOut] = field(default_factory=dict, init=False)
    _local: Sequence[LocalBlocks] = field(default=(), init=False)
    _local_bytes: int = field(default=0, init=False)  # their size before they are verified
    _wanted_bytes: int | None = field(default=None, init=False)  # at most, if entries are excluded
    _kind: str = ""
    _cached: CachedSource | None = None
    _sources: Sources = field(init=False)

    def __post_init__(self) -> None:
        check_kept(self.content)
        report = self.progress  # not self: a reference cycle would keep the downloaded data alive
        self.fetcher = Fetcher(self.network, Retry(RETRY_DEADLINE_S, lambda text: report(Progress("waiting", 0, detail=text))))
        self.resolver = Resolver(self.network)
        self._sources = Sources(self.network, self.content, self.hints, self.fetcher, self.resolver)
        self._moved_before = self.network.received_bytes()

    # -- operations -------------------------------------------------------------------------------------------------------

    async def to_path(
        self,
        out: Path,
        path: str,
        byte_range: tuple[int, int | None] | None,
        *,
        overwrite: bool,
        into: bool = False,
        name: str = "",
        keep_going: bool = False,
        exclude: Sequence[str] = (),
        aliases: Sequence[Path] = (),
        stored_without: Collection[str] = (),
    ) -> GetResult:
        """Write `path` to `out` atomically, resuming an interrupted run. A device or pipe is written to as a stream.

        With `keep_going`, a directory is written without the entries that are unavailable or that `out` cannot take, which
        the result lists. `aliases`: the object's names and sources, with which a pattern of `exclude` may begin.
        `stored_without`: the patterns of its backup.
        """
        if not into and takes_stream(out, overwrite=overwrite):
            with await _open_output(out) as stream:
                return await self.to_stream(stream, path, byte_range)
        name = name or default_name(self.content, path)
        if keep_going:
            self.fetcher.failures = {}
        exclusion: Exclusion | None = None
        writer: TreeWriter | None = None
        result: GetResult | None = None

        async def attempt(blocks: BlockSource, root: Ref) -> None:
            nonlocal writer, result, exclusion
            blocks, root = as_file(blocks, root)
            if exclude and byte_range is None:
                from dds.client.read.excluding import Exclusion

                self.fetcher.is_sparse = True
                folders = [each / path for each in aliases]
                exclusion = await Exclusion.of(exclude, out, folders, root, blocks.fetch, is_overwriting=overwrite)
                exclusion.excuse(stored_without)
                if overwrite:
                    await exclusion.require_matches(blocks.fetch, self.network.received_bytes)
            key = root.cid + repr(byte_range).encode()
            is_range = byte_range is not None
            with TreeWriter(
                out, name=name, overwrite=overwrite, into=into, resume_key=key, keep_going=keep_going, is_range=is_range
            ) as writer:
                guard = SizeGuard(writer.room(), self.size_max, blocks.content_bytes, not path, byte_range)
                latest = await self._to_tree(blocks, root, writer, guard, exclusion, keep_going=keep_going, overwrite=overwrite)
            if result is not None:
                best = max(result, latest, key=lambda each: each.files)
                latest = replace(best, missing=missing_in_both(result.missing, latest.missing), moved_bytes=latest.moved_bytes)
            result = latest
            if result.missing:  # another source may add them to the output
                raise NotEnoughFragments(f"{len(result.missing)} entries are missing")

        try:
            await self._each_source(path, attempt)
        except DDSError as error:
            if result is None:
                hints = [error.hint]
                if isinstance(error, NotEnoughFragments | NotFoundError) and self._kind == "directory":
                    hints.append(KEEP_GOING_HINT)
                if writer is not None and writer.kept_path is not None:
                    hints.append(f"what has arrived is kept in {writer.kept_path}")
                error.hint = "; ".join(filter(None, hints)) or None
                raise
            if not isinstance(error, NotEnoughFragments):  # the output is written, so the caller must learn what it lacks
                why = "; ".join(filter(None, [error.message, error.hint]))
                self.warn(f"cannot add the missing entries from another source: {why}")
        assert result is not None
        for pattern in () if exclusion is None else exclusion.unused:
            self.warn(f"the pattern '{printable(pattern)}' excludes nothing")
        return result

    async def _to_tree(
        self,
        blocks: BlockSource,
        root: Ref,
        writer: TreeWriter,
        guard: SizeGuard,
        exclusion: Exclusion | None,
        *,
        keep_going: bool,
        overwrite: bool,
    ) -> GetResult:
        reader = self._reader(root, guard.byte_range, exclusion)
        self._local = writer.local_blocks()
        await self._count_local(blocks, root, guard)
        if exclusion is not None and codec_of(root.cid) == DAG_PB:
            self.fetcher.is_sparse = True
            self.fetcher.is_sequential = False
            is_private = isinstance(blocks, PlainBlocks)
            sizes = await exclusion.measure(root, blocks.fetch, self.network.received_bytes, is_private=is_private)
            guard.wanted_bytes, self._wanted_bytes = sizes
        screen = writer.screen
        supply = Supply(
            partial(self._fetch, blocks),
            self._local,
            keep_going=keep_going,
            overwrite=overwrite,
            is_refused=writer.is_refused,
            is_skipped=screen.skips,
        )
        await self._write(blocks, root, reader, writer, guard, supply)
        await finished(asyncio.to_thread(writer.commit))
        warnings = [writer.restorer.problem]
        if supply.unrestored_files and await finished(asyncio.to_thread(writer.stores_modes)):
            warnings.append(_UNRESTORED % supply.unrestored_files)
        for warning in filter(None, warnings):
            self.warn(warning)
        return replace(
            self._result(),
            files=screen.files,
            symlinks=screen.symlinks,
            content_bytes=screen.content_bytes,
            unwritable=[LeftOut(each.path, each.why) for each in screen.refusals],
            excluded=0 if exclusion is None else exclusion.count,
        )

    async def _fetch(self, blocks: BlockSource, requests: Sequence[Request]) -> list[bytes]:
        if (once := self.once) is None:
            return await blocks.fetch([*map(bounded, requests)])

        async def fetch_rest(refs: Sequence[Ref]) -> list[bytes]:
            self.fetcher.is_sparse |= once.reused_blocks > 0
            self.fetcher.is_sequential = once.reused_blocks <= once.fetched_blocks
            return await blocks.fetch(refs)

        return await once.fetch(requests, fetch_rest)

    async def to_stream(self, stream: BinaryIO, path: str, byte_range: tuple[int, int | None] | None) -> GetResult:
        """Write a file's bytes to `stream`. After a failure, the output is correct but incomplete."""

        async def attempt(blocks: BlockSource, root: Ref) -> None:
            blocks, root = as_file(blocks, root)
            check_readable(root.cid)
            start, stop = byte_range or (0, None)
            if self._written:  # a second manifest resumes where the first stopped
                start = (start if start >= 0 else max(0, self._file_bytes + start)) + self._written
            reader = read_file(root, start, stop, READ_WINDOW)
            guard = SizeGuard(NO_ROOM_NEEDED, self.size_max, blocks.content_bytes, not path, byte_range)
            await self._write(blocks, root, reader, StreamWriter(stream), guard)

        await self._each_source(path, attempt)
        return self._result()

    async def entries(self, path: str) -> list[Entry]:
        """List a directory in stored order, including unavailable entries. A file or symbolic link is listed as itself."""
        found: list[Entry] | None = None

        async def attempt(blocks: BlockSource, root: Ref) -> None:
            nonlocal found
            rows = await list_entries(root, path, blocks.fetch)
            if found is None or missing(rows) < missing(found):
                found = rows
            if missing(rows):  # another manifest may have them
                raise NotFoundError(f"{missing(rows)} entries are missing")

        try:
            await self._each_source(path, attempt)
        except FormatError, UnavailableError:
            if found is None:
                raise
        assert found is not None
        return found

    async def find(self, path: str) -> CID:
        """Return the CID at `path`. Raises InputError if the path does not exist."""
        found = self.content

        async def attempt(blocks: BlockSource, root: Ref) -> None:
            nonlocal found
            found = root.cid

        await self._each_source(path, attempt)
        return found

    async def stat(
        self, known: KnownIndex | None = None, payers: Payers | None = None, cached: KnownSegment | None = None
    ) -> ContentStat:
        """Compute sizes and savings from the segments' indexes, and count each segment's live fragments.

        `known` returns indexes that need not be fetched, and `payers` the segments' ledger entries. With `cached`, a large
        object is measured only if that has its segments.
        """
        from dds.client.read.content_stat import ContentStatistics, no_index

        stat, is_partial = await self._best_manifest(
            lambda blocks: ContentStatistics(self.network, blocks, known or no_index, payers, cached=cached).run()
        )
        return replace(stat, partial=is_partial)

    async def usage(self) -> Usage:
        """Return the index rows that the object uses in each segment."""
        from dds.client.read.content_stat import usage_of

        return (await self._best_manifest(usage_of))[0]

    async def segments(self) -> tuple[Found, list[SegmentRow]]:
        """Return the best manifest whose root block is readable, and every segment that it names."""
        return (await self.coverage())[0]

    async def coverage(self) -> tuple[tuple[Found, list[SegmentRow]], bool]:
        """Return the result of `segments`, and whether they hold only a part of the object."""

        async def named(blocks: ContentBlocks) -> tuple[Found, list[SegmentRow]]:
            await blocks.root_block()
            return blocks.found, await blocks.rows()

        return await self._best_manifest(named)

    async def _best_manifest(self, use: Callable[[ContentBlocks], Awaitable[T]]) -> tuple[T, bool]:
        """Apply `use` to the best manifest that works. Returns its result, and whether the manifest is partial.

        Raises:
            InputError: the ContentID is inline, so no node stores it.
        """
        from dds.client.read.completeness import by_best_manifest, listed_first

        if inline_block(self.content) is not None:
            raise InputError(f"{cid_text(self.content)} is inline: the ContentID contains the data, and no node stores it")
        manifests = listed_first(self.resolver.manifests(self.content, self.hints), self.listed)
        try:
            return await by_best_manifest(manifests, self.resolver, self.fetcher, use)
        finally:
            self.resolver.close()

    # -- sources, one after the other -------------------------------------------------------------------------------------

    async def _each_source(self, path: str, attempt: Callable[[BlockSource, Ref], Awaitable[None]]) -> None:
        """Run `attempt` on the first manifest or origin that works."""
        names = split_path(path)

        async def use(source: BlockSource) -> None:
            self._cached = None if self.disk is None else CachedSource(self.disk, self.content, source)
            blocks = await plain_source(self._cached or source, self.key)
            self._kind = ""  # set by the first event, because a path may lead to another kind than the root's
            await attempt(blocks, await find_path(blocks.root, names, blocks.fetch))

        try:
            await first_working(self.network, self.content, self._sources.all(self.own), use)
        finally:
            self.resolver.close()

    def _reader(self, root: Ref, byte_range: tuple[int, int | None] | None, exclusion: Exclusion | None) -> DagReader:
        check_readable(root.cid)
        if byte_range is None:
            return read_tree(root, READ_WINDOW, exclusion)
        return read_file(root, byte_range[0], byte_range[1], READ_WINDOW)

    async def _count_local(self, blocks: BlockSource, root: Ref, guard: SizeGuard) -> None:
        """Estimate how much is on disk already, which needs neither space nor payment again."""
        self._local_bytes = 0
        for local in self._local:
            if local.is_staged:
                self._local_bytes, count = await finished(asyncio.to_thread(local.size_of, (), math.inf))
                free_bytes = guard.room.free_bytes
                free_entries = guard.room.free_entries
                guard.room = Room(
                    None if free_bytes is None else free_bytes + self._local_bytes,
                    None if free_entries is None else free_entries + count,
                )
            elif codec_of(root.cid) == DAG_PB and (root.tsize or math.inf) >= ESTIMATED_BYTES_MIN:
                guard.present_bytes = await _present_bytes(local, blocks, root)
        self._local_bytes += guard.present_bytes
        self.fetcher.is_sparse = self._local_bytes > 0

    async def _announce(self, root: Ref, size: int, byte_range: tuple[int, int | None] | None) -> None:
        if self.expect is None:
            return
        size = self._wanted_bytes or size
        size = len(range(min(size, sys.maxsize))[slice(*byte_range or (0, None))])
        local_bytes = self._local_bytes
        if self.disk is not None and os.path.exists(self.disk.files.path_of(root.cid)):
            local_bytes = size
        await self.expect(size, self._sources.likely_nodes, local_bytes)

    async def _write(
        self, blocks: BlockSource, root: Ref, reader: DagReader, writer: Writer, guard: SizeGuard, supply: Supply | None = None
    ) -> None:
        if root.tsize:
            await self._announce(root, root.tsize, guard.byte_range)
        total = None if isinstance(writer, StreamWriter) else self._wanted_bytes or blocks.content_bytes
        if not isinstance(writer, StreamWriter):
            self._written = self._files = 0
            self._left_out.clear()
            self._missing.clear()
        self.fetcher.is_sequential = True
        downloader = self.fetcher.downloader
        shown = _Shown(self.progress, total, self._written, downloader.operation.moved_bytes)
        downloader.operation.progress = shown.received
        where: list[bytes] = []  # names of the open files and directories
        out = WriteBehind(writer, None if self.once is None else self.once.record)
        answer, idle = (None, None) if supply is None else (supply.answer, out.flush)
        events = drive(reader, blocks.fetch, downloader.is_bulk, lambda: self.fetcher.stripe_bytes, answer=answer, idle=idle)
        async with out, aclosing(events):
            async for event in events:
                is_written = False
                if isinstance(event, OpenFile) and supply is not None and isinstance(writer, TreeWriter):
                    if old_bytes := supply.replaced_bytes.pop((*where, event.name)[1:], 0):
                        event = guard.replacing(event, old_bytes)
                    if is_written := bool(where) and not guard.fits(event.size):  # what the writer refuses needs no room
                        await out.write(event)
                        await out.drain()
                        guard.skipped_bytes = writer.screen.skipped_bytes
                guard.see(event)
                if not self._kind:
                    self._kind = _kind_of(event)
                    if isinstance(event, OpenFile) and shown.total is None and supply is not None:
                        shown.total = event.size
                    if not root.tsize and isinstance(event, OpenDirectory | OpenFile):  # an edge names no size
                        size = event.size if isinstance(event, OpenFile) else event.below_bytes
                        await self._announce(root, size, guard.byte_range)
                if isinstance(event, Unreadable):
                    self._left_out.append(LeftOut(_path_text([*where[1:], event.name]), event.what))
                    continue
                if not is_written:
                    await out.write(event)
                match event:
                    case Data():
                        self._written += len(event.data)
                        shown.wrote(self._written)
                    case OpenFile():
                        where.append(event.name)
                        self._files += 1
                        self._file_bytes = event.size
                    case Close():
                        where.pop()
                    case OpenDirectory():
                        where.append(event.name)
                    case KeptFile():
                        self._written += event.size
                        shown.wrote(self._written)
                    case Missing() if event.why != NOT_FETCHED:
                        self._missing.setdefault(_path_text(event.path), LeftOut(_path_text(event.path), event.why))
                    case _:
                        pass

    def _result(self) -> GetResult:
        return GetResult(
            content=self.content,
            kind=self._kind,
            files=self._files,
            content_bytes=self._written,
            moved_bytes=self.network.received_bytes() - self._moved_before,
            seconds=time.monotonic() - self._started,
            decoded_stripes=self.fetcher.decoded_stripes,
            culprits=[replace(each, node_name=self.network.saved_name(each.node) or None) for each in self.fetcher.culprits],
            edge_bytes=self._sources.edge_bytes,
            resumed_bytes=sum(each.found_bytes for each in self._local if each.is_staged),
            present_bytes=sum(each.found_bytes for each in self._local if not each.is_staged),
            missing=list(self._missing.values()),
            cached_bytes=0 if self._cached is None else self._cached.cached_bytes,
            left_out=list(self._left_out),
        )


@dataclass(slots=True)
class _Shown:
    """A get's progress. Blocks are written in batches that take minutes on a slow link, so arriving bytes count meanwhile."""

    report: Callable[[Progress], None]
    total: int | None
    done: int
    received_before: int

    def wrote(self, count: int) -> None:
        self.done = max(self.done, count)
        self.report(Progress("fetching", self.done, self.total))

    def received(self, count: int) -> None:
        if self.total is not None:
            self.wrote(min(count - self.received_before, self.total - 1))


async def _present_bytes(destination: LocalBlocks, blocks: BlockSource, root: Ref) -> int:
    """The size of the destination's entries that have the names of the root's. An unreadable root is left to the get."""
    sizes: dict[tuple[bytes, ...], int] = {}
    with suppress(NotFoundError, NotEnoughFragments):
        async with aclosing(drive(list_directory(root, READ_WINDOW), blocks.fetch)) as events:
            async for event in events:
                if isinstance(event, TreeEntry):
                    sizes[(event.name,)] = event.ref.tsize or 0
                elif isinstance(event, OpenFile):
                    sizes[()] = event.size

    def present(path: tuple[bytes, ...], stored_bytes: int) -> int:
        size_bytes, count = destination.size_of(path, stored_bytes)
        return min(stored_bytes, size_bytes + size_bytes // KIB + count * ENTRY_BYTES_MAX)

    return await finished(asyncio.to_thread(lambda: sum(present(*each) for each in sizes.items())))


def _path_text(names: Sequence[bytes]) -> str:
    return platforms.fsdecode(b"/".join(names)) or "."


async def _open_output(out: Path) -> BinaryIO:
    """Open the output, waiting cancellably until a named pipe has a reader."""
    while True:
        try:
            return open_output(out)
        except BlockingIOError:
            await asyncio.sleep(READER_POLL_S)


def _kind_of(first: Event) -> str:
    """Return the kind of an object whose read begins with this event."""
    match first:
        case OpenDirectory():
            return "directory"
        case Symlink():
            return "symlink"
        case _:
            return "file"
