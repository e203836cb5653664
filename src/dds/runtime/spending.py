"""Spending limits. An operation opens one, and ledger_sender.py charges every transaction to it before signing.

    with quoted(confirm) as confirm:                  # nothing may be spent until `confirm` accepts a quote
        ...
    with spending_limit(amount, "max_cost"):
        await ledger.submit(key, ExtendSegments(...), escrow_max=cost)

A limit bounds two sums: what leaves the account, and what is spent from the account and its escrows together. It applies to
the block and to the tasks that the block starts, until the block ends. Limits nest, and a transaction must fit all of them.
Source: docs/spec/ledger.md, "Spending limits".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, Protocol, TypeVar

from dds.primitives.errors import OverLimit
from dds.primitives.money import format_tokens

if TYPE_CHECKING:
    from dds.ledger.events import Event
    from dds.wire.ledger import AnyBody

QUOTE: Final = "the quote"
_COST_PARTS: Final = {"rent": "rent", "fee": "fee", "fee-burned": "fee", "repair-reserve": "reserve"}  # by event name


class Priced(Protocol):
    @property
    def total(self) -> int:
        """The most that it costs, in base units."""


P = TypeVar("P", bound=Priced)


@dataclass(frozen=True, slots=True)
class Charge:
    """In base units."""

    debited: int = 0  # from the account
    spent: int = 0  # from the account or an escrow, not counting deposits into an escrow


@dataclass(slots=True, eq=False)
class Limit:
    """In base units. A transaction is charged its upper bound, and stays charged unless the ledger refuses it."""

    amount: int
    name: str  # for messages
    debited: int = 0
    spent: int = 0
    reported: Counter[str] = field(default_factory=Counter)  # "rent", "fee" and "reserve", by the ledger's events
    is_open: bool = True

    def used_after(self, charge: Charge) -> int:
        return max(self.debited + charge.debited, max(self.spent, self.reported.total()) + charge.spent)

    @property
    def left(self) -> int:
        return max(0, self.amount - self.used_after(Charge()))


_limits: Final[ContextVar[tuple[Limit, ...]]] = ContextVar("spending_limits", default=())


def open_limits() -> list[Limit]:
    """Those that apply here, the innermost last."""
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
def quoted(confirm: Callable[[P], bool]) -> Iterator[Callable[[P], bool]]:
    """Yields `confirm`, wrapped so that the quote which it accepted last limits the rest of the block."""
    with spending_limit(0) as limit:

        def confirm_and_limit(offer: P) -> bool:
            is_accepted = confirm(offer)
            if is_accepted:
                limit.amount = limit.used_after(Charge()) + offer.total
            return is_accepted

        yield confirm_and_limit


@contextmanager
def separately() -> Iterator[None]:
    """Leave the caller's limits, for a payment that the user agreed to elsewhere and is told about by itself."""
    token = _limits.set(())
    try:
        yield
    finally:
        _limits.reset(token)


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
        for limit in self._limits:
            if total != Charge() and (needed := limit.used_after(total)) > limit.amount:
                raise OverLimit(
                    f"this needs {format_tokens(needed)}, but {limit.name} allows {format_tokens(limit.amount)}: "
                    "the payment was not sent",
                    hint="run it again for a new quote" if limit.name == QUOTE else f"raise {limit.name} and run it again",
                    needed=needed,
                    limit=limit.amount,
                )
        self._add(total.debited, total.spent)

    def _charge_of(self, body: AnyBody, escrow_max: int | None) -> Charge:
        if not self._limits:
            return Charge()
        from dds.ledger.outflow import outflow

        flow = outflow(body)
        if flow.draws_on_escrow:
            return Charge(spent=1 if escrow_max is None else escrow_max)
        return Charge(flow.deposited + flow.paid, flow.paid)

    def settle(self, at: int, *, is_refused: bool) -> None:
        """A refused transaction is refunded, and a withdrawal is credited once it is done."""
        charge = self._charges[at]
        if is_refused:
            self._add(-max(0, charge.debited), -charge.spent)
        else:
            self._add(min(0, charge.debited), 0)

    def _add(self, debited: int, spent: int) -> None:
        for limit in self._limits:
            limit.debited += debited
            limit.spent += spent


def note_events(events: Iterable[Event]) -> None:
    """Record what the ledger says that a transaction cost. That can use a limit up sooner, never later."""
    if limits := open_limits():
        for event in events:
            if event.name in _COST_PARTS:
                for limit in limits:
                    limit.reported[_COST_PARTS[event.name]] += event.amount
