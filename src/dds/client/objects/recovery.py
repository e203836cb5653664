"""Re-registers content that has ended, or that a restored, replaced or first ledger lacks, with the nodes that still hold it.

Nothing is uploaded. Each object is paid until its recorded end date, or for the requested term. Its segments that the ledger
still has are renewed to the same date (renewal.py). An interrupted run can be repeated without paying twice.
Source: docs/spec/ledger.md, "Recovery after a rollback" and "Reviving".
"""

from __future__ import annotations

import asyncio
import shutil
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from dds.client.discovery.network import Network
from dds.client.objects.adoption import Adopted, find_foreign, take_over
from dds.client.objects.erased_segments import note_taking_back
from dds.client.objects.expiry import STORE_AGAIN
from dds.client.objects.home_terms import HomeTerms, load_terms, present_need
from dds.client.objects.receipts import HeldReceipts, last_holders
from dds.client.objects.renewal import TERM, Renewal, RenewalOffer, RenewalResult, Renewed, require_balance
from dds.client.objects.shares import origin_of
from dds.client.payment.books import find_all, read_books
from dds.client.payment.contracts import find_contracts, stand_ins
from dds.client.payment.executor import Executor, Held, new_contract
from dds.client.payment.holds import holding
from dds.client.payment.renewal_budget import ensure_budget_before_paying
from dds.erasure.geometry import ARCHIVE_CLASS, CLASSES, SHARES_CONTRACT, contract_class
from dds.ledger import rent
from dds.ledger.records import (
    ENDED,
    NODES,
    NUMBERS,
    ROLLBACKS,
    SEGMENTS,
    Contract,
    Ended,
    Segment,
    contract_id,
    is_recovery_open,
    number_key,
)
from dds.ledger_client.client import LedgerClient
from dds.placement.roles import ASN, storage_role
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, InputError, LedgerRefused, UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.money import share_ppm
from dds.protocol.contract_choice import draining
from dds.protocol.keeping import SLACK_EPOCHS, running
from dds.protocol.quote import parse_term
from dds.protocol.terms import (
    PRICE_SLACK_PPM,
    LedgerSnapshot,
    Wish,
    above_limit,
    content_end,
    is_cancelled,
    own_end,
    paid_until_ms,
    plan_segment,
    wishes,
)
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.term_records import Need
from dds.storage.disk.fileops import disk_errors
from dds.storage.disk.scratch import make_scratch
from dds.wire.ledger import OpenContract
from dds.wire.receipts import open_receipt

INSTEAD: Final = STORE_AGAIN


@dataclass(frozen=True, slots=True)
class RecoveryResult(RenewalResult):
    """`contents` lists only objects that lacked a segment or a payment. `notes` warns of segments that are poorly spread."""

    segments: int = 0
    notes: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class _Lost:
    """An object with segments that the ledger does not know, or whose stripes it has released."""

    note: ContentNote
    needs: Mapping[SegmentID, Need]
    missing: Mapping[SegmentID, Need]
    contract: OpenContract  # pays for the object; opened if missing
    end_epoch: int
    adopted: Adopted | None  # set for another publisher's object


@dataclass(frozen=True, slots=True)
class RecoveryPlan:
    """What a recovery would pay for."""

    offer: RenewalOffer | None  # None: nothing needs a payment, or can get one
    problems: Mapping[CID, DDSError]  # the objects that cannot be recovered
    _books: LedgerSnapshot
    _notes: Sequence[ContentNote]
    _lost: Sequence[_Lost] = ()
    _bodies: Mapping[SegmentID, Held] = field(default_factory=dict)


