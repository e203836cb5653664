"""Adds the cost of a site's address to the quote for its content."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Final

from dds.client.payment.offers import Confirm, Offer, accept
from dds.client.payment.put_terms import PRICE_SLACK_PPM
from dds.client.results import Payment, PutOptions
from dds.client.session import ClientSession
from dds.client.sites.site_head import SiteHead, anchors_of
from dds.erasure.geometry import CUSTOM_CLASS, SMALL_GEOMETRIES, STANDARD, WIDE_SHORT, class_geometry
from dds.ledger.params import Params
from dds.ledger.records import CHAIN, PARAMS, Chain
from dds.placement.roles import storage_role
from dds.placement.sizing import nodes_for_wide
from dds.primitives.errors import InsufficientBalance
from dds.primitives.money import format_tokens, share_ppm
from dds.protocol.quote import packed_bytes_max, put_quote
from dds.protocol.terms import paid_until_ms
from dds.wire.heads import ANCHOR_BYTES

DEFAULT_GEOMETRIES: Final = (STANDARD, *SMALL_GEOMETRIES)  # the network's size decides, so the quote assumes the dearest


async def with_address(client: ClientSession, head: SiteHead, options: PutOptions, confirm: Confirm) -> Confirm:
    """Wrap `confirm`, so that its quote includes every anchor that would expire before the new version.

    The returned function raises InsufficientBalance if the account cannot pay for both.
    """
    ledger = client.network.configured_ledger()
    if ledger is None or confirm is accept:
        return confirm
    params, chain = await ledger.find_many([(PARAMS, b""), (CHAIN, b"")])
    ends = await asyncio.to_thread(lambda: [client.catalog.terms.end(each) for each in anchors_of(head)])
    price, is_custom = chain.lane(storage_role("standard")).price, options.class_name == CUSTOM_CLASS
    price += share_ppm(price, PRICE_SLACK_PPM)
    defaults = DEFAULT_GEOMETRIES if chain.nodes < nodes_for_wide(WIDE_SHORT) else (*DEFAULT_GEOMETRIES, WIDE_SHORT)
    geometries = [class_geometry(CUSTOM_CLASS, options.k, options.m)] if is_custom else defaults

    def confirm_both(offer: Offer) -> bool:
        quote = offer.quote
        until_ms = _term_end_ms(params, chain, client.network.now_ms(), quote.term_epochs)
        count = sum(end is None or end.ends_ms < until_ms for end in ends)
        anchor = max(
            (put_quote(params, each, packed_bytes_max(each, ANCHOR_BYTES, 1), price, quote.term_epochs) for each in geometries),
            key=lambda each: each.total,
        )
        both = replace(
            quote,
            stored_bytes=quote.stored_bytes + count * anchor.stored_bytes,
            rent=quote.rent + count * anchor.rent,
            fee=quote.fee + count * anchor.fee,
            reserve=quote.reserve + count * anchor.reserve,
        )
        deposit = max(0, both.total - offer.escrow)
        if offer.balance < deposit:
            raise InsufficientBalance(
                f"insufficient balance: the account has {format_tokens(offer.balance)} but needs {format_tokens(deposit)} for "
                "the site and its address",
                hint="add tokens to the account; 'dds wallet show' prints its ID and balance",
            )
        return confirm(replace(offer, quote=both, deposit=deposit))

    return confirm_both


async def address_until_ms(client: ClientSession, paid: Payment) -> int:
    """The date that the quote covers for the address. The version itself may share data that is paid for longer."""
    params, chain = await client.ledger().find_many([(PARAMS, b""), (CHAIN, b"")])
    return min(paid.until_ms, _term_end_ms(params, chain, client.network.now_ms(), paid.term_epochs))


def _term_end_ms(params: Params, chain: Chain, now_ms: int, epochs: int) -> int:
    return paid_until_ms(params, max(chain.epoch, params.epoch_of(now_ms)) + epochs + 1)
