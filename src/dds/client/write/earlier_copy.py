"""A put of content that is already listed: its new copy replaces the earlier one only if it is paid as long, and
weakens none of the object's other names.

The ContentID is known only when everything has been read, after the quote. So the put either asks for the longer term with a
second quote, or leaves the earlier copy in place and adds its reference to that. Source: docs/spec/catalog.md, "Promises".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace

from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Resolver, own_manifest
from dds.client.objects.home_terms import load_terms, note_put
from dds.client.objects.removal import unused_rent
from dds.client.objects.renewal import RenewalOffer, RenewalResult, keep_until
from dds.client.objects.settling import relying
from dds.client.payment.executor import Executor
from dds.client.payment.put_payment import PutPayment
from dds.client.results import PutOptions
from dds.client.write.dedup import OFF
from dds.client.write.packer import Packer
from dds.client.write.renaming import RENAMED, STAYS
from dds.client.write.reuse_paid import packed_bytes, reused_shapes
from dds.client.write.stored_segments import Stored, StoredSegments
from dds.erasure.geometry import ARCHIVE_CLASS, SIZED_CLASSES, class_geometry
from dds.ledger.records import CONTRACTS
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.spending import amount_left
from dds.primitives.cid import CID
from dds.primitives.errors import InputError, NotFoundError, UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.money import short_tokens
from dds.primitives.text import and_more
from dds.protocol.keeping import is_leaving, own_sponsors, renewed_apart
from dds.protocol.references import Reference, promising
from dds.protocol.terms import LedgerSnapshot, own_end, paid_until_ms
from dds.runtime.dates import date_text
from dds.storage.client_state.catalog import Catalog, ContentNote, TierNote
from dds.storage.client_state.term_records import Need
from dds.wire.manifest import Manifest


@dataclass(frozen=True, slots=True)
class EarlierCopy:
    note: ContentNote
    needs: Mapping[SegmentID, Need]
    end_epoch: int  # of this identity's prepayment; 0: none
    renewed_epoch: int  # roughly, with the renewals that a new copy would not get
    books: LedgerSnapshot | None = None

    @property
    def parity(self) -> int:
        return min((need.n - need.k for need in self.needs.values()), default=0)


class EarlierCopyStays(Exception):
    """Stops a put before it publishes its manifest."""

    def __init__(self, copy: EarlierCopy, manifest: Manifest, segments: Mapping[SegmentID, Stored]) -> None:
        self.copy, self.manifest, self.segments = copy, manifest, segments


@dataclass(slots=True)
class Replacement:
    """For one put: `decide` before its manifest is published, then `record` and `finish`; or `keep`."""

    network: Network
    catalog: Catalog
    desk: PutPayment | None
    notes: list[str]
    references: Sequence[Reference]  # those that the put adds
    until_ms: int = 0  # what the new copy must reach, if the put's term does not
    _seen: ContentNote | None = None
    _earlier: EarlierCopy | None = None
    _unused: Collection[SegmentID] = ()  # its segments that the new copy leaves unused
    _weakened: str = ""  # what another name would lose with it, such as "the redundancy of photos"
    _is_same: bool = False  # the put reuses exactly the listed copy

    async def decide(self, content: CID, options: PutOptions, packer: Packer, stored: StoredSegments) -> None:
        """
        Raises:
            EarlierCopyStays. InputError: neither copy can keep all promises, or the second quote for that was declined.
        """
        catalog, desk = self.catalog, self.desk
        self._seen, needs = await asyncio.to_thread(lambda: (catalog.content(content), catalog.terms.needs([content])))
        segments = {run.segment for run in packer.runs}  # without those of a large manifest, which are not packed yet
        self._is_same = segments == needs.get(content, {}).keys()
        if self._seen is None or desk is None or (self._is_same and not _demotes(needs.get(content, {}), options, desk)):
            return
        copy = await _find_earlier(self.network, catalog, desk, self._seen)
        params, end = desk.terms.params, desk.terms.end_epoch + 1  # a new term starts with the next epoch
        self._earlier = copy
        self._unused = copy.needs.keys() - segments
        if segments != copy.needs.keys() or self._is_same:
            await self._protect_others(copy, options, stored)
        if max(copy.end_epoch, copy.renewed_epoch) <= end or segments == copy.needs.keys():
            return
        is_default = (options.by_default or options.class_name in SIZED_CLASSES) and options.dedup != OFF and not options.sealed
        if is_default and (copy.end_epoch > end or not (options.term or options.until_ms_min)):
            await _stay_if_sound(catalog, stored, copy)
        if copy.end_epoch > end:
            reused = await asyncio.to_thread(reused_shapes, catalog, self.network.name, packer.runs)
            try:
                await desk.agree_until(copy.end_epoch, packed_bytes(packer), reused)
            except InputError:
                await _stay_if_sound(catalog, stored, copy)
                raise
            self.until_ms = paid_until_ms(params, copy.end_epoch)
            self.notes.append(f"it replaces an earlier copy, and keeps that one's term to {date_text(self.until_ms)}")
        if copy.renewed_epoch > end:
            self.notes.append(
                "the money or endowment that renewed the earlier copy does not renew this one; see 'dds list', and "
                "'dds renew --auto'"
            )

    def record(self, note: ContentNote, tier: TierNote, manifest: Manifest, ends_ms: int | None) -> None:
        """List the new copy. Call it in a transaction."""
        catalog = self.catalog
        cid = note.cid
        before = catalog.content(cid)
        promised_ms = self.until_ms
        is_overtaken = before is not None and (self._seen is None or before.put_ms != self._seen.put_ms)  # by another put
        if is_overtaken or (self._is_same and manifest.sections):
            promised_ms = max(promised_ms, catalog.wanted.promised([cid]).get(cid, 0))
        catalog.add_content(note, tier, promising(self.references, self._own_end_ms()))
        catalog.care.note_manifest(cid, manifest.sign(self.network.key, self.network.name))
        note_put(catalog, self.network.name, manifest, ends_ms)
        if ends_ms is None:
            return
        catalog.wanted.promise({cid: max(ends_ms, promised_ms)})
        if before is not None:
            catalog.wanted.shorten(cid, max(ends_ms, promised_ms))  # a longer date was no longer paid: it had been given up
            if promised_ms > ends_ms or manifest.sections:  # a large object's layout is recorded when a plan reads it
                catalog.keeping.doubt(cid)

    async def finish(self, content: CID) -> None:
        if self._weakened:
            self.notes.append(f"the earlier copy is damaged, so this one replaces it, although that weakens {self._weakened}")
        if self._earlier is not None and self._earlier.books is not None:
            needed = await asyncio.to_thread(self.catalog.terms.needed, self._unused)
            if refund := unused_rent(self._earlier.books, set(self._unused) - needed):
                self.notes.append(f"about {short_tokens(refund)} of unused rent is refunded when the earlier copy has ended")
        if self.desk is not None and self.until_ms:
            self._count(await _extend(self.network, self.catalog, self.desk.ledger, content, self.until_ms))

    async def keep(self, copy: EarlierCopy) -> None:
        assert self.desk is not None
        until_ms = max(self.until_ms, paid_until_ms(self.desk.terms.params, copy.end_epoch))  # or renewals outlast the term
        added = promising(self.references, self._own_end_ms())
        self._count(await refer_to(self.network, self.catalog, self.desk.ledger, copy.note.cid, added, until_ms, self._agrees))
        why = f"a new one would weaken {self._weakened}" if self._weakened else "it is stored for longer"
        self.notes[:] = [each for each in self.notes if each.startswith(RENAMED)]  # the others describe the dropped copy
        self.notes.append(f"{STAYS}, in class {copy.note.class_name}, because {why}; 'dds tier move' changes its class")

    def _own_end_ms(self) -> int:
        return 0 if self.desk is None else self.desk.terms.until_ms

    async def _protect_others(self, copy: EarlierCopy, options: PutOptions, stored: StoredSegments) -> None:
        """Keep a healthy copy that gives the object's other references more than the new one would. Raises as `decide`."""
        assert self.desk is not None
        own = {each.key for each in self.references}
        others = [each.name for each in copy.note.references if each.key not in own]
        is_paid = copy.end_epoch or copy.renewed_epoch
        if not (others and is_paid) or not (lost := await _advantage(copy, options, self.desk)):
            return
        self._weakened = f"the {lost} of {and_more(others[0], len(others))}"
        try:
            await _stay_if_sound(self.catalog, stored, copy)
        except EarlierCopyStays:
            if options.sealed and not _is_sealed(copy):
                raise InputError(
                    f"a sealed copy would weaken {self._weakened}, which has the same content",
                    hint=f"put it in the class of that object, {copy.note.class_name}, or without --sealed",
                ) from None
            if options.term or options.until_ms_min or copy.renewed_epoch < self.desk.terms.end_epoch:
                self.until_ms = self._own_end_ms()  # the copy that stays must keep this put's promise too
            raise

    def _agrees(self, renewal: RenewalOffer) -> bool:
        """Ask with a second quote if extending the earlier copy costs more than the first has left."""
        assert self.desk is not None
        if renewal.total <= amount_left(renewal.total):
            return True
        empty = self.desk.terms.offer([], 0, renewal.balance)
        quote = replace(empty.quote, rent=renewal.rent, fee=renewal.fee, reserve=renewal.reserve)
        return self.desk.confirm(replace(empty, quote=quote, keeps_ms=self._own_end_ms()))

    def _count(self, paid: RenewalResult) -> None:
        assert self.desk is not None
        for row in paid.contents:
            self.desk.add_extension(paid.rent, paid.fee, paid.reserve, row.after_ms or 0)