@dataclass(slots=True)
class Recovering:
    """One recovery. Call `plan` or `run`, once."""

    network: Network
    catalog: Catalog
    ledger: LedgerClient
    term: str = ""
    confirm: Callable[[RenewalOffer], bool] = lambda offer: True
    unpaid: Mapping[CID, int] = field(default_factory=dict)  # from `find_unpaid`
    _problems: dict[CID, DDSError] = field(default_factory=dict)
    _executor: Executor = field(init=False)
    _stand_ins: dict[bytes, bytes] = field(init=False, default_factory=dict)
    _notes: Counter[str] = field(default_factory=Counter)  # the number of segments for each note
    _contracts: dict[bytes, OpenContract] = field(default_factory=dict)  # contracts that may pay, by ID
    _ended: dict[SegmentID, Segment] = field(default_factory=dict)  # revivable segments, with their last holders
    _registered: int = 0
    _renewal_max: int = 0  # base units of the accepted quote for segments that the ledger still has

    async def run(self, own: Sequence[ContentNote], foreign: Sequence[CID] = ()) -> RecoveryResult:
        """
        Raises:
            InputError: the term is invalid, the account has too little, or the quote was declined.
            UnavailableError: the ledger does not allow recovery now. RemoteError: it is unreachable.
        """
        plan = await self.plan(own, foreign)
        if plan.offer is not None:
            if not self.confirm(plan.offer):
                raise InputError("the quote was not accepted: nothing has changed", hint="accept it with --yes")
            if foreign:
                await note_taking_back(self.network, self.catalog, self.ledger, plan._books)
            await self._recover(plan._books, plan._lost, plan._bodies)
        return await self._result(plan._notes, [each for each in plan._lost if each.note.cid not in self._problems])

    async def plan(self, own: Sequence[ContentNote], foreign: Sequence[CID] = ()) -> RecoveryPlan:
        """Quote it, and send nothing to the ledger. Raises as `run`."""
        found = await load_terms(self.network, self.catalog, self.ledger, own, wanted=[note.cid for note in own])
        others = {cid: await find_foreign(self.network, self.catalog, cid) for cid in foreign}
        needs = {**found.needs, **{cid: each.needs for cid, each in others.items()}}
        segments = [segment for each in needs.values() for segment in each]
        books = await read_books(self.ledger, self.network.key.public, segments, self.network.now_ms)
        self._executor = Executor(self.ledger, self.network.key, self.network.now_ms)
        self._ended = {
            at: each.segment for ended in (await find_revivable(self.ledger, needs)).values() for at, each in ended.items()
        }
        needs = {
            cid: {at: present_need(need, books.segments[at] or self._ended.get(at)) for at, need in each.items()}
            for cid, each in needs.items()
        }
        notes = [*own, *(each.note for each in others.values())]
        wanted = await asyncio.to_thread(lambda: [self._lost(n, needs.get(n.cid, {}), books, others.get(n.cid)) for n in notes])
        lost = [each for each in wanted if each.missing or each.note.cid in self.unpaid]
        unread = UnavailableError("its manifest is currently unavailable", hint="try again later")
        self._problems = {note.cid: unread for note in own if note.cid not in needs and not found.terms[note.cid].is_over}
        if unknown := next((each for each in lost if each.missing.keys() - self._ended.keys()), None):
            await self._require_open(books, unknown)
        return await self._quote(books, notes, lost) if lost else RecoveryPlan(None, self._problems, books, notes)

    def _lost(
        self, note: ContentNote, needs: Mapping[SegmentID, Need], books: LedgerSnapshot, adopted: Adopted | None
    ) -> _Lost:
        params, noted, tier = books.params, self.catalog.terms.end(note.cid), self.catalog.tier(note.cid)
        end = 0 if noted is None or self.term else params.epoch_of(noted.ends_ms - 1) + 1
        if note.cid in self.unpaid and not self.term:
            end = params.epoch_of(self.unpaid[note.cid])
        if end <= books.epoch:
            end = books.epoch + parse_term(self.term or TERM, params.epoch_ms)
        k, n = max(((need.k, need.n) for need in needs.values()), default=(1, 2))
        k, m = (tier.k, tier.m) if tier.k and tier.m else CLASSES.get(note.class_name, (k, n - k))
        name = SHARES_CONTRACT if origin_of(note.name) else contract_class(note.class_name, k, m)
        contract = new_contract(name, k, m, params)
        missing = {segment: need for segment, need in needs.items() if self._is_missing(books, segment, need)}
        return _Lost(note, needs, missing, contract, end, adopted)

    def _is_missing(self, books: LedgerSnapshot, segment: SegmentID, need: Need) -> bool:
        entry = books.segments.get(segment)
        return entry is None or (segment in self._ended and bool(need.stripes & entry.released))

    async def _require_open(self, books: LedgerSnapshot, lost: _Lost) -> None:
        if is_recovery_open(await self.ledger.find(ROLLBACKS), books.epoch):
            return
        contract = self._contract_id(lost.contract)
        await HeldReceipts(self.network, self.catalog, books.chain.network, contract, books.epoch).prompt(min(lost.missing))
        if not is_recovery_open(await self.ledger.find(ROLLBACKS), books.epoch):
            hint = "nodes report a restore within five minutes, so try again. Otherwise, within a week: dds recover --upload"
            raise UnavailableError("too few nodes have reported that the ledger was restored or replaced", hint=hint)

    async def _quote(self, books: LedgerSnapshot, notes: Sequence[ContentNote], lost: Sequence[_Lost]) -> RecoveryPlan:
        named = {self._contract_id(each.contract) for each in lost}
        self._stand_ins = await stand_ins(self.ledger, self.network.key.public, books, named)
        bodies = await self._bodies(books, lost)
        for each in lost:
            if count := len(each.missing.keys() - bodies.keys()):
                message = f"too few nodes offer {count:,} of its segments: the holders are offline or have deleted them"
                self._problems[each.note.cid] = UnavailableError(message, hint=f"try again later; {INSTEAD}")
        lost = [each for each in lost if each.note.cid not in self._problems]
        if not lost:
            return RecoveryPlan(None, self._problems, books, notes)
        books = await self._with_contracts(books, lost)
        asked = wishes(
            ({at: need.stripes for at, need in each.needs.items()}, each.end_epoch, self._contract_id(each.contract))
            for each in lost
        )
        paid = {at: self._paying(books, bodies[at], asked[at]) for each in lost for at in each.missing}
        costs = {at: self._cost(books, body, asked[at]) for at, body in paid.items()}
        renewals = _renewal_costs(books, {at: wish for at, wish in asked.items() if at not in paid})
        offer = await self._offer(books, lost, [(paid[at].contract, cost) for at, cost in costs.items()], renewals)
        paid = {at: each._replace(cost=costs[at].total) for at, each in paid.items()}
        return RecoveryPlan(offer, self._problems, books, notes, lost, paid)

    async def _recover(self, books: LedgerSnapshot, lost: Sequence[_Lost], bodies: Mapping[SegmentID, Held]) -> None:
        if books.budget is None:  # a new or restored ledger lacks it too
            await ensure_budget_before_paying(self.ledger, self.network.key, self.network.first_budget)
        for each in lost:
            if each.adopted is not None:
                await take_over(self.network, self.catalog, each.adopted, each.contract)
        refusals = await self._register(books, bodies)
        for each in lost:
            if refusal := next((refusals[segment] for segment in each.missing if segment in refusals), None):
                self._problems[each.note.cid] = refusal

    def _paying(self, books: LedgerSnapshot, body: Held, wish: Wish) -> Held:
        """Allow for a small price rise. A revival pays only for the needed stripes: the others may be of removed objects.

        Raises:
            UnavailableError: the price is above the contract's limit.
        """
        contract = books.contracts[body.contract]
        price = books.chain.lane(storage_role(body.class_name)).price
        if price > contract.price_max:
            raise above_limit(books.params, contract, price)
        revived = wish.stripes if body.segment.segment_id in self._ended else 0
        return body._replace(revived=revived, price=price + share_ppm(price, PRICE_SLACK_PPM))

    async def _with_contracts(self, books: LedgerSnapshot, lost: Sequence[_Lost]) -> LedgerSnapshot:
        """Add every contract that may pay, including those still to be opened."""
        wanted = self._contracts | {self._contract_id(each.contract): each.contract for each in lost}
        contracts = dict(books.contracts)
        found = await find_contracts(self.ledger, wanted)
        for identifier, new in wanted.items():
            there = found[identifier]
            if there is None or there.cancelled_epoch >= 0:
                self._executor.opening[identifier] = new
                there = Contract(self.network.key.public, new.class_name, new.k, new.m, new.term_epochs, new.price_max)
            contracts[identifier] = there
        return replace(books, contracts=contracts)

    def _cost(self, books: LedgerSnapshot, body: Held, wish: Wish) -> rent.Quote:
        stripes = body.segment.stripes
        price = body.price
        living = books.segments.get(SegmentID(body.segment.segment_id))
        if living is not None and (own := next((each for each in living.sponsors if each.contract == body.contract), None)):
            end = max(own.end_epoch, wish.end_epoch + 1)  # an epoch may begin meanwhile
            return rent.quote_rent(books.params, rent.more_time(living, own, own.stripes | wish.stripes, end, price)[0])
        paid = body.revived or (1 << rent.stripe_count(stripes)) - 1
        return rent.quote(books.params, [rent.sponsored_bytes(stripes, paid)], price, body.term_epochs)

    def _contract_id(self, body: OpenContract) -> bytes:
        named = contract_id(self.network.key.public, body.class_name)
        return self._stand_ins.get(named, named)

    async def _bodies(self, books: LedgerSnapshot, lost: Sequence[_Lost]) -> dict[SegmentID, Held]:
        """A segment that several objects need is paid by the contract of the one that ends last."""
        payers = {segment: each for each in sorted(lost, key=lambda each: each.end_epoch) for segment in each.missing}
        bodies = await self._collect(books, payers)
        moved = {segment: await self._where_held(books, payers[segment], body) for segment, body in bodies.items()}
        return bodies | await self._collect(books, {segment: each for segment, each in moved.items() if each is not None})

    async def _where_held(self, books: LedgerSnapshot, lost: _Lost, body: Held) -> _Lost | None:
        """If automatic tiering moved the segment to the other lane, return `lost` with a contract for that lane."""
        role = storage_role(lost.contract.class_name)
        signers = [open_receipt(raw, self.network.name).node_id for raw in body.segment.receipts]
        numbers = [number_key(each.number) for each in await find_all(self.ledger, NUMBERS, signers) if each is not None]
        others = [node for node in await find_all(self.ledger, NODES, numbers) if role not in node.roles]
        if 2 * len(others) <= len(numbers):
            return None
        name = "standard" if role == ASN else ARCHIVE_CLASS
        k, m = CLASSES[name] if role == ASN else (body.segment.stripes[0].k, max(1, body.segment.stripes[0].m))
        return replace(lost, contract=new_contract(name, k, m, books.params))

    async def _collect(self, books: LedgerSnapshot, payers: Mapping[SegmentID, _Lost]) -> dict[SegmentID, Held]:
        needs: dict[bytes, dict[SegmentID, Need]] = {}
        for segment, each in payers.items():
            needs.setdefault(self._contract_id(each.contract), {})[segment] = each.missing[segment]
            self._contracts[self._contract_id(each.contract)] = each.contract
        bodies, epoch = {}, books.epoch
        for contract, wanted in needs.items():
            holders = await last_holders(self.ledger, {at: self._ended[at] for at in wanted if at in self._ended})
            roots = {segment: self._ended[segment].segment_root for segment in holders}
            receipts = HeldReceipts(self.network, self.catalog, books.chain.network, contract, epoch, holders, roots)
            entries = await receipts.collect(wanted)
            for segment, entry in entries.items():
                bodies[segment] = Held(
                    contract, payers[segment].contract.class_name, epoch, max(1, payers[segment].end_epoch - epoch - 1), entry
                )
        return bodies

    async def _offer(
        self,
        books: LedgerSnapshot,
        lost: Sequence[_Lost],
        payments: Sequence[tuple[bytes, rent.Quote]],
        renewals: Sequence[rent.Quote],
    ) -> RenewalOffer:
        """`payments`: each with its contract."""
        self._renewal_max = sum(cost.total for cost in renewals)
        total = self._renewal_max + sum(cost.total for _, cost in payments)
        costs = [*(cost for _, cost in payments), *renewals]
        balance = await require_balance(self.ledger, self.network.key, total)
        rows = [Renewed(each.note.cid, each.note.name, None, paid_until_ms(books.params, each.end_epoch)) for each in lost]
        term_ms = (max(each.end_epoch for each in lost) - books.epoch) * books.params.epoch_ms
        rent_due = sum(each.rent for each in costs)
        fee = sum(each.fee for each in costs)
        reserve = sum(each.reserve for each in costs)
        return RenewalOffer(rows, term_ms, rent_due, fee, reserve, balance, shortens_others=draining(books, total))

    async def _register(self, books: LedgerSnapshot, bodies: Mapping[SegmentID, Held]) -> dict[SegmentID, LedgerRefused]:
        refusals = {}
        outcomes = await self._executor.register_held(books, list(bodies.values()))
        for segment, done in zip(bodies, outcomes, strict=True):
            if isinstance(done, LedgerRefused):
                refusals[segment] = done
                continue
            self._registered += 1
            for event in done.events:
                if event.name == "segment-recovered":
                    self._notes.update(event.detail.split("; ", 1)[1:])
            is_joined = any(event.name == "sponsored" for event in done.events)  # its holders are unchanged
            if not is_joined and sum(event.name == "locked" for event in done.events) < rent.width(
                bodies[segment].segment.stripes
            ):
                self._notes["some holders are missing or were excluded: nodes will repair this, or run 'dds repair' now"] += 1
        return refusals

    async def _result(self, notes: Sequence[ContentNote], done: Sequence[_Lost]) -> RecoveryResult:
        """Renew the recovered objects' segments that the ledger had kept, and build the result."""
        renewed = RenewalResult([], 0, 0, 0)
        if done:
            ends = {each.note.cid: each.end_epoch for each in done}
            found = await load_terms(self.network, self.catalog, self.ledger, [each.note for each in done], wanted=ends)
            confirm = accepting_up_to(self._renewal_max, self.confirm)
            renewal = Renewal(self.ledger, self.network.key, self.catalog, found, "", confirm, self.network.now_ms)
            renewal.until = ends
            renewal.contracts = {each.note.cid: each.contract for each in done if not each.missing}  # may be lost too
            renewed = await renewal.run()
        failed = [
            Renewed(note.cid, note.name, None, None, error.message, error.hint)
            for note in notes
            if (error := self._problems.get(note.cid))
        ]
        return RecoveryResult(
            [*(replace(row, before_ms=None, adopted=False, beside=False) for row in renewed.contents), *failed],
            self._executor.spent["rent"] + renewed.rent,
            self._executor.spent["fee"] + renewed.fee,
            self._executor.spent["repair-reserve"] + renewed.reserve,
            self._registered,
            [f"{count:,} of {self._registered:,} segments: {note}" for note, count in self._notes.items()],
        )


