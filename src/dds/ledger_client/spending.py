"""Spending limits. An operation opens one, and sender.py charges every transaction to it before signing.

    with quoted(confirm) as confirm:                  # nothing may be spent until `confirm` accepts a quote
        ...
    with spending_limit(amount, "max_cost"):
        await ledger.submit(key, Pay(...), escrow_max=cost)

A limit bounds two sums: what leaves the account, and what is spent from the account and its escrows together. It applies to
the block and to the tasks that the block starts, until the block ends. Limits nest, and a transaction must fit all of them.
Source: docs/spec/quotes.md.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, Protocol, TypeVar

from dds.primitives.errors import OverLimit
from dds.primitives.money import AMOUNT_MAX, format_tokens

if TYPE_CHECKING:
    from dds.ledger.events import Event
    from dds.wire.ledger import AnyBody

QUOTE: Final = "the quote"
_COST_PARTS: Final = {"rent": "rent", "fee": "fee", "fee-burned": "fee", "repair-reserve": "reserve"}  # by event name


class Priced(Protocol):
    @property
    def total(self) -> int:
        """The maximum cost, in base units."""


class Recorder(Protocol):
    """Keeps a limit's total on disk (unattended.py)."""

    async def record(self, used: Callable[[], int], *, is_paid: bool) -> None: ...

    async def left(self) -> int: ...


P = TypeVar("P", bound=Priced)


@dataclass(frozen=True, slots=True)
class Charge:
    """In base units."""

    debited: int = 0  # from the account
    spent: int = 0  # from the account or an escrow, not counting deposits into an escrow
    is_rent: bool = False  # `spent` is an upper bound


@dataclass(slots=True, eq=False)
class Limit:
    """In base units. A transaction counts with its upper bound until the ledger has said what it cost."""

    amount: int
    name: str  # for messages
    debited: int = 0
    spent: int = 0  # excluding `reported`
    reported: Counter[str] = field(default_factory=Counter)  # "rent", "fee" and "reserve", by the ledger's events
    may_pay_for_reads: bool = False  # see `paying_for_reads`
    is_open: bool = True
    aside: int = 0  # see `set_aside`
    recorder: Recorder | None = None

    def used_after(self, charge: Charge) -> int:
        return self.aside + max(self.debited + charge.debited, self.spent + self.reported.total() + charge.spent)

    def used(self) -> int:
        return self.used_after(Charge())

    @property
    def left(self) -> int:
        return max(0, self.amount - self.used_after(Charge()))


_limits: Final[ContextVar[tuple[Limit, ...]]] = ContextVar("spending_limits", default=())


def open_limits() -> list[Limit]:
    """Return the limits in effect, innermost last."""
    return [limit for limit in _limits.get() if limit.is_open]


@contextmanager
def spending_limit(amount: int, name: str = QUOTE) -> Iterator[Limit]:
    limit = Limit(amount, name)
    token = _limits.set((*open_limits(), limit))
    try:
        yield limit
    finally:
        limit.is_open = False
        _limits.reset(token)


@contextmanager
def quoted(confirm: Callable[[P], bool], *, may_pay_for_reads: bool = False) -> Iterator[Callable[[P], bool]]:
    """Yields `confirm`, wrapped so that the quote which it accepted last limits the rest of the block.
    `may_pay_for_reads`: the block must read content, which the quote does not include."""
    with spending_limit(0) as limit:
        limit.may_pay_for_reads = True  # to make the quote

        def confirm_and_limit(offer: P) -> bool:
            is_accepted = confirm(offer)
            if is_accepted:
                limit.amount = limit.used_after(Charge()) + offer.total
                limit.may_pay_for_reads = may_pay_for_reads
            return is_accepted

        yield confirm_and_limit


@contextmanager
def metered() -> Iterator[Limit]:
    """Yields a record of the block's payments, and limits nothing."""
    with spending_limit(AMOUNT_MAX) as limit:
        limit.may_pay_for_reads = True
        yield limit


@contextmanager
def counting() -> Iterator[Counter[str]]:
    """Yields the block's `Limit.reported`, and limits nothing."""
    with metered() as limit:
        yield limit.reported


@contextmanager
def recorded(recorder: Recorder) -> Iterator[None]:
    """Have `recorder` limit the block. It takes the place of the caller's, so that no payment is recorded twice."""
    with _only(each for each in open_limits() if each.recorder is None), spending_limit(AMOUNT_MAX) as limit:
        limit.recorder = recorder
        yield


async def record_spending(*, is_paid: bool) -> None:
    """Raises OverLimit, unless it `is_paid`. StorageError."""
    for limit in open_limits():
        if limit.recorder is not None:
            await limit.recorder.record(limit.used, is_paid=is_paid)


def set_aside(amount: int) -> None:
    """Keep this much of the caller's limits for the catalog, which is paid once, after the operation."""
    for limit in open_limits():
        limit.aside = max(limit.aside, amount)


