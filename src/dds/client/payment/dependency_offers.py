"""Adds a put's dependencies to its offer, from what the home and the ledger's client know already. Makes no request.

protocol/dependency_quote.py prices them. Source: docs/spec/quotes.md, "Dependencies".
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from typing import Final

from dds.client.discovery.network import Network
from dds.client.payment.offers import Confirm, Offer, accept
from dds.client.payment.put_terms import PRICE_SLACK_PPM
from dds.erasure.geometry import SMALL_GEOMETRIES, STANDARD, Geometry
from dds.ledger.params import Params
from dds.ledger.records import Chain
from dds.ledger_client.spending import set_aside
from dds.ledger_client.unattended import note_quote
from dds.placement.roles import storage_role
from dds.placement.sizing import OPTIONS, default_class
from dds.primitives.errors import InsufficientBalance, StorageError
from dds.primitives.money import format_tokens, share_ppm
from dds.primitives.units import CHUNK_BYTES
from dds.protocol.dependency_quote import Dependency, with_dependencies
from dds.protocol.references import Role
from dds.protocol.terms import MONTH_MS
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.catalog_mode import catalog_mode
from dds.storage.homes.home import Home
from dds.wire.heads import ANCHOR_BYTES

DEFAULT_GEOMETRIES: Final = (STANDARD, *SMALL_GEOMETRIES)
CATALOG_WORK: Final = "catalog"  # names the quote that synchronizations use
CATALOG_AHEAD_MS: Final = MONTH_MS  # paid beyond the longest object, so that not every put needs a renewal
SLACK_EPOCHS: Final = 2  # a term starts with the next epoch, and another may begin during the put


def default_geometries(chain: Chain, load_bytes: int = 0) -> tuple[Geometry, ...]:
    """Those that a small object may get on a network of this size and load."""
    found = (default_class(nodes, 0, held_bytes=load_bytes) for nodes in OPTIONS if nodes <= chain.nodes)
    return tuple(dict.fromkeys((*DEFAULT_GEOMETRIES, *(each.geometry for each in found if each is not None))))


def including(offer: Offer, params: Params, chain: Chain, now_ms: int, needed: Iterable[Dependency]) -> Offer:
    price = chain.lane(storage_role("standard")).price
    epoch = max(chain.epoch, params.epoch_of(now_ms))
    quote = with_dependencies(params, epoch, price + share_ppm(price, PRICE_SLACK_PPM), offer.quote, needed)
    return replace(offer, quote=quote)


def affordable(offer: Offer, what: str) -> Offer:
    """Raises InsufficientBalance, but not for the catalog's part: that can be paid later."""
    if offer.balance < offer.total - offer.for_catalog:
        raise InsufficientBalance(
            f"insufficient balance: the account has {format_tokens(offer.balance)} but needs {format_tokens(offer.total)} "
            f"for {what}",
            hint="add tokens to the account; 'dds wallet show' prints its ID and balance",
        )
    return offer


async def catalog_pricing(network: Network, catalog: Catalog, more_epochs: int = 0) -> Callable[[Offer], Offer]:
    """Return a function that adds the catalog to an offer. `more_epochs`: the put pays for something beyond its term."""
    ledger = network.configured_ledger()
    if ledger is None or not catalog_mode(Home(catalog.path.parent)).is_on:
        return lambda offer: offer
    parts = await asyncio.to_thread(catalog_parts, catalog) or [(ANCHOR_BYTES, 0)]  # a new catalog is only an anchor

    def with_catalog(offer: Offer) -> Offer:
        params = ledger.params
        chain = ledger.chain
        assert params is not None and chain is not None, "read for the offer"
        needed = catalog_dependencies(chain, parts, CATALOG_AHEAD_MS // params.epoch_ms, ledger.numbers.load_bytes)
        longer = replace(offer, quote=replace(offer.quote, term_epochs=offer.quote.term_epochs + more_epochs))
        both = including(longer, params, chain, network.now_ms(), needed)
        quote = replace(offer.quote, rent=both.quote.rent, fee=both.quote.fee, reserve=both.quote.reserve)
        return replace(both, quote=quote, for_catalog=quote.total - offer.total)

    return with_catalog


def catalog_dependencies(
    chain: Chain, parts: Iterable[tuple[int, int]], ahead_epochs: int = 0, load_bytes: int = 0
) -> list[Dependency]:
    geometries = tuple(each for each in default_geometries(chain, load_bytes) if each.n <= chain.nodes) or DEFAULT_GEOMETRIES
    return [
        Dependency(size, size // CHUNK_BYTES + 2, geometries, ends_ms, ahead_epochs + SLACK_EPOCHS, is_extended=True)
        for size, ends_ms in parts
    ]


def catalog_parts(catalog: Catalog) -> list[tuple[int, int]]:
    """The size and end of each object that holds the catalog."""
    notes = catalog.referred(Role.CATALOG)
    ends = catalog.terms.ends([note.cid for note in notes])
    return [(note.size_bytes, ends[note.cid].ends_ms if note.cid in ends else 0) for note in notes]


@asynccontextmanager
async def quoting_catalog(network: Network, catalog: Catalog, confirm: Confirm, more_epochs: int = 0) -> AsyncIterator[Confirm]:
    """Yield `confirm`, wrapped so that its quotes include the catalog. That part is kept for the next synchronization."""
    if confirm is accept:
        yield confirm
        return
    with_catalog = await catalog_pricing(network, catalog, more_epochs)
    accepted = 0

    def confirm_both(offer: Offer) -> bool:
        nonlocal accepted
        both = with_catalog(offer)
        if not confirm(both):
            return False
        accepted = max(accepted, both.for_catalog)
        set_aside(accepted)
        return True

    yield confirm_both
    if accepted:
        with suppress(StorageError):  # the put has succeeded; the catalog then counts as unattended
            await note_quote(catalog.path, CATALOG_WORK, accepted)