def _renewal_costs(books: LedgerSnapshot, asked: Mapping[SegmentID, Wish]) -> list[rent.Quote]:
    costs = []
    for segment, wish in asked.items():
        with suppress(UnavailableError):  # the renewal reports it
            costs += [step.cost] if (step := plan_segment(books, segment, wish)) else []
    return costs


@asynccontextmanager
async def scratch_catalog(spool_dir: Path) -> AsyncIterator[Catalog]:
    """For the plan of a restore. The home's daemon would keep whatever its own catalog lists, and a server release it."""
    with disk_errors("making a scratch directory"):
        directory = await asyncio.to_thread(make_scratch, spool_dir)
    try:
        with await asyncio.to_thread(Catalog, directory / "catalog.sqlite") as scratch:
            yield scratch
    finally:
        await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)


def accepting_up_to(amount: int, confirm: Callable[[RenewalOffer], bool]) -> Callable[[RenewalOffer], bool]:
    """Wrap `confirm` to accept up to `amount` without asking, because an accepted quote already includes it."""
    return lambda offer: offer.total <= amount or confirm(offer)


async def find_unpaid(ledger: LedgerClient, catalog: Catalog, found: HomeTerms) -> dict[CID, int]:
    """Find the registered objects whose renewal or sponsorship the ledger has lost, with the promised dates.
    Once nodes have reported a rollback, another publisher's payment does not count: it can end at any time.
    """
    if (books := found.books) is None:
        return {}
    paid_end = own_end if is_recovery_open(await ledger.find(ROLLBACKS), books.epoch) else content_end
    promised, unpaid = await asyncio.to_thread(catalog.wanted.promised), {}
    pre_ledger = {note.cid for note in found.notes if note.put_ms < books.params.genesis_ms}
    for cid, needs in found.needs.items():
        if found.terms[cid].end_epoch is None or found.terms[cid].is_over:
            continue
        stripes, until_ms = {at: need.stripes for at, need in needs.items()}, promised.get(cid, 0)
        sponsors = [each for at in needs if (entry := books.segments[at]) for each in entry.sponsors]
        payers = {each.contract for each in sponsors}
        is_given_up = any(each.contract in books.contracts and is_cancelled(books, each) for each in sponsors)
        is_short = (paid_end(books, stripes) or books.epoch) + SLACK_EPOCHS < books.params.epoch_of(until_ms)
        is_short = is_short or (cid in pre_ledger and own_end(books, stripes) is None)  # it lies in others' segments
        if is_short and not is_given_up and not payers & books.endowed.keys():
            unpaid[cid] = until_ms
    return unpaid


