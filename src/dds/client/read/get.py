"""Downloads content: trees and files to disk, byte ranges, listings and metadata.

Anyone can publish a manifest, so an object may have several. They are tried in turn, and the last error is shown only if none
works. Until the network has an object, its origin serves it: an origin found in the DHT is used when no manifest arrives or
none yields the blocks. Every byte returned is verified against the ContentID.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Final, TypeVar

from dds import platforms
from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Found, Resolver
from dds.client.discovery.retry import RETRY_DEADLINE_S, Retry
from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.dag_host import READ_WINDOW, drive
from dds.client.read.disk_cache import CachedSource, DiskCache
from dds.client.read.edge_blocks import BlockSource
from dds.client.read.fetcher import Fetcher
from dds.client.read.listing import list_entries, missing
from dds.client.read.lone_block import as_file
from dds.client.read.own_parts import OwnParts
from dds.client.read.paths import check_kept, check_readable, find_path, split_path
from dds.client.read.private import Key, plain_source
from dds.client.read.size_guard import NO_ROOM_NEEDED, SizeGuard
from dds.client.read.sources import Sources, first_working
from dds.client.read.write_behind import WriteBehind, Writer
from dds.client.results import ContentStat, Entry, GetResult, LeftOut, Progress
from dds.content.block import Ref
from dds.content.events import Close, Data, Event, OpenDirectory, OpenFile, Symlink, Unreadable
from dds.content.names import default_name
from dds.content.reader import DagReader, read_file, read_tree
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import FormatError, InputError, NotFoundError, UnavailableError
from dds.primitives.foreign_cid import inline_block
from dds.primitives.hashing import sha256
from dds.primitives.ids import NodeID
from dds.runtime.tasks import finished
from dds.storage.client_state.download_journal import DownloadJournal
from dds.storage.trees.named_path import open_output, takes_stream
from dds.storage.trees.sink import StreamWriter, TreeWriter
from dds.wire.manifest import SegmentRow

if TYPE_CHECKING:
    from dds.client.read.content_stat import KnownIndex, Payers, Usage

T = TypeVar("T")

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
    journals: Path | None = None  # the directory that lets an interrupted get resume
    own: OwnParts | None = None  # finds parts of this home's content by their own CIDs
    disk: DiskCache | None = None
    # Told the size of a download before it starts, its likely nodes, and the bytes that may be on this machine. It may refuse.
    expect: Callable[[int, Sequence[NodeID], int], Awaitable[None]] | None = field(default=None, kw_only=True)
    fetcher: Fetcher = field(init=False)
    resolver: Resolver = field(init=False)
    _started: float = field(default_factory=time.monotonic)
    _moved_before: int = 0
    _written: int = 0
    _files: int = 0
    _file_bytes: int = 0  # the full size of the last file read
    _left_out: list[LeftOut] = field(default_factory=list)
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
    ) -> GetResult:
        """Write `path` to `out` atomically. A device or pipe is written to as a stream."""
        if not into and takes_stream(out, overwrite=overwrite):
            with await _open_output(out) as stream:
                return await self.to_stream(stream, path, byte_range)
        name = name or default_name(self.content, path)

        async def attempt(blocks: BlockSource, root: Ref) -> None:
            blocks, root = as_file(blocks, root)
            with TreeWriter(out, name=name, overwrite=overwrite, into=into) as writer:
                guard = SizeGuard(writer.room(), self.size_max, blocks.content_bytes, not path, byte_range)
                await self._write(blocks, root, self._reader(root, byte_range), writer, guard)
                await finished(asyncio.to_thread(writer.commit))

        return await self._resumably(path, byte_range, attempt)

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

        return await self._resumably(path, byte_range, attempt)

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
        except (FormatError, UnavailableError):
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

    async def stat(self, known: KnownIndex | None = None, payers: Payers | None = None) -> ContentStat:
        """Compute sizes and savings from the segments' indexes, and count each segment's live fragments.

        `known` returns indexes that need not be fetched, and `payers` the segments' ledger entries.
        """
        from dds.client.read.content_stat import ContentStatistics, no_index

        stat, is_partial = await self._best_manifest(
            lambda blocks: ContentStatistics(self.network, blocks, known or no_index, payers).run()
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
        from dds.client.read.completeness import by_best_manifest

        if inline_block(self.content) is not None:
            raise InputError(f"{cid_text(self.content)} is inline: the ContentID contains the data, and no node stores it")
        try:
            return await by_best_manifest(self.resolver.manifests(self.content, self.hints), self.resolver, self.fetcher, use)
        finally:
            self.resolver.close()

    # -- sources, one after the other -------------------------------------------------------------------------------------

    async def _resumably(
        self, path: str, byte_range: tuple[int, int | None] | None, attempt: Callable[[BlockSource, Ref], Awaitable[None]]
    ) -> GetResult:
        """Run `_each_source` with a download journal, which is kept unless the get succeeds."""
        journal, is_done = None, False
        if self.journals is not None:
            start, stop = byte_range or (0, None)
            name = sha256(self.content + os.fsencode(f"{start}:{stop}:{path}")).hex()
            journal = self.fetcher.downloader.journal = DownloadJournal(self.journals / name)
            if self.journals.is_dir():
                await asyncio.to_thread(journal.load)
        try:
            await self._each_source(path, attempt)
            is_done = True
        finally:
            if journal is not None:
                journal.close(keep=not is_done)
        return self._result()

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

    def _reader(self, root: Ref, byte_range: tuple[int, int | None] | None) -> DagReader:
        check_readable(root.cid)
        if byte_range is None:
            return read_tree(root, READ_WINDOW)
        return read_file(root, byte_range[0], byte_range[1], READ_WINDOW)

    async def _announce(self, root: Ref, size: int, byte_range: tuple[int, int | None] | None) -> None:
        if self.expect is None:
            return
        size = len(range(min(size, sys.maxsize))[slice(*byte_range or (0, None))])
        journal = self.fetcher.downloader.journal
        local_bytes = 0 if journal is None else journal.size_bytes
        if self.disk is not None and os.path.exists(self.disk.files.path_of(root.cid)):
            local_bytes = size
        await self.expect(size, self._sources.likely_nodes, local_bytes)

    async def _write(self, blocks: BlockSource, root: Ref, reader: DagReader, writer: Writer, guard: SizeGuard) -> None:
        if root.tsize:
            await self._announce(root, root.tsize, guard.byte_range)
        total = None if isinstance(writer, StreamWriter) else blocks.content_bytes
        if not isinstance(writer, StreamWriter):
            self._written = self._files = 0
            self._left_out.clear()
        downloader = self.fetcher.downloader
        shown = _Shown(self.progress, total, self._written, downloader.operation.moved_bytes)
        downloader.operation.progress = shown.received
        if downloader.journal is not None:
            downloader.journal.output_bytes = total or 0
        where: list[bytes] = []  # names of the open files and directories
        async with WriteBehind(writer) as out:
            async for event in drive(reader, blocks.fetch, downloader.is_bulk, lambda: self.fetcher.stripe_bytes):
                self._kind = self._kind or _kind_of(event)
                guard.see(event)
                if not (root.tsize or where) and isinstance(event, OpenDirectory | OpenFile):  # an edge names no size
                    await self._announce(
                        root, event.size if isinstance(event, OpenFile) else event.below_bytes, guard.byte_range
                    )
                if isinstance(event, Unreadable):
                    path = platforms.fsdecode(b"/".join([*where[1:], event.name]))
                    self._left_out.append(LeftOut(path, event.what))
                    continue
                await out.write(event)
                if isinstance(event, OpenDirectory | OpenFile):
                    where.append(event.name)
                elif isinstance(event, Close):
                    where.pop()
                match event:
                    case Data(data):
                        self._written += len(data)
                        shown.wrote(self._written)
                    case OpenFile() | Symlink():
                        self._files += 1
                        self._file_bytes = event.size if isinstance(event, OpenFile) else 0
                        if shown.total is None and isinstance(event, OpenFile) and isinstance(writer, TreeWriter):
                            shown.total = event.size if self._kind == "file" else None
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
            culprits=list(self.fetcher.culprits),
            edge_bytes=self._sources.edge_bytes,
            resumed_bytes=self.fetcher.downloader.resumed_bytes,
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
