"""Uploads the origin's copies: one put, or a pack of small ones.

Chooses the options and the paying account. puts.py and packs.py order the steps, and client/write/put.py uploads.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import fields, replace
from functools import partial
from pathlib import Path

from dds.client.discovery.network import Network
from dds.client.maintenance.repair.segment import repair_for_put
from dds.client.payment.offers import Confirm, Offer, accept
from dds.client.payment.put_payment import PutPayment, open_payment
from dds.client.payment.put_quoting import SharedByPuts
from dds.client.results import Progress, PutOptions, PutResult
from dds.client.write.pack_publishing import PackObject, PackPut
from dds.client.write.put import Put
from dds.client.write.put_source import KeptSource, Packed
from dds.erasure.geometry import class_geometry
from dds.ledger_client.spending import spending_limit
from dds.ledger_client.unattended import unattended
from dds.node.home.session import HomeSession
from dds.node.origin.jobs import Job, source_of
from dds.primitives.errors import DDSError, OverLimit
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import NodeID
from dds.protocol.quote import packed_bytes_max
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.standing_terms import StandingTerms
from dds.storage.trees.source_types import BuiltTree
from dds.wire.origin import NOTES_MAX, TEXT_CHARS_MAX, OriginPut, OriginResult

OnEnough = Callable[[OriginResult, Network, list[NodeID]], None]


class Sending:
    """All methods raise the errors of a put."""

    def __init__(self, session: HomeSession) -> None:
        self._session, self._shared = session, SharedByPuts()

    async def put(self, job: Job, on_enough: OnEnough) -> OriginResult:
        """Send one object. `on_enough` is called once the network can serve it alone."""
        network, options = await self._session.network(), _options(job.saved.put)
        geometry = class_geometry(options.class_name, options.k, options.m)

        def tell(result: PutResult, holders: list[NodeID]) -> None:
            on_enough(result_message(result, geometry.m - geometry.m // 3), network, holders)

        def on_progress(progress: Progress) -> None:
            job.done_bytes = progress.done_bytes

        catalog = await self._session.catalog()
        with within_quotes([job], self._session.home.catalog_file) as confirm:
            put = self._new(network, catalog, options, confirm=confirm)
            put.on_enough, put.progress = tell, on_progress
            return result_message(await put.run(self._source(job), None, _packed_bytes(job)), geometry.m)

    async def pack(self, name: str, jobs: Sequence[Job], confirm: Confirm = accept) -> Packed:
        """Store the blocks of several jobs in one segment. `confirm`: from `within_quotes`."""
        key = tagged_hash(b"dds/origin-pack/v1", self._session.identity.public, name.encode())
        pack, objects = await self._pack_of(jobs, await self._session.network(), confirm)
        return await pack.store(key, objects)

    async def publish_pack(self, jobs: Sequence[Job], network: Network, packed: Packed) -> dict[str, OriginResult]:
        """Publish the objects of a stored pack. Returns the results by job; the other jobs get their `failure`."""
        results: dict[str, OriginResult] = {}
        if not jobs:
            return results
        pack, objects = await self._pack_of(jobs, network)
        for job, outcome in zip(jobs, await pack.publish(packed, objects), strict=True):
            if isinstance(outcome, DDSError):
                job.failure = outcome
            elif job.blocks is not None:
                put, result = job.saved.put, replace(outcome, files=job.blocks.built.files)
                results[job.id] = result_message(result, class_geometry(put.class_name, put.k, put.m).m)
        return results

    async def _pack_of(
        self, jobs: Sequence[Job], network: Network, confirm: Confirm = accept
    ) -> tuple[PackPut, list[PackObject]]:
        objects = [PackObject(self._source(job), replace(_options(job.saved.put), ack="all")) for job in jobs]
        return PackPut(partial(self._new, network, await self._session.catalog(), confirm=confirm), objects[0].options), objects

    def _new(self, network: Network, catalog: Catalog, options: PutOptions, *, confirm: Confirm) -> Put:
        spool_dir, payment = self._session.home.spool_dir, self._payment(network, options, confirm)
        put = Put(network, catalog, spool_dir, options, lambda progress: None, serve=False, desk=payment, mend=repair_for_put)
        put.is_unattended = True
        return put

    def _payment(self, network: Network, options: PutOptions, confirm: Confirm) -> PutPayment | None:
        ledger, standing = self._session.ledger(network), StandingTerms(self._session.home.terms_dir)
        if ledger is None:
            return None
        return open_payment(ledger, self._session.identity, options, confirm, self._shared, standing, network.first_budget)

    def _source(self, job: Job) -> KeptSource:
        assert job.blocks is not None, "copied before it is sent"
        key = tagged_hash(b"dds/origin-job/v1", self._session.identity.public, job.id.encode())
        return KeptSource(job.blocks, source_of(job.saved.put).name, key, _packed_bytes(job))


@contextmanager
def within_quotes(jobs: Sequence[Job], catalog: Path | None = None) -> Iterator[Confirm]:
    """Limit one attempt to the remainder of these puts' accepted quotes, and yield the confirmation for its own quote.

    An acknowledged put must be able to finish although what earlier attempts paid for has since aged, expired or been released.
    So an attempt may spend the quotes again, if they still cover the whole work at today's price. What all attempts have spent,
    or may have, is recorded in `catalog`, and counts as unattended beyond the quotes.
    """
    quotes = [job.saved.put.cost_max for job in jobs]
    if None in quotes:
        yield accept
        return
    total = sum(filter(None, quotes))
    left = max(0, total - sum(job.spent for job in jobs))  # the catalog forgets a quote after 30 days
    recording = unattended(catalog, "repeating a put", work=f"put {jobs[0].id}", quoted=left) if catalog else nullcontext()
    with recording, spending_limit(left) as limit:

        def confirm(offer: Offer) -> bool:
            is_covered = offer.total * offer.price <= total * offer.quote.price  # the offer's price allows for a further rise
            if catalog and is_covered and not offer.keeps_ms and not offer.is_extension:
                limit.amount = total
            return True

        try:
            yield confirm
        except OverLimit as error:
            error.hint = "it costs more now than when it was put: put it again for a new quote"
            raise
        finally:
            jobs[0].spent += limit.reported.total()
            jobs[0].debited += limit.debited


def _packed_bytes(job: Job) -> int:
    """Return the size as the quote counted it."""
    assert job.blocks is not None, "copied before it is sent"
    put = job.saved.put
    return packed_bytes_max(class_geometry(put.class_name, put.k, put.m), job.blocks.built.root.tsize, job.blocks.count)


def _options(put: OriginPut) -> PutOptions:
    return PutOptions(
        put.class_name,
        put.k,
        put.m,
        put.chunker,
        put.hidden,
        put.follow_symlinks,
        ack="fast",
        dedup=put.dedup,
        term=put.term,
        price_max=put.price_max,
        archive_after_days=put.archive_after_days,
        exclude=put.exclude,
        sealed=put.sealed,
    )


def result_message(result: PutResult, losses_survived: int | None) -> OriginResult:
    values = {each.name: getattr(result, each.name) for each in fields(result) if each.name in OriginResult.__struct_fields__}
    if losses_survived is not None and result.losses_survived is not None:  # a reused segment is weaker
        losses_survived = min(losses_survived, result.losses_survived)
    notes = [note[:TEXT_CHARS_MAX] for note in result.notes[:NOTES_MAX]]
    values["payment"] = result.payment and result.payment.message()
    return OriginResult(**{**values, "notes": notes, "losses_survived": losses_survived})


def result_here(built: BuiltTree, class_name: str) -> OriginResult:
    """Return the result of a put that is copied but not sent yet."""
    return OriginResult(
        content=built.root.cid,
        kind=built.kind,
        files=built.files,
        content_bytes=built.content_bytes,
        dag_bytes=built.root.tsize,
        unique_bytes=built.root.tsize,
        stored_bytes=0,
        encoded_bytes=0,
        sent_bytes=0,
        reused_bytes=0,
        segments=0,
        nodes=0,
        regions=0,
        operators=0,
        seconds=0.0,
        notes=[],
        losses_survived=None,
        class_name=class_name,
    )
