"""Keeps an endowed site's date when another version goes live, by prepaying that version.

The endowment itself stays with the content that it was given for. Anybody can give one, so matching it must never stop a
publication or tie up the publisher's account. Source: docs/spec/lifetime.md, "Endowed sites".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar

from dds.client.objects.adoption import find_foreign
from dds.client.objects.home_terms import HomeNeeds, present_need
from dds.client.payment.books import read_books
from dds.client.payment.offers import Offer
from dds.client.results import PutOptions
from dds.client.session import ClientSession
from dds.client.sites.site_head import LABEL_ENDING, SiteHead
from dds.client.stores.packs import FIRST_STRIPE
from dds.client.write.dedup import OFF
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, InsufficientBalance
from dds.primitives.ids import SegmentID
from dds.primitives.money import format_tokens
from dds.protocol.contract_choice import FORESEEABLE_DAYS
from dds.protocol.renewal_forecast import after_renewals
from dds.protocol.replacement import paying
from dds.protocol.terms import DAY_MS, LedgerSnapshot, own_end, paid_until_ms
from dds.runtime.dates import about_date
from dds.runtime.logs import TOLD
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import Need
from dds.storage.trees.named_path import readable
from dds.storage.trees.source import build_dag
from dds.storage.trees.source_types import SourceOptions

if TYPE_CHECKING:
    from dds.client.objects.renewal import RenewalOffer

Q = TypeVar("Q", bound="Offer | RenewalOffer")
T = TypeVar("T")
BALANCE_PART: Final = 4  # a match takes at most a quarter of the account
DRIFT_PART: Final = 8  # an endowment's date moves with the price, so a version that lacks under an eighth has matched it

told = logging.getLogger(TOLD)


async def read_live(client: ClientSession, head: SiteHead) -> tuple[LedgerSnapshot, dict[SegmentID, Need]]:
    """Return who pays for a published site's address and live version, and that version's stripes.

    If those cannot be found, the address stands in for them: an endowed site must not lose its date to an outage.
    """
    network = client.network
    live = CID(head.history.versions[0].content)
    needs = dict((await asyncio.to_thread(client.catalog.terms.needs, [live])).get(live, {}))
    with suppress(DDSError):
        needs = needs or dict((await find_foreign(network, client.catalog, live)).needs)
    needs = needs or {head.key.anchor.segment: Need(FIRST_STRIPE, 1, 1)}
    return await read_books(client.ledger(), network.key.public, [head.key.anchor.segment, *needs], network.now_ms), needs


def _endowed_end(books: LedgerSnapshot, needs: Mapping[SegmentID, Need]) -> int | None:
    stripes = {at: present_need(need, books.segments[at]).stripes for at, need in needs.items()}
    return own_end(after_renewals(replace(books, contracts={}, budget=None)), stripes)


async def _read_versions(client: ClientSession, contents: Sequence[CID], *more: SegmentID) -> tuple[LedgerSnapshot, HomeNeeds]:
    needs = await asyncio.to_thread(client.catalog.terms.needs, contents)
    return await read_books(
        client.ledger(), client.network.key.public, chain(more, *needs.values()), client.network.now_ms
    ), needs


def endowed_until(books: LedgerSnapshot, needs: Mapping[SegmentID, Need], anchor: SegmentID) -> int:
    """Until when endowments keep a version, as far as its address lasts and listings tell dates apart; or 0."""
    end = _endowed_end(books, needs)
    if end is None:
        return 0
    address_end = max((each.end_epoch for each in paying(after_renewals(books).segments[anchor])), default=0)
    horizon = books.epoch + FORESEEABLE_DAYS * DAY_MS // books.params.epoch_ms
    return paid_until_ms(books.params, min(end, address_end, horizon))


async def unmatched_until(client: ClientSession, head: SiteHead, books: LedgerSnapshot, prepaid_ms: int) -> int:
    """Like `endowed_until`, for the earlier versions of an endowed address that the live one has not matched."""
    anchor = head.key.anchor.segment
    if not any(each.contract in books.endowed for each in paying(books.segments[anchor])):
        return 0
    books, needs = await _read_versions(client, [CID(each.content) for each in head.history.versions[1:]], anchor)
    until_ms = max((endowed_until(books, each, anchor) for each in needs.values()), default=0)
    return until_ms if (until_ms - prepaid_ms) * DRIFT_PART > until_ms - client.network.now_ms() else 0


async def endowed_among(client: ClientSession, versions: Sequence[CID]) -> list[CID]:
    if client.network.configured_ledger() is None:
        return []
    books, needs = await _read_versions(client, versions)
    return [cid for cid, each in needs.items() if _endowed_end(books, each)]


def copies_kept(catalog: Catalog, source: Path, options: PutOptions, keep: int) -> int:
    """How many times its own size `keep` versions add to a site, if each has as much new data as `source`."""
    sizes = dict[CID, int]()
    with readable(source) as opened:
        if options.dedup == OFF or not isinstance(opened, Path):
            return keep
        build_dag(opened, SourceOptions.of(options), lambda block, _: sizes.update({block.cid: len(block.data)}))
    new_bytes = sum(sizes[each] for each in sizes.keys() - catalog.lookup(list(sizes)).keys())
    return -(-keep * new_bytes // max(1, sum(sizes.values())))


async def match_endowment(
    pay: Callable[[Callable[[Q], bool]], Awaitable[T]], confirm: Callable[[Q], bool], copies: int, allowed: int
) -> T | str:
    """Run `pay` with `confirm`. Returns the reason, and asks nothing, if the first quote is more than the publisher can spare.

    Later versions inherit the date, so the account must also hold the price of the `copies` that they will add.
    `allowed`: what the caller's spending limits leave.
    """
    was_asked = False
    times = max(BALANCE_PART, copies + 1)

    def within_means(offer: Q) -> bool:
        nonlocal was_asked
        price = f"that costs up to {format_tokens(offer.total)}"
        if not was_asked and offer.total * times > offer.balance:
            raise InsufficientBalance(f"{price}, too much of your account, which must hold {times} times that")
        if not was_asked and offer.total > allowed:
            raise InsufficientBalance(f"{price}, and max_cost allows {format_tokens(allowed)}")
        was_asked = True
        return confirm(offer)

    try:
        return await pay(within_means)
    except InsufficientBalance as error:
        if was_asked:
            raise
        return error.message


def warn_unmatched(head: SiteHead, endowed_ms: int, now_ms: int, why: str) -> str:
    """Warn now, before the next quote, and return the text for the result."""
    text = (
        f"a kept version is endowed until {about_date(endowed_ms, now_ms)}, but this one is not prepaid as long: {why}; "
        f"to extend it, run: dds site renew {head.key.label.removesuffix(LABEL_ENDING)} --term TERM"
    )
    told.warning("%s", text)
    return text