def separately() -> AbstractContextManager[None]:
    """Suspend the caller's limits, for a payment that has a limit of its own."""
    return _only(())


@contextmanager
def paid_jointly(amount_max: int) -> Iterator[Counter[str]]:
    """Charge the caller's limits for its share of a payment that another task makes. The block fills in the share, as in
    `Limit.reported`. Until then, or if it fails, `amount_max` counts.

    Raises:
        OverLimit
    """
    limits, share = open_limits(), Counter[str]()
    _require(limits, Charge(spent=amount_max))
    for limit in limits:
        limit.spent += amount_max
    yield share
    for limit in limits:
        limit.spent -= amount_max
        limit.reported.update(share)


@contextmanager
def paying_for_reads(recorder: Recorder | None = None) -> Iterator[None]:
    """Wrap a deposit for reads. `recorder` replaces the limits of operations that must read; others are charged as usual."""
    limits = open_limits()
    charged = [limit for limit in limits if not limit.may_pay_for_reads]
    with _only(charged), nullcontext() if recorder is None or charged == limits else recorded(recorder):
        yield


@contextmanager
def _only(limits: Iterable[Limit]) -> Iterator[None]:
    token = _limits.set(tuple(limits))
    try:
        yield
    finally:
        _limits.reset(token)


def amount_left(wanted: int) -> int:
    """Return `wanted`, reduced to what the limits allow."""
    return min([wanted, *(limit.left for limit in open_limits())])


def quote_left() -> int:
    """Return what is left of the accepted quote; 0 if none limits the caller."""
    return min((limit.left for limit in open_limits() if limit.name == QUOTE and limit.amount < AMOUNT_MAX), default=0)


async def spendable() -> int:
    """Return what the limits allow, including those on disk. Raises StorageError."""
    return amount_left(min([AMOUNT_MAX, *[await each.recorder.left() for each in open_limits() if each.recorder]]))


def require_within(amount: int) -> None:
    """For work that would be wasted if its payment were refused afterwards. Charges nothing.

    Raises:
        OverLimit: so much cannot be spent from an escrow.
    """
    _require(open_limits(), Charge(spent=amount))


def _require(limits: Iterable[Limit], charge: Charge) -> None:
    for limit in limits:
        if (charge.debited or charge.spent) and (needed := limit.used_after(charge)) > limit.amount:
            raise OverLimit(
                f"this needs {format_tokens(needed)}, but {limit.name} allows {format_tokens(limit.amount)}: "
                "the payment was not sent",
                hint="run it again for a new quote" if limit.name == QUOTE else f"raise {limit.name} and run it again",
                needed=needed,
                limit=limit.amount,
            )


class Charges:
    """The transactions of one call, charged to the limits that apply to the caller."""

    def __init__(self, bodies: Sequence[AnyBody], escrow_max: Sequence[int] | None) -> None:
        """`escrow_max`: for each body, the most that it takes from an escrow.

        Raises:
            OverLimit: together they exceed a limit; nothing is charged.
        """
        self._limits = open_limits()
        self._charges = [self._charge_of(body, escrow_max[at] if escrow_max else None) for at, body in enumerate(bodies)]
        total = Charge(sum(max(0, each.debited) for each in self._charges), sum(each.spent for each in self._charges))
        _require(self._limits, total)
        self._add(total.debited, total.spent)

    def _charge_of(self, body: AnyBody, escrow_max: int | None) -> Charge:
        if not self._limits:
            return Charge()
        from dds.ledger.outflow import outflow

        flow = outflow(body)
        if flow.draws_on_escrow:
            return Charge(spent=1 if escrow_max is None else escrow_max, is_rent=True)
        return Charge(flow.deposited + flow.paid, flow.paid)

    async def record(self) -> None:
        """Call before signing. Raises as `record_spending`, and then charges nothing."""
        if not any(each.debited > 0 or each.spent for each in self._charges):  # cleaning up must work at the limit
            return
        try:
            await record_spending(is_paid=False)
        except BaseException:
            for at in range(len(self._charges)):
                self.settle(at, is_refused=True, is_reported=False)
            raise

    def settle(self, at: int, *, is_refused: bool, is_reported: bool) -> None:
        """A refused transaction is refunded, and a withdrawal is credited once it is done. `is_reported`: the ledger
        sent all its events, so `note_events` replaces the upper bound of its rent."""
        charge = self._charges[at]
        if is_refused:
            self._add(-max(0, charge.debited), -charge.spent)
        else:
            self._add(min(0, charge.debited), -charge.spent if charge.is_rent and is_reported else 0)

    def _add(self, debited: int, spent: int) -> None:
        for limit in self._limits:
            limit.debited += debited
            limit.spent += spent


def note_events(events: Iterable[Event]) -> None:
    """Record what the ledger says that a transaction cost."""
    if limits := open_limits():
        for event in events:
            if event.name in _COST_PARTS:
                for limit in limits:
                    limit.reported[_COST_PARTS[event.name]] += event.amount
