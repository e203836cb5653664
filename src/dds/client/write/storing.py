"""Prepares a put: its class (fitting.py), encryption and quote, and whether this process or the home's daemon uploads it. The
methods of the same names in writer.py document the behaviour; write/put.py uploads.
"""

from __future__ import annotations

import asyncio
import io
import os
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final, TypeVar

from dds.client.discovery.network import Network
from dds.client.links import link_text
from dds.client.objects.shares import is_share, origin_of
from dds.client.payment.dependency_offers import catalog_pricing, quoting_catalog
from dds.client.payment.offers import Confirm, Declined, NoSpace, accept
from dds.client.payment.put_payment import NO_NODES, PutPayment, open_payment
from dds.client.payment.put_quoting import SharedByPuts
from dds.client.payment.registry import NodeCounts
from dds.client.payment.renewal_budget import fund_renewals
from dds.client.payment.space import SpaceCheck
from dds.client.results import Progress, PutOptions, PutResult
from dds.client.write.anchor_source import RoomAnchor
from dds.client.write.changing_source import with_changes
from dds.client.write.class_choice import Choice, Explanation, explain_put
from dds.client.write.fitting import Fitting, is_upkeep, may_narrow
from dds.client.write.importing import CarSources, ImportedRoot, facts_of_dag, kept_source, notes_of, read_car
from dds.client.write.inherited_term import inherited_term_notes
from dds.client.write.job import job_of
from dds.client.write.origin_client import own_daemon
from dds.client.write.partial_import import stored_already
from dds.client.write.preview import is_small_file
from dds.client.write.private import LINK_BYTES_MAX, PrivateSource, name_of, plain_source
from dds.client.write.put import Put
from dds.client.write.put_source import Blocks, KeptSource, Source, file_cache, listed_name
from dds.client.write.renaming import renaming_notes
from dds.client.write.repeated_put import offer_missing, put_missing
from dds.client.write.source_limits import check_space
from dds.client.write.stoppable_input import read_ahead
from dds.client.write.stored_segments import RepairSegment
from dds.content.anchors import anchor_bytes, find_anchor
from dds.content.builder import FILE_LINKS_MAX, Sink
from dds.content.chunking import FIXED
from dds.content.private import Keys
from dds.erasure.geometry import (
    SHARES_CONTRACT,
    SMALL_CLASS,
    STANDARD,
    Geometry,
    class_geometry,
)
from dds.ledger.records import contract_id
from dds.ledger_client.outage import surviving_outages
from dds.ledger_client.spending import quoted, separately
from dds.placement.policy import AUTO, Facts
from dds.placement.sizing import (
    LIGHT_BYTES_MAX,
    STANDARD_NODES_MIN,
    WIDE_BYTES_MIN,
    nodes_in_outage,
)
from dds.primitives.cid import cid_text
from dds.primitives.errors import DDSError, InputError, LedgerRefused, NotEnoughNodes
from dds.primitives.ids import ID_BYTES
from dds.primitives.units import SLOT_BYTES_MIN
from dds.protocol.quote import packed_bytes_max
from dds.protocol.references import CATALOG_PREFIX, anchor_reference
from dds.runtime.tasks import in_stoppable_thread
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.daemon_records import Private
from dds.storage.client_state.standing_terms import StandingTerms
from dds.storage.homes.home import Home
from dds.storage.trees.car_file import CarDag
from dds.storage.trees.source import MeasuredTree, build_stream, measure_dag
from dds.storage.trees.source_types import BuiltTree, SourceOptions
from dds.wire.rooms import Room

COPIED_BYTES_MAX: Final = (STANDARD.k - 1) * SLOT_BYTES_MIN  # of a file that class standard stores as copies

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class BytesSource:
    data: bytes
    options: SourceOptions = field(default_factory=SourceOptions)

    def replay(self, sink: Sink) -> BuiltTree:
        return build_stream(io.BytesIO(self.data), self.options, sink)


@dataclass(slots=True)
class PreparedPut:
    """A put that has its class. `source` and `options` are those of the ciphertext if it is `private`."""

    source: Source
    options: PutOptions
    choice: Choice
    private: PrivateSource | None = None

    @property
    def measured(self) -> MeasuredTree | None:
        return self.choice.measured if self.private is None else None

    @property
    def private_note(self) -> Private | None:
        private = self.private
        return None if private is None else Private(private.salt, private.plain.kind, private.plain.content_bytes)