async def pin_listed(network: Network, catalog: Catalog, ledger: LedgerClient, found: HomeTerms) -> None:
    """Another home of this key may have registered the same segments first, and its removal would release them."""
    if (books := found.books) is None:
        return
    shared = (note for note in found.notes if not note.role.is_exclusive)
    if segments := {at for note in shared for at in found.needs.get(note.cid, ()) if running(books, at)}:
        async with holding(catalog, is_complete=True) as hold:
            await Executor(ledger, network.key, network.now_ms).pin(hold, segments, only_unpinned=True)


async def find_revivable(
    ledger: LedgerClient, needs: Mapping[CID, Mapping[SegmentID, Need]]
) -> dict[CID, dict[SegmentID, Ended]]:
    """For each object, return the segments in which its stripes have ended, if the ledger still knows all their holders."""
    segments = list(dict.fromkeys(at for each in needs.values() for at in each))
    living = dict(zip(segments, await find_all(ledger, SEGMENTS, segments), strict=True))
    lacking = {
        cid: [
            at
            for at, need in each.items()
            if (entry := living[at]) is None or present_need(need, entry).stripes & entry.released
        ]
        for cid, each in needs.items()
    }
    if not any(lacking.values()):
        return {}
    gone = [at for at in segments if living[at] is None]
    found = {at: each for at, each in zip(gone, await find_all(ledger, ENDED, gone), strict=True) if each is not None}
    found |= {at: Ended(entry, 0, is_removed=False) for at, entry in living.items() if entry is not None and entry.sponsors}
    return {cid: {at: found[at] for at in ended} for cid, ended in lacking.items() if ended and found.keys() >= {*ended}}
