"""Renews content: extends each object by `term` from its current end, or from now if that has passed.

The current end is that of this home's own payments. If only others pay for part of an object, that part counts from now,
however long they have paid: each sponsor prepays as if it were alone, and would otherwise pay for all of their time too.

A segment shared by several objects is paid once, until the latest end requested, and is skipped if already paid that long. The
target ends are recorded before any payment, so an interrupted renewal can be run again and keeps them. The order is: quote,
confirm, fund the escrow, sponsor missing stripes, extend. A refusal for one object does not block the others. protocol/terms.py
computes each segment's needs and cost.
Source: docs/spec/ledger.md, "Segments, assignments, sponsors".
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from msgspec.structs import replace as replace_fields

from dds.client.objects.expiry import RECOVER, RESCUE, UNREGISTERED, over
from dds.client.objects.home_terms import HomeTerms, contract_of
from dds.client.payment.books import read_books
from dds.client.payment.put_escrow import NO_ESCROW
from dds.client.payment.put_payment import FEES
from dds.ledger.records import ACCOUNTS, CONTRACTS, Contract, contract_id
from dds.ledger_client.client import LedgerClient, TxDone
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, InputError, InsufficientBalance, LedgerRefused, UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.primitives.money import format_tokens
from dds.protocol.quote import parse_term
from dds.protocol.terms import (
    PUT_AGAIN,
    LedgerSnapshot,
    Step,
    TermOver,
    Wish,
    is_released,
    own_end,
    paid_until_ms,
    plan_segment,
    wishes,
)
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.disk.clock import wall_clock_ms
from dds.wire.ledger import BATCH_MAX, AnyBody, ExtendSegments, OpenContract, SetContract, Sponsor, TopUp

TERM: Final = "30d"  # the default
TOO_LATE: Final = ("segment-ended", "not-sponsored", "no-such-segment", "stripe-released")  # refusal codes


@dataclass(frozen=True, slots=True)
class Renewed:
    """The planned or actual outcome for one object."""

    content: CID
    name: str
    before_ms: int | None  # the previous end, if known
    after_ms: int | None  # None: unchanged
    problem: str | None = None
    hint: str | None = None
    adopted: bool = False  # new to this home's catalog; this home pays for it from now on
    repeated: bool = False  # this completes an identical, interrupted renewal instead of adding a second one
    beside: bool = False  # others, and not this home, paid for all or part of it until `before_ms`


@dataclass(frozen=True, slots=True)
class RenewalOffer:
    """A renewal's maximum cost in base units, and how it is paid."""

    contents: list[Renewed]
    term_ms: int
    rent: int
    fee: int
    reserve: int  # for repairs; refunded if unused
    deposit: int  # from the account; the rest is in escrow
    balance: int
    sharing: int = 0  # the home's other objects that use the same segments

    @property
    def total(self) -> int:
        return self.rent + self.fee + self.reserve


@dataclass(frozen=True, slots=True)
class RenewalResult:
    """`rent`, `fee` and `reserve` are the amounts that the ledger charged."""

    contents: list[Renewed]
    rent: int
    fee: int
    reserve: int


