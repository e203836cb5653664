"""Prepares a put: chooses its class, encryption and quote, and whether this process or the home's daemon uploads it. The
methods of the same names in writer.py document the behaviour; write/put.py uploads.
"""

from __future__ import annotations

import asyncio
import io
import os
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final, Protocol, TypeVar

from dds.client.discovery._pinging import SURVEY_EVERY_S, Survey
from dds.client.discovery.network import Network
from dds.client.links import link_text
from dds.client.payment._headroom import Purpose, purpose
from dds.client.payment._space import OtherGeometry, SpaceCheck
from dds.client.payment.dependency_offers import catalog_pricing, quoting_catalog
from dds.client.payment.escrowed.auto_renewal import fund_renewals
from dds.client.payment.escrowed.claims import EscrowClaims
from dds.client.payment.offers import Confirm, Declined, accept
from dds.client.payment.put_payment import NO_NODES, PutPayment, open_payment
from dds.client.payment.registry import NodeCounts
from dds.client.results import Progress, PutOptions, PutResult
from dds.client.write.anchor_source import Filler, has_rooms
from dds.client.write.archive_choice import choose_with_archive
from dds.client.write.changing_source import with_changes
from dds.client.write.class_choice import Choice, Explanation, explain_put, fit_network, narrow, widen
from dds.client.write.importing import CarSources, ImportedRoot, facts_of_dag, kept_source, notes_of, read_car
from dds.client.write.inherited_term import inherited_term_notes
from dds.client.write.job import job_of
from dds.client.write.origin_client import own_daemon
from dds.client.write.partial_import import stored_already
from dds.client.write.preview import is_small_file
from dds.client.write.private import LINK_BYTES_MAX, PrivateSource, name_of, plain_source
from dds.client.write.put import Blocks, KeptSource, Put, Source, listed_name
from dds.client.write.put_source import file_cache
from dds.client.write.renaming import renaming_notes
from dds.client.write.repeated_put import offer_missing, put_missing
from dds.client.write.stoppable_input import read_ahead
from dds.client.write.stored_segments import RepairSegment
from dds.content.anchors import anchor_bytes, find_anchor
from dds.content.builder import FILE_LINKS_MAX, Sink
from dds.content.private import Keys
from dds.erasure.geometry import (
    ARCHIVE_CLASS,
    SMALL_CLASS,
    STANDARD,
    WIDE_CLASS,
    Geometry,
    class_geometry,
)
from dds.ledger_client.outage import surviving_outages
from dds.ledger_client.spending import quoted, separately
from dds.placement.policy import AUTO, FALLBACK_CLASS, Facts
from dds.placement.roles import storage_role
from dds.placement.sizing import (
    LIGHT_BYTES_MAX,
    STANDARD_NODES_MIN,
    WIDE_BYTES_MIN,
    class_of,
    last_resort,
    nodes_in_outage,
)
from dds.primitives.cid import cid_text
from dds.primitives.errors import DDSError, InputError, LedgerRefused, NoSpace, NotEnoughNodes
from dds.primitives.ids import ID_BYTES
from dds.primitives.money import format_tokens
from dds.primitives.units import GIB, SLOT_BYTES_MIN
from dds.protocol._references import Role, anchor_reference
from dds.protocol.quote import packed_bytes_max
from dds.protocol.space import Layout
from dds.runtime.tasks import cancel_all
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.daemon_records import Private
from dds.storage.client_state.standing_terms import StandingTerms
from dds.storage.homes.home import Home
from dds.storage.homes.policy_file import load_policy
from dds.storage.trees.car_file import CarDag
from dds.storage.trees.source import BuiltTree, MeasuredTree, SourceOptions, build_stream, measure_dag
from dds.wire.rooms import Room

OUTAGE_HINT: Final = (
    "the default class is not lowered further during an outage: repeat the put when the nodes are back, or choose a geometry "
    "with --class custom -k K -m M, which needs K + M nodes and survives the loss of M"
)

WIDE_HINT: Final = "repeat the put when more nodes are online, or use fewer of them: --class standard"
NARROWER_HINT: Final = "repeat the put: it then chooses a geometry for the nodes that answer"

