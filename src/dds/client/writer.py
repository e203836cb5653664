"""The writing layer of a session: put, import and renew, and the stores that these keep up to date.

A put goes to write/storing.py, or to stores/posts/posting.py if it may fit into the log of posts. Each operation imports its
own modules, because loading all of them takes longer than reading a post.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import aclosing, nullcontext, suppress
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, TypeVar

from dds.client.discovery.network import Network
from dds.client.discovery.upkeep import upkeep
from dds.client.links import link_text
from dds.client.payment.offers import Confirm, accept
from dds.client.read.private import find_envelope
from dds.client.reader import Reader, silent
from dds.client.results import Progress, PutOptions, PutResult
from dds.client.stores.catalog.schedule import SyncScheduler
from dds.content.private import Envelope, Keys
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, InputError, PrivateError, UnavailableError
from dds.protocol.references import puts
from dds.runtime.tasks import in_stoppable_thread
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.daemon_records import Private
from dds.storage.client_state.standing_terms import StandingTerms
from dds.storage.homes.catalog_mode import CatalogMode, catalog_mode
from dds.storage.homes.home import Home
from dds.storage.trees.named_path import is_stream, readable

if TYPE_CHECKING:
    from dds.client.maintenance.tiering.consent import AutoTiering
    from dds.client.objects.adoption import Adopted
    from dds.client.objects.renewal import RenewalOffer, RenewalResult
    from dds.client.payment.put_quoting import SharedByPuts
    from dds.client.replicated.heads.heads import Heads
    from dds.client.replicated.log.logs import Logs
    from dds.client.stores.catalog.sync import CatalogSync
    from dds.client.stores.posts.group_puts import GroupPuts
    from dds.client.stores.posts.posting import Posting
    from dds.client.stores.posts.posts import Posts
    from dds.client.stores.posts.routing import PostRouting
    from dds.client.write.class_choice import Explanation
    from dds.client.write.continuing import Continuing
    from dds.client.write.importing import CarSources, ImportedRoot
    from dds.client.write.put_source import Blocks
    from dds.client.write.storing import Storing
    from dds.wire.rooms import Room

T = TypeVar("T")


def _check_key_choice(options: PutOptions) -> None:
    if options.keep_key is None:
        return
    if options.private is False:
        raise InputError("--keep-key and --new-key need private content", hint="omit --public (in Python: private=False)")
    if not options.keep_key and options.key_of is not None:
        raise InputError("--new-key cannot be combined with --key-of", hint="remove one of the two options")


def _with_defaults(options: PutOptions | None) -> PutOptions:
    """Hidden files are left out only to keep them from the public."""
    options = options or PutOptions()
    _check_key_choice(options)
    return replace(options, hidden=options.is_private) if options.hidden is None else options


def _is_groupable(path: Path) -> bool:
    from dds.client.stores.posts.choice import GROUPED_BYTES_MAX
    from dds.client.write.preview import is_small_file

    return is_small_file(path, GROUPED_BYTES_MAX)


async def _look_up(path: Path, work: Callable[[], T]) -> T:
    """For a small file it does not wait for a thread: concurrent puts share a pack only if they reach it together."""
    return work() if _is_groupable(path) else await in_stoppable_thread(work)


class ContentWriter(Reader):
    """Stores content through one session's connections. Use `open_client`."""

    def __init__(self, network: Network, catalog: Catalog, home: Home) -> None:
        super().__init__(network, catalog, home)
        self._standing = StandingTerms(home.terms_dir)
        self._group_consent = asyncio.Lock()  # so that only one member of a pack reads it back
        self.batching = SyncScheduler(self._synchronize, home)

    async def _synchronize(self) -> bool:
        """A copied key can truncate its log, so a working key packs its posts daily, for a restore point."""
        from dds.client.stores.catalog.points import INTERVAL_MS, POSTS_ROUND, are_posts_due
        from dds.client.stores.catalog.sync import report

        with suppress(DDSError):
            if await asyncio.to_thread(are_posts_due, self._catalog, self.network.now_ms()):
                await self.pack()
                report(await self.catalog_sync.sync(with_point=True))
                await asyncio.to_thread(self._catalog.care.set_due, POSTS_ROUND, self.network.now_ms() + INTERVAL_MS)
        return await self.catalog_sync.sync_unattended()

    async def send_changes(self) -> UnavailableError | None:
        """Call it before closing. Returns the error to end with, if the catalog on the network lacks this session's change.
        A renewal alone is none: the ledger has it, and a script that repeats a failed one would pay twice.
        """
        await self.batching.finish()
        return await self.catalog_sync.unsent() if self.batching.is_required else None

    @cached_property
    def _log(self) -> PostRouting:
        from dds.client.stores.posts.routing import PostRouting

        return PostRouting(self.network, self._catalog, self._home, lambda: self.posts)

    @cached_property
    def _shared(self) -> SharedByPuts:
        from dds.client.payment.put_quoting import SharedByPuts

        return SharedByPuts()

    @cached_property
    def storing(self) -> Storing:
        from dds.client.maintenance.repair.segment import repair_for_put
        from dds.client.write.storing import Storing

        return Storing(self.network, self._catalog, self._home, self._shared, self._standing, repair_for_put)

    @property
    def catalog(self) -> Catalog:
        return self._catalog

    @property
    def home(self) -> Home:
        return self._home

    @cached_property
    def logs(self) -> Logs:
        """The append logs of this identity."""
        from dds.client.replicated.log.logs import Logs

        return Logs(self.network, self.heads.anchors, self.storing)

    @cached_property
    def posts(self) -> Posts:
        """The small objects that are still in the log."""
        from dds.client.stores.posts.posts import Posts

        return Posts(self.network, self._catalog, self.logs, self.catalog_sync, self.storing)

    @cached_property
    def posting(self) -> Posting:
        from dds.client.stores.posts.posting import Posting

        return Posting(self.network, self._catalog, self.posts, self.storing, self.batching)

    @cached_property
    def _groups(self) -> GroupPuts:
        from dds.client.stores.posts.group_puts import GroupPuts

        return GroupPuts(self._catalog, self.storing)

    async def pack(self, contents: Sequence[CID] | None = None) -> None:
        """Move the log's objects into a segment; with `contents`, only if the log has one of those.

        Raises:
            NotFoundError: the log has expired. As `put`.
        """
        await self._log.pack(contents)

    async def parts_of(self, content: CID) -> Adopted:
        """Find any object's stripes, to sponsor or endow it. An object in this home's log is packed first.

        Raises:
            InputError: it has too many segments. DDSError: it is unavailable.
        """
        from dds.client.objects.sponsoring import locate

        await self._pack_own(content)
        return await locate(self.network, self._catalog, content)

    async def _pack_own(self, content: CID) -> None:
        """As `pack`, also if another home of this key has just put the object."""
        await self._look_for([content])
        await self.pack([content])

    async def _look_for(self, contents: Sequence[CID]) -> None:
        if not await asyncio.to_thread(
            all, (self._catalog.content(each) or self._catalog.posts.get(each) for each in contents)
        ):
            with suppress(DDSError):  # they may be anybody's
                await self.refresh_catalog(to_list=True)

    @cached_property
    def heads(self) -> Heads:
        """Signed mutable heads: resolving anybody's, and updating those of this identity."""
        from dds.client.replicated.heads.heads import Heads

        return Heads(self.network, self._catalog, self._home, self)

    @cached_property
    def catalog_sync(self) -> CatalogSync:
        """The catalog on the network."""
        from dds.client.stores.catalog.sync import CatalogSync

        return CatalogSync(self.network, self._catalog, self._home, self.heads, self.storing, self.batching.changed)

    def _changed(self, result: T, *, is_on_ledger: bool = False) -> T:
        self.batching.changed(is_on_ledger=is_on_ledger)
        return result

    async def refresh_catalog(self, *, to_list: bool = False) -> list[str]:
        """Merge other homes' changes, if the catalog is on the network. Returns notes for the user if that fails.

        Raises:
            DDSError: with `to_list`, if a restored home has never read it and no holder answers. An empty list would mislead.
        """
        notes = await self.catalog_sync.discover() if catalog_mode(self._home) == CatalogMode.UNSET else []
        notes += await self._log.refresh() if to_list else []  # first, so that what left the log is in the pulled catalog
        try:
            if catalog_mode(self._home).is_on and not self._catalog.refusal:
                await self.catalog_sync.pull()
                if to_list:
                    notes += await self._log.forget_abandoned()
        except DDSError as error:
            is_unread = to_list and catalog_mode(self._home) == CatalogMode.RESTORING
            if is_unread:
                with suppress(DDSError):
                    await self.catalog_sync.glimpse()
                if not await asyncio.to_thread(self._catalog.contents, limit=1):
                    raise
            return [f"changes from other homes may be missing: {error.message}"]
        return notes

    async def close(self) -> None:
        await self.batching.cancel()
        if "logs" in vars(self):
            await self.logs.close()
        if "heads" in vars(self):
            await self.heads.close()
        await super().close()

    async def put(
        self,
        source: Path | BinaryIO,
        options: PutOptions | None = None,
        progress: Callable[[Progress], None] = silent,
        *,
        total_bytes: int | None = None,
        confirm: Confirm = accept,
    ) -> PutResult:
        """Store a file, directory or stream. A symbolic link is followed, and a pipe is read as a stream.

        By default, returns when every fragment has a durable receipt. With ack "fast", the home's origin daemon takes over, and
        this returns once enough fragments have one. With ack "local", it returns once the daemon has a durable copy, and
        `on_network` is False; the daemon uploads small puts together, for the ledger cost of one (`send_held` uploads them
        now).

        On a paid network, `confirm` is called with the quote before anything is sent.

        Raises:
            InputError, SourceChangedError: the source or the options are invalid, or the quote was declined.
            ConfigError: the home's class policy file is invalid.
            NotEnoughNodes: too few nodes accepted their fragments. Running it again resumes.
        """
        from dds.client.write.class_choice import check_exclusions
        from dds.client.write.consent import informed
        from dds.client.write.slow_paths import warn_if_chunking_is_slow
        from dds.content.chunking import FASTCDC
        from dds.wire.log import LOGGED_CLASS

        options = _with_defaults(options)
        confirm = informed(confirm, options)
        if options.retention is None:
            await check_exclusions(source, options)
        if options.chunker == FASTCDC:
            warn_if_chunking_is_slow()
        salt = b"" if options.key_of is None else await self._own_salt(options.key_of)
        if salt and not self.keys.is_safe(salt):
            raise InputError("a revoked working key knows the key of that object", hint="omit --key-of (in Python: key_of)")
        with readable(source) as opened:
            if isinstance(opened, Path) and not opened.is_relative_to(self._home.spool_dir):
                result, is_grouped = await self._put_path(opened, options, progress, total_bytes, confirm, salt)
            elif options.keep_key:
                raise InputError("only a file or directory can keep its key", hint="use --key-of (in Python: key_of)")
            else:
                from dds.client.write.public_streams import checked_stream

                checked = await checked_stream(self._catalog, self.network.key, opened, options)
                attempt, is_grouped = await self._route(checked, options, progress, total_bytes, salt)
                result = await attempt(confirm)
                if options.name and result.class_name != LOGGED_CLASS:  # a post is noted with its record
                    from dds.client.write.named_versions import note_put

                    await asyncio.to_thread(note_put, self._catalog, result.content, options.name, self.network.now_ms())
        return await self._after_put(replace(result, private=options.is_private), is_grouped=is_grouped)

    async def _route(
        self,
        source: Path | BinaryIO,
        options: PutOptions,
        progress: Callable[[Progress], None],
        total_bytes: int | None,
        salt: bytes,
    ) -> tuple[Callable[[Confirm], Awaitable[PutResult]], bool]:
        """Return one attempt at the put, and whether it shares a pack with concurrent ones."""
        from dds.client.stores.posts.choice import groupable_bytes

        size = groupable_bytes(source, options) if self.network.configured_ledger() else 0
        may_post, may_pay = (False, False) if size else await self._log.may_post(options)

        async def attempt(confirm: Confirm) -> PutResult:
            if size and isinstance(source, Path):
                return await self._groups.put(source, size, options, progress, confirm, salt)
            if may_post:
                return await self.posting.put(source, options, progress, total_bytes, confirm, salt, may_pay=may_pay)
            return await self.storing.put(source, options, progress, total_bytes, confirm, salt)

        return attempt, bool(size)

    def _has_history(self, path: Path, options: PutOptions) -> bool:
        """A site and a store keep their own versions, and a temporary file has none."""
        is_users = options.role is None and not options.version_name
        return is_users and not path.is_relative_to(self._home.spool_dir) and not is_stream(path)

    async def history_for(self, path: Path, name: str = "", *, is_backup: bool = False) -> Continuing:
        """Find the history that a put of this path would continue. `name`: as in `PutOptions`.

        Raises:
            InputError: as `find_history`. DDSError: for a backup, a restored home cannot read its catalog.
        """
        from dds.client.write.adopting import adopt_versions
        from dds.client.write.continuing import find_history

        notes = []
        if is_backup or name or not _is_groupable(path):  # a small file's put must stay quick, and has little to gain
            notes = await self.refresh_catalog(to_list=is_backup and catalog_mode(self._home) == CatalogMode.RESTORING)
        found = await _look_up(path, partial(find_history, self._catalog, path, name, is_backup=is_backup))
        found.notes += notes
        if found.listed and path.is_dir():
            await adopt_versions(self._catalog, found, partial(self.open, key=self.keys.key_of), is_backup=is_backup)
        return found

    async def _put_path(
        self,
        path: Path,
        options: PutOptions,
        progress: Callable[[Progress], None],
        total_bytes: int | None,
        confirm: Confirm,
        salt: bytes,
    ) -> tuple[PutResult, bool]:
        """Put a file or folder as a job. Unless it belongs to a site or a store, it becomes a version in its history."""
        from dds.client.write.class_choice import check_exclusions
        from dds.client.write.consent import check_readers, note_private_links
        from dds.client.write.continuing import begin_version, kept_key
        from dds.client.write.job import Job
        from dds.client.write.preserving import note_preserved
        from dds.client.write.recording import record_version

        catalog = self._catalog
        found = None
        last_key = b"", False
        if self._has_history(path, options):
            found = await self.history_for(path, options.name, is_backup=options.retention is not None)
            if options.retention is not None and (found.own is None or found.own.settings.exclude != options.exclude):
                await check_exclusions(path, options)  # once, or cron would mail the same note every night
            options = await _look_up(path, partial(begin_version, catalog, found, path, options))
            last_key = await _look_up(path, partial(kept_key, catalog, found))
            note_preserved(catalog, path, options)
            await _look_up(path, partial(note_private_links, catalog, path, options))
        await _look_up(path, partial(check_readers, catalog, path, options))
        attempt, is_grouped = await self._route(path, options, progress, total_bytes, salt)
        job = Job(catalog.jobs, path, options, last_key)
        result = await job.run(self.keys, confirm, attempt)

        def record() -> PutResult:
            if found is None:
                return result
            now_ms = self.network.now_ms()
            history = record_version(catalog, found, path, options, result, kept_salt=job.keys.kept_salt(), now_ms=now_ms)
            return replace(result, history=history, notes=[*result.notes, *found.notes])

        try:
            return await asyncio.to_thread(record), is_grouped
        except DDSError as error:  # it is stored, and retention never removes an object without a note
            return replace(result, notes=[*result.notes, f"it was not added to its history: {error.message}"]), is_grouped

    async def _after_put(self, result: PutResult, *, is_grouped: bool) -> PutResult:
        from dds.wire.log import LOGGED_CLASS

        if not result.on_network:
            return result
        if (own := result.stated_losses) is not None:
            result = replace(result, links_losses_survived=await self._losses_with_catalog(own))
        if result.class_name != LOGGED_CLASS:
            result = self._changed(await self._log.keep_date(result))
        async with self._group_consent if is_grouped else nullcontext():
            return await self._tiered(result)

    async def _losses_with_catalog(self, own: int) -> int:
        from dds.client.objects.put_losses import losses_with_catalog

        return await losses_with_catalog(self.network, self._catalog, self._home, own)

    async def _tiered(self, result: PutResult) -> PutResult:
        return replace(result, notes=[*result.notes, *await self.allow_moves(result.content)])

    async def allow_moves(self, content: CID) -> list[str]:
        """Put a new object under automatic tiering, if its policy rule or config.toml asks for that. Returns notes."""
        config = self._home.client_config()
        if not config.ledger or not (config.archive_after_days or self._catalog.tier(content).archive_after_days):
            return []
        return await self.auto_tiering().allow_new(content)

    def auto_tiering(self, progress: Callable[[Progress], None] = silent) -> AutoTiering:
        """This home's consents and budget for moves. It must have a ledger."""
        from dds.client.maintenance.tiering.consent import AutoTiering
        from dds.erasure.geometry import ARCHIVES

        config = self._home.client_config()
        ledger = self.network.ledger(config.ledger_access)
        archive = ARCHIVES.get(config.archive)
        return AutoTiering(self.network, self._catalog, ledger, archive, config.archive_after_days, progress)

    async def post(self, name: str, data: bytes, options: PutOptions, confirm: Confirm = accept) -> PutResult | None:
        """Like `put` of a file with this name, from memory, if this session has the log of posts open and the log takes it.
        Otherwise returns None, and the caller uses `put`.
        """
        from dds.client.write.consent import informed
        from dds.client.write.public_streams import reveals_key

        _check_key_choice(options)
        if "posting" not in vars(self) or reveals_key(name, data, self.network.key):
            return None
        posted = await self.posting.put_bytes(name, data, options, informed(confirm, options))
        return posted and replace(posted, private=False)

    async def put_small(self, name: str, block: Blocks, size: int, options: PutOptions) -> PutResult:
        """Put an object of one block under any name, through the log of posts if possible, without a quote. Raises as `put`."""
        posted = await self.posting.put_block(name, block, size, options, accept, may_pay=True)
        return posted or await self._tiered(self._changed(await self.storing.put_blocks(name, block, size, options)))

    async def put_anchor(self, name: str, room: Room, options: PutOptions, confirm: Confirm = accept) -> PutResult:
        """For `heads.keep`. Raises as `put`."""
        return self._changed(await self.storing.put_anchor(name, room, options, confirm))

    @property
    def keys(self) -> Keys:
        """The keys of this home's private content. Reads never use them implicitly: a program may read untrusted links."""
        return Keys(self.network.key.seed, self._catalog.secrets.get)

    async def link(self, content: CID) -> str:
        """Return the link of a private object that any home of this identity put.

        Raises:
            InputError: it is public, or another identity's. NotFoundError, UnavailableError: as `open`.
        """
        return link_text(content, self.keys.key_of(await self._own_salt(content)))

    async def was_private(self, name: str) -> bool:
        """Whether this home has put something of this name privately."""
        return await asyncio.to_thread(self._catalog.care.is_guarded, name)

    async def _own_salt(self, content: CID) -> bytes:
        found: Private | Envelope | None = await asyncio.to_thread(self._catalog.care.private, content)
        if found is None:
            async with self.reading(content) as (held, root):
                found = await find_envelope(root, held.fetch)
        if found is None:
            raise InputError(f"{cid_text(content)} is public: it has no key")
        if not self.keys.key_of(found.salt):
            await self.refresh_catalog()  # it has the inherited keys
        if not self.keys.key_of(found.salt):
            raise PrivateError(
                f"{cid_text(content)} was encrypted with a different identity than this home's",
                hint="ask its owner for the link; if it is yours, restore your identity: dds key restore FILE",
            )
        return found.salt

    async def send_held(self, progress: Callable[[Progress], None] = silent) -> list[CID]:
        """Make this home's daemon finish the puts with ack "local" or "fast" now, and wait until they are on the network.

        Raises:
            InputError: no daemon is running. UnavailableError: an attempt failed; the daemon keeps retrying.
        """
        from dds.client.write.local_puts import send_held

        return self._changed(await send_held(self._home, self.network, progress))

    async def explain(self, source: Path | BinaryIO, options: PutOptions | None = None) -> Explanation:
        """Preview a put of `source`: its class and the reason, its durability, size and cost. Stores nothing.

        Raises:
            InputError, SourceChangedError: the source or the options are invalid.
            ConfigError: the home's class policy file is invalid.
        """
        from dds.client.discovery.ways import part_of
        from dds.client.write.class_choice import check_exclusions
        from dds.client.write.continuing import begin_version
        from dds.protocol.safety import assess

        options = _with_defaults(options)
        await check_exclusions(source, options)
        if isinstance(source, Path) and self._has_history(source, options):
            history = await self.history_for(source, options.name, is_backup=options.retention is not None)
            options = await in_stoppable_thread(begin_version, self._catalog, history, source, options)
        may_post, may_pay = await self._log.may_post(options)
        if may_post:
            found = await self.posting.explain(source, options, may_pay=may_pay)
        else:
            found = await self.storing.explain(source, options)
        own = found.losses_survived
        if self.network.is_small:  # whichever nodes are selected
            nodes = self.network.storing_nodes()
            relayed = assess([part_of(self.network, found.nodes_per_segment - own, len(nodes), nodes)]).relay_losses
            own = own if relayed is None else min(own, relayed)
        return replace(found, losses_survived=own, links_losses_survived=await self._losses_with_catalog(own))

    async def import_car(
        self,
        source: CarSources,
        options: PutOptions | None = None,
        progress: Callable[[Progress], None] = silent,
        *,
        confirm: Confirm = accept,
        partial: bool = False,
    ) -> AsyncGenerator[ImportedRoot]:
        """Store the DAG of each root in one or more CAR files; a DAG may be split across the files. Nothing is stored until
        every DAG is known to be complete, unless `partial` is set.

        Raises:
            InputError: blocks are missing, or the file names no root. FormatError: it is not a CAR, or is damaged.
            Otherwise as `put`.
        """
        from dds.client.write.consent import informed

        options = options or PutOptions()
        roots = self.storing.import_car(source, options, progress, informed(confirm, options), gaps=partial)
        async with aclosing(roots):
            async for root in roots:
                yield replace(root, result=await self._tiered(self._changed(replace(root.result, private=False))))

    @upkeep
    async def index(self, content: CID, *, again: bool = False) -> int:
        """Let any home read each file, directory and chunk of this home's object by its own CID. Returns the number of blocks.
        `again`: also resend what this home has sent before.

        Raises:
            InputError: it is not this home's, or is private.
            UnavailableError: too many holders are unreachable; running it again is safe.
        """
        from dds.client.write.indexing import index_content

        self._catalog.check_writable()
        await self.network.keep_current()
        await self._pack_own(content)
        return await index_content(self.network, self._catalog, content, again=again)

    @upkeep
    async def renew(
        self,
        contents: Sequence[CID],
        term: str = "",
        *,
        confirm: Callable[[RenewalOffer], bool] = lambda offer: True,
        adopt: bool = False,
        listed: Collection[CID] = (),
        since_ms: Mapping[CID, int] | None = None,
        is_by_hand: bool = True,
    ) -> RenewalResult:
        """Extend each object from its current end by `term` ("30d", the default, "5y", or a number of epochs). With `adopt`,
        other publishers' objects are renewed too, and become this home's. An expired object is revived for `term` from now, if
        nodes still hold it. `listed` were taken from the listing, and are left out if they have been removed since.
        `since_ms`: for these objects, the term counts from that time at the earliest. Retention spares what is renewed by hand.

        Raises:
            InputError: not this home's, the term is invalid, funds are short, the quote was declined, or there is no ledger.
            RemoteError: the ledger is unreachable. Running it again resumes.
        """
        from dds.client.objects.revival import Reviver

        self._catalog.check_writable()
        own = await asyncio.to_thread(lambda: {cid for cid in contents if puts(self._catalog.references(cid))})

        async def renew(wanted: Sequence[CID], confirm: Callable[[RenewalOffer], bool], term: str = term) -> RenewalResult:
            failed = await self._log.pack_to_renew(wanted, self.refresh_catalog, confirm)
            unpacked = {row.content for row in failed}
            result = await self._own_terms().renew(
                [cid for cid in wanted if cid not in unpacked],
                term,
                confirm,
                adopt=adopt,
                listed=listed,
                since_ms=since_ms,
                own=own,
            )
            return replace(result, contents=[*result.contents, *failed])

        async def quote(wanted: Sequence[CID]) -> RenewalOffer | None:
            """A post has no term of its own until it is packed."""
            unpacked = {row.content for row in await self._log.pack_to_renew(wanted, self.refresh_catalog, confirm)}
            packed = [cid for cid in wanted if cid not in unpacked]
            return await self._own_terms().quote_renewal(packed, term, adopt=adopt, listed=listed, since_ms=since_ms)

        if (ledger := self._paying_ledger()) is None:
            return self._changed(await renew(contents, confirm))
        await self._look_for(contents)
        asked, contents = set(contents), await self._log.to_renew(contents)
        logged = await self._log.logged(contents)
        anchors = dict.fromkeys(logged, await self.posts.anchor()) if logged else {}
        reviver = Reviver(self.network, self._catalog, ledger)
        result = await reviver.renew(contents, term, confirm, renew, quote, anchors=anchors, adopt=adopt)
        result = await self._log.after_revival(result, lambda posts, rest: renew(posts, confirm, rest))
        if is_by_hand:
            renewed = asked - {row.content for row in result.contents if row.problem}
            await asyncio.to_thread(self._catalog.histories.exempt, renewed)
        return self._changed(result, is_on_ledger=not any(row.adopted for row in result.contents))
