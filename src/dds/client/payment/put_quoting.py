"""Reads the ledger for one put, chooses its contract and terms, and makes its quotes. Pays nothing: put_payment.py does.

put_terms.py and put_plan.py do the arithmetic.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from dds.client.payment.contracts import default_ids, find_contracts, find_pools, living
from dds.client.payment.executor import FirstBudget, new_contract
from dds.client.payment.offers import Confirm, Offer, Spent
from dds.client.payment.put_payer import Payer
from dds.client.payment.put_plan import Demand, Missing, plan_put
from dds.client.payment.put_terms import PRICE_SLACK_PPM, PutTerms, settle_terms
from dds.client.payment.space import SpaceCheck
from dds.client.payment.unused_reservations import Holders, UnusedReservations, left_reservations
from dds.erasure.geometry import (
    ARCHIVE_CLASS,
    SHARES_CONTRACT,
    Geometry,
    built_in_contracts,
)
from dds.ledger.price_limit import PRICE_HEADROOM
from dds.ledger.records import (
    ACCOUNTS,
    CONTRACTS,
    ENDOWMENTS,
    PARAMS,
    RENEWAL_BUDGETS,
    SEGMENTS,
    Contract,
    contract_id,
)
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.prefetch import Wanted
from dds.ledger_client.spending import require_within
from dds.placement.roles import storage_role
from dds.primitives.errors import InputError, UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.primitives.money import share_ppm
from dds.protocol.contract_choice import Funds, choose_contract
from dds.protocol.quote import segments_of
from dds.protocol.replacement import paying
from dds.protocol.terms import Budget, LedgerSnapshot
from dds.storage.client_state.standing_terms import StandingTerms
from dds.storage.disk.clock import wall_clock_ms
from dds.wire.segment import StripeShape

REPLACED_READ_MAX: Final = 16  # segments of an earlier version whose payers are looked up


@dataclass(slots=True)
class SharedByPuts:
    """What the concurrent puts of one session share."""

    swept: dict[bytes, int] = field(default_factory=dict)  # by contract, the last epoch found free of expired reservations
    sponsoring: asyncio.Lock = field(default_factory=asyncio.Lock)  # so that only one of two puts counts a payment as due


@dataclass(slots=True)
class PutQuoting:
    """What a put asks for, and the terms on which it would be paid."""

    ledger: LedgerClient
    key: SigningKey
    class_name: str
    geometry: Geometry
    term: str  # "30d", or a number of epochs; empty: the contract's usual term
    price_max: int | None  # per MiB-epoch; None: the contract's limit if it has one, or a multiple of the quoted price
    confirm: Confirm
    shared: SharedByPuts = field(default_factory=SharedByPuts)
    standing: StandingTerms | None = None  # the usual terms of this home's contracts
    segments: list[list[StripeShape]] | None = None  # the segments to store, if known; they make the quote exact
    spent: Spent = field(default_factory=Spent)
    sealed: bool = False  # seal everything that the put stores or reuses
    until_ms_min: int = 0  # the term is extended to reach this time
    cost_max: int = 0  # set by `begin`: the quote, or what the spending limits leave if that is less
    has_budget: bool = False  # the identity has a renewal budget; set by `offer` and `begin`
    first_budget: int | None = field(default=None, kw_only=True)  # set with the first payment, if the identity has none
    usual: Geometry | None = field(default=None, kw_only=True)  # the contract's, if that is another
    replaces: Collection[SegmentID] = field(default=(), kw_only=True)  # the money that renews these renews the new data
    contract: bytes | None = field(default=None, kw_only=True)  # pays, whatever the class
    keeps_end: bool = field(default=False, kw_only=True)  # a re-encoding ends exactly when the old one did
    is_dependency: bool = field(default=False, kw_only=True)  # the contract's price limit does not apply
    find_missing: Callable[[], Awaitable[Missing | None]] | None = field(default=None, kw_only=True)  # for a repeated put
    space: SpaceCheck | None = field(default=None, kw_only=True)  # None: it may use what is kept for catalogs
    fixed_end: int = field(default=0, kw_only=True)  # what `fix_end` returned for an earlier attempt
    missing: Missing | None = field(default=None, init=False)  # set by `offer` and `begin`, if the quote covers only that
    _payer: Payer = field(init=False)
    _absent: SegmentID | None = None  # not on the ledger at the time of the quote
    _reservations: int = 0  # the contract's last known reservation count, which determines the next ID
    _left: UnusedReservations = field(default_factory=UnusedReservations)  # left by earlier puts

    def __post_init__(self) -> None:
        self._payer = Payer(self.ledger, self.key, self.class_name, self.usual or self.geometry, self.spent)

    @property
    def terms(self) -> PutTerms:
        """The payment terms, set by `offer` and `begin`."""
        return self._payer.terms

    async def offer(self, data_bytes: int | None) -> Offer:
        """Return the maximum cost of a put of `data_bytes` and how it would be paid. Changes nothing.

        Raises:
            InputError: the price is above the limit, or the account has too little.
        """
        return await self._quote(data_bytes)

    async def agree_until(self, end_epoch: int, packed_bytes: int, reused: Sequence[list[StripeShape]]) -> None:
        """Ask for a second quote, to keep so much new data and these segments until `end_epoch`. Pays nothing.

        Raises:
            InputError: it was declined, cannot be paid, or exceeds a spending limit.
        """
        price = self.terms.price + share_ppm(self.terms.price, PRICE_SLACK_PPM)  # an extension adds its own allowance
        terms = replace(self.terms, epochs=end_epoch - self.terms.epoch, price=price, fixed_end=0)
        balance = await self._balance()
        offer = terms.offer([*segments_of(self.geometry, packed_bytes), *reused], packed_bytes, balance, sealed=self.sealed)
        if not self.confirm(replace(offer, keeps_ms=terms.until_ms)):
            raise InputError("the quote was not accepted: the earlier copy stays as it is", hint="accept it with --yes")
        require_within(offer.total)

    async def _balance(self) -> int:
        account = await self.ledger.find(ACCOUNTS, self.key.public)
        return 0 if account is None else account.balance

    def storing_cost(self, packed_bytes: int) -> int:
        """Return the maximum cost of storing `packed_bytes` in new segments at the current price."""
        return self.terms.cost(list(segments_of(self.geometry, packed_bytes)), self.terms.price_now, sealed=self.sealed).total

    def is_renewed(self, contract: bytes) -> bool:
        """Whether a renewal budget, an escrow or an endowment keeps what one of the put's payers sponsors."""
        funds = self.terms.funds
        return self.has_budget or (funds is not None and contract in funds.contracts and funds.is_funded(contract))

    def was_absent(self, segment: SegmentID) -> bool:
        """Whether the quote came with a proof that the ledger lacks this segment. Valid once; `register` handles races."""
        absent, self._absent = self._absent, None
        return absent == segment

    async def _quote(self, data_bytes: int | None, uploads: Sequence[Holders] = (), segment: SegmentID | None = None) -> Offer:
        contract, balance, epoch = await self._read_terms(segment)
        identifier = self.terms.contract
        if contract is not None:
            if uploads or self.shared.swept.get(identifier) != epoch:
                self._left = await left_reservations(self.ledger, identifier, contract, epoch, uploads)
            if not self._left.expired:
                self.shared.swept[identifier] = epoch
        missing = None if self.find_missing is None else await self.find_missing()
        new_bytes = data_bytes if missing is None else missing.packed_bytes + missing.section_bytes
        warning = "" if self.space is None else await self.space.check(new_bytes)
        demand = Demand(self.geometry, data_bytes, self.segments, self.sealed, self.price_max is not None, missing)
        balance += self._left.earmarked + self._left.expired_earmarks
        nodes = self.ledger.numbers
        plan = plan_put(self.terms, demand, balance, nodes.count, nodes.capacities.values())
        self._payer.terms, offer, self.missing = plan
        return replace(offer, narrowed=warning, degrades=bool(warning))

    async def _read_terms(self, segment: SegmentID | None) -> tuple[Contract | None, int, int]:
        """Set `terms`, usually with one request. Returns the contract if it is open, the balance and the ledger's epoch."""
        publisher = self.key.public
        identifier = self.contract or contract_id(publisher, self.class_name)
        names = list(default_ids(publisher)) if identifier in default_ids(publisher) else [identifier]
        replaced = sorted(self.replaces)[:REPLACED_READ_MAX]
        wanted: list[Wanted] = [(PARAMS, b""), (RENEWAL_BUDGETS, publisher), (ENDOWMENTS, identifier)]
        others = [each for name in built_in_contracts() if (each := contract_id(publisher, name)) not in names]
        others = others if len(names) == 1 else []  # a budget renews them from the same money
        wanted += [*((CONTRACTS, each) for each in (*names, *others)), *((SEGMENTS, each) for each in replaced)]
        if segment is not None:
            wanted += [(SEGMENTS, segment), *self.ledger.numbers.ahead()]
        chain, account, params, budget, pool, *rest = await self.ledger.find_before_signing(self.key, wanted)
        if params is None or chain is None:
            raise UnavailableError("the ledger has no parameters yet", hint="check that it is initialized: dds ledger status")
        entries = iter(rest)
        found = {name: next(entries) for name in names}
        beside = {name: next(entries) for name in others}
        former = {each.contract for _ in replaced for each in paying(next(entries))}
        self._absent = segment if next(entries, None) is None else None
        self.has_budget = budget is not None and budget.limit > 0
        if budget is None and self.first_budget is not None:
            self._payer.executor.budgeting[:] = [FirstBudget(self.first_budget, wall_clock_ms())]
            self.has_budget = self.first_budget > 0
        self.sealed &= self.class_name != ARCHIVE_CLASS  # archive data is always sealed
        balance = 0 if account is None else account.balance
        found |= await find_contracts(self.ledger, sorted(former - found.keys()))
        contracts = living(publisher, found)
        pools = await find_pools(self.ledger, [each for each in contracts if each != identifier])
        pools[identifier] = 0 if pool is None else pool.pool
        budgeted = None
        if budget is not None and budget.limit and identifier != contract_id(publisher, SHARES_CONTRACT):
            contracts = living(publisher, beside) | contracts
            budgeted = LedgerSnapshot(params, chain, chain.epoch, {}, {}, budget=Budget(budget.limit, balance, contracts))
        funds = Funds(params, chain.lane(storage_role(self.class_name)).price, contracts, pools, budgeted)
        identifier = self.contract or choose_contract(funds, self.class_name, former) or identifier
        if self.contract:  # each of a repack's payers must pay for itself
            funds = replace(funds, contracts={each: contracts[each] for each in contracts.keys() & {identifier}})
        self._reservations = 0 if found[identifier] is None else found[identifier].reservations
        contract = living(publisher, found).get(identifier)
        is_share = identifier == contract_id(publisher, SHARES_CONTRACT)
        if is_share:
            self.has_budget = False  # it neither renews nor widens a share
            if contract is None or contract.renews:  # a kill may have come between opening it and turning that off
                self._payer.executor.opening[identifier] = new_contract(SHARES_CONTRACT, *self._payer.geometry, params)
        elif contract is None and identifier == contract_id(publisher, self.class_name):
            self._payer.executor.opening[identifier] = new_contract(self.class_name, *self._payer.geometry, params)
        standing = None if self.standing is None else await asyncio.to_thread(self.standing.of, identifier)
        if standing is None and contract is not None and contract.opened_epoch >= self.ledger.upgrade.since_epoch:
            standing = contract.term_epochs  # no put has left its own term there
        price_max = self.price_max
        if self.is_dependency and price_max is None:
            price_max = funds.price * PRICE_HEADROOM
        terms = settle_terms(
            identifier,
            self.class_name,
            (params, chain, contract),
            now_ms=wall_clock_ms(),
            term=self.term or ("1" if is_share and self.replaces else ""),  # a moved share keeps its end
            standing_epochs=standing,
            price_max=price_max,
            until_ms_min=self.until_ms_min,
        )
        terms = replace(terms, funds=funds, fixed_end=self.fixed_end)
        self._payer.terms = replace(terms, fixed_end=0) if terms.is_half_over(terms.epoch) else terms
        return contract, balance, chain.epoch