class Storing(Fitting):
    def __init__(
        self,
        network: Network,
        catalog: Catalog,
        home: Home,
        shared: SharedByPuts,
        standing: StandingTerms,
        repair: RepairSegment | None = None,
    ) -> None:
        """`repair` lets a put reuse an earlier segment that lacks holders; without it, its blocks are uploaded again."""
        super().__init__(network, home)
        self._catalog = catalog
        self._shared, self._standing = shared, standing
        self._repair = repair

    async def put(
        self,
        source: Path | BinaryIO,
        options: PutOptions,
        progress: Callable[[Progress], None],
        total_bytes: int | None,
        confirm: Confirm,
        salt: bytes,
    ) -> PutResult:
        """Store `source` in segments. `salt`: of the content that `options.key_of` names."""

        async def attempt(source: Path | BinaryIO, choice: Choice) -> PutResult:
            async with self.prepared(source, choice, salt, progress) as put:
                result = await self.store(put.source, put.options, progress, total_bytes, choice.warning(confirm), put.measured)
            return await self.finish(put, result)

        return await self.with_class(source, options, attempt)

    async def with_class(
        self, source: Path | BinaryIO, options: PutOptions, put: Callable[[Path | BinaryIO, Choice], Awaitable[PutResult]]
    ) -> PutResult:
        """Choose the class and run `put`; choose and run again if the network has too few nodes for that choice."""
        self._catalog.check_writable()
        if not isinstance(source, Path):
            return await self._put_stream(source, options, put)
        if (job := job_of(source)) is not None and job.has_segments:  # after a sleep, the nodes that failed it are all there
            self._counts = NodeCounts(self.network.now_ms)
        if options.ack == "all" and self.network.connections.is_distant and is_small_file(source):
            self.network.connections.keep_open()  # the nodes' handshakes overlap the exchanges with the ledger
            known = len(self.network.storing_nodes())
            is_light = all(each.capacity_bytes <= LIGHT_BYTES_MAX for each in self.network.records())
            # Seven copies are safe under any load. Skip reading the disks; the reservation checks the nodes too.
            if known >= STANDARD_NODES_MIN and (is_light or is_small_file(source, COPIED_BYTES_MAX)):
                try:
                    return await self._fitted(partial(self.choose, source, options, counting=False), partial(put, source))
                except NotEnoughNodes:
                    if nodes_in_outage(known) >= STANDARD.n or options.class_name != AUTO:
                        raise
                except LedgerRefused as refusal:
                    if refusal.refusal != NO_NODES:
                        raise
        return await self._fitted(partial(self.choose, source, options), partial(put, source))

    async def _put_stream(
        self, stream: BinaryIO, options: PutOptions, put: Callable[[BinaryIO, Choice], Awaitable[PutResult]]
    ) -> PutResult:
        """In class wide, read ahead to see whether the stream is short. Only a short one can be resent narrower."""
        choice = await self.choose(stream, options)
        if choice.has_narrower or not may_narrow(choice):
            return await put(stream, choice)
        data, stream = await read_ahead(stream, WIDE_BYTES_MIN)
        if data is None:
            return await self._fitted(partial(self.choose, stream, options), partial(put, stream), is_repeatable=False)
        choose = partial(self.choose, stream, options, data_bytes=len(data))
        return await self._fitted(choose, lambda choice: put(io.BytesIO(data), choice))

    async def put_bytes(self, name: str, data: bytes, options: PutOptions) -> PutResult:
        """Put `data` as a file under any name in the catalog. The quote is accepted automatically."""
        return await self.put_blocks(name, BytesSource(data), len(data), options)

    async def put_blocks(self, name: str, blocks: Blocks, size: int, options: PutOptions, leaves_max: int = 0) -> PutResult:
        """Like `put_bytes`, for a file already split into blocks. With `leaves_max`, a lack of funds is detected up front."""
        count = leaves_max + leaves_max // FILE_LINKS_MAX + 2

        async def store(choice: Choice) -> PutResult:
            geometry = class_geometry(choice.options.class_name, choice.options.k, choice.options.m)
            packed_bytes = packed_bytes_max(geometry, size + count * LINK_BYTES_MAX, count) if leaves_max else None
            source = KeptSource(blocks, name, os.urandom(ID_BYTES), packed_bytes)  # never resumed
            return await self.store(source, choice.options, lambda progress: None, size, accept)

        return await self._fitted(partial(self.choose, Facts(name, "file", "application/octet-stream", size), options), store)

    async def put_kept(
        self,
        facts: Facts,
        source_in: Callable[[Geometry], KeptSource],
        options: PutOptions,
        progress: Callable[[Progress], None],
        confirm: Confirm,
    ) -> PutResult:
        """Like `put`, for blocks that are built elsewhere. Their size in segments depends on the geometry."""

        async def store(choice: Choice) -> PutResult:
            source = source_in(class_geometry(choice.options.class_name, choice.options.k, choice.options.m))
            result = await self.store(source, choice.options, progress, facts.size_bytes, choice.warning(confirm))
            return choice.noted_in(result)

        return await self._fitted(partial(self.choose, facts, options), store)

    async def put_anchor(self, name: str, room: Room, options: PutOptions, confirm: Confirm = accept) -> PutResult:
        """Like `put_bytes`, for the anchor of a head or log. Nothing is uploaded."""
        self._catalog.check_writable()
        size = anchor_bytes(room.log_bytes)
        anchor = await asyncio.to_thread(find_anchor, room)

        async def store(choice: Choice) -> PutResult:
            geometry = class_geometry(choice.options.class_name, choice.options.k, choice.options.m)
            packed_bytes = packed_bytes_max(geometry, anchor.block_bytes, len(anchor.entries))
            source = KeptSource(RoomAnchor(room), name, os.urandom(ID_BYTES), packed_bytes, room=room)
            source = replace(source, references=(anchor_reference(name),))
            return await self.store(source, choice.options, lambda progress: None, size, confirm)

        facts = Facts(name, "file", "application/octet-stream", size)
        choose = partial(self.choose, facts, options, data_bytes=0)  # holders keep copies
        return await self._fitted(partial(self.choose_for_log, facts, options) if room.log_bytes else choose, store)

    @asynccontextmanager
    async def prepared(
        self, source: Path | BinaryIO, choice: Choice, salt: bytes, progress: Callable[[Progress], None]
    ) -> AsyncIterator[PreparedPut]:
        """Encrypt the source if the put is private.

        Raises:
            InputError: this name was private before, and the options do not say what it is now; or `key_of` is a share.
            NoSpace: its sizes show that it does not fit.
        """
        options, name, care = choice.options, name_of(source), self._catalog.care
        if (tree := choice.tree) and tree.not_kept.hidden and not (tree.files or tree.symlinks or options.allow_empty):
            raise InputError(
                f"all files in {name} are hidden or excluded, so none would be stored",
                hint="pass --private or --hidden (in Python: private=True or hidden=True); to store it empty, --allow-empty",
            )
        await self._check_space(source, choice)
        if (job := job_of(source)) is not None:
            job.source_bytes = choice.facts.size_bytes or 0
        names = [each for each in dict.fromkeys((name, options.name)) if each]
        if not options.private and options.key_of is None:
            if options.private is None and (guarded := await asyncio.to_thread(lambda: [*filter(care.is_guarded, names)])):
                raise InputError(
                    f"{guarded[0]} was private when this home last put it",
                    hint="to publish it, pass --public (in Python: private=False)"
                    if options.version_name
                    else "pass --private or --public (in Python: private=True or False)",
                )
            yield PreparedPut(source, options, choice)
            return
        if options.key_of is not None and await asyncio.to_thread(is_share, self._catalog, options.key_of):
            raise InputError(
                "that object is a share, whose readers must not get anything else under its key",
                hint="omit --key-of (in Python: key_of), or name the original",
            )
        for each in names:
            await asyncio.to_thread(care.guard, each)
        keys = Keys(self.network.key.seed, self._catalog.secrets.get)
        private = PrivateSource(source, options, keys, salt, progress, None if job is None else job.keys)
        async with private.prepared(self._home.spool_dir, choice.measured) as encrypted:
            yield PreparedPut(encrypted, private.options, choice, private)

    async def _check_space(self, source: Path | BinaryIO, choice: Choice) -> None:
        if isinstance(source, Path) and (payment := self.payment(choice.options, accept)) and payment.space is not None:
            with surviving_outages():
                await check_space(source, choice.facts.size_bytes or 0, choice.options, self._catalog, payment.space)

    async def finish(self, put: PreparedPut, result: PutResult) -> PutResult:
        """Record a private object in the catalog, and describe its plaintext in the result."""
        if put.private is not None and (note := put.private_note) is not None:
            plain = put.private.plain
            link = link_text(result.content, Keys(self.network.key.seed, self._catalog.secrets.get).key_of(note.salt))
            await asyncio.to_thread(self._catalog.care.note_private, result.content, note)
            await asyncio.to_thread(self._catalog.care.guard, cid_text(result.content))  # a get may use this as the file name
            result = replace(result, kind=plain.kind, files=plain.files, content_bytes=plain.content_bytes, link=link)
            result = with_changes(replace(result, unread_files=put.private.unread.files), plain)
        return put.choice.noted_in(result)

    async def store(
        self,
        source: Source,
        options: PutOptions,
        progress: Callable[[Progress], None],
        total_bytes: int | None,
        confirm: Confirm,
        measured: MeasuredTree | None = None,
    ) -> PutResult:
        async with quoting_catalog(self.network, self._catalog, confirm) as asking:
            return await self._store(source, options, progress, total_bytes, asking, measured)

    async def _store(
        self,
        source: Source,
        options: PutOptions,
        progress: Callable[[Progress], None],
        total_bytes: int | None,
        confirm: Confirm,
        measured: MeasuredTree | None = None,
    ) -> PutResult:
        payment = self.payment(options, confirm)
        if payment is not None and isinstance(source, KeptSource) and source.room is not None:
            payment.space = None  # an anchor, which a catalog or a removal may need
        if payment is not None and isinstance(source, KeptSource) and origin_of(source.name):
            payment.contract = contract_id(self.network.key.public, SHARES_CONTRACT)
        if payment is not None and isinstance(source, KeptSource) and source.name.startswith(CATALOG_PREFIX):
            payment.first_budget = None  # a new key has a catalog before any content, and before `dds setup` has asked
        packed_bytes = None if payment is None else await dag_bytes(source, options, self._home.spool_dir, measured)
        if options.ack == "all" or isinstance(source, KeptSource):
            if (job := job_of(plain_source(source))) is not None and payment is not None:
                job.payments.append(payment.spent)
            with self._watching_size(options, payment), limited(confirm, has_total=packed_bytes is not None) as limiting:

                def new_put() -> Put:
                    desk = None if payment is None else payment.attempt(limiting)
                    return Put(
                        self.network,
                        self._catalog,
                        self._home.spool_dir,
                        options,
                        progress,
                        desk=desk,
                        mend=self._repair,
                        job=job,
                    )

                result = await put_missing(new_put, source, total_bytes, packed_bytes)
            result = replace(result, notes=[*result.notes, *await self.fund_renewals()])
        else:
            with surviving_outages():
                offer = None if payment is None else await payment.offer(packed_bytes)
            if offer is not None and not confirm(offer):
                raise Declined(offer)
            async with own_daemon(self._home, self.network) as daemon:
                result = await daemon.put(
                    source, options, progress, None if offer is None or confirm is accept else offer.total
                )
            if not result.on_network:
                name = listed_name(source)
                notes = await asyncio.to_thread(renaming_notes, self._catalog, result.content, name, is_held=True)
                result = replace(result, notes=[*result.notes, *notes])
        if payment is not None and payment.space is not None:
            if packed_bytes is None:
                await payment.space.check_stream(result.content_bytes)
            if warning := payment.space.warning:
                result = replace(result, notes=[*result.notes, warning]).degraded_by(warning, options)
        if options.class_name == SMALL_CLASS and options.ack == "all" and result.losses_survived is None:
            result = replace(result, losses_survived=result.parity)
        return replace(result, link=link_text(result.content))

    async def in_default_class(self, size: int, options: PutOptions) -> PutOptions:
        """Return the default class that fits the network, ignoring the home's per-file rules. For packs of many objects."""
        return (await self._choose_default(size, options)).options

    async def with_default_class(self, size: int, options: PutOptions, store: Callable[[PutOptions], Awaitable[T]]) -> T:
        """Run `store` with `in_default_class`, and again with a narrower geometry if it finds too few nodes."""
        return await self._fitted(partial(self._choose_default, size, options), lambda choice: store(choice.options))

    async def _choose_default(self, size: int, options: PutOptions, *, new_bytes: int = 0) -> Choice:
        facts = Facts("", "file", "application/octet-stream", size)
        return await self.choose(
            facts, replace(options, class_name=AUTO, k=None, m=None), with_rules=False, new_bytes=new_bytes
        )

    def new_put(self, options: PutOptions) -> Put:
        """Create a put for content whose class is chosen and quote accepted, and which need not be served meanwhile."""
        catalog, spool_dir, payment = self._catalog, self._home.spool_dir, self.payment(options, accept)
        return Put(
            self.network, catalog, spool_dir, options, lambda progress: None, serve=False, desk=payment, mend=self._repair
        )

    async def fund_renewals(self) -> list[str]:
        """Return notes on a budget that this home has chosen. The put succeeds whatever happens here."""
        config, network = self._home.client_config(), self.network
        if not (config.ledger and config.renew_limit):
            return []
        ledger = network.ledger(config.ledger_access)
        try:
            with separately():  # renew_limit bounds it
                funded = await fund_renewals(ledger, network.key, self._catalog, config.first_budget)
        except DDSError as error:
            return [f"the renewal budget was not checked: {error.message}"]
        return [funded.problem] if funded.problem else []

    async def explain(self, source: Path | BinaryIO, options: PutOptions) -> Explanation:
        return await self.explain_choice(source, await self.choose(source, options, new_bytes=None))

    async def explain_choice(self, source: Path | BinaryIO, choice: Choice) -> Explanation:
        try:
            await self._check_space(source, choice)
        except NoSpace as error:
            unread = replace(choice, options=replace(choice.options, chunker=FIXED))  # the others must read the files
            return replace(await explain_put(source, unread), no_offer=error.message)
        found = await explain_put(source, choice)
        put = self.new_put(choice.options)
        if (payment := put.desk) is None:
            return found
        try:
            offer = await offer_missing(put, source, found.packed_bytes)
        except (InputError, NoSpace) as error:  # the price is above the limit, or the account or the network has too little
            return replace(found, no_offer=error.message)
        with_catalog = await catalog_pricing(self.network, self._catalog)
        notes = await in_stoppable_thread(inherited_term_notes, self._catalog, source, choice.options, found, payment.terms)
        if choice.options.private or choice.options.key_of is not None:
            notes.append("this quote is for all of it; the put pays less for what is stored under the same key already")
        notes = [*found.notes, *filter(None, [offer.narrowed]), *notes]
        offer = choice.warned(offer)
        return replace(found, offer=with_catalog(offer), notes=tuple(notes), warning=offer.narrowed)

    async def import_car(
        self,
        source: CarSources,
        options: PutOptions,
        progress: Callable[[Progress], None],
        confirm: Confirm,
        *,
        gaps: bool,
    ) -> AsyncGenerator[ImportedRoot]:
        self._catalog.check_writable()
        if options.private or options.key_of is not None:
            raise InputError("a CAR file is stored under its own root, so it cannot be private", hint="put the file itself")
        async with read_car(source, self._home.spool_dir, progress, partial=gaps) as dags:
            for dag in dags:
                await self.network.keep_current()
                may_shrink = dag.missing or dag.external
                if may_shrink and (unchanged := await stored_already(self.network, self._catalog, dag)) is not None:
                    yield ImportedRoot(dag.root, unchanged, dag.source, dag.blocks)
                    continue
                choose = partial(self.choose, facts_of_dag(dag), replace(options, ack="all"))
                result = await self._fitted(choose, partial(self._store_dag, dag, progress, confirm))
                notes = [*notes_of(dag, is_last=dag is dags[-1]), *result.notes]
                yield ImportedRoot(dag.root, replace(result, notes=notes), dag.source, dag.blocks)

    async def _store_dag(
        self, dag: CarDag, progress: Callable[[Progress], None], confirm: Confirm, choice: Choice
    ) -> PutResult:
        kept = kept_source(dag, choice.options, self.network.key.public)
        result = await self.store(kept, choice.options, progress, dag.unique_bytes, choice.warning(confirm))
        return choice.noted_in(result)

    def payment(self, options: PutOptions, confirm: Confirm) -> PutPayment | None:
        config = self._home.client_config()
        if not config.ledger:
            return None
        ledger = self.network.ledger(config.ledger)
        payment = open_payment(ledger, self.network.key, options, confirm, self._shared, self._standing, config.first_budget)
        if not is_upkeep(options):
            payment.space = SpaceCheck(self.network, ledger, self._counts, options)
        return payment


def limited(confirm: Confirm, *, has_total: bool = True) -> AbstractContextManager[Confirm]:
    """Limit spending in the block to the accepted quote, unless none is shown or it is a stream's price per GiB."""
    return quoted(confirm) if has_total and confirm is not accept else nullcontext(confirm)


async def dag_bytes(
    source: Source, options: PutOptions, spool_dir: Path | None = None, measured: MeasuredTree | None = None
) -> int | None:
    """Return the maximum size of a source's blocks and index rows, from its metadata; None for a stream."""
    if not isinstance(source, Path):
        return source.packed_bytes if isinstance(source, KeptSource) else None

    def measure() -> MeasuredTree:
        with nullcontext() if spool_dir is None else file_cache(spool_dir, source, options) as cache:
            return measure_dag(source, SourceOptions.of(options), cache=cache)

    tree = measured
    if tree is None:
        tree = await in_stoppable_thread(measure)
    return packed_bytes_max(class_geometry(options.class_name, options.k, options.m), tree.root.tsize, tree.blocks)
