"""Keeps an endowed site's date when another version goes live, by prepaying that version.

The endowment itself stays with the content that it was given for. Anybody can give one, so matching it must never stop a
publication or tie up the publisher's account. Source: docs/spec/lifetime.md, "Endowed sites".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, TypeVar

from dds.client.objects.adoption import find_foreign
from dds.client.objects.home_terms import present_need
from dds.client.payment.books import read_books
from dds.client.payment.offers import Offer
from dds.client.session import ClientSession
from dds.client.sites.site_head import LABEL_ENDING, SiteHead
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, InsufficientBalance
from dds.primitives.ids import SegmentID
from dds.protocol._replacement import paying
from dds.protocol.contract_choice import FORESEEABLE_DAYS
from dds.protocol.renewal_forecast import after_renewals
from dds.protocol.terms import DAY_MS, LedgerSnapshot, own_end, paid_until_ms
from dds.runtime.dates import about_date
from dds.runtime.logs import TOLD
from dds.storage.client_state.term_records import Need

if TYPE_CHECKING:
    from dds.client.objects.renewal import RenewalOffer

Q = TypeVar("Q", bound="Offer | RenewalOffer")
T = TypeVar("T")

told = logging.getLogger(TOLD)


async def read_live(client: ClientSession, head: SiteHead) -> tuple[LedgerSnapshot, dict[SegmentID, Need]]:
    """Return who pays for a published site's address and live version, and that version's stripes if they can be found."""
    network = client.network
    live = CID(head.history.versions[0].content)
    needs = dict((await asyncio.to_thread(client.catalog.terms.needs, [live])).get(live, {}))
    with suppress(DDSError):
        needs = needs or dict((await find_foreign(network, client.catalog, live)).needs)
    return await read_books(client.ledger(), network.key.public, [head.key.anchor.segment, *needs], network.now_ms), needs


def endowed_until(books: LedgerSnapshot, needs: dict[SegmentID, Need], anchor: SegmentID) -> int:
    """Until when endowments keep a version, as far as its address lasts and listings tell dates apart; or 0."""
    stripes = {at: present_need(need, books.segments[at]).stripes for at, need in needs.items()}
    end = own_end(after_renewals(replace(books, contracts={}, budget=None)), stripes)
    if end is None:
        return 0
    address_end = max((each.end_epoch for each in paying(after_renewals(books).segments[anchor])), default=0)
    horizon = books.epoch + FORESEEABLE_DAYS * DAY_MS // books.params.epoch_ms
    return paid_until_ms(books.params, min(end, address_end, horizon))


async def match_endowment(
    pay: Callable[[Callable[[Q], bool]], Awaitable[T]], confirm: Callable[[Q], bool], versions: int, allowed: int
) -> T | None:
    """Run `pay` with `confirm`. Returns None, and asks nothing, if the first quote is more than the publisher can spare.

    Later versions inherit the date, and an old one is refunded only after its successor is paid. So the account must hold the
    price of one more than the `versions` that the site keeps. `allowed`: what the caller's spending limits leave.
    """
    was_asked = False

    def within_means(offer: Q) -> bool:
        nonlocal was_asked
        if not was_asked and offer.total > min(allowed, offer.balance // (versions + 1)):
            raise InsufficientBalance("too little to match the endowment")
        was_asked = True
        return confirm(offer)

    try:
        return await pay(within_means)
    except InsufficientBalance:
        if was_asked:
            raise
        return None


def warn_unmatched(head: SiteHead, endowed_ms: int, now_ms: int, *, has_term: bool = False) -> None:
    told.warning(
        "the live version is endowed until %s, but this one is not prepaid as long, because %s; to extend it, run: "
        "dds site renew %s --term TERM",
        about_date(endowed_ms, now_ms),
        "you named a shorter term" if has_term else "that would take too much of your account or spending limit",
        head.key.label.removesuffix(LABEL_ENDING),
    )
