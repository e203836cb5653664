"""The `max_cost` argument of the Python API."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext

from dds.client.payment.offers import Offer
from dds.client.payment.read_quoter import ReadConsent
from dds.ledger_client.spending import Priced, spending_limit
from dds.primitives.errors import InputError
from dds.primitives.money import format_tokens, parse_tokens
from dds.storage.homes.home import Home


def _limit_of(max_cost: str | int | None) -> int | None:
    if isinstance(max_cost, bool) or not isinstance(max_cost, str | int | None):
        raise InputError("max_cost must be a string or an integer", hint='max_cost="0.5" (tokens), or max_cost=quote.cost')
    return parse_tokens(max_cost) if isinstance(max_cost, str) else max_cost


def read_consent(max_cost: str | int | None, *, is_open_ended: bool = False) -> ReadConsent:
    limit = _limit_of(max_cost)
    if limit is not None and limit < 0:
        raise InputError("max_cost must not be negative", hint="max_cost=0 allows only free reads")
    return ReadConsent(cost_max=limit, is_open_ended=is_open_ended)


@contextmanager
def accepting(home: Home, max_cost: str | int | None, what: str) -> Iterator[Callable[[Priced], bool]]:
    """Yield a callback that accepts a quote, or raises an error that states the price. `max_cost` also limits the total of all
    quotes accepted inside the block.
    """
    limit = _limit_of(max_cost)

    def confirm(offer: Priced) -> bool:
        cost = offer.total
        is_free = isinstance(offer, Offer) and offer.is_free
        if cost <= limit if limit is not None else is_free or home.client_config().accept_quotes:
            return True
        price = format_tokens(cost)
        unit = "an integer is in base units (10^-12 token) and a string in tokens: " if isinstance(max_cost, int) else ""
        setting = "; accept_quotes = true in config.toml accepts every price" if limit is None else ""
        warning = f"; {offer.narrowed}" if isinstance(offer, Offer) and offer.narrowed else ""
        raise InputError(
            f"{what} it costs at most {price}"
            + ("" if limit is None else f", and max_cost is {format_tokens(limit)}")
            + warning,
            hint=f'{unit}max_cost="{price.split()[0]}" accepts that{setting}',
            cost=cost,
        )

    with nullcontext() if limit is None else spending_limit(limit, "max_cost"):
        yield confirm
