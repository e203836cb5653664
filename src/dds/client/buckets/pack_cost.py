"""The most that a pack can cost whose bytes do not exist yet."""

from __future__ import annotations

from collections.abc import Sequence

from dds.client.payment.dependency_offers import CATALOG_AHEAD_MS, catalog_dependencies
from dds.client.payment.put_terms import PRICE_SLACK_PPM
from dds.client.session import ClientSession
from dds.erasure.geometry import Geometry
from dds.ledger.records import CHAIN, PARAMS
from dds.placement.roles import storage_role
from dds.primitives.money import share_ppm
from dds.protocol.quote import packed_bytes_max, put_quote


async def pack_cost_max(client: ClientSession, size_bytes: int, until_ms: int, like: Sequence[Geometry] = ()) -> int:
    """In base units, for a default geometry or one of `like`. Raises as `LedgerClient.find`."""
    ledger = client.ledger()
    params, chain = await ledger.find_many([(PARAMS, b""), (CHAIN, b"")])
    (part,) = catalog_dependencies(chain, [(size_bytes, 0)], 0, ledger.numbers.load_bytes)
    price = chain.lane(storage_role("standard")).price
    price += share_ppm(price, PRICE_SLACK_PPM)
    term_ms = max(0, until_ms - client.network.now_ms()) + CATALOG_AHEAD_MS  # which also covers a default term
    epochs = term_ms // params.epoch_ms + part.ahead_epochs
    return max(
        put_quote(params, each, packed_bytes_max(each, size_bytes, part.blocks), price, epochs).total
        for each in (*part.geometries, *like)
    )