@dataclass(slots=True)
class Renewal:
    """One renewal. Call `run` once.

    `found`: the current state of the objects to renew. `contracts`: the paying contract of each adopted object, opened if
    missing. `begin`: called when the quote is accepted.
    """

    ledger: LedgerClient
    key: SigningKey
    catalog: Catalog
    found: HomeTerms
    term: str = ""
    confirm: Callable[[RenewalOffer], bool] = lambda offer: True
    clock_ms: Callable[[], int] = wall_clock_ms
    contracts: Mapping[CID, OpenContract] = field(default_factory=dict)
    begin: Callable[[], Awaitable[None]] | None = None
    until: Mapping[CID, int] = field(default_factory=dict)  # fixed end epochs, which override `term`
    dependents: Mapping[CID, Collection[CID]] = field(default_factory=dict)  # each key lasts as long as these do
    implied: Collection[CID] = ()  # objects in `found` that are included only as dependencies
    sharing: int = 0  # for the quote
    _spent: dict[str, int] = field(default_factory=lambda: {"rent": 0, "fee": 0, "repair-reserve": 0})
    _problems: dict[SegmentID, DDSError] = field(default_factory=dict)  # why segments could not be renewed
    _begun: Mapping[CID, int] = field(default_factory=dict)  # target end epochs of identical, interrupted renewals
    _new: dict[bytes, OpenContract] = field(default_factory=dict)  # contracts to open, by ID

    async def run(self) -> RenewalResult:
        """
        Raises:
            InputError: the term is invalid, the account has too little, or the quote was declined. Nothing has changed.
            RemoteError: the ledger is unreachable. Running it again resumes.
        """
        books = self.found.books
        if books is None:
            raise InputError("storage on this network is unpaid, so content has no term")
        epochs = parse_term(self.term or TERM, books.params.epoch_ms)
        contracts = await self._default_contracts(books)
        books = replace(books, contracts={**books.contracts, **contracts})
        self._begun = await asyncio.to_thread(self.catalog.terms.begun, epochs, self.clock_ms())
        ends, refused = await asyncio.to_thread(self._ends, books, epochs)
        asked = wishes(
            (self._needs(note), ends[note.cid], self._contract_of(note)) for note in self.found.notes if note.cid in ends
        )
        steps = self._plan(books, asked)
        rows = [self._row(note, books, ends, refused) for note in self.found.notes if note.cid not in self.implied]
        offer = await self._offer(books, rows, steps, epochs)
        if steps:
            if not self.confirm(offer):
                raise InputError("the quote was not accepted: nothing has changed", hint="accept it with --yes")
            if self.begin is not None:
                await self.begin()
            await asyncio.to_thread(self.catalog.terms.begin, ends, epochs, self.clock_ms())
            await self._fund(books, steps)
            await self._execute(books, asked, steps)
        rows = [self._row(note, books, ends, refused) for note in self.found.notes]
        done = {row.content: row.after_ms for row in rows if row.after_ms is not None}
        await asyncio.to_thread(self.catalog.terms.note_ends, done, self.clock_ms())
        await asyncio.to_thread(self.catalog.terms.finish, ends)
        rows = [row for row in rows if row.content not in self.implied or (row.problem and row.content in ends)]
        return RenewalResult(rows, self._spent["rent"], self._spent["fee"], self._spent["repair-reserve"])

    # -- planning ---------------------------------------------------------------------------------------------------------

    def _needs(self, note: ContentNote) -> dict[SegmentID, int]:
        return {segment: need.stripes for segment, need in self.found.needs[note.cid].items()}

    def _contract_of(self, note: ContentNote) -> bytes:
        if note.cid in self.contracts:
            return contract_id(self.key.public, self.contracts[note.cid].class_name)
        return contract_of(self.catalog, self.key.public, note)

    def _ends(self, books: LedgerSnapshot, epochs: int) -> tuple[dict[CID, int], dict[CID, DDSError]]:
        """Return each object's new end epoch, and the errors of those that cannot be renewed. No object is paid in part."""
        ends: dict[CID, int] = {}
        refused: dict[CID, DDSError] = {}
        for note in sorted(self.found.notes, key=lambda note: len(self.dependents.get(note.cid, ()))):  # dependents first
            least = max((ends.get(each, 0) for each in self.dependents.get(note.cid, ())), default=0)
            try:
                ends[note.cid] = self._end(books, note, epochs, least)
            except UnavailableError as error:
                refused[note.cid] = error
        return ends, refused

    def _end(self, books: LedgerSnapshot, note: ContentNote, epochs: int, least: int) -> int:
        """Return the object's new end epoch. Raises UnavailableError if it cannot be renewed now."""
        term = self.found.terms[note.cid]
        if note.cid not in self.found.needs:
            raise UnavailableError("its manifest is currently unavailable", hint=f"try again later; if it is lost, {PUT_AGAIN}")
        if term.is_unregistered:
            raise UnavailableError(UNREGISTERED, hint=RECOVER)
        if term.end_epoch is None:
            raise over(books.params, term.ends_ms, self.clock_ms())
        needs, contract = self._needs(note), self._contract_of(note)
        own = own_end(books, needs) or 0
        fixed = self.until.get(note.cid) or self._begun.get(note.cid)
        end = max(own, fixed) if fixed else max(own, books.epoch) + epochs
        end = max(own if note.cid in self.implied else end, least)
        if note.cid in self.implied and (not least or is_released(books, needs)):
            raise UnavailableError("nothing needs it any more")
        try:
            for segment_id, stripes in needs.items():
                plan_segment(books, segment_id, Wish(stripes, end, contract))
        except TermOver:
            raise over(books.params, term.ends_ms, self.clock_ms()) from None
        return end

    async def _default_contracts(self, books: LedgerSnapshot) -> dict[bytes, Contract]:
        """Load the contracts that the objects were put under but that sponsor none of their segments now. They may have to
        join.
        """
        wanted = await asyncio.to_thread(lambda: {self._contract_of(note) for note in self.found.notes})
        missing = sorted(wanted - books.contracts.keys())
        found = await self.ledger.find_many([(CONTRACTS, each) for each in missing])
        known = {identifier: contract for identifier, contract in zip(missing, found, strict=True) if contract is not None}
        for body in self.contracts.values():
            identifier = contract_id(self.key.public, body.class_name)
            there = books.contracts.get(identifier) or known.get(identifier)
            if there is None or there.cancelled_epoch >= 0:
                self._new[identifier] = body
                known[identifier] = Contract(
                    self.key.public, body.class_name, body.k, body.m, body.term_epochs, body.price_max, renews=True
                )
        return known

    def _plan(self, books: LedgerSnapshot, asked: Mapping[SegmentID, Wish]) -> list[Step]:
        """Return the remaining steps, and record a problem for each segment that cannot be renewed."""
        steps = []
        for segment_id, wish in asked.items():
            try:
                step = plan_segment(books, segment_id, wish)
            except UnavailableError as error:
                self._problems[segment_id] = error
            else:
                steps += [step] if step is not None else []
        return steps

    def _row(
        self, note: ContentNote, books: LedgerSnapshot, ends: Mapping[CID, int], refused: Mapping[CID, DDSError]
    ) -> Renewed:
        before = self.found.terms[note.cid].ends_ms
        needs = self.found.needs.get(note.cid, {})
        error = refused.get(note.cid) or next((self._problems[each] for each in needs if each in self._problems), None)
        if error is not None:
            return Renewed(note.cid, note.name, before, None, error.message, error.hint)
        after, end = paid_until_ms(books.params, ends[note.cid]), self.found.terms[note.cid].end_epoch
        is_beside = end is not None and end > books.epoch and own_end(books, self._needs(note)) is None
        is_adopted, is_repeated = note.cid in self.contracts, note.cid in self._begun
        return Renewed(note.cid, note.name, before, after, adopted=is_adopted, repeated=is_repeated, beside=is_beside)

    async def _offer(self, books: LedgerSnapshot, rows: list[Renewed], steps: Sequence[Step], epochs: int) -> RenewalOffer:
        """Build the quote. Raises InputError if the account has too little."""
        deposit = sum(_missing(books, steps).values())
        balance = await require_balance(self.ledger, self.key, deposit)
        costs = [step.cost for step in steps]
        return RenewalOffer(
            rows,
            epochs * books.params.epoch_ms,
            sum(cost.rent for cost in costs),
            sum(cost.fee for cost in costs),
            sum(cost.reserve for cost in costs),
            deposit,
            balance,
            self.sharing,
        )

    # -- paying -----------------------------------------------------------------------------------------------------------

    async def _fund(self, books: LedgerSnapshot, steps: Sequence[Step]) -> None:
        for contract, amount in _missing(books, steps).items():
            new = self._new.get(contract)
            deposit = TopUp(contract, amount) if new is None else replace_fields(new, deposit=amount)
            await self.ledger.submit(self.key, deposit)

    async def _execute(self, books: LedgerSnapshot, asked: Mapping[SegmentID, Wish], steps: Sequence[Step]) -> None:
        joins = [step for step in steps if step.join]
        for step in joins:
            body = Sponsor(step.contract, step.segment_id, step.join.to_bytes(8, "little"))
            await self._send(body, [step], books.contracts[step.contract])
        joined = {step.segment_id: asked[step.segment_id] for step in joins if step.segment_id not in self._problems}
        if joined:  # only the ledger knows their new end dates
            fresh = await read_books(self.ledger, self.key.public, joined, self.clock_ms)
            steps = [*steps, *self._plan(fresh, joined)]
        groups: dict[tuple[bytes, int], list[Step]] = {}
        for step in steps:
            if not step.join:
                groups.setdefault((step.contract, step.epochs), []).append(step)
        for (contract, epochs), group in groups.items():
            group.sort(key=lambda step: step.segment_id)
            for at in range(0, len(group), BATCH_MAX):
                await self._extend(contract, epochs, group[at : at + BATCH_MAX])

    async def _extend(self, contract: bytes, epochs: int, steps: Sequence[Step]) -> None:
        """Extend all segments in one transaction or, if that is refused, one by one."""
        body = ExtendSegments(contract, [step.segment_id for step in steps], epochs)
        if not await self._send(body, steps):
            for step in steps if len(steps) > 1 else ():
                await self._send(ExtendSegments(contract, [step.segment_id], epochs), [step])

    async def _send(self, body: AnyBody, steps: Sequence[Step], joining: Contract | None = None) -> bool:
        """Return whether the ledger accepted `body`, and record a single step's refusal as its problem. If a put has used up
        the escrow meanwhile, a single step is funded and sent once more. `joining`: the contract that joins.
        """
        try:
            try:
                done = await self._submit(body, steps, joining)
            except LedgerRefused as refusal:
                if refusal.refusal != NO_ESCROW or len(steps) > 1:
                    raise
                await self.ledger.submit(self.key, TopUp(steps[0].contract, sum(step.cost.total for step in steps)))
                done = await self._submit(body, steps, joining)
        except LedgerRefused as refusal:
            hint = RESCUE if refusal.refusal in TOO_LATE else refusal.hint
            if len(steps) == 1:
                self._problems[steps[0].segment_id] = LedgerRefused(refusal.refusal, refusal.message, hint=hint)
            return False
        self._count(done)
        return True

    async def _submit(self, body: AnyBody, steps: Sequence[Step], joining: Contract | None) -> TxDone:
        """Send `body`. A contract that joins for less than its usual term gets the shorter term for this transaction only. All
        three transactions go in one request, so that no put of the same contract comes between them.

        Raises:
            LedgerRefused
        """
        cost = sum(step.cost.total for step in steps)
        if joining is None or not steps[0].term:
            return await self.ledger.submit(self.key, body, escrow_max=cost)
        identifier, most = steps[0].contract, joining.price_max
        usual = SetContract(identifier, joining.term_epochs, most)
        _, done, after = await self.ledger.submit_many(
            self.key, [SetContract(identifier, steps[0].term, most), body, usual], escrow_max=[0, cost, 0]
        )
        if isinstance(after, LedgerRefused):
            await self.ledger.submit(self.key, usual)
        if isinstance(done, LedgerRefused):
            raise done
        return done

    def _count(self, done: TxDone) -> None:
        for event in done.events:
            name = "fee" if event.name in FEES else event.name
            if name in self._spent:
                self._spent[name] += event.amount


async def require_balance(ledger: LedgerClient, key: SigningKey, deposit: int) -> int:
    """Return the account's balance. Raises InputError if it is less than `deposit`."""
    account = await ledger.find(ACCOUNTS, key.public)
    balance = 0 if account is None else account.balance
    if balance < deposit:
        raise InsufficientBalance(
            f"insufficient balance: the account has {format_tokens(balance)} but needs {format_tokens(deposit)}",
            hint="renew less content, choose a shorter --term, or add tokens to the account (dds wallet show)",
        )
    return balance


def _missing(books: LedgerSnapshot, steps: Sequence[Step]) -> dict[bytes, int]:
    """Return each contract's escrow shortfall for these steps."""
    costs: dict[bytes, int] = {}
    for step in steps:
        costs[step.contract] = costs.get(step.contract, 0) + step.cost.total
    lacking = {each: cost - (books.contracts[each].escrow - books.contracts[each].reserved) for each, cost in costs.items()}
    return {contract: amount for contract, amount in lacking.items() if amount > 0}
