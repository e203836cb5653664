"""The one place that pays for storage, and that pins and releases it, within the open spending limits.

Decides how that is batched and repeated. protocol/terms.py and put_terms.py decide what is paid, and objects/removal.py what is
unused. Source: docs/spec/quotes.md; docs/spec/catalog.md, "Promises", "Releasing".
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple, TypeVar

from msgspec.structs import replace as replace_fields

from dds.client.payment.books import content_parts, find_all, read_books
from dds.client.payment.headroom import Purpose
from dds.client.payment.holds import Hold
from dds.client.payment.put_terms import TERM, PutTerms
from dds.erasure.geometry import SHARES_CONTRACT, built_in_contracts
from dds.ledger.params import Params
from dds.ledger.pins import pins_of
from dds.ledger.price_limit import NO_LIMIT
from dds.ledger.records import RENEWAL_BUDGETS, SEGMENTS, Contract, SponsorEntry, contract_id
from dds.ledger.rent import Quote
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.results import TxDone
from dds.ledger_client.spending import spendable
from dds.primitives.errors import DDSError, LedgerRefused, UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.protocol.keeping import is_leaving, own_sponsors
from dds.protocol.quote import parse_term
from dds.protocol.terms import LedgerSnapshot, Step, Wish, plan_segment
from dds.storage.disk.clock import wall_clock_ms
from dds.wire.ledger import (
    BATCH_MAX,
    EPOCH_MAX,
    KEY_CONSENT_TAG,
    AddKey,
    AllowWidening,
    AnyBody,
    CancelReservations,
    Deposit,
    EraseSegments,
    KnownPins,
    MoveSegments,
    OpenContract,
    Pay,
    PinDrafts,
    PinSegments,
    Prepay,
    Reencode,
    RegisterDrafts,
    RegisterHeld,
    RegisterSegments,
    ReleaseSegments,
    Reserve,
    ReserveUpkeep,
    RestoreEncoding,
    ReviveSegment,
    RevokeKey,
    SealStripes,
    SegmentEntry,
    SetContract,
    SetRenewalBudget,
    SetRenewing,
    Transfer,
    Unsponsor,
    WithdrawEscrow,
)
from dds.wire.pins import PIN_BYTES

T = TypeVar("T")
FEES: Final = ("fee", "fee-burned")
TOO_LATE: Final = ("segment-ended", "not-sponsored", "no-such-segment", "stripe-released")  # refusal codes
REPLACED_PINS_KEPT: Final = 4  # for a ledger that is restored from a backup
CONTRACT_EXISTS: Final = "contract-exists"
BUDGET_FRESH_MS: Final = 30_000  # an older sight of a missing budget is checked again: another home may have turned it off


class FirstBudget(NamedTuple):
    """The renewal budget of an identity that had none at `seen_ms`."""

    limit: int
    seen_ms: int


class Sealing(NamedTuple):
    contract: bytes
    segment_id: SegmentID
    stripes: int
    price: int  # of the sponsorship afterwards, per MiB-epoch
    cost: int  # at most


class Held(NamedTuple):
    """A segment that nodes still hold, with the receipts that they have signed for `contract` in `epoch`."""

    contract: bytes
    class_name: str
    epoch: int
    term_epochs: int
    segment: SegmentEntry
    revived: int = 0  # the stripes to pay for, if it has ended; 0: the ledger has lost it
    price: int = 0  # per MiB-epoch, at most
    cost: int = 0  # at most

    def purchase(self) -> RegisterHeld | ReviveSegment:
        if self.revived:
            return ReviveSegment(self.contract, self.epoch, self.term_epochs, self.segment, _bitmap(self.revived))
        return RegisterHeld(self.contract, self.epoch, self.term_epochs, self.segment)


@dataclass(slots=True)
class Executor:
    """All methods raise RemoteError if the ledger is unreachable, and are safe to repeat with a new snapshot."""

    ledger: LedgerClient
    key: SigningKey
    clock_ms: Callable[[], int] = wall_clock_ms
    opening: dict[bytes, OpenContract] = field(default_factory=dict)  # contracts to open, by ID
    budgeting: list[FirstBudget] = field(default_factory=list, kw_only=True)  # at most one; it goes with the next payment
    consents: dict[bytes, AllowWidening] = field(default_factory=dict, kw_only=True)  # by segment; sent with its registration
    spent: dict[str, int] = field(default_factory=lambda: {"rent": 0, "fee": 0, "repair-reserve": 0})
    problems: dict[SegmentID, DDSError] = field(default_factory=dict)  # why segments could not be extended or widened

    # -- extending --------------------------------------------------------------------------------------------------------

    def plan(self, books: LedgerSnapshot, asked: Mapping[SegmentID, Wish]) -> list[Step]:
        """Return the remaining steps, and record a problem for each segment that cannot be renewed."""
        steps = []
        for segment_id, wish in asked.items():
            try:
                step = plan_segment(books, segment_id, wish)
            except UnavailableError as error:
                self.problems[segment_id] = error
            else:
                steps += [step] if step is not None else []
        return steps

    async def pay(self, books: LedgerSnapshot, asked: Mapping[SegmentID, Wish], steps: Sequence[Step]) -> None:
        """Send the steps of a `plan`. A refusal for one segment is recorded, and does not block the others."""
        groups: dict[tuple[bytes, int, int], list[Step]] = {}
        for step in sorted(steps, key=lambda step: step.segment_id):
            end = max(0, asked[step.segment_id].end_epoch - books.epoch + books.clock)
            groups.setdefault((step.contract, step.price, end), []).append(step)
        for (_, _, end), group in groups.items():
            for at in range(0, len(group), BATCH_MAX):
                await self._prepay(books, asked, group[at : at + BATCH_MAX], end)

    async def take_back(self, books: LedgerSnapshot, released: Sequence[tuple[SegmentID, SponsorEntry]]) -> None:
        """Give released sponsorships their former ends, which is free and needs no plan. Refusals: as in `pay`."""
        for contract in dict.fromkeys(entry.contract for _, entry in released):
            entries = {at: entry for at, entry in released if entry.contract == contract}
            asked = {at: Wish(entry.stripes, entry.prepaid_end, contract) for at, entry in entries.items()}
            await self.pay(
                books, asked, [Step(at, contract, 0, 0, Quote(0, 0, 0), price=entry.price) for at, entry in entries.items()]
            )

    async def _prepay(self, books: LedgerSnapshot, asked: Mapping[SegmentID, Wish], steps: Sequence[Step], end: int) -> None:
        """All segments in one transaction or, if that is refused, one by one."""
        seen = {step.segment_id: books.segments.get(step.segment_id) for step in steps if step.join}
        parts = await content_parts(self.ledger, {step.segment_id: asked[step.segment_id].stripes for step in steps}, seen)
        cost = sum(step.cost.total for step in steps)
        try:
            await self._buy(steps[0].contract, Pay(Prepay(steps[0].contract, parts), steps[0].price, cost, end))
        except LedgerRefused as refusal:
            if len(steps) == 1:
                self.problems[steps[0].segment_id] = refusal
            else:
                for step in steps:
                    await self._prepay(books, asked, [step], end)

    # -- other payments: these raise LedgerRefused -------------------------------------------------------------------------

    async def reserve(
        self, terms: PutTerms, class_name: str, width: int, m: int, fragment_bytes_max: int, purpose: Purpose = Purpose.CONTENT
    ) -> TxDone:
        purchase = Reserve(terms.contract, 1, width, m, fragment_bytes_max)
        if purpose != Purpose.CONTENT:
            purchase = ReserveUpkeep(terms.contract, 1, width, m, fragment_bytes_max, is_repack=purpose == Purpose.REPACK)
        return await self._buy(
            terms.contract, Pay(purchase, terms.price, 0, term_epochs=terms.drawn_epochs, class_name=class_name)
        )

    async def register(self, terms: PutTerms, entry: SegmentEntry, cost: int, *, is_draft: bool = False) -> TxDone:
        purchase = RegisterDrafts([entry]) if is_draft else RegisterSegments([entry])
        payment = Pay(purchase, terms.price, cost, term_epochs=terms.epochs)
        return await self._buy(terms.contract, payment, self.consents.pop(entry.segment_id, None))

    async def reencode(self, terms: PutTerms, entry: SegmentEntry, cost: int, *, keeps_end: bool) -> TxDone:
        return await self._buy(
            terms.contract, Pay(Reencode(entry), terms.price, cost, term_epochs=0 if keeps_end else terms.epochs)
        )

    async def seal(self, terms: PutTerms, due: Sealing) -> TxDone:
        return await self._buy(
            due.contract, Pay(SealStripes(due.contract, due.segment_id, _bitmap(due.stripes)), terms.limit, due.cost)
        )

    async def register_held(self, books: LedgerSnapshot, held: Sequence[Held]) -> list[TxDone | LedgerRefused]:
        """Pay again for segments that nodes still hold. Refusals are returned."""
        payments = [Pay(each.purchase(), each.price, each.cost, class_name=each.class_name) for each in held]
        return await self._buy_all([each.contract for each in held], payments)

    async def transfer(self, account: bytes, amount: int) -> None:
        await self.ledger.submit(self.key, Transfer(account, amount))

    async def empty_escrow(self, identifier: bytes, contract: Contract) -> None:
        await self.ledger.submit(self.key, WithdrawEscrow(identifier, contract.withdrawable))

    async def cancel(self, reservations: Collection[bytes]) -> None:
        """Each in its own transaction, so that one that is already closed does not block the others."""
        await self.ledger.submit_many(self.key, [CancelReservations([each]) for each in sorted(reservations)])

    async def _buy(self, contract: bytes, payment: Pay, consent: AllowWidening | None = None) -> TxDone:
        (outcome,) = await self._buy_all([contract], [payment], consent)
        if isinstance(outcome, LedgerRefused):
            raise outcome
        return outcome

    async def _buy_all(
        self, contracts: Sequence[bytes], payments: Sequence[Pay], consent: AllowWidening | None = None
    ) -> list[TxDone | LedgerRefused]:
        """Each payment comes with its planned cost. The ledger's state may have changed since, so each may also take its part
        of what the spending limits have to spare, and the ledger refuses anything beyond.
        """
        costs = [each.cost_max for each in payments]
        spare = max(0, await spendable() - sum(costs)) // max(1, len(costs))
        bounded = [replace_fields(each, cost_max=each.cost_max + spare) for each in payments]
        opening = [self.opening[each] for each in dict.fromkeys(contracts) if each in self.opening]
        if shares := next((each for each in opening if each.class_name == SHARES_CONTRACT), None):
            await self.open_for_shares(shares)
            opening.remove(shares)
        budget = await self._missing_budget()
        before: list[AnyBody] = [*budget, *opening]
        after = [] if consent is None else [consent]
        escrow_max = [0] * len(before) + costs + [0] * len(after)
        outcomes = await self.ledger.submit_many(self.key, [*before, *bounded, *after], escrow_max=escrow_max)
        if consent is not None and isinstance(refusal := outcomes.pop(), LedgerRefused):
            self.problems[SegmentID(consent.segment_id)] = refusal
        if budget and isinstance(outcomes[0], TxDone):  # a key that cannot set it cannot pay either, and is told so below
            self.budgeting.clear()
        outcomes = outcomes[len(budget) :]
        for opened in outcomes[: len(opening)]:
            if isinstance(opened, LedgerRefused) and opened.refusal != CONTRACT_EXISTS:  # another put has just opened it
                outcomes = [opened if isinstance(each, LedgerRefused) else each for each in outcomes]
        for each in contracts:
            self.opening.pop(each, None)
        for done in outcomes:
            if isinstance(done, TxDone):
                self._count(done)
        return outcomes[len(opening) :]

    async def _missing_budget(self) -> list[SetRenewalBudget]:
        is_stale = any(abs(self.clock_ms() - each.seen_ms) > BUDGET_FRESH_MS for each in self.budgeting)
        if is_stale and await self.ledger.find(RENEWAL_BUDGETS, self.key.public) is not None:
            self.budgeting.clear()
        return [SetRenewalBudget(each.limit) for each in self.budgeting]

    async def open_for_shares(self, body: OpenContract) -> None:
        """The ledger opens every contract with renewal on. Nothing is bought until it has confirmed that it is off."""
        stop = SetRenewing(contract_id(self.key.public, SHARES_CONTRACT), False)
        for outcome in await self.ledger.submit_many(self.key, [body, stop]):
            if isinstance(outcome, LedgerRefused) and outcome.refusal != CONTRACT_EXISTS:
                raise outcome

    async def reopen(self, name: bytes, old: Contract) -> None:
        """Open a cancelled contract with its former terms. An opening alone turns renewal on, and may drop the price limit."""
        opening = OpenContract(old.class_name, old.k, old.m, old.term_epochs, old.price_max, 0)
        bodies: list[AnyBody] = [opening, SetContract(name, old.term_epochs, old.price_max), SetRenewing(name, old.renews)]
        for outcome in await self.ledger.submit_many(self.key, bodies):
            if isinstance(outcome, LedgerRefused):
                raise outcome

    def _count(self, done: TxDone) -> None:
        for event in done.events:
            name = "fee" if event.name in FEES else event.name
            if name in self.spent:
                self.spent[name] += event.amount

    # -- pinning and releasing --------------------------------------------------------------------------------------------

    async def pin(
        self, hold: Hold, segments: Collection[SegmentID], *, only_unpinned: bool = False, job: bytes | None = None
    ) -> set[SegmentID]:
        """Keep other homes from releasing these segments. One may just have done so: look at the ledger afterwards.
        `only_unpinned` skips those with a pin that this catalog knows, which suffices for an object that it already lists.

        It ends their drafts, unless it is for a put that will do so itself. That names its `job`, and gets the drafts.
        """
        catalog, pin, wanted = hold.catalog, os.urandom(PIN_BYTES), sorted(set(segments) - hold.pinned)
        known = await asyncio.to_thread(catalog.keeping.relied_pins, wanted)
        replaced, dead = dict[SegmentID, list[bytes]](), dict[SegmentID, list[bytes]]()
        drafts = set[SegmentID]()
        for at, entry in zip(wanted, await find_all(self.ledger, SEGMENTS, wanted), strict=True):
            if entry is not None and entry.room is None:
                live = [each for each in pins_of(entry, self.key.public) if each in known.get(at, ())]
                is_draft = entry.draft_of == self.key.public
                if is_draft and job is not None:
                    drafts.add(at)
                if is_draft or not (only_unpinned and live):
                    replaced[at], dead[at] = live, [each for each in known.get(at, ()) if each not in live][REPLACED_PINS_KEPT:]
        await hold.paying({at: [pin, *each] for at, each in replaced.items()})
        if drafts and job is not None:
            await hold.drafting(drafts, job)
            await self._in_batches(partial(PinDrafts, pin), [KnownPins(at, replaced.pop(at)) for at in sorted(drafts)])
        missed = await self._in_batches(partial(PinSegments, pin), [KnownPins(*each) for each in replaced.items()])
        hold.pinned.update(replaced.keys() - {each.segment_id for each in missed})
        await asyncio.to_thread(catalog.keeping.forget_pins, dead)
        return drafts

    async def finish_drafts(self, segments: Collection[SegmentID], hold: Hold | None) -> None:
        """Give these drafts the full notice. Call it before the content that needs them is acknowledged.
        `hold`: None for exclusive segments, whose pins no catalog records.

        Raises:
            UnavailableError: one was released meanwhile, and has ended.
        """
        pin = os.urandom(PIN_BYTES)
        if hold is not None:
            await hold.paying(dict.fromkeys(segments, (pin,)))
        await self._in_batches(partial(PinSegments, pin), [KnownPins(at, []) for at in sorted(segments)])
        books = await read_books(self.ledger, self.key.public, segments, self.clock_ms)  # a release may have come first
        released = [(at, each) for at in segments if is_leaving(books, [at]) for each in own_sponsors(books, at)]
        await self.take_back(books, released)
        if any(at in self.problems or not own_sponsors(books, at) for at in segments):
            raise UnavailableError("a part of the upload was removed before it was finished", hint="upload it again")

    async def release_pins(self, pins: Mapping[SegmentID, Collection[bytes]]) -> None:
        """Remove these pins. The ledger ends a segment's rent if it then has no other."""
        await self._in_batches(ReleaseSegments, [KnownPins(at, sorted(pins[at])) for at in sorted(pins)])

    async def leave(self, contract: bytes, segments: Collection[SegmentID]) -> None:
        """End one contract's rent, where another of this publisher has taken it over."""
        await self._in_batches(partial(Unsponsor, contract), sorted(map(bytes, segments)))

    async def erase(self, segments: Collection[SegmentID], epochs_max: int = EPOCH_MAX) -> None:
        """Have nodes delete these released or expired segments within the default notice period."""
        await self._in_batches(partial(EraseSegments, epochs_max=epochs_max), sorted(map(bytes, segments)))

    # -- working keys: `key` is the root, and these raise LedgerRefused ---------------------------------------------------

    async def add_key(self, key: SigningKey, name: str, salt: bytes) -> None:
        network, *_ = await self.ledger.signed_networks()
        await self.ledger.submit(
            self.key, AddKey(key.public, key.sign_tagged(KEY_CONSENT_TAG, network, self.key.public), name, salt)
        )

    async def revoke_key(self, account: bytes, heir: bytes, since_ms: int | None = None, *, passes_budget: bool = True) -> None:
        """The heir gets the account's settings as they were at `since_ms`."""
        await self.ledger.submit(self.key, RevokeKey(account, heir, built_in_contracts(), since_ms, passes_budget))

    async def loosen_contract(self, name: bytes, contract: Contract, price_max: int, *, renews: bool) -> None:
        """Raise its price limit and turn its renewal on, where it does not allow as much."""
        if price_max > contract.price_max:
            await self.ledger.submit(self.key, SetContract(name, contract.term_epochs, price_max))
        if renews and not contract.renews:
            await self.ledger.submit(self.key, SetRenewing(name, True))

    async def stop_renewing(self, name: bytes) -> None:
        await self.ledger.submit(self.key, SetRenewing(name, False))

    async def restore_encodings(
        self, account: bytes, since_ms: int, epoch: int, entries: Collection[SegmentEntry]
    ) -> list[TxDone | LedgerRefused]:
        """Refusals are returned."""
        return await self.ledger.submit_many(self.key, [RestoreEncoding(account, since_ms, epoch, each) for each in entries])

    async def move_segments(self, account: bytes, heir: bytes, segments: Collection[SegmentID], take_back: bool) -> None:
        """Segments that have ended are not revived."""
        await self._in_batches(partial(MoveSegments, account, heir, take_back=take_back), sorted(set(map(bytes, segments))))

    async def _in_batches(self, body_of: Callable[[list[T]], AnyBody], items: list[T]) -> list[T]:
        """A refused batch is sent again item by item. Returns the items whose sponsorship has ended."""
        missed = []
        for at in range(0, len(items), BATCH_MAX):
            try:
                await self.ledger.submit(self.key, body_of(part := items[at : at + BATCH_MAX]))
            except LedgerRefused:
                outcomes = await self.ledger.submit_many(self.key, [body_of([item]) for item in part])
                for item, outcome in zip(part, outcomes, strict=True):
                    if isinstance(outcome, LedgerRefused):
                        if outcome.refusal not in TOO_LATE:
                            raise outcome from None
                        missed.append(item)
        return missed


async def deposit_for_reads(submit: Callable[[SigningKey, AnyBody], Awaitable[object]], key: SigningKey, amount: int) -> None:
    await submit(key, Deposit(amount))


def new_contract(class_name: str, k: int, m: int, params: Params) -> OpenContract:
    """A contract with the default terms and no money. No option of the command that needs it may end up in it."""
    return OpenContract(class_name, k, m, parse_term(TERM, params.epoch_ms), NO_LIMIT, 0)


def _bitmap(stripes: int) -> bytes:
    return stripes.to_bytes(8, "little")
