"""Words what an operation cost and until when it keeps the content, alike for commands and the gateway's page.

Contracts and escrows are not named. Source: docs/manual/money.md, "What commands print".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from dds.client.objects.stored_until import at_least_text, explained_text
from dds.client.results import Payment
from dds.primitives.amounts import YEAR_MS, duration_text
from dds.primitives.errors import DDSError
from dds.primitives.money import short_tokens
from dds.runtime.dates import date_text

if TYPE_CHECKING:
    from dds.client.objects.listing import ContentRow
    from dds.client.objects.removal import RemovalPlan
    from dds.client.payment.offers import Offer
    from dds.client.session import ClientSession
    from dds.primitives.cid import CID
    from dds.wire import origin

SET_ASIDE: Final = "set aside for renewals"  # in an escrow
FORECAST_SEGMENTS_MAX: Final = 2_000  # a forecast reads all of the home's segments from the ledger
FORECAST_S_MAX: Final = 10.0


def cost_text(payment: origin.Payment, tokens: Callable[[int], str] = short_tokens) -> str:
    """What left the account, and how that differs from the cost. Empty if there was neither."""
    debited = payment.debited if isinstance(payment, Payment) else payment.total
    if debited > payment.total:
        return f"{tokens(debited)}, of which {tokens(debited - payment.total)} is {SET_ASIDE}"
    if debited < payment.total:
        return sources_text(payment.total, debited, tokens)
    return tokens(debited) if debited else ""


def sources_text(total: int, debited: int, tokens: Callable[[int], str] = short_tokens) -> str:
    rest = f" and {tokens(total - debited)} that was {SET_ASIDE}" if debited < total else ""
    return f"{tokens(debited)} from your account{rest}"


def term_length(offer: Offer) -> str:
    term_ms = offer.quote.term_epochs * offer.epoch_ms
    if term_ms >= YEAR_MS:
        return duration_text(term_ms)
    hours = term_ms / 3_600_000
    return f"{hours / 24:.0f} days" if hours >= 48 else f"{hours:.1f} hours"


def refund_text(plan: RemovalPlan) -> str:
    """Where a removal's refund goes, and when. Empty if there is none."""
    if plan.refund_ms is None or not plan.refund:
        return ""
    account = "your root (see 'dds key fund')" if plan.refunds_root else "your account"
    parts = (plan.refund_to_account, f"returns to {account}"), (plan.refund - plan.refund_to_account, f"is {SET_ASIDE}")
    where = " and ".join(f"{short_tokens(amount)} {goes}" for amount, goes in parts if amount)
    return f"{where} on or after {date_text(plan.refund_ms)}"


async def stored_until(client: ClientSession, paid_ms: Mapping[CID, int]) -> dict[CID, str]:
    """The text after "stored until" for objects that were just paid until these times, the first to end first.

    It is the date of `dds list` or, if that is not found quickly, a lower bound: the operation has succeeded either way.
    """
    rows: dict[CID, ContentRow] = {}
    with suppress(DDSError, TimeoutError):
        if paid_ms and len(await asyncio.to_thread(client.catalog.terms.segments)) <= FORECAST_SEGMENTS_MAX:
            async with asyncio.timeout(FORECAST_S_MAX):
                rows = await client.dates([*paid_ms])
    known = {cid: row.stored_until_ms for cid, row in rows.items() if row.stored_until_ms}
    now_ms = client.network.now_ms()
    return {
        cid: explained_text(rows[cid], now_ms) if cid in known else at_least_text(paid_ms[cid])
        for cid in sorted(paid_ms, key=lambda cid: known.get(cid, paid_ms[cid]))
    }
