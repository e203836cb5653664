"""The client: what programs and the command line use to put and get content.

async with open_client(Home.open()) as client:
    result = await client.put(Path("site"), PutOptions())
    await client.get(result.content, Path("copy"))

An operation imports what it alone needs: loading all of them takes longer than reading a post.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from dds.client.find.network import Network
from dds.client.links import link_text
from dds.client.pay.escrow_claims import EscrowClaims
from dds.client.pay.offers import Confirm, accept
from dds.client.read.content_stat import Payers
from dds.client.read.get import Reading
from dds.client.read.held import HeldContent, HeldContents
from dds.client.read.opened import OpenedContent, open_content
from dds.client.read.paths import check_kept
from dds.client.read.private import Key, PlainContents, find_envelope
from dds.client.read.single_blocks import SingleBlocks
from dds.client.results import ContentStat, Entry, GetResult, HomeStat, Progress, PutOptions, PutResult, on_network
from dds.client.session import open_purse as open_purse
from dds.client.session import open_session
from dds.content.block import Ref
from dds.content.private import Envelope, Keys
from dds.erasure.geometry import class_geometry
from dds.ledger.records import SEGMENTS
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError, NotEnoughFragments, NotFoundError, PrivateError
from dds.primitives.foreign_cid import inline_block, kept_cid
from dds.primitives.ids import NodeID, SegmentID, parse_id
from dds.storage.care_notes import Private
from dds.storage.catalog import Catalog
from dds.storage.home import Home
from dds.storage.named_path import readable
from dds.storage.standing_terms import StandingTerms

if TYPE_CHECKING:
    from dds.client.class_choice import Explanation
    from dds.client.move.tier_status import TierStatus
    from dds.client.move.tiering import MovePlan, MoveResult
    from dds.client.own_terms import OwnTerms
    from dds.client.pay.care import Seen
    from dds.client.pay.content_removal import RemovalPlan
    from dds.client.pay.home_list import HomeList
    from dds.client.pay.recovering import RecoveryResult
    from dds.client.pay.renewal import RenewalOffer, RenewalResult
    from dds.client.read.exporting import ExportResult
    from dds.client.repair.results import ExplainedSegment, RepairResult
    from dds.client.storing import Storing
    from dds.client.write.importing import ImportedRoot
    from dds.runtime.ledger_client import LedgerClient


def _silent(progress: Progress) -> None:
    """Nobody is watching."""


class Client:
    """One session: connections, known nodes and the home's catalog are shared by all operations."""

    def __init__(self, network: Network, catalog: Catalog, home: Home) -> None:
        self.network = network
        self._catalog, self._home = catalog, home
        self._claims, self._standing = EscrowClaims(), StandingTerms(home.terms_dir)
        self._plain = PlainContents()
        self._contents = HeldContents(network, self._holders, catalog)
        self._blocks = SingleBlocks(self._contents)

    @cached_property
    def _storing(self) -> Storing:
        from dds.client.storing import Storing

        return Storing(self.network, self._catalog, self._home, self._claims, self._standing)

    async def put(
        self,
        source: Path | BinaryIO,
        options: PutOptions | None = None,
        progress: Callable[[Progress], None] = _silent,
        *,
        total_bytes: int | None = None,
        confirm: Confirm = accept,
    ) -> PutResult:
        """Store a file, directory or stream; returns when every fragment has a durable receipt, or with ack "fast" when so
        many have that this home's origin daemon, which it is handed over to, may be left alone with the rest. With ack "local"
        it returns once the daemon has a durable copy: `on_network` is False then, and small ones are sent together, which
        costs the ledger no more than one (`send_held` has them sent now, and waits). A path that is a symbolic link is
        followed, and one to a pipe is read as a stream.

        Where the network is paid, `confirm` is asked with the quote before anything is sent.

        Raises:
            InputError, SourceChangedError: about the source or the options, or the quote was declined.
            ConfigError: the home's rule file of class policy does not hold.
            NotEnoughNodes: too few nodes took their fragments; running it again resumes where it stopped.
        """
        options = options or PutOptions()
        salt = b"" if options.key_of is None else await self._own_salt(options.key_of)
        with readable(source) as opened:
            return await self._storing.put(opened, options, progress, total_bytes, confirm, salt)

    @property
    def keys(self) -> Keys:
        """Of this home's private contents. No read uses them unasked: a program may read what strangers name."""
        return Keys(self.network.key.seed)

    async def link(self, content: CID) -> str:
        """The link of a private content that was put with this home's identity, here or elsewhere.

        Raises:
            InputError: it is public, or another's. NotFoundError, UnavailableError: as of `open`.
        """
        return link_text(content, self.keys.key_of(await self._own_salt(content)))

    async def was_private(self, name: str) -> bool:
        """Whether this home has put something of this name privately."""
        return await asyncio.to_thread(self._catalog.care.is_guarded, name)

    async def name_inside(self, content: CID, key: bytes) -> str:
        """What its author called a private content, where a file here may be called so; else nothing. Raises as `open`."""
        async with self.telling_its_end(content):
            return await self._plain.name_of(self._contents.of(content), key)

    async def _own_salt(self, content: CID) -> bytes:
        found: Private | Envelope | None = (await asyncio.to_thread(self._catalog.care.privates)).get(content)
        if found is None:
            async with self.reading(content) as (held, root):
                found = await find_envelope(root, held.fetch)
        if found is None:
            raise InputError(f"{cid_text(content)} is public: it has no key")
        if not self.keys.key_of(found.salt):
            raise PrivateError(
                f"{cid_text(content)} was encrypted with another identity than this home's",
                hint="ask its owner for the link; if it is yours, bring your identity back: dds key restore FILE",
            )
        return found.salt

    async def send_held(self, progress: Callable[[Progress], None] = _silent) -> list[CID]:
        """Have this home's daemon send now what was put with ack "local", and wait until it is on the network.

        Raises:
            InputError: no daemon runs. UnavailableError: a try has failed; the daemon goes on trying.
        """
        from dds.client.write.held import send_held

        return await send_held(self._home, self.network, progress)

    async def explain(self, source: Path | BinaryIO, options: PutOptions | None = None) -> Explanation:
        """What a put of `source` would be: its class and why, how safe, how large, what it costs. Stores nothing.

        Raises:
            InputError, SourceChangedError: about the source or the options.
            ConfigError: the home's rule file does not hold.
        """
        return await self._storing.explain(source, options or PutOptions())

    def import_car(
        self,
        source: Path | BinaryIO,
        options: PutOptions | None = None,
        progress: Callable[[Progress], None] = _silent,
        *,
        confirm: Confirm = accept,
        partial: bool = False,
    ) -> AsyncGenerator[ImportedRoot, None]:
        """Store the DAG of each root that a CAR file names, under that root: one content after the other. Nothing is stored
        before all of them are known to be whole, unless `partial` says to store what is there.

        Raises:
            InputError: blocks are missing, or nothing in it says where a DAG begins. FormatError: it is no CAR, or damaged.
            As `put` does.
        """
        return self._storing.import_car(source, options or PutOptions(), progress, confirm, gaps=partial)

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
        progress: Callable[[Progress], None] = _silent,
        key: Key = b"",
    ) -> GetResult:
        """Fetch content, or what lies at `path` in it, or bytes [a, b) of one file; (-n, None) are its last n bytes.

        Where `out` is a directory, a directory is laid into it, and a file goes there by `name`, or its own; with `into` it has
        to be one, and is made if nothing is there. Nothing that is there is replaced, but with `overwrite` files of the same
        names. More than `size_max` bytes are refused before any is written. `key`: of a private content.

        Raises:
            InputError: no such path, something is in the way, a range of a directory or behind a file's end.
            DiskFullError, LimitError: there is no room for it, or it has more than `size_max`.
            NotFoundError: nobody has it. NotEnoughFragments: too many holders are gone.
            FormatError, IntegrityError: no manifest gives what the ContentID says.
        """
        if byte_range is not None and byte_range[1] is not None and byte_range[1] <= byte_range[0]:
            raise InputError(f"not a range: {byte_range[0]}-{byte_range[1] - 1}")
        reading = self._reading(content, progress, size_max, key)
        async with self.telling_its_end(content):
            if isinstance(out, Path):
                result = await reading.to_path(out, path, byte_range, overwrite=overwrite, into=into, name=name)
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
        progress: Callable[[Progress], None] = _silent,
    ) -> ExportResult:
        """Write a content, or what lies at `path` in it, with all its blocks to a CAR file. `spelled`: the ContentID as whoever
        wants the file writes it. Where `out` is a path, all of the file appears or nothing.

        Raises:
            InputError: no such path, or something is in the way. DiskFullError: there is no room for it.
            NotFoundError, NotEnoughFragments: a block is not to be had.
        """
        from dds.client.read.exporting import export_car

        async with self.telling_its_end(content):
            return await export_car(self._contents.of(content), out, path, spelled, progress, overwrite=overwrite)

    async def open(self, content: CID, path: str = "", key: Key = b"") -> OpenedContent:
        """A file, directory or symbolic link, to be read piece by piece, in any order and as often as wanted. What is found out
        about the content is kept for the next who opens it.

        Raises:
            InputError: there is no such path. NotFoundError, UnavailableError: nobody has it. FormatError: as of `get`.
        """
        async with self.telling_its_end(content):
            return await open_content(await self._plain.of(self._contents.of(content), key), path)

    @asynccontextmanager
    async def reading(self, cid: CID) -> AsyncIterator[tuple[HeldContent, Ref]]:
        """By what the blocks of a content are fetched, and where they begin. `cid` may be a part of one whose block that links
        to it was seen (`saw`)."""
        content, ref = self._blocks.place(cid)
        async with self.telling_its_end(content):
            yield self._contents.of(content), ref

    def saw(self, content: CID, ref: Ref, block: bytes) -> None:
        """Let what this block links to be read by its own CID too."""
        self._blocks.remember(content, ref, block)

    def has_at_hand(self, cid: CID) -> bool:
        """Whether a block is in memory: nobody needs to be asked for it."""
        return inline_block(cid) is not None or self._contents.shelf.has(cid)

    async def block(self, cid: CID, *, within: CID | None = None) -> bytes:
        """One block of a content, as it is: its bytes match `cid`. `within`: which content; not needed for the root of one, nor
        for what is linked from a block that was asked for before.

        Raises:
            NotFoundError: the content has no such block, or nobody has it. UnavailableError: nobody gives it now.
        """
        cid = kept_cid(cid) or cid
        check_kept(cid)
        async with self.telling_its_end(within or cid):
            return await self._blocks.block(cid, within)

    async def ls(self, content: CID, path: str = "", key: Key = b"") -> list[Entry]:
        """A directory's entries."""
        async with self.telling_its_end(content):
            return await self._reading(content, _silent, key=key).entries(path)

    async def first_path(self, content: CID, paths: Sequence[str], key: Key = b"") -> str:
        """The first of the paths at which there is something in a content.

        Raises:
            InputError: there is nothing at any; about the first.
        """
        refused: InputError | None = None
        for path in paths:
            try:
                await self._reading(content, _silent, key=key).find(path)
            except InputError as error:
                refused = refused or error
            else:
                return path
        assert refused is not None
        raise refused

    async def stat(self, content: CID) -> ContentStat:
        """Sizes, savings, segments and how many of their fragments are live; on a paid network, what others pay for too."""
        from dds.client.read.home_stat import index_from

        async with self.telling_its_end(content):
            found = await self._reading(content, _silent).stat(index_from(self._catalog), self._payers())
        if found.partial and found.publisher == self.network.key.public and not self._catalog.refusal:
            note = await asyncio.to_thread(self._catalog.content, content)  # an older release imported it without noting that
            await asyncio.to_thread(self._catalog.care.note_partial, content, None if note is None else note.put_ms)
        return await self.with_term(found)

    async def home_stat(self, progress: Callable[[Progress], None] = _silent) -> HomeStat:
        """Totals over everything that was put from this home; a block of several contents counts once."""
        from dds.client.read.home_stat import measure_home

        return await measure_home(self.network, self._catalog, progress)

    def _payers(self) -> Payers | None:
        address = self._home.client_config().ledger
        if not address:
            return None
        ledger = self.network.ledger(address)
        return lambda segments: ledger.find_many([(SEGMENTS, segment) for segment in segments])

    async def tier_status(self) -> list[TierStatus]:
        """Every content of this home: its class, how often it is read, and which class it should be in."""
        from dds.client.move.tier_status import TierDesk

        desk = TierDesk(self.network, self._catalog, self._home.client_config().archive_after_days)
        return [row async for row in desk.all()]

    async def move(
        self,
        content: CID,
        class_name: str,
        *,
        k: int | None = None,
        m: int | None = None,
        term: str = "",
        price_max: int | None = None,
        confirm: Confirm = accept,
        on_plan: Callable[[MovePlan], None] = lambda plan: None,
        progress: Callable[[Progress], None] = _silent,
    ) -> MoveResult:
        """Move a content of this home to another class; its ContentID stays, and readers notice nothing.

        Raises:
            InputError: not this home's, others pay for it too, or the quote was declined.
            UnavailableError: nodes or the ledger would not; what is stored is as it was, and running it again goes on.
        """
        from dds.client.move.tiering import Move, Target
        from dds.client.pay.contract_desk import ContractDesk

        self._catalog.check_writable()
        await self.network.keep_current()
        note = self._catalog.content(content)
        if note is None:
            raise InputError(
                f"{cid_text(content)} was not put from this home", hint="only who put it moves it: dds tier status"
            )
        config, key = self._home.client_config(), self.network.key
        options = on_network(PutOptions(class_name=class_name, k=k, m=m), config)
        target, address = Target(class_name, class_geometry(class_name, options.k, options.m)), config.ledger
        desk = None
        if address:
            name, ledger = target.contract_name, self.network.ledger(address)
            desk = ContractDesk(ledger, key, name, target.geometry, term, price_max, confirm, self._claims, self._standing)
        return await Move(self.network, self._catalog, self._home.spool_dir, note, target, desk, on_plan, progress).run()

    async def repair(self, contents: Sequence[CID], progress: Callable[[Progress], None] = _silent) -> RepairResult:
        """Rebuild what contents have lost on other nodes: only what is missing moves. Any content may be repaired by anybody.

        Raises:
            RemoteError: the ledger does not answer. What is wrong with one content is told in its row.
        """
        from dds.client.repair.contents import Repair

        return await Repair(self.network, self._catalog, self._paying_ledger(), progress).run(contents)

    async def explain_repair(self, contents: Sequence[CID], segments: Sequence[SegmentID] = ()) -> list[ExplainedSegment]:
        """How the segments of contents are, and these `segments`: what is left, why the rest waits, whose turn it is.

        Raises:
            DDSError: a content's segments cannot be found out. What is wrong with one segment is told in its row.
        """
        from dds.client.repair.contents import Repair

        return await Repair(self.network, self._catalog, self._paying_ledger()).explain(contents, segments)

    # -- terms ------------------------------------------------------------------------------------------------------------

    async def contents(self, *, health: bool = True) -> HomeList:
        """Everything that was put from this home: until when it is paid for, what it costs and, with `health`, how many
        fragments are there now. Where the ledger does not answer, terms are as they were noted last."""
        return await self.rows_of(await self.look(health=health))

    async def look(self, *, health: bool = True) -> Seen:
        """How everything that was put from this home is, by segment too: what `contents` tells in rows."""
        from dds.client.pay.care import look
        from dds.client.pay.home_terms import LIST_PATIENCE_S

        await self.network.keep_current()
        node = self._home.node.read_state()
        own = None if node is None else NodeID(parse_id(node.id))
        now_ms, ledger = self.network.now_ms(), self._paying_ledger()
        return await look(self.network, self._catalog, ledger, now_ms, LIST_PATIENCE_S, health=health, own=own)

    async def rows_of(self, seen: Seen) -> HomeList:
        from dds.client.move.upgrade import upgrade_notes
        from dds.client.pay.home_list import list_rows

        live, is_paid = None if seen.is_offline else seen.live, self._paying_ledger() is not None
        rows = await asyncio.to_thread(list_rows, seen.terms, live, self.network.now_ms(), is_paid=is_paid)
        return replace(rows, notes=[*seen.notes, *rows.notes, *await upgrade_notes(self._paying_ledger(), seen.terms)])

    async def renew(
        self,
        contents: Sequence[CID],
        term: str = "",
        *,
        confirm: Callable[[RenewalOffer], bool] = lambda offer: True,
        adopt: bool = False,
    ) -> RenewalResult:
        """Pay for contents `term` longer ("30d", the default, "5y", or a number of epochs), each from its present end. With
        `adopt` others' contents too: from then on they are of this home like its own.

        Raises:
            InputError: not this home's, no such term, too little money, a quote that was declined, or nobody pays here.
            RemoteError: the ledger does not answer; running it again goes on where it stopped.
        """
        self._catalog.check_writable()
        return await self._own_terms().renew(contents, term, confirm, adopt=adopt)

    async def recover(
        self, contents: Sequence[CID] = (), term: str = "", *, confirm: Callable[[RenewalOffer], bool] = lambda offer: True
    ) -> RecoveryResult:
        """Register again what a restored or replaced ledger has lost: these contents, anybody's, or all of this home.

        Raises:
            InputError, RemoteError: as `renew`. UnavailableError: the ledger's nodes have reported no rollback.
        """
        self._catalog.check_writable()
        return await self._own_terms().recover(contents, term, confirm)

    async def remove(
        self, contents: Sequence[CID], *, confirm: Callable[[RemovalPlan], bool] = lambda plan: True
    ) -> RemovalPlan:
        """Stop paying for contents and forget them in this home. What others of its contents need stays paid.

        Raises:
            InputError: not this home's, or declined.
            UnavailableError: what they share with others cannot be told now. RemoteError: the ledger does not answer.
        """
        self._catalog.check_writable()
        return await self._own_terms().remove(contents, confirm)

    async def with_term(self, stat: ContentStat) -> ContentStat:
        """The same with until when it is paid for, by the ledger; where that cannot be asked, as this home noted it."""
        from dds.client.pay.content_term import add_term

        return await add_term(stat, self._paying_ledger(), self._catalog, self.network.now_ms())

    @asynccontextmanager
    async def telling_its_end(self, content: CID) -> AsyncIterator[None]:
        """What fails inside because nobody has the content any more says so, where its term is over."""
        await self.network.keep_current()
        try:
            yield
        except (NotFoundError, NotEnoughFragments) as error:
            await self._own_terms().explain_absence(content, error)
            raise

    def _own_terms(self) -> OwnTerms:
        from dds.client.own_terms import OwnTerms

        return OwnTerms(self.network, self._catalog, self._home, self._paying_ledger())

    def _paying_ledger(self) -> LedgerClient | None:
        address = self._home.client_config().ledger
        return self.network.ledger(address) if address else None

    def _reading(
        self, content: CID, progress: Callable[[Progress], None], size_max: int | None = None, key: Key = b""
    ) -> Reading:
        return Reading(self.network, content, self._holders(content), progress, size_max, key, self._home.downloads_dir)

    def _holders(self, content: CID) -> Sequence[NodeID]:
        """Of its manifest, as this home remembers them."""
        note = self._catalog.content(content)
        return note.holders if note else ()

    async def close(self) -> None:
        """End what is still being asked for contents that were opened. `open_client` does it."""
        await self._contents.close()


@asynccontextmanager
async def open_client(
    home: Home, *, region: str | None = None, grant: bytes = b"", via_daemon: bool = False
) -> AsyncIterator[Client]:
    """A session of this home, as if it stood in `region`, where that is given. `grant`: a signed grant whose sponsor pays for
    what is read. `via_daemon`: for a short session, use the open connections of the home's daemon if it runs.

    Raises:
        ConfigError: the home is not set up, or the grant is another's. UnavailableError: no bootstrap node answers.
        LimitError: this process may not have enough files and connections open.
        InputError: no name of a region. FormatError, IntegrityError: no genuine grant of this network.
    """
    async with open_session(home, region, grant, via_daemon=via_daemon) as (network, catalog):
        client = Client(network, catalog, home)
        try:
            yield client
        finally:
            await client.close()
