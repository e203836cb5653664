"""What comes before a put's first byte, in order: its class, its encryption, its quote, and who sends it, this process or the
home's daemon. What callers may rely on is said at client.py's methods of the same names; sending is write/put.py's."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

from dds.client.class_choice import Choice, Explanation, choose_class, explain_put, fit_network
from dds.client.find.network import Network
from dds.client.links import link_text
from dds.client.pay.contract_desk import NO_NODES, ContractDesk, open_desk
from dds.client.pay.escrow_claims import EscrowClaims
from dds.client.pay.offers import Confirm, accept
from dds.client.pay.registry import NodeCounts
from dds.client.repair.segment import repair_for_put
from dds.client.results import Progress, PutOptions, PutResult, on_network
from dds.client.write.importing import ImportedRoot, facts_of_dag, kept_source, read_car
from dds.client.write.origin_client import own_daemon
from dds.client.write.partial_import import stored_already
from dds.client.write.preview import is_small_file
from dds.client.write.private import PrivateSource, name_of
from dds.client.write.put import KeptSource, Put, Source
from dds.content.private import Keys
from dds.erasure.geometry import ARCHIVE_CLASS, ARCHIVES, SMALL_CLASS, STANDARD, class_geometry
from dds.placement.policy import Facts
from dds.placement.roles import storage_role
from dds.primitives.cid import cid_text
from dds.primitives.errors import InputError, LedgerRefused, NotEnoughNodes
from dds.protocol.quote import packed_bytes_max
from dds.runtime.ledger_outage import surviving_outages
from dds.storage.care_notes import Private
from dds.storage.catalog import Catalog
from dds.storage.home import Home
from dds.storage.policy_file import load_policy
from dds.storage.source import SourceOptions, measure_dag
from dds.storage.standing_terms import StandingTerms

OUTAGE_HINT: Final = (
    "an outage never lowers the default: repeat the put when the nodes are back, or name a geometry: --class custom -k K -m M"
)


class Storing:
    def __init__(self, network: Network, catalog: Catalog, home: Home, claims: EscrowClaims, standing: StandingTerms) -> None:
        self.network, self._catalog, self._home = network, catalog, home
        self._claims, self._standing = claims, standing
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
        """`salt`: of the content that `options.key_of` names."""
        self._catalog.check_writable()
        put = partial(self._put, source, progress=progress, total_bytes=total_bytes, confirm=confirm, salt=salt)
        if options.ack == "all" and self.network.connections.is_distant and is_small_file(source):
            self.network.connections.keep_open()  # the nodes' handshakes overlap the exchanges with the ledger
            if len(self.network.storing_nodes()) >= STANDARD.n:  # counting them costs a round trip; reserving checks it too
                try:
                    return await put(await self._choose(source, options, counting=False))
                except LedgerRefused as refusal:
                    if refusal.refusal != NO_NODES:
                        raise
        return await put(await self._choose(source, options))

    async def _put(
        self,
        source: Path | BinaryIO,
        choice: Choice,
        progress: Callable[[Progress], None],
        total_bytes: int | None,
        confirm: Confirm,
        salt: bytes,
    ) -> PutResult:
        options = choice.options
        store = partial(self._store, progress=progress, total_bytes=total_bytes, confirm=confirm)
        name, care = name_of(source), self._catalog.care
        if not options.private and options.key_of is None:
            if options.private is None and name and await asyncio.to_thread(care.is_guarded, name):
                raise InputError(
                    f"{name} was private when this home put it before",
                    hint="say which this one is: --private or --public; in Python private=True or False",
                )
            result = await store(source, choice.options)
        else:
            await asyncio.to_thread(care.guard, name)
            keys = Keys(self.network.key.seed)
            private = PrivateSource(source, choice.options, keys, salt, progress)
            async with private.prepared(self._home.spool_dir) as encrypted:
                result = await store(encrypted, private.options)
            plain, link = private.plain, link_text(result.content, keys.key_of(private.salt))
            note = Private(private.salt, plain.kind, plain.content_bytes)
            await asyncio.to_thread(care.note_private, result.content, note)
            await asyncio.to_thread(care.guard, cid_text(result.content))  # what a get may call its copy
            result = replace(result, kind=plain.kind, files=plain.files, content_bytes=plain.content_bytes, link=link)
        return replace(result, notes=[*choice.notes, *result.notes])

    async def _store(
        self,
        source: Source,
        options: PutOptions,
        progress: Callable[[Progress], None],
        total_bytes: int | None,
        confirm: Confirm,
    ) -> PutResult:
        desk = self._desk(options, confirm)
        packed_bytes = None if desk is None else await dag_bytes(source, options)
        if options.ack == "all" or isinstance(source, KeptSource):
            put = Put(self.network, self._catalog, self._home.spool_dir, options, progress, desk=desk, mend=repair_for_put)
            with self._watching_size(options):
                result = await put.run(source, total_bytes, packed_bytes)
        else:
            with surviving_outages():
                offer = None if desk is None else await desk.offer(packed_bytes)
            if offer is not None and not confirm(offer):
                raise InputError("the quote was not accepted: nothing was stored", hint="accept it with --yes")
            async with own_daemon(self._home, self.network) as daemon:
                result = await daemon.put(source, options, progress)
        if options.class_name == SMALL_CLASS and options.ack == "all":
            result = replace(result, losses_survived=options.m)
        return replace(result, link=link_text(result.content))

    async def explain(self, source: Path | BinaryIO, options: PutOptions) -> Explanation:
        choice = await self._choose(source, options)
        found = await explain_put(source, choice)
        desk = self._desk(choice.options, accept)
        if desk is None:
            return found
        try:
            return replace(found, offer=await desk.offer(found.packed_bytes))
        except InputError as error:  # the price is above the limit, or the account has too little
            return replace(found, no_offer=error.message)

    async def import_car(
        self,
        source: Path | BinaryIO,
        options: PutOptions,
        progress: Callable[[Progress], None],
        confirm: Confirm,
        *,
        gaps: bool,
    ) -> AsyncGenerator[ImportedRoot, None]:
        self._catalog.check_writable()
        if options.private or options.key_of is not None:
            raise InputError("a CAR file is stored under its own root, which cannot be private", hint="put the file itself")
        async with read_car(source, self._home.spool_dir, progress, partial=gaps) as dags:
            for dag in dags:
                await self.network.keep_current()
                if dag.missing and (unchanged := await stored_already(self.network, self._catalog, dag)) is not None:
                    yield ImportedRoot(dag.root, unchanged)
                    continue
                choice = await self._choose(facts_of_dag(dag), replace(options, ack="all"))
                kept = kept_source(dag, choice.options, self.network.key.public)
                result = await self._store(kept, choice.options, progress, dag.unique_bytes, confirm)
                lacks = [f"it is not whole: {dag.missing:,} of its links lead to no block"] if dag.missing else []
                yield ImportedRoot(dag.root, replace(result, notes=[*lacks, *choice.notes, *result.notes]))

    async def _choose(self, source: Path | BinaryIO | Facts, options: PutOptions, *, counting: bool = True) -> Choice:
        await self.network.keep_current()
        policy = await asyncio.to_thread(load_policy, self._home)
        config = self._home.client_config()
        has_archive = len(self.network.candidates(ARCHIVE_CLASS)) >= ARCHIVES[config.archive].n
        choice = await choose_class(source, options, policy, has_archive=has_archive)
        choice = replace(choice, options=on_network(choice.options, config))
        if not (config.ledger and counting):  # without a registry, a small network cannot be told from an outage
            return choice
        name, k, m = choice.options.class_name, choice.options.k, choice.options.m
        with surviving_outages():
            nodes = await self._counts.count(
                self.network.ledger(config.ledger_access), storage_role(name), class_geometry(name, k, m).n
            )
        with self._watching_size(choice.options):
            return await fit_network(source, choice, nodes)

    @contextmanager
    def _watching_size(self, options: PutOptions) -> Iterator[None]:
        """After a failure for lack of nodes, the next put counts them again."""
        try:
            yield
        except (NotEnoughNodes, LedgerRefused) as error:
            self._counts.forget()
            if options.class_name == SMALL_CLASS and isinstance(error, NotEnoughNodes):
                error.hint = OUTAGE_HINT
            raise

    def _desk(self, options: PutOptions, confirm: Confirm) -> ContractDesk | None:
        address = self._home.client_config().ledger
        if not address and options.sealed:
            raise InputError("nodes seal only what a ledger pays them for, and this home names none", hint="leave out --sealed")
        if not address:
            return None
        return open_desk(self.network.ledger(address), self.network.key, options, confirm, self._claims, self._standing)


async def dag_bytes(source: Source, options: PutOptions) -> int | None:
    """What a source takes in segments at most, blocks and index rows, from its metadata; None for a stream."""
    if not isinstance(source, Path):
        return source.packed_bytes if isinstance(source, KeptSource) else None
    tree = await asyncio.to_thread(measure_dag, source, SourceOptions.of(options))
    return packed_bytes_max(class_geometry(options.class_name, options.k, options.m), tree.root.tsize, tree.blocks)
