"""Puts a file, directory or stream on the network: source -> blocks -> segments -> nodes -> manifest -> announcement.

A worker thread reads, hashes, compresses and encodes (put_thread.py); the event loop sends. Each segment is finished while the
next is packed. The last is committed together with the manifest, because only then is the ContentID known. A put succeeds only
when every fragment of every new segment has a durable receipt and the last segment's holders have the manifest.

With ack "fast", `on_enough` is called earlier, once every segment has k + ceil(2m/3) receipts. A segment that finds no nodes
for its remaining fragments then fails the put only after all others have finished.

A running put serves its own content (put_origin.py), unless another process does.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from dds.client.discovery.fingerprints import Hooks
from dds.client.discovery.ways import part_of
from dds.client.objects.segment_lock import using_segments
from dds.client.objects.settling import relying, shares_catalog
from dds.client.payment.holds import holding
from dds.client.payment.put_plan import Missing
from dds.client.read.dag_check import DagCheck
from dds.client.results import Payment, Progress, PutResult, noted_class, noted_geometry
from dds.client.write.changing_source import with_changes
from dds.client.write.dedup import NETWORK, Reuse
from dds.client.write.earlier_copy import EarlierCopyStays, Replacement
from dds.client.write.holder_places import places_of
from dds.client.write.job_attempt import JobAttempt
from dds.client.write.lookahead import LookAhead
from dds.client.write.missing import find_missing
from dds.client.write.packer import Packer
from dds.client.write.preview import SMALL_PUT_BYTES_MAX, preview_segment
from dds.client.write.publishing import Publishing
from dds.client.write.put_origin import PutOrigin
from dds.client.write.put_segments import NewSegments
from dds.client.write.put_source import KeptPack, KeptSource, Packed, Source, listed_name, resume_key, stated_references
from dds.client.write.put_thread import PutThread
from dds.client.write.renaming import renaming_notes
from dds.client.write.reuse_paid import pay_for_reused
from dds.client.write.splice import Splice
from dds.client.write.stored_segments import StoredSegments
from dds.client.write.term_keeper import TermKeeper
from dds.erasure.geometry import SIZED_CLASSES, SMALL_CLASS, SMALL_GEOMETRIES, Geometry
from dds.ledger_client.disks import known_spares
from dds.ledger_client.outage import surviving_outages
from dds.placement.subnet import counted_subnets
from dds.primitives.errors import RemoteError, UnavailableError
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.text import valid_name
from dds.primitives.units import MIB
from dds.protocol.nines import bent_subnets
from dds.protocol.references import Role, puts
from dds.protocol.reuse import weakness_notes
from dds.protocol.safety import assess, fatal_losses
from dds.storage.client_state.catalog import ContentNote, TierNote
from dds.storage.client_state.drafts import DAEMON, NO_JOB
from dds.storage.fragments.manifest_order import parse_stored
from dds.storage.trees.source_types import BuiltTree
from dds.transport.heap import return_freed
from dds.transport.link import Operation
from dds.wire.manifest import Manifest, SegmentRow

T = TypeVar("T")

HEAP_TRIM_BYTES_MIN: Final = 256 * MIB  # fragment bytes; after a put this large, freed memory is returned to the system


@dataclass(slots=True)
class Put(PutThread):
    """One put. Call `run` once.

    `on_enough` is called at most once, with the result so far and the manifest's holders at that point.
    """

    async def run(self, source: Source, total_bytes: int | None = None, block_bytes: int | None = None) -> PutResult:
        """Put `source`. `total_bytes` is for progress reports, and `block_bytes`, the size of all its blocks, for the quote.

        Raises:
            InputError, SourceChangedError: the source cannot be read.
            NotEnoughNodes: fewer nodes than the geometry needs accepted their fragments. Running it again resumes.
        """
        name = self.options.version_name or self.options.name or listed_name(source)
        ledger = None if self.desk is None else self.desk.ledger
        references = stated_references(source, self.options)
        self._replacement = Replacement(self.network, self.catalog, self.desk, self._notes, references)
        if self.desk is not None:
            self.desk.is_dependency = references[0].role.is_exclusive and references[0].role != Role.PACK
        async with using_segments(self.catalog), relying(self.network, self.catalog, ledger) as hold:
            with surviving_outages():
                try:
                    manifest = await self._store(source, total_bytes, block_bytes, partial(self._publish, source, name))
                except EarlierCopyStays as earlier:
                    kept = await self._keep(earlier)
                    await self._list(source, lambda: None)
                    return kept
                await self._list(source, partial(self._remember, source, name, manifest))
                await self._replacement.finish(manifest.content)
            if references[0].role.is_exclusive:  # its pins do not count, so none is recorded
                await hold.disown(self._rows)
        await self.network.announce(manifest.content, self.manifest_holders)
        await self._announce_hooks()
        return self._result(manifest)

    async def _list(self, source: Source, record: Callable[[], None]) -> None:
        if (splice := _splice_of(source)) is not None and splice.commit is not None:
            await splice.commit(record)
        else:
            await asyncio.to_thread(self.catalog.database.batch, "recording content", record)

    async def run_pack(self, pack: KeptPack, block_bytes: int) -> Packed:
        """Store a pack's blocks without a manifest or catalog entry. Its objects are then published together
        (pack_publishing.py), or singly with `run_packed`.

        Raises:
            CorruptError: a local copy is damaged. Otherwise as `run`.
        """
        async with using_segments(self.catalog), holding(self.catalog):
            with surviving_outages():
                packed = await self._store(pack, None, block_bytes, self._finish_pack)
        await self._announce_hooks()
        return packed

    async def run_packed(self, source: KeptSource, packed: Packed) -> PutResult:
        """Put an object whose blocks `run_pack` has just stored. Sends its manifest and pays nothing."""
        self.packed = packed
        if self.desk is not None:
            self.desk.segments = []  # a zero quote, so that an empty account still gets what it paid for
        return await self.run(source, None, source.packed_bytes)

    async def _store(
        self,
        source: Source | KeptPack,
        total_bytes: int | None,
        block_bytes: int | None,
        finish: Callable[[BuiltTree], Awaitable[T]],
    ) -> T:
        """Read and upload `source`; `finish` completes the last segment. Any failure refunds the unspent money."""
        geometry = self._geometry()
        source_key = resume_key(source, self.options, self.network.key.public)
        stored = StoredSegments(self.network, self.desk, self.packed.segments, self.mend, block_bytes or total_bytes or 0)
        packer = self._packer = Packer(geometry, self.options.class_name, self)
        source_bytes = block_bytes or 0
        splice = _splice_of(source)
        if splice is not None and self.desk is None:
            await self._choose_rows(splice, stored)
        if self.desk is not None:
            if splice is not None:
                self.desk.find_missing = partial(self._choose_rows, splice, stored)
            self.desk.job = self.job.id if self.job is not None else DAEMON if self.is_unattended else NO_JOB
            self.desk.is_drafting = self.options.is_part
            self.desk.fixed_end = 0 if self.job is None else self.job.end_epoch
            if self.survey is not None:
                stored.surveyed = self.survey.known
                self.desk.find_missing = partial(find_missing, self.survey, self.catalog, stored, self.options)
            uploads = await asyncio.to_thread(self.catalog.open_uploads, source_key)
            if (former := self.options.previous) is not None:
                self.desk.replaces = (await asyncio.to_thread(self.catalog.terms.needs, [former])).get(former, {}).keys()
            await self.desk.begin(
                block_bytes, [upload.nodes for upload in uploads], await self._prepare_small(source, block_bytes)
            )
            stored.drop_old_preview()
            if self.desk.missing is not None:
                block_bytes = self.desk.missing.packed_bytes
                packer.quoted_bytes_left = block_bytes
                for at in self.desk.missing.folded:  # their blocks now count as new
                    await asyncio.to_thread(self.catalog.forget_chunks, at, self.desk.missing.copies[at])
        self._segments = self._new_segments(source_key, block_bytes, stored)
        if self.desk is not None:
            self._term = TermKeeper(self.desk, self._segments, self.is_unattended)
        if self.job is not None:
            self._attempt = JobAttempt(self.job, self._segments, self.survey, source_bytes)
            packer.quoted_bytes_left = block_bytes
            packer.grow = self._grow
        stored.relied |= self.packed.relied
        reuse = self._new_reuse(self.options.dedup, stored)
        for known in () if splice is None else splice.kept.values():
            reuse.use(known)
        self._segments.ended = reuse.ended
        ahead = self._ahead = LookAhead(
            reuse, self.catalog, self._loop, self._await, preferred=self.packed.paid | self.packed.twins
        )
        self._rows, self._reused = reuse.rows, reuse.geometries
        self._publishing = self._new_publishing()
        if self.serve and splice is None and not (isinstance(source, KeptSource) and source.room):
            self._segments.origin = self._origin = PutOrigin(self.network, self.catalog, packer.has)
        try:
            if splice is None and (previous := await asyncio.to_thread(self._unknown_version, source)):
                await reuse.learn_version(previous)
            built = await self._in_thread(lambda: self._read_or_save(source, packer, ahead, total_bytes))
            if self._segments.queued_bytes >= HEAP_TRIM_BYTES_MIN:
                return_freed()
            await reuse.remember()
            if self.options.ack == "fast":  # it is acknowledged as soon as the manifest is stored
                await self._finish_drafts()
            finished = await finish(built)
            await self._finish_drafts()
            return finished
        except BaseException as error:
            self._stop.set()
            await self._cancel_all()  # before the refund, since running tasks may still reserve or register
            if self.desk is not None:
                is_over = isinstance(error, EarlierCopyStays) or (isinstance(source, KeptSource) and not source.key)
                await self.desk.fail(() if is_over else self._segments.worth_keeping(error))
            raise
        finally:
            self._stop.set()
            await self._cancel_all()
            await reuse.close()

    def _new_reuse(self, mode: str, stored: StoredSegments) -> Reuse:
        is_default = self.options.by_default or self.options.class_name in SIZED_CLASSES
        return Reuse(self.network, self.catalog, self._geometry(), mode, self._notes, stored, is_default=is_default)

    async def _choose_rows(self, splice: Splice, stored: StoredSegments) -> Missing | None:
        reuse = self._new_reuse(NETWORK, stored)
        try:
            return await splice.choose(reuse, stored, self.catalog)
        finally:
            await reuse.close()

    async def _finish_drafts(self) -> None:
        if self.desk is not None:
            await (self.desk.keep_drafts() if self.options.is_part else self.desk.finish_drafts())

    async def learn_history(self, source: Source) -> None:
        """Call before a survey. In a new home, the quote then leaves out what the history's newest version has stored."""
        is_listed = self.options.follows is not None and await asyncio.to_thread(shares_catalog, self.catalog)
        if is_listed and (previous := await asyncio.to_thread(self._unknown_version, source)):
            stored = StoredSegments(self.network, None)  # nothing is borrowed: the homes share their catalog
            reuse = Reuse(self.network, self.catalog, self._geometry(), NETWORK, [], stored, is_default=True)
            try:
                await reuse.learn_version(previous)
            finally:
                await reuse.close()

    def _unknown_version(self, source: Source | KeptPack) -> ContentNote | None:
        """Return the previous version of this source, if this home does not know its segments."""
        cid = self.options.previous or self.options.follows
        catalog = self.catalog
        if self.options.dedup != NETWORK:
            return None
        if cid is None:
            note = catalog.newest_named(valid_name(source.name)) if isinstance(source, Path) else None
        else:
            note = catalog.content(cid) or ContentNote(cid, "", 0, "", "", 0)
        if note is None:
            return None
        if (manifest := parse_stored(catalog.care.manifest(note.cid))) is not None:  # repairs record manifests too
            segments = {row.segment_id for body in (manifest.body, manifest.meta) for row in body.segments}
            if catalog.holders(list(segments)).keys() == segments:
                return None
        end = None if cid else catalog.terms.end(note.cid)  # automatic renewal may have moved it, so it only spares a guess
        return None if end is not None and end.ends_ms <= self.network.now_ms() else note

    async def _prepare_small(self, source: Source | KeptPack, block_bytes: int | None) -> SegmentID | None:
        """For a small put over a distant link: connect to the nodes while the ledger selects them, and predict the segment."""
        connections = self.network.connections
        if not (connections.is_distant and isinstance(source, Path) and 0 < (block_bytes or 0) <= SMALL_PUT_BYTES_MAX):
            return None
        connections.keep_open()
        return await asyncio.to_thread(preview_segment, source, self.options)

    async def _publish(self, source: Source, name: str, built: BuiltTree) -> Manifest:
        if puts(self._replacement.references):
            self._notes += await asyncio.to_thread(renaming_notes, self.catalog, built.root.cid, name)
        if self._origin is not None:
            self._origin.start_soon(built.root.cid, built.content_bytes)
        self._built = built
        await self._require_live()
        await self._replacement.decide(built.root.cid, self.options, self._packer, self._segments.stored)
        self._report("sending" if self._segments.sent_bytes else "reading", built.content_bytes, built.content_bytes)
        self._report("committing", built.content_bytes, built.content_bytes)
        manifest, self.manifest_holders = await self._publishing.publish(built)
        await asyncio.gather(*self._segments.finishing.values())
        if self._segments.short is not None:
            raise self._segments.short
        if not (isinstance(source, KeptSource) and (source.room or source.is_partial or _splice_of(source))):
            await self._require_complete(manifest)
        if self.desk is not None:
            sections = self._publishing.sections  # of a large manifest: stored like the content
            runs = self._packer.runs if sections is None else [*self._packer.runs, *sections.runs]
            owed = [run for run in runs if run.segment not in self.packed.paid]
            await pay_for_reused(self.desk, self.catalog, self.network.name, owed)
        await self._require_live()
        return manifest

    async def _require_complete(self, manifest: Manifest) -> None:
        """Call it before the object is listed: that releases an earlier copy, and tells the user that the source may go."""
        check = DagCheck(self.network, self.catalog)
        try:
            await check.require(manifest, self._inner.links)
        except UnavailableError, RemoteError:  # unless a copy is at stake, the daily check does it later
            if await asyncio.to_thread(self.catalog.content, manifest.content) is not None:
                raise
        await asyncio.to_thread(self.catalog.checks.note_complete, check.complete)

    async def _require_live(self) -> None:
        if self._term is not None:
            await self._term.require_live()

    async def _finish_pack(self, _built: BuiltTree) -> Packed:
        """Finish the pack's segments. Reused segments are paid later, by the puts of the objects that need them."""
        if self._publishing.last is not None:
            await self._segments.finish_soon(*self._publishing.last)
        sent = {each.segment_id for each in await asyncio.gather(*self._segments.finishing.values())}
        if self.desk is None:
            return Packed(frozenset(sent | self._rows.keys()), frozenset(sent), relied=self._segments.stored.relied)
        await self._require_live()
        terms = self.desk.terms
        free = Payment(terms.contract, terms.price_now, terms.epochs, 0, 0, 0, 0, 0, terms.until_ms)
        moved = self._segments.encoded_bytes, self._segments.sent_bytes
        return Packed(
            frozenset(sent | self._rows.keys()),
            frozenset(sent),
            terms.until_ms,
            free,
            *moved,
            tuple(self._notes),
            self._segments.stored.relied,
            self._segments.twins,
            bends=tuple(self._segments.bends),
        )

    async def _announce_hooks(self) -> None:
        if self.options.dedup == NETWORK and self._segments.hooks:
            Hooks(self.network).announce(self._segments.hooks)
            await asyncio.to_thread(self.catalog.care.note_hooked, {hook.segment_id for hook in self._segments.hooks})

    def _new_publishing(self) -> Publishing:
        return Publishing(
            self.network,
            self.options,
            self._segments,
            self._rows,
            self._notes,
            self._packer,
            self,
            self._in_thread,
            self._report_enough,
            self.inline_body_bytes_max,
        )

    def _report_enough(self, manifest: Manifest, holders: list[NodeID]) -> None:
        if self.on_enough is not None and not (self._term is not None and self._term.has_lapsed):
            self.on_enough(self._result(manifest), holders)

    def _new_segments(self, source_key: bytes, block_bytes: int | None, stored: StoredSegments) -> NewSegments:
        return NewSegments(
            self.network,
            self.catalog,
            self.spool_dir,
            self.options,
            source_key,
            start_of=self._start_of,
            desk=self.desk,
            notes=self._notes,
            stored=stored,
            block_bytes=block_bytes,
            job=self.job,
            operation=Operation(self._uploaded, lambda text: self.progress(Progress("waiting", 0, detail=text))),
        )

    def _start_of(self, segment: int) -> int:
        packer = self._publishing.sections or self._packer
        return packer.starts[segment]

    # -- finishing --------------------------------------------------------------------------------------------------------

    def _remember(self, source: Source, name: str, manifest: Manifest) -> None:
        content, put_ms, holders = manifest.content, manifest.created_ms, tuple(self.manifest_holders)
        if isinstance(source, KeptSource) and source.is_partial:
            self.catalog.care.note_partial(content, put_ms)
        note = ContentNote(
            content,
            name,
            manifest.content_bytes,
            noted_class(self.options, manifest.class_name),
            manifest.kind,
            put_ms,
            holders,
        )
        tier = TierNote(*noted_geometry(self.options), self.options.archive_after_days)
        narrow = [each for key, each in self._reused.items() if key in self._rows and each.m < self._geometry().m]
        weakest = next((each for each in SMALL_GEOMETRIES if each in narrow), None)
        if weakest is not None:  # upgrades go by the class
            note = replace(note, class_name=SMALL_CLASS)
            tier = TierNote(*weakest, self.options.archive_after_days)
        ends_ms = None if self.desk is None else self.desk.payment().until_ms
        if any(run.segment in self.packed.paid for run in self._packer.runs):
            ends_ms = self.packed.until_ms
        self._replacement.record(note, tier, manifest, ends_ms)

    async def _keep(self, earlier: EarlierCopyStays) -> PutResult:
        """Finish with the earlier copy, which the result then describes."""
        await self._replacement.keep(earlier.copy)
        self._rows, self.manifest_holders = {}, list(earlier.copy.note.holders)
        for at, stored in earlier.segments.items():
            need = earlier.copy.needs[at]
            self._rows[at], self._reused[at] = SegmentRow(at, stored.holders), Geometry(need.k, need.n - need.k)
            self._segments.stored.relied[at] = stored.live - need.k, stored
        self._report_enough(earlier.manifest, self.manifest_holders)
        return replace(self._result(earlier.manifest, earlier.copy.parity), class_name=earlier.copy.note.class_name)

    def _uploaded(self, moved_bytes: int) -> None:
        """Report the fragment bytes sent. Their total is known once the source has been read."""
        queued = self._segments.queued_bytes
        self._report("uploading", min(moved_bytes, queued), None if self._built is None else queued)

    def _result(self, manifest: Manifest, parity: int | None = None) -> PutResult:
        assert self._built is not None, "read before there is a manifest"
        packer = self._packer
        senders = self._segments.senders.values()
        unfinished = {sender.segment_id: sender.receipted for sender in senders if sender.enough.is_set()}
        live = {key: self._segments.stored.live_holders(key, row.holders) for key, row in self._rows.items()}
        nodes = {node for key, holders in live.items() for node in unfinished.get(key, holders)}
        labels = [self.network.labels(node) for node in nodes]
        m = self._geometry().m if parity is None else parity
        params = None if self.desk is None else self.desk.terms.params
        shapes = [self._reused.get(key) or Geometry(max(1, len(row.holders) - m), m) for key, row in self._rows.items()]
        places = [places_of(self.network, holders) for holders in live.values()]
        subnets = (  # no selection, and so no relaxed rule, describes a reused segment
            bent_subnets(self._segments.bends, shape.n)
            or Counter(counted_subnets([each.subnet for each in held]) if key in self._reused else ())
            for key, shape, held in zip(live, shapes, places, strict=True)
        )
        health = [(each, len(holders)) for each, holders in zip(shapes, live.values(), strict=True)]
        held_bytes = 0 if self.desk is None else self.desk.ledger.numbers.held_bytes
        name, lane_nodes = self.options.class_name, self.network.lane_size(self.options.class_name)
        spares = None if self.desk is None else known_spares(self.desk.ledger, name, lane_nodes, self._segments.encoded_bytes)
        losses = self._segments.stored.losses_survived(self._rows, m)
        safety = assess(
            part_of(self.network, each.k, each.n, holders, len(holders))
            for each, holders in zip(shapes, live.values(), strict=True)
        )
        stated = min(losses, safety.losses_survived) if safety.limit else losses
        payment = None if self.desk is None else self.desk.payment()
        shortened = [payment.shortens_others] if payment is not None and payment.shortens_others else []
        result = PutResult(
            content=manifest.content,
            kind=manifest.kind,
            files=self._built.files,
            content_bytes=manifest.content_bytes,
            dag_bytes=manifest.dag_bytes,
            unique_bytes=packer.unique_bytes,
            stored_bytes=packer.stored_bytes,
            encoded_bytes=self._segments.encoded_bytes,
            sent_bytes=self._segments.sent_bytes,
            reused_bytes=packer.reused_bytes,
            segments=len(self._rows),
            nodes=len(nodes),
            regions=len({region for region, _ in labels}),
            operators=len({operator for _, operator in labels}),
            seconds=time.monotonic() - self._started,
            reused_from_others_bytes=self._ahead.from_others_bytes if self._ahead else 0,
            notes=[*self._notes, *weakness_notes(health, m), *shortened],
            losses_survived=stated if stated < m else None,
            payment=payment,
            class_name=self.options.class_name,
            reused_stored_bytes=packer.reused_stored_bytes,
            parity=losses,
            fatal_losses=fatal_losses(zip((each.k for each in shapes), places, strict=True)),
            unread_files=self.unread.files,
            nines=safety.nines(params, lane_nodes, subnets, held_bytes, spare_nodes=spares),
        )
        return with_changes(result, self._built)


def _splice_of(source: Source | KeptPack) -> Splice | None:
    return source.blocks if isinstance(source, KeptSource) and isinstance(source.blocks, Splice) else None