async def _find_earlier(network: Network, catalog: Catalog, desk: PutPayment, note: ContentNote) -> EarlierCopy:
    found = await load_terms(network, catalog, desk.ledger, [note])
    books, needs = found.books, found.needs.get(note.cid, {})
    stripes = {at: need.stripes for at, need in needs.items()}
    if books is None or is_leaving(books, needs):
        return EarlierCopy(note, needs, 0, 0)
    if not needs:  # its manifest is unavailable
        return EarlierCopy(note, needs, books.params.epoch_of(found.terms[note.cid].ends_ms or 0), 0)
    return EarlierCopy(note, needs, own_end(books, stripes) or 0, renewed_apart(books, stripes, desk.terms.contract), books)


def _demotes(needs: Mapping[SegmentID, Need], options: PutOptions, desk: PutPayment) -> bool:
    """Whether a put that reuses the listed copy would only list it in a weaker class, and end its upgrades by joining it."""
    funds = desk.terms.funds
    if funds is None or options.by_default or options.sealed:
        return False
    brings_money = desk.terms.contract in funds.contracts and funds.is_funded(desk.terms.contract)
    parity = class_geometry(options.class_name, options.k, options.m).m
    return not brings_money and all(parity < need.n - need.k for need in needs.values())


async def _advantage(copy: EarlierCopy, options: PutOptions, desk: PutPayment) -> str:
    """Name what the earlier copy has and the put's would lack, apart from prepaid time; empty if nothing."""
    if class_geometry(options.class_name, options.k, options.m).m < copy.parity:
        return "redundancy"
    if _is_sealed(copy) and not options.sealed and options.class_name != ARCHIVE_CLASS:
        return "sealing"
    if copy.renewed_epoch > desk.terms.end_epoch + 1:
        return "renewal"
    renews = copy.books is not None and any(each.renews for each in copy.books.contracts.values())
    contract = await desk.ledger.find(CONTRACTS, desk.terms.contract)
    return "renewal" if renews and contract is not None and not contract.renews else ""


