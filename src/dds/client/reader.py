"""The reading half of the client: get, open, list, export and stat, for any content. session.py adds the home's own content.

Each operation imports its own modules, because loading all of them takes longer than reading a post.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from dds import platforms
from dds.client.discovery.network import Network
from dds.client.discovery.upkeep import upkeep
from dds.client.payment.read_quoter import ReadConsent, ReadQuoter
from dds.client.read.disk_cache import DiskCache
from dds.client.read.get import Reading
from dds.client.read.handles import ContentHandle, ContentHandles
from dds.client.read.opened import OpenedContent, open_content
from dds.client.read.paths import check_kept, find_path, split_path
from dds.client.read.private import Key, PlainContents
from dds.client.read.single_blocks import SingleBlocks
from dds.client.read.symlinks import open_following
from dds.client.results import ContentStat, Entry, GetResult, Progress
from dds.content.block import Ref
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, InputError, NotEnoughFragments, NotFoundError
from dds.primitives.foreign_cid import inline_block, kept_cid
from dds.primitives.ids import NodeID
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.addresses import no_ledger
from dds.storage.homes.home import Home

if TYPE_CHECKING:
    from dds.client.lifecycle import Lifecycle
    from dds.client.maintenance.audit.content import AuditResult
    from dds.client.read.content_stat import Payers
    from dds.client.read.exporting import ExportResult
    from dds.client.read.fetch_once import FetchOnce
    from dds.ledger_client.client import LedgerClient
    from dds.protocol.nines import SpareNodes


def silent(progress: Progress) -> None:
    """The default progress callback."""


class Reader:
    """Reads through one session's connections. Use `open_client`."""

    def __init__(self, network: Network, catalog: Catalog, home: Home) -> None:
        self.network = network
        self._catalog, self._home = catalog, home
        network.listed_segments = lambda content: list(catalog.terms.needs([content]).get(content, ()))
        self._plain = PlainContents()
        self._speed: tuple[int, int | None] = 0, None  # until when it is valid, and what the nodes have measured
        self._contents = ContentHandles(network, self._holders, catalog)
        self._blocks = SingleBlocks(self._contents)

    def use_disk_cache(self) -> None:
        """Enable the home's disk cache for `get`, `export`, `open`, `reading` and `block`. Nothing else ever uses it."""
        from dds.storage.node_state.denylist import DenylistFile
        from dds.storage.node_state.home_cache import HomeCache

        if self._contents.disk is None:
            home = self._home
            files = HomeCache(home.cache_dir, home.client_config().cache_bytes_max, DenylistFile.of_home(home))
            self._contents.disk = DiskCache(files)

    def use_leases(self) -> None:
        """For a program that may stay open: stop serving cached objects that nodes no longer serve."""
        self._contents.has_leases = True

    def read_ahead_eagerly(self) -> None:
        """For a server, whose visitors will probably ask for a file's neighbours too."""
        self._contents.ahead.is_eager = True

    @property
    def disk_cache(self) -> DiskCache | None:
        return self._contents.disk

    def note_removed(self, contents: Sequence[CID]) -> None:
        self._contents.note_removed(contents)

    def _aliases(self, content: CID, name: str) -> list[Path]:
        """The paths that an object was put from, and its names."""
        notes = self._catalog.histories.notes([content])[content]
        paths = [os.fsdecode(each.path) for note in notes for each in note.sources]
        paths += [os.fsdecode(each.path) for note in notes for each in note.places]
        return [*map(Path, dict.fromkeys([*paths, *(note.name for note in notes), name]))]

    def _stored_without(self, content: CID) -> set[str]:
        """The patterns that its backups were made with."""
        used = [each.settings for each in self._catalog.histories.notes([content])[content] if each.retention is not None]
        lines = {platforms.fsdecode(line) for each in used for file in each.exclude_files for line in file.patterns or ()}
        return lines.union(*(each.exclude for each in used))

    async def name_inside(self, content: CID, key: bytes) -> str:
        """Return the name that its author gave a private object, if that is a safe file name, else "". Raises as `open`."""
        async with self.telling_its_end(content):
            return await self._plain.name_of(self._contents.of(content), key)

    def read_quoter(self, contents: Sequence[CID], consent: ReadConsent | None, *, all_shares: bool = False) -> ReadQuoter:
        """Return the quote and budget for one operation that reads these objects."""
        return ReadQuoter(self.network, contents, self._holders, consent, all_shares=all_shares)

    async def get(
        self,
        content: CID,
        out: Path | BinaryIO,
        *,
        path: str = "",
        name: str = "",
        byte_range: tuple[int, int | None] | None = None,
        overwrite: bool = False,
        into: bool = False,
        size_max: int | None = None,
        progress: Callable[[Progress], None] = silent,
        key: Key = b"",
        quoter: ReadQuoter | None = None,
        keep_going: bool = False,
        exclude: Sequence[str] = (),
        warn: Callable[[str], None] | None = None,
        once: FetchOnce | None = None,
    ) -> GetResult:
        """Download an object, or `path` in it, or bytes [a, b) of one file; (-n, None) selects the last n bytes.

        If `out` is a directory, a directory's entries go into it, and a file goes there under `name` or its own name. With
        `into`, `out` must be a directory and is created if missing. Existing files are replaced only with `overwrite`. Content
        over `size_max` bytes is refused before anything is written. `key`: for private content. `quoter`: from `read_quoter`,
        to pay for a read beyond the free allowance. `keep_going`: skip the entries that are unavailable or that `out` cannot
        take, and list them in the result. `exclude`: patterns, as for a put. `warn` takes the warnings in place of the log.
        `once`: takes blocks from the other gets that share it, if all write whole objects.

        Raises:
            InputError: the path does not exist, the output does, or the range is of a directory or past the end; or, with
                `overwrite`, a pattern matches nothing.
            DiskFullError, LimitError: it does not fit on the disk, or exceeds `size_max`.
            NotFoundError: no node has it. NotEnoughFragments: too many holders are unavailable.
            FormatError, IntegrityError: no manifest matches the ContentID.
            PaymentRequired: the quote was not accepted, or cannot be paid.
        """
        if byte_range is not None and byte_range[1] is not None and byte_range[1] <= byte_range[0]:
            raise InputError(f"invalid range: {byte_range[0]}-{byte_range[1] - 1}")
        reading = self._reading(content, progress, size_max, key)
        reading.disk = self._contents.disk
        quoter = quoter or self.read_quoter([content], None)
        reading.expect = quoter.expect
        reading.once = once
        reading.warn = warn or reading.warn
        async with quoter.paying(), self.telling_its_end(content):
            if isinstance(out, Path):
                aliases = await asyncio.to_thread(self._aliases, content, name) if exclude else ()
                stored_without = await asyncio.to_thread(self._stored_without, content) if exclude else ()
                result = await reading.to_path(
                    out,
                    path,
                    byte_range,
                    overwrite=overwrite,
                    into=into,
                    name=name,
                    keep_going=keep_going,
                    exclude=exclude,
                    aliases=aliases,
                    stored_without=stored_without,
                )
                if result.missing:  # what an unpaid node withholds is not lost
                    await quoter.require_paid()
            else:
                result = await reading.to_stream(out, path, byte_range)
            return replace(result, paid=0 if self.network.purse is None else await self.network.purse.settle())

    async def export(
        self,
        content: CID,
        out: Path | BinaryIO,
        *,
        path: str = "",
        spelled: bytes = b"",
        overwrite: bool = False,
        partial: bool = False,
        progress: Callable[[Progress], None] = silent,
        consent: ReadConsent | None = None,
    ) -> ExportResult:
        """Write an object, or `path` in it, with all its blocks to a CAR file. A file at `out` appears atomically. `spelled`:
        the ContentID as the requester wrote it. With `partial`, blocks that were never stored are omitted.

        Raises:
            InputError: the path does not exist, or the output does. DiskFullError: it does not fit.
            NotFoundError, NotEnoughFragments: a block is unavailable.
        """
        from dds.client.read.completeness import StoredBlocks
        from dds.client.read.exporting import export_car

        quoter = self.read_quoter([content], consent)
        async with quoter.paying(), self.telling_its_end(content):
            with closing(StoredBlocks(self.network, content, self._holders(content))) as stored:
                held = self._contents.of(content)
                await quoter.expect((await find_path(held.root, split_path(path), held.fetch)).tsize)
                return await export_car(held, out, path, spelled, progress, overwrite=overwrite, stored=stored, partial=partial)

    async def open(self, content: CID, path: str = "", key: Key = b"", *, follow_symlinks: bool = False) -> OpenedContent:
        """Open a file, directory or symbolic link for random access. The object's block locations are cached for later opens.

        Raises:
            InputError: the path does not exist. NotFoundError, UnavailableError: no node has it. FormatError: as `get`.
        """
        async with self.telling_its_end(content):
            held = await self._plain.of(self._contents.of(content), key)
            return await (open_following if follow_symlinks else open_content)(held, path)

    @asynccontextmanager
    async def reading(self, cid: CID) -> AsyncIterator[tuple[ContentHandle, Ref]]:
        """Yield the block source and the root ref. `cid` may be part of an object if its parent block was passed to `saw`."""
        content, ref = self._blocks.place(cid)
        async with self.telling_its_end(content):
            yield self._contents.of(content), ref

    def saw(self, content: CID, ref: Ref, block: bytes) -> None:
        """Record this block's links, so that their targets can be read by their own CIDs."""
        self._blocks.remember(content, ref, block)

    def forget_links(self, is_gone: Callable[[CID], bool]) -> None:
        """Undo `saw` for these objects."""
        self._blocks.forget(is_gone)

    def has_at_hand(self, cid: CID) -> bool:
        """Whether a block is inline or in memory, so that it needs no request."""
        return inline_block(cid) is not None or self._contents.shelf.has(cid)

    async def block(self, cid: CID, *, within: CID | None = None) -> bytes:
        """Return one raw, verified block. `within` names its object, and is not needed for a root or for a block that an
        earlier one links to.

        Raises:
            NotFoundError: the object has no such block, or no node has it. UnavailableError: it cannot be fetched now.
        """
        cid = kept_cid(cid) or cid
        check_kept(cid)
        async with self.telling_its_end(within or cid):
            return await self._blocks.block(cid, within)

    async def ls(self, content: CID, path: str = "", key: Key = b"") -> list[Entry]:
        """List a directory."""
        async with self.telling_its_end(content):
            return await self._reading(content, silent, key=key).entries(path)

    async def first_path(self, content: CID, paths: Sequence[str], key: Key = b"") -> str:
        """Return the first of `paths` that exists in the object. Raises the first path's InputError if none does."""
        refused: InputError | None = None
        for path in paths:
            try:
                await self._reading(content, silent, key=key).find(path)
            except InputError as error:
                refused = refused or error
            else:
                return path
        assert refused is not None
        raise refused

    @upkeep
    async def stat(self, content: CID, *, measure: bool = False) -> ContentStat:
        """Report sizes, savings, segments and live fragments and, on a paid network, the data that others also pay for.

        `measure`: fetch the indexes even of a large object.
        """
        from dds.client.objects.home_stat import index_from

        async with self.telling_its_end(content):
            cached = None if measure else self._catalog.segment
            reading = self._reading(content, silent)
            reading.listed = (await asyncio.to_thread(self._catalog.terms.needs, [content])).get(content, {})
            found = await reading.stat(index_from(self._catalog), self._payers(), cached)
        if found.partial and found.publisher == self.network.key.public and not self._catalog.refusal:
            note = await asyncio.to_thread(self._catalog.content, content)  # older releases did not record it
            await asyncio.to_thread(self._catalog.care.note_partial, content, None if note is None else note.put_ms)
        return await self.with_term(await self._with_risks(found))

    async def _with_risks(self, stat: ContentStat, links: Sequence[ContentStat] = ()) -> ContentStat:
        """`links`: other objects without which it cannot be reached."""
        from dds.client.read.locations import live_by_subnet, safety_of, with_declared, with_observed
        from dds.client.read.repair_room import with_repair_room
        from dds.ledger.records import PARAMS, SURVEY
        from dds.wire.log import LOGGED_CLASS

        params, held_bytes, stat = None, 0, with_declared(stat, self.network)
        if not stat.findings and (ledger := self._paying_ledger()) is not None:  # a finding may mean that it is down
            with suppress(DDSError):
                params, survey = await ledger.find_many([(PARAMS, b""), (SURVEY, b"")])
                stat = stat if survey is None else await with_observed(stat, self.network, ledger, survey)
                await ledger.find_many([] if ledger.numbers.held else ledger.numbers.ahead())
                held_bytes = ledger.numbers.held_bytes
        needed = list({each.segment: each for part in (*links, stat) for each in part.segments}.values())
        if stat.class_name == LOGGED_CLASS:  # a post is lost with its log's anchor
            anchor = await self._anchor_stat(stat.content)
            needed = [] if anchor is None else [*needed, *anchor.segments]
        own, whole = safety_of(stat, self.network), safety_of(replace(stat, segments=needed, room=None), self.network)
        stat = replace(stat, losses_survived=own.losses_survived, weakest_link=own.limit and own.limit.text)
        lane_nodes = min(map(self.network.lane_size, {each.class_name for each in needed}), default=0)
        speed = await self._measured_speed(held_bytes)

        def nines_with(spares: SpareNodes | None) -> float | None:
            return whole.nines(params, lane_nodes, map(live_by_subnet, needed), held_bytes, speed, spares)

        stat = replace(stat, nines=nines_with(None), measured_upload_bytes_per_s=speed)
        if params is not None and (ledger := self._paying_ledger()) is not None:
            try:
                return await with_repair_room(stat, needed, ledger, lane_nodes, nines_with)
            except DDSError as error:
                return replace(stat, findings=[*stat.findings, f"the room for repairs is unknown: {error.message}"])
        return stat

    async def _measured_speed(self, held_bytes: int) -> int | None:
        from dds.client.discovery.speeds import REUSED_MS, measured_repair_speed

        if held_bytes and self.network.now_ms() >= self._speed[0]:
            self._speed = self.network.now_ms() + REUSED_MS, await measured_repair_speed(self.network, held_bytes)
        return self._speed[1]

    async def _anchor_stat(self, post: CID) -> ContentStat | None:
        """The anchor of the log that has this post. Only the post's owner knows it."""
        return None

    @upkeep
    async def audit(
        self,
        content: CID,
        *,
        read: bool = False,
        progress: Callable[[Progress], None] = silent,
        consent: ReadConsent | None = None,
    ) -> AuditResult:
        """Have every holder prove that it has every byte; with `read`, fetch and verify all fragments.

        Raises:
            DDSError: the manifest cannot be read, or the ledger is unreachable.
        """
        from dds.client.maintenance.audit.content import audit_content

        quoter = self.read_quoter([content], consent, all_shares=True)
        async with quoter.paying(), self.telling_its_end(content):
            if read:
                await quoter.expect(None)
            hints = self._holders(content)
            result = await audit_content(self.network, self._paying_ledger(), content, hints, read=read, progress=progress)
            if {problem.found for problem in result.problems} == {"silent"}:  # an unpaid holder has not lost its share
                await quoter.require_paid()
            return result

    def _payers(self) -> Payers | None:
        from dds.ledger.records import SEGMENTS

        address = self._home.client_config().ledger
        if not address:
            return None
        ledger = self.network.ledger(address)
        return lambda segments: ledger.find_many([(SEGMENTS, segment) for segment in segments])

    async def with_term(self, stat: ContentStat) -> ContentStat:
        """Add the term to `stat`, from the ledger or, if that is unreachable, from this home's records."""
        from dds.client.objects.term import add_term

        return await add_term(stat, self._paying_ledger(), self._catalog, self.network.now_ms())

    @asynccontextmanager
    async def telling_its_end(self, content: CID) -> AsyncIterator[None]:
        """Wrap a read, so that an error about missing content says if its term has ended."""
        await self.network.keep_current()
        try:
            yield
        except (NotFoundError, NotEnoughFragments) as error:
            await self._own_terms().explain_absence(content, error)
            raise

    def _own_terms(self) -> Lifecycle:
        from dds.client.lifecycle import Lifecycle

        return Lifecycle(self.network, self._catalog, self._home, self._paying_ledger())

    def ledger(self) -> LedgerClient:
        """Return the ledger client. Raises InputError if the home names no ledger."""
        if (ledger := self._paying_ledger()) is None:
            raise no_ledger()
        return ledger

    def _paying_ledger(self) -> LedgerClient | None:
        address = self._home.client_config().ledger
        return self.network.ledger(address) if address else None

    def _reading(
        self, content: CID, progress: Callable[[Progress], None], size_max: int | None = None, key: Key = b""
    ) -> Reading:
        return Reading(self.network, content, self._holders(content), progress, size_max, key, self._contents.own)

    def _holders(self, content: CID) -> Sequence[NodeID]:
        """Return the manifest's holders as this home recorded them."""
        note = self._catalog.content(content)
        return note.holders if note else ()

    async def close(self) -> None:
        """Cancel outstanding requests for opened content. `open_client` calls this."""
        await self._contents.close()
