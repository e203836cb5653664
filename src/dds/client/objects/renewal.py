"""Renews content: extends each object by `term` from its current end, or from now if that has passed.

The current end is that of this home's own payments. If only others pay for part of an object, that part counts from now,
however long they have paid: each sponsor prepays as if it were alone, and would otherwise pay for all of their time too.

A segment shared by several objects is paid once, until the latest end requested, and is skipped if already paid that long. The
target ends are recorded before any payment, so an interrupted renewal can be run again and keeps them. protocol/keeping.py
derives what each segment needs, and payment/executor.py pays.
Source: docs/spec/ledger.md, "Segments, assignments, sponsors".
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from msgspec.structs import replace as replace_fields

from dds.client.discovery.network import Network
from dds.client.objects.expiry import RECOVER, RESCUE, UNREGISTERED, over
from dds.client.objects.home_terms import HomeTerms, contract_of, load_terms
from dds.client.payment.books import find_all
from dds.client.payment.contracts import find_contracts, stand_ins
from dds.client.payment.executor import TOO_LATE, Executor
from dds.client.payment.holds import Hold, holding
from dds.ledger.records import ACCOUNTS, SEGMENTS, Contract, contract_id
from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, InputError, InsufficientBalance, LedgerRefused, UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.primitives.money import AMOUNT_MAX, format_tokens
from dds.protocol.contract_choice import draining
from dds.protocol.keeping import Promise, Wanted, own_sponsors, wanted
from dds.protocol.quote import parse_term
from dds.protocol.terms import (
    PUT_AGAIN,
    LedgerSnapshot,
    Step,
    TermOver,
    own_end,
    paid_until_ms,
)
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.addresses import no_ledger
from dds.wire.ledger import OpenContract

TERM: Final = "30d"  # the default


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
    balance: int
    sharing: int = 0  # the home's other objects that use the same segments
    for_dependencies: int = 0  # the part of the total for the catalog, addresses and logs that these objects need
    shortens_others: str = ""  # a sentence, if the renewal budget then runs out earlier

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
    shortens_others: str = field(default="", kw_only=True)  # as in its quote

    @property
    def ends_ms(self) -> dict[CID, int]:
        return {row.content: row.after_ms for row in self.contents if row.after_ms is not None}


@dataclass(slots=True)
class Renewal:
    """One renewal. Call `quote` or `run`, once.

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
    since_ms: Mapping[CID, int] = field(default_factory=dict)  # `term` counts from these times at the earliest
    _executor: Executor = field(init=False)
    _stand_ins: Mapping[bytes, bytes] = field(init=False, default_factory=dict)
    _begun: Mapping[CID, int] = field(default_factory=dict)  # target end epochs of identical, interrupted renewals

    async def run(self) -> RenewalResult:
        """
        Raises:
            InputError: the term is invalid, the account has too little, or the quote was declined. Nothing has changed.
            RemoteError: the ledger is unreachable. Running it again resumes.
            UnavailableError: a segment has moved since the quote. Nothing has changed.
        """
        async with holding(self.catalog, is_complete=True) as hold:
            return await self._run(hold)

    async def quote(self) -> RenewalOffer | None:
        """Return what `run` would ask for, or None if nothing needs a payment. Changes nothing, and raises as `run`."""
        _, _, steps, offer = await self._plan()
        return offer if steps else None

    async def _plan(self) -> tuple[LedgerSnapshot, Wanted, Sequence[Step], RenewalOffer]:
        books = self.found.books
        if books is None:
            raise no_ledger()
        executor = self._executor = Executor(self.ledger, self.key, self.clock_ms)
        epochs = parse_term(self.term or TERM, books.params.epoch_ms)
        contracts = await self._default_contracts(books)
        books = replace(books, contracts={**books.contracts, **contracts})
        if self.until:  # a date that was promised is bounded by its quote alone
            unlimited = {name: replace_fields(each, price_max=AMOUNT_MAX) for name, each in books.contracts.items()}
            books = replace(books, contracts=unlimited)
        self._begun = await asyncio.to_thread(self.catalog.terms.begun, epochs, self.clock_ms())
        goal = await asyncio.to_thread(self._wanted, books, epochs)
        ends, refused, steps = goal.ends, goal.refused, executor.plan(books, goal.segments)
        rows = [self._row(note, books, ends, refused) for note in self.found.notes if note.cid not in self.implied]
        offer = await self._offer(books, rows, steps, max((each.epochs for each in steps if self.until), default=0) or epochs)
        prepaid: dict[bytes, dict[bytes, int]] = {}
        for step in steps:
            prepaid.setdefault(step.contract, {})[step.segment_id] = goal.segments[step.segment_id].end_epoch
        offer = replace(offer, shortens_others=await asyncio.to_thread(draining, books, offer.total, prepaid))
        return books, goal, steps, offer

    async def _run(self, hold: Hold) -> RenewalResult:
        books, goal, steps, offer = await self._plan()
        executor = self._executor
        ends = goal.ends
        refused = goal.refused
        if steps:
            if not self.confirm(offer):
                raise InputError("the quote was not accepted: nothing has changed", hint="accept it with --yes")
            await self._require_unmoved(books, steps)
            if self.begin is not None:
                await self.begin()
            epochs = parse_term(self.term or TERM, books.params.epoch_ms)
            await asyncio.to_thread(self.catalog.terms.begin, ends, epochs, self.clock_ms())
            await hold.paying({step.segment_id: () for step in steps})  # a concurrent removal must not leave them paid
            await executor.pay(books, goal.segments, steps)
        # After an adoption, a revival or a recovery they have no pin yet.
        shared = [note for note in self.found.notes if note.cid in ends and not note.role.is_exclusive]
        await executor.pin(hold, {at for note in shared for at in self.found.needs[note.cid]}, only_unpinned=True)
        rows = [self._row(note, books, ends, refused) for note in self.found.notes]
        done = {row.content: row.after_ms for row in rows if row.after_ms is not None}
        await asyncio.to_thread(self.catalog.terms.note_ends, done, self.clock_ms())
        asked = {cid: paid_until_ms(books.params, end) for cid, end in self.until.items()}  # the ledger may have more
        await asyncio.to_thread(self.catalog.wanted.promise, {cid: min(at, asked.get(cid, at)) for cid, at in done.items()})
        await asyncio.to_thread(self.catalog.terms.finish, ends)
        rows = [row for row in rows if row.content not in self.implied or (row.problem and row.content in ends)]
        rent, fee, reserve = executor.spent.values()
        return RenewalResult(rows, rent, fee, reserve, shortens_others=offer.shortens_others)

    async def _require_unmoved(self, books: LedgerSnapshot, steps: Sequence[Step]) -> None:
        """A quote may have waited long, and in another encoding its stripes are other bytes. A move adjusts the sponsorships
        that exist, so only new ones are affected.
        """
        joined = [step.segment_id for step in steps if not own_sponsors(books, step.segment_id)]
        for at, now in zip(joined, await find_all(self.ledger, SEGMENTS, joined), strict=True):
            if now is not None and (before := books.segments[at]) is not None and now.encoding_hash != before.encoding_hash:
                raise UnavailableError("the content has just moved to another class; nothing was paid", hint="try again")

    # -- planning ---------------------------------------------------------------------------------------------------------

    def _needs(self, note: ContentNote) -> dict[SegmentID, int]:
        return {segment: need.stripes for segment, need in self.found.needs[note.cid].items()}

    def _contract_of(self, note: ContentNote) -> bytes:
        if note.cid in self.contracts:
            named = contract_id(self.key.public, self.contracts[note.cid].class_name)
        else:
            named = contract_of(self.catalog, self.key.public, note)
        return self._stand_ins.get(named, named)

    def _wanted(self, books: LedgerSnapshot, epochs: int) -> Wanted:
        promises, refused = list[Promise](), dict[CID, UnavailableError]()
        for note in self.found.notes:
            try:
                promises.append(self._promise(books, note, epochs))
            except UnavailableError as error:
                refused[note.cid] = error
        found = wanted(books, promises)
        for cid, why in (refused | found.refused).items():
            is_over = isinstance(why, TermOver)
            refused[cid] = over(books.params, self.found.terms[cid].ends_ms, self.clock_ms(), books) if is_over else why
        return replace(found, refused=refused)

    def _promise(self, books: LedgerSnapshot, note: ContentNote, epochs: int) -> Promise:
        """Raises UnavailableError if the object cannot be renewed now."""
        term = self.found.terms[note.cid]
        if note.cid not in self.found.needs:
            raise UnavailableError("its manifest is currently unavailable", hint=f"try again later; if it is lost, {PUT_AGAIN}")
        if term.is_unregistered:
            raise UnavailableError(UNREGISTERED, hint=RECOVER)
        if term.end_epoch is None:
            raise TermOver("its term has ended")
        needs, fixed = self._needs(note), self.until.get(note.cid) or self._begun.get(note.cid)
        since = books.params.epoch_of(self.since_ms[note.cid]) if self.since_ms.get(note.cid) else 0
        end = 0 if note.cid in self.implied else fixed or max(own_end(books, needs) or 0, books.epoch, since) + epochs
        return Promise(note.cid, needs, self._contract_of(note), end, self.dependents.get(note.cid, ()))

    async def _default_contracts(self, books: LedgerSnapshot) -> dict[bytes, Contract]:
        """Load the contracts that the objects were put under but that sponsor none of their segments now. They may have to
        join.
        """
        wanted = await asyncio.to_thread(lambda: {self._contract_of(note) for note in self.found.notes})
        self._stand_ins = await stand_ins(self.ledger, self.key.public, books, wanted - books.contracts.keys())
        missing = sorted({self._stand_ins.get(each, each) for each in wanted} - books.contracts.keys())
        found = await find_contracts(self.ledger, missing)
        known = {identifier: contract for identifier, contract in found.items() if contract is not None}
        for body in self.contracts.values():
            identifier = contract_id(self.key.public, body.class_name)
            there = books.contracts.get(identifier) or known.get(identifier)
            if identifier not in self._stand_ins and (there is None or there.cancelled_epoch >= 0):
                self._executor.opening[identifier] = body
                known[identifier] = Contract(
                    self.key.public, body.class_name, body.k, body.m, body.term_epochs, body.price_max, renews=True
                )
        return known

    def _row(
        self, note: ContentNote, books: LedgerSnapshot, ends: Mapping[CID, int], refused: Mapping[CID, DDSError]
    ) -> Renewed:
        before = self.found.terms[note.cid].ends_ms
        needs = self.found.needs.get(note.cid, {})
        error = refused.get(note.cid) or next(filter(None, map(self._executor.problems.get, needs)), None)
        if error is not None:
            is_late = isinstance(error, LedgerRefused) and error.refusal in TOO_LATE
            return Renewed(note.cid, note.name, before, None, error.message, RESCUE if is_late else error.hint)
        after, end = paid_until_ms(books.params, ends[note.cid]), self.found.terms[note.cid].end_epoch
        is_beside = end is not None and end > books.epoch and own_end(books, self._needs(note)) is None
        is_adopted, is_repeated = note.cid in self.contracts, note.cid in self._begun
        return Renewed(note.cid, note.name, before, after, adopted=is_adopted, repeated=is_repeated, beside=is_beside)

    async def _offer(self, books: LedgerSnapshot, rows: list[Renewed], steps: Sequence[Step], epochs: int) -> RenewalOffer:
        """Build the quote. Raises InputError if the account has too little."""
        balance = await require_balance(self.ledger, self.key, sum(step.cost.total for step in steps))
        costs, implied = [step.cost for step in steps], {at for each in self.implied for at in self.found.needs.get(each, ())}
        return RenewalOffer(
            rows,
            epochs * books.params.epoch_ms,
            sum(cost.rent for cost in costs),
            sum(cost.fee for cost in costs),
            sum(cost.reserve for cost in costs),
            balance,
            self.sharing,
            sum(step.cost.total for step in steps if step.segment_id in implied),
        )