def _is_sealed(copy: EarlierCopy) -> bool:
    books = copy.books
    return books is not None and all(any(each.sealed for each in own_sponsors(books, at)) for at in copy.needs)


async def _stay_if_sound(catalog: Catalog, stored: StoredSegments, copy: EarlierCopy) -> None:
    """Raise EarlierCopyStays if it is complete, can be found, and is as healthy as a reused segment must be."""
    if not copy.needs or copy.note.cid in await asyncio.to_thread(catalog.care.partials):
        return
    await stored.hold(copy.needs)
    segments = {at: found for at in copy.needs if (found := await stored.on_ledger(at))}
    if not all(at in segments and segments[at].is_reusable(need.n - need.k) for at, need in copy.needs.items()):
        return
    resolver = Resolver(stored.network)
    try:
        manifest = (await own_manifest(stored.network, resolver, copy.note)).manifest
    except NotFoundError:
        return
    finally:
        resolver.close()
    raise EarlierCopyStays(copy, manifest, segments)


async def refer_to(
    network: Network,
    catalog: Catalog,
    ledger: LedgerClient | None,
    content: CID,
    references: Sequence[Reference],
    until_ms: int = 0,
    confirm: Callable[[RenewalOffer], bool] = lambda offer: True,
) -> RenewalResult:
    """Give a listed object these references too, as a put would, and keep it at least until `until_ms`.

    Raises:
        UnavailableError: it was removed or replaced meanwhile, or cannot be extended. As `Renewal.run`.
    """
    needs, paid = await asyncio.to_thread(catalog.terms.needs, [content]), RenewalResult([], 0, 0, 0)
    until_ms = max([until_ms, *(each.ends_ms for each in (await asyncio.to_thread(catalog.terms.ends, [content])).values())])

    def record() -> None:
        note, now = catalog.content(content), catalog.terms.needs([content])
        if note is None or now.get(content, {}).keys() != needs.get(content, {}).keys():
            raise UnavailableError("the same content was removed or stored again meanwhile", hint="try again")
        again = replace(note, put_ms=max(network.now_ms(), note.put_ms + 1))
        catalog.add_content(again, catalog.tier(content), promising(references, until_ms))
        for each in now.items():
            catalog.terms.set_needs(*each)

    async with relying(network, catalog, ledger) as hold:
        if ledger is not None:
            await hold.add(needs.get(content, ()))
            await Executor(ledger, network.key).pin(hold, needs.get(content, ()))
            paid = await _extend(network, catalog, ledger, content, until_ms, confirm)
        await asyncio.to_thread(catalog.database.batch, "recording a reference", record)
    return paid


async def _extend(
    network: Network,
    catalog: Catalog,
    ledger: LedgerClient,
    content: CID,
    until_ms: int,
    confirm: Callable[[RenewalOffer], bool] = lambda offer: True,
) -> RenewalResult:
    paid = await keep_until(network, catalog, ledger, {content: until_ms}, confirm)
    for row in paid.contents:
        if row.problem is not None:
            raise UnavailableError(f"cannot keep {row.name} for as long as was promised: {row.problem}", hint=row.hint)
    return paid
