"""Words what an operation cost, until when it keeps the content and what a removal leaves, alike for commands and the page.

Contracts and escrows are not named. Source: docs/manual/money.md, "What commands print".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from dds.client.objects.stored_until import at_least_text, explained_text
from dds.primitives.amounts import YEAR_MS, duration_text
from dds.primitives.cid import cid_text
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
    """What left the account. Empty if nothing did."""
    return tokens(payment.total) if payment.total else ""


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
    account = "your root key" if plan.refunds_root else "your account"
    parts = (plan.refund_to_account, f"returns to {account}"), (plan.refund - plan.refund_to_account, f"is {SET_ASIDE}")
    where = " and ".join(f"{short_tokens(amount)} {goes}" for amount, goes in parts if amount)
    how = "; 'dds key fund' sends it from there to this home" if plan.refunds_root and plan.refund_to_account else ""
    return f"{where} on or after {date_text(plan.refund_ms)}{how}"


def removal_effects(plan: RemovalPlan, *, erase: bool = False) -> list[str]:
    """What a removal does to the rent and to the data on the nodes, one sentence each."""
    lines = []
    if plan.segments and not erase:
        lines.append("you stop paying after the notice period, and then nodes delete the data")
    if plan.others_pay:
        lines.append("an endowment or another account also pays for some of the data, which stays on the network while they do")
    if plan.shared and erase:
        lines.append(
            "it is stored together with other objects of yours, which will be repacked; data that they contain too stays"
        )
    elif plan.shared:
        lines.append(
            "it is stored together with other objects of yours, so you keep paying for it until they are repacked, "
            "which happens now if it saves money"
        )
    if plan.unread:
        lines.append(f"the manifest of {', '.join(plan.unread)} is unavailable, so its term runs to the end without a refund")
    return lines


def readable_text(plan: RemovalPlan) -> str:
    """Who can read what a plain removal takes. Empty if nothing leaves the network."""
    if (offline := plan.readable) is None:
        return ""
    if not offline.is_done:
        return "it goes offline at once, unless somebody else has stored it too"
    lines = [f"{cid_text(cid)}: {why}" for cid, why in offline.readable.items()]
    if offline.withdrawn:
        what = "the rest" if lines else "it"
        lines.insert(0, f"{what} is offline now; other gateways and caches stop serving it within minutes")
    return "; ".join([*lines, *offline.notes])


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