NO_ROOM_HINT: Final = "some nodes are full: repeat the put, which then chooses a geometry for the space that is left"
COPIED_BYTES_MAX: Final = (STANDARD.k - 1) * SLOT_BYTES_MIN  # of a file that class standard stores as copies
CHOICES_MAX: Final = 6
CONTENT_ROLES: Final = (None, Role.PUT, Role.VERSION, Role.UPLOAD, Role.PACK)  # the others must work on a full network
STREAM_BYTES: Final = GIB  # a stream cannot change its geometry, so it takes one with this much room,
STREAM_PART: Final = 10  # or with this part of the free space

T = TypeVar("T")


class Choose(Protocol):
    def __call__(self, *, new_bytes: int = 0) -> Awaitable[Choice]: ...


class _TooWide(Exception):
    """A running put was cancelled, because too few nodes answer for its geometry."""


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


class Storing:
    def __init__(
        self,
        network: Network,
        catalog: Catalog,
        home: Home,
        claims: EscrowClaims,
        standing: StandingTerms,
        repair: RepairSegment | None = None,
    ) -> None:
        """`repair` lets a put reuse an earlier segment that lacks holders; without it, its blocks are uploaded again."""
        self.network, self._catalog, self._home = network, catalog, home
        self._claims, self._standing = claims, standing
        self._repair = repair
        self._counts = NodeCounts(network.now_ms)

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
        if choice.has_narrower or not _may_narrow(choice):
            return await put(stream, choice)
        data, stream = await read_ahead(stream, WIDE_BYTES_MIN)
        if data is None:
            return await self._fitted(partial(self.choose, stream, options), partial(put, stream), is_repeatable=False)
        choose = partial(self.choose, stream, options, data_bytes=len(data))
        return await self._fitted(choose, lambda choice: put(io.BytesIO(data), choice))

    async def _fitted(
        self,
        choose: Choose,
        store: Callable[[Choice], Awaitable[T]],
        *,
        is_repeatable: bool = True,
        is_hurried: bool = False,
    ) -> T:
        """Choose a class and store. A default that finds too few nodes or too little space before paying anything is retried
        with another geometry."""
        new_bytes = 0
        for _ in range(CHOICES_MAX):
            choice = await choose()
            if choice.layout is not None and is_repeatable:
                choice = replace(choice, options=replace(choice.options, sized_for=new_bytes))
            is_watched = is_hurried and choice.is_default
            try:
                return await (self._watched(store(choice), choice, choose) if is_watched else store(choice))
            except _TooWide:
                continue
            except Declined as error:
                error.warn(choice.sized if choice.is_narrowed else "")
                raise
            except OtherGeometry as other:
                if choice.layout is None:
                    raise  # the caller chose it
                new_bytes = other.new_bytes
                choose = partial(choose, new_bytes=new_bytes)
            except (NotEnoughNodes, LedgerRefused) as error:
                if isinstance(error, NoSpace) or (isinstance(error, LedgerRefused) and error.refusal != NO_NODES):
                    raise
                if choice.layout is not None and self._lacked_room(choice.layout, error):
                    if is_repeatable and not error.fields.get("segments_paid"):
                        continue
                    error.hint = NO_ROOM_HINT
                    raise
                if is_watched and (await choose()).geometry.n < choice.geometry.n:
                    continue
                if not _may_narrow(choice):
                    raise
                self._counts.note_too_wide(choice.geometry.n)
                if not is_repeatable or error.fields.get("segments_paid"):
                    error.hint = NARROWER_HINT if choice.has_narrower else WIDE_HINT
                    raise
        return await store(await choose())

    def _lacked_room(self, found: Layout, error: DDSError) -> bool:
        """Whether a reservation failed because disks were full, or their remainders too small. The next choice knows that."""
        share_bytes = error.fields.get("share_bytes")
        if not isinstance(share_bytes, int):
            return False
        self._counts.note_too_large(share_bytes)
        return sum(each.free_bytes >= share_bytes for each in found.disks) < found.geometry.n

    async def _watched(self, storing: Awaitable[T], choice: Choice, choose: Callable[[], Awaitable[Choice]]) -> T:
        """Await `storing`. Raises _TooWide, without waiting for timeouts, once only a narrower choice has enough nodes."""

        async def until_too_wide() -> None:
            while True:
                await asyncio.sleep(self.network.connections.wait_s(SURVEY_EVERY_S))
                survey = await self._counts.pings.survey(self.network, SURVEY_EVERY_S)
                with suppress(DDSError):  # the put reports its own failures
                    if survey and (survey.live < choice.geometry.n) and (await choose()).geometry.n <= survey.live:
                        return

        put = asyncio.ensure_future(storing)
        watch = asyncio.create_task(until_too_wide())
        try:
            await asyncio.wait([put, watch], return_when=asyncio.FIRST_COMPLETED)
        finally:
            await cancel_all([watch, put])  # waits for the put's refund
        if not watch.cancelled() and (put.cancelled() or put.exception()):
            watch.result()
            raise _TooWide
        return put.result()

    async def in_a_hurry(self, name: str, size: int, options: PutOptions, store: Callable[[PutOptions], Awaitable[T]]) -> T:
        """Choose a class and run `store` for a caller that neither waits for hung nodes nor tries again, such as an S3 client.

        Silent nodes are avoided, and the default narrows down to `last_resort`. `store` may be cancelled and run again.
        """
        choose = partial(self.choose_in_a_hurry, name, size, options)
        return await self._fitted(choose, lambda choice: store(choice.options), is_hurried=True)

    async def choose_in_a_hurry(self, name: str, size: int, options: PutOptions, *, new_bytes: int = 0) -> Choice:
        facts = Facts(name, "file", "application/octet-stream", size)
        await self.network.keep_current()
        if options.class_name == ARCHIVE_CLASS or (survey := await self._counts.pings.survey(self.network)) is None:
            return await self.choose(facts, options, new_bytes=new_bytes)
        choice = await self.choose(facts, replace(options, avoid=survey.silent), survey=survey, new_bytes=new_bytes)
        if choice.geometry.n > survey.live:  # nothing fits, unless the silent nodes are only slow
            return replace(choice, options=replace(choice.options, avoid=options.avoid), lacks_nodes=True)
        return choice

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

    async def put_anchor(self, name: str, room: Room, options: PutOptions, confirm: Confirm = accept) -> PutResult:
        """Like `put_bytes`, for the anchor of a head or log. From rules 8 on, nothing is uploaded."""
        self._catalog.check_writable()
        size = anchor_bytes(room.log_bytes)
        with surviving_outages():
            is_room = await has_rooms(self.network.configured_ledger())
        anchor = await asyncio.to_thread(find_anchor, room)

        async def store(choice: Choice) -> PutResult:
            geometry = class_geometry(choice.options.class_name, choice.options.k, choice.options.m)
            packed_bytes = packed_bytes_max(geometry, anchor.block_bytes, len(anchor.entries))
            source = KeptSource(Filler(room), name, os.urandom(ID_BYTES), packed_bytes, room=room if is_room else None)
            source = replace(source, references=(anchor_reference(name),))
            return await self.store(source, choice.options, lambda progress: None, size, confirm)

        facts = Facts(name, "file", "application/octet-stream", size)
        choose = partial(self.choose, facts, options, with_rules=not room.log_bytes, data_bytes=0)  # holders keep copies
        return await self._fitted(choose, store)

    @asynccontextmanager
    async def prepared(
        self, source: Path | BinaryIO, choice: Choice, salt: bytes, progress: Callable[[Progress], None]
    ) -> AsyncIterator[PreparedPut]:
        """Encrypt the source if the put is private.

        Raises:
            InputError: this name was private before, and the options do not say what it is now.
        """
        options, name, care = choice.options, name_of(source), self._catalog.care
        if (job := job_of(source)) is not None:
            job.source_bytes = choice.facts.size_bytes or 0
        if not options.private and options.key_of is None:
            if options.private is None and name and await asyncio.to_thread(care.is_guarded, name):
                raise InputError(
                    f"{name} was private when this home last put it",
                    hint="to publish it, pass --public (in Python: private=False)"
                    if options.version_name
                    else "pass --private or --public (in Python: private=True or False)",
                )
            yield PreparedPut(source, options, choice)
            return
        await asyncio.to_thread(care.guard, name)
        keys = Keys(self.network.key.seed, self._catalog.secrets.get)
        private = PrivateSource(source, options, keys, salt, progress, None if job is None else job.keys)
        async with private.prepared(self._home.spool_dir) as encrypted:
            yield PreparedPut(encrypted, private.options, choice, private)

    async def finish(self, put: PreparedPut, result: PutResult) -> PutResult:
        """Record a private object in the catalog, and describe its plaintext in the result."""
        if put.private is not None and (note := put.private_note) is not None:
            plain = put.private.plain
            link = link_text(result.content, Keys(self.network.key.seed, self._catalog.secrets.get).key_of(note.salt))
            await asyncio.to_thread(self._catalog.care.note_private, result.content, note)
            await asyncio.to_thread(self._catalog.care.guard, cid_text(result.content))  # a get may use this as the file name
            result = replace(result, kind=plain.kind, files=plain.files, content_bytes=plain.content_bytes, link=link)
            result = with_changes(replace(result, unread_files=put.private.unread.files), plain)
        return replace(result, notes=put.choice.notes_before(result.notes))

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
        if payment is not None and isinstance(source, KeptSource) and isinstance(source.blocks, Filler):
            payment.space = None  # an anchor, which a catalog or a removal may need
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
            result = replace(result, notes=[*result.notes, *payment.space.notes])
        if options.class_name == SMALL_CLASS and options.ack == "all":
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
        """Fund renewals and return notes for the put, which succeeds whatever happens here."""
        config, network = self._home.client_config(), self.network
        if not (config.ledger and config.renew_limit):
            return []
        ledger = network.ledger(config.ledger_access)
        try:
            with separately():  # renew_limit bounds it
                funded = await fund_renewals(ledger, network.key, self._catalog, config.renew_limit, network.now_ms())
        except DDSError as error:
            return [f"no money was set aside for renewals: {error.message}"]
        moved = f"set {format_tokens(funded.deposited)} of your account aside for automatic renewal"
        return [*([moved] if funded.deposited else []), *([funded.problem] if funded.problem else [])]

    async def explain(self, source: Path | BinaryIO, options: PutOptions) -> Explanation:
        return await self.explain_choice(source, await self.choose(source, options, new_bytes=None))

    async def explain_choice(self, source: Path | BinaryIO, choice: Choice) -> Explanation:
        found = await explain_put(source, choice)
        put = self.new_put(choice.options)
        if (payment := put.desk) is None:
            return found
        try:
            offer = await offer_missing(put, source, found.packed_bytes)
        except (InputError, NoSpace) as error:  # the price is above the limit, or the account or the network has too little
            return replace(found, no_offer=error.message)
        with_catalog = await catalog_pricing(self.network, self._catalog)
        notes = await asyncio.to_thread(inherited_term_notes, self._catalog, source, choice.options, found, payment.terms)
        if choice.options.private or choice.options.key_of is not None:
            notes.append("this quote is for all of it; the put pays less for what is stored under the same key already")
        return replace(found, offer=with_catalog(offer), notes=(*found.notes, *filter(None, [offer.narrowed]), *notes))

    async def import_car(
        self,
        source: CarSources,
        options: PutOptions,
        progress: Callable[[Progress], None],
        confirm: Confirm,
        *,
        gaps: bool,
    ) -> AsyncGenerator[ImportedRoot, None]:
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
        return replace(result, notes=choice.notes_before(result.notes))

    async def choose(
        self,
        source: Path | BinaryIO | Facts,
        options: PutOptions,
        *,
        counting: bool = True,
        with_rules: bool = True,
        data_bytes: int | None = None,
        is_one_block: bool = False,
        survey: Survey | None = None,
        new_bytes: int | None = 0,
    ) -> Choice:
        """Choose the class. `data_bytes` overrides the source's size in choosing a geometry of class wide.
        `survey`: of a hurried put. `new_bytes`: what must fit; None for all of the source.
        """
        await self.network.keep_current()
        policy = load_policy(self._home)
        policy = policy if with_rules else replace(policy, rules=())
        config = self._home.client_config()
        with surviving_outages(), self._watching_size(options):
            choice = await choose_with_archive(source, options, policy, self.network, config, self._counts)
        data_bytes = choice.facts.size_bytes if data_bytes is None else data_bytes
        if not (config.ledger and counting):  # without a registry, a small network cannot be told from an outage
            known = len(self.network.candidates(FALLBACK_CLASS))
            if choice.is_default:
                choice = widen(choice, known, self._counts.at_most(known - len(choice.options.avoid)), data_bytes)
            return await self._narrowed(choice, known, [STANDARD], survey)
        ledger = self.network.ledger(config.ledger_access)
        role = storage_role(choice.options.class_name)
        is_upkeep = _is_upkeep(options)
        new_bytes = data_bytes or 0 if new_bytes is None or is_upkeep else new_bytes
        lay_out = partial(
            self._counts.layout, self.network, ledger, role, object_bytes=data_bytes, avoid=options.avoid, is_upkeep=is_upkeep
        )
        with surviving_outages():
            nodes = await self._counts.count(ledger, role, choice.geometry.n)
            found = await lay_out(new_bytes) if choice.is_default else None
            if found is not None and data_bytes is None:
                found = await lay_out(min(STREAM_BYTES, found.free_bytes // STREAM_PART))
        with self._watching_size(choice.options):
            choice = await fit_network(source, choice, nodes, is_one_block=is_one_block, found=found)
        if choice.layout is None or class_of(choice.geometry).name == WIDE_CLASS:
            return choice
        geometries = choice.layout.narrower
        return await self._narrowed(choice, nodes, geometries[geometries.index(choice.geometry) :], survey)

    async def _narrowed(self, choice: Choice, nodes: int, geometries: Sequence[Geometry], survey: Survey | None) -> Choice:
        """Fit a default to the nodes that answer. `geometries`: those that any put may take, from its own down."""
        if not choice.is_default or choice.geometry != geometries[0]:
            return choice
        if survey and (last := last_resort(geometries[-1], survey.live, survey.known)):
            return narrow(choice, nodes, [*geometries, last], survey.live)
        if len(geometries) < 2 or choice.layout is None:
            return choice
        ledger = self.network.ledger(self._home.client_config().ledger_access)
        answering = await self._counts.width_max(self.network, ledger, geometries, survey.live if survey else None)
        return narrow(choice, nodes, geometries, min(answering, choice.layout.geometry.n))

    @contextmanager
    def _watching_size(self, options: PutOptions, payment: PutPayment | None = None) -> Iterator[None]:
        """After a failure for lack of nodes, the next put counts them again."""
        try:
            yield
        except (NotEnoughNodes, LedgerRefused) as error:
            self._counts.forget()
            if (options.by_default or options.class_name == WIDE_CLASS) and payment is not None:
                error.fields["segments_paid"] = payment.spent.segments + payment.spent.sponsored
            if options.class_name == SMALL_CLASS and isinstance(error, NotEnoughNodes):
                error.hint = OUTAGE_HINT
            raise

    def payment(self, options: PutOptions, confirm: Confirm) -> PutPayment | None:
        address = self._home.client_config().ledger
        if not address and options.sealed:
            raise InputError("sealing requires a ledger, and this home has none configured", hint="omit --sealed")
        if not address:
            return None
        ledger = self.network.ledger(address)
        payment = open_payment(ledger, self.network.key, options, confirm, self._claims, self._standing)
        if not _is_upkeep(options):
            payment.space = SpaceCheck(self.network, ledger, self._counts, options)
        return payment


def _may_narrow(choice: Choice) -> bool:
    """Whether a failed put may be retried narrower. Not if the daemon uploads it, since the daemon retries by itself."""
    return (
        choice.is_default and (choice.has_narrower or choice.options.class_name == WIDE_CLASS) and choice.options.ack == "all"
    )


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
        tree = await asyncio.to_thread(measure)
    return packed_bytes_max(class_geometry(options.class_name, options.k, options.m), tree.root.tsize, tree.blocks)


def _is_upkeep(options: PutOptions) -> bool:
    """Whether the put must work on a full network."""
    return options.role not in CONTENT_ROLES or purpose.get() != Purpose.CONTENT
