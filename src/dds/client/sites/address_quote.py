"""Adds the cost of a site's address to the quote for its content."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from dds.client.payment.dependency_offers import (
    affordable,
    catalog_dependencies,
    catalog_parts,
    default_geometries,
    including,
)
from dds.client.payment.offers import Confirm, Offer, accept
from dds.client.results import Payment, PutOptions
from dds.client.session import ClientSession
from dds.client.sites.site_head import SiteHead, anchors_of
from dds.erasure.geometry import CUSTOM_CLASS, Geometry, class_geometry
from dds.ledger.params import Params
from dds.ledger.records import CHAIN, PARAMS, SEGMENTS, Chain
from dds.primitives.cid import CID
from dds.primitives.ipns_names import ed25519_public
from dds.protocol.dependency_quote import Dependency
from dds.protocol.terms import paid_until_ms
from dds.wire.heads import ANCHOR_BYTES, anchor_of


async def with_address(
    client: ClientSession, head: SiteHead, options: PutOptions, confirm: Confirm, unquoted: list[CID] | None = None
) -> Confirm:
    """Wrap `confirm`, so that its quote includes every anchor that would expire before the new version. `unquoted` gets the
    others. They must not be renewed, even if another process or home changes their dates in the catalog meanwhile.

    The returned function raises InsufficientBalance if the account cannot pay for both.
    """
    ledger = client.network.configured_ledger()
    if ledger is None or confirm is accept:
        return confirm
    parent = ed25519_public(head.history.parent)
    segments = [head.key.anchor.segment, *([] if parent is None else [anchor_of(parent).segment])]
    params, chain, *stored = await ledger.find_many([(PARAMS, b""), (CHAIN, b""), *((SEGMENTS, each) for each in segments)])
    ends = await asyncio.to_thread(lambda: [client.catalog.terms.end(each) for each in anchors_of(head)])
    is_custom = options.class_name == CUSTOM_CLASS
    # An address keeps its geometry, whatever class the new version has.
    kept = [Geometry(each.stripes[0].k, each.stripes[0].m) for each in stored if each is not None]
    parts = await asyncio.to_thread(catalog_parts, client.catalog)

    def confirm_both(offer: Offer) -> bool:
        now_ms = client.network.now_ms()
        load_bytes = ledger.numbers.load_bytes  # known once the put has its class
        new = (class_geometry(CUSTOM_CLASS, options.k, options.m),) if is_custom else default_geometries(chain, load_bytes)
        anchors = [Dependency(ANCHOR_BYTES, 1, (*new, *kept), 0 if end is None else end.ends_ms) for end in ends]
        both = including(offer, params, chain, now_ms, anchors)
        until_ms = _term_end_ms(params, chain, now_ms, offer.quote.term_epochs)
        if unquoted is not None:
            unquoted[:] = [cid for cid, each in zip(anchors_of(head), anchors, strict=True) if each.ends_ms >= until_ms]
        if renewed := [each.ends_ms for each in anchors if 0 < each.ends_ms < until_ms]:
            # A renewal adds the whole term to an anchor's end, and extends the catalog that far at once.
            lead_ms = max(0, max(renewed) - _term_end_ms(params, chain, now_ms, 0))
            needed = catalog_dependencies(chain, [(size, max(0, ends_ms - lead_ms)) for size, ends_ms in parts], 0, load_bytes)
            more = including(both, params, chain, now_ms, needed)
            both = replace(more, for_catalog=both.for_catalog + more.total - both.total)
        is_rising = offer.total - offer.for_catalog > offer.balance  # the put allowed that: the rise may not come
        return confirm(both if is_rising else affordable(both, "the site and its address"))

    return confirm_both


async def address_until_ms(client: ClientSession, paid: Payment) -> int:
    """The date that the quote covers for the address. The version itself may share data that is paid for longer."""
    params, chain = await client.ledger().find_many([(PARAMS, b""), (CHAIN, b"")])
    return min(paid.until_ms, _term_end_ms(params, chain, client.network.now_ms(), paid.term_epochs))


def _term_end_ms(params: Params, chain: Chain, now_ms: int, epochs: int) -> int:
    return paid_until_ms(params, max(chain.epoch, params.epoch_of(now_ms)) + epochs + 1)