async def keep_until(
    network: Network,
    catalog: Catalog,
    ledger: LedgerClient,
    ends_ms: Mapping[CID, int],
    confirm: Callable[[RenewalOffer], bool] = lambda offer: True,
) -> RenewalResult:
    """Extend those of the listed objects that end before the given times. Raises as `Renewal.run`."""
    notes = await asyncio.to_thread(lambda: [note for cid in ends_ms if (note := catalog.content(cid))])
    if not notes:
        return RenewalResult([], 0, 0, 0)
    found = await load_terms(network, catalog, ledger, notes, wanted=ends_ms)
    assert found.books is not None
    until = {cid: max(1, found.books.params.epoch_of(end_ms)) for cid, end_ms in ends_ms.items()}
    return await Renewal(ledger, network.key, catalog, found, confirm=confirm, clock_ms=network.now_ms, until=until).run()


async def require_balance(ledger: LedgerClient, key: SigningKey, needed: int) -> int:
    """Return the account's balance. Raises InputError if it is less than `needed`."""
    account = await ledger.find(ACCOUNTS, key.public)
    balance = 0 if account is None else account.balance
    if balance < needed:
        raise InsufficientBalance(
            f"insufficient balance: the account has {format_tokens(balance)} but needs {format_tokens(needed)}",
            hint="renew less content, choose a shorter --term, or add tokens to the account (dds wallet show)",
        )
    return balance
