"""Endows an object, a site or a contract together with the anchors that it depends on, out of one amount.

The caller sends the transactions, as with objects/sponsoring.py. Source: docs/spec/lifetime.md, "Dependencies".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from dds.client.objects import sponsoring as patronage
from dds.client.objects.adoption import Adopted
from dds.client.objects.dependencies import Dependencies, is_replaceable
from dds.client.objects.home_terms import contents_near, needs_of_home
from dds.client.payment.books import find_all, read_books
from dds.client.session import ClientSession
from dds.client.stores.packs import InternalPacks
from dds.client.stores.posts.choice import noted_anchor
from dds.ledger.records import CHAIN, CONTRACTS, ENDOWMENTS, SEGMENTS
from dds.ledger.rent import sponsored_bytes
from dds.placement.roles import storage_role
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, UnavailableError
from dds.protocol.gifts import Pool, divide
from dds.protocol.keeping import own_sponsors
from dds.runtime.logs import TOLD
from dds.storage.homes.catalog_mode import catalog_mode
from dds.wire.ledger import EndowContent

told = logging.getLogger(TOLD)


@dataclass(frozen=True, slots=True)
class Gift:
    anchors: list[EndowContent]  # to be sent first
    rest: int  # base units for the object or contract itself
    has_anchors: bool = False  # even if they need nothing

    def may_have_sent(self, rest: int) -> bool:
        """Whether an interrupted run of this gift may have sent `rest`. The split depended on the pools at that time."""
        amount = self.rest + sum(each.amount for each in self.anchors)
        return rest == amount or (self.has_anchors and rest < amount)


async def gift_for_object(client: ClientSession, found: Adopted, amount: int, anchors: Sequence[CID] = ()) -> Gift:
    """`anchors` adds those that the catalog may lack, such as another publisher's. Raises as `patronage.endowing`."""
    await client.refresh_catalog()
    posts = await _packed_posts(client) if found.note.cid == await asyncio.to_thread(noted_anchor, client.catalog) else []
    needed = await asyncio.to_thread(Dependencies.needed_by, client.catalog, [found.note.cid, *posts])
    wanted = dict.fromkeys([*anchors, *posts, *(note.cid for note in needed if not is_replaceable(note))])
    return await _divide(client, amount, await _pool_of(client, found), list(wanted))


async def _packed_posts(client: ClientSession) -> list[CID]:
    """Pack the log, whose endowment its posts would leave behind. One post stands for all that need the same stripes."""
    logged = [row.cid for row in await asyncio.to_thread(client.catalog.posts.unpacked)]
    await client.pack()
    notes = await asyncio.to_thread(client.catalog.contents_of, logged)
    needs = await needs_of_home(client.network, client.catalog, notes)
    if len(needs) < len(logged):
        hint = "run 'dds repair posts.log', and then endow the small objects by their names"
        raise UnavailableError("not all small objects in the log could be packed, so nothing was given", hint=hint)
    return [*{frozenset(each.items()): cid for cid, each in sorted(needs.items())}.values()]


async def gift_for_contract(client: ClientSession, contract: bytes, amount: int) -> Gift:
    """The anchors are those that this home's objects under the contract need, and that another contract pays for."""
    catalog, publisher, ledger = client.catalog, client.network.key.public, client.ledger()

    books = await read_books(ledger, publisher, await asyncio.to_thread(catalog.terms.segments))
    paid = [at for at in books.segments if any(each.contract == contract for each in own_sponsors(books, at))]

    def outside() -> list[CID]:
        inside = [note.cid for note in contents_near(catalog, paid)] if contract in books.contracts else []
        return [note.cid for note in Dependencies.needed_by(catalog, inside) if not is_replaceable(note)]

    chain, record, pool = await ledger.find_many([(CHAIN, b""), (CONTRACTS, contract), (ENDOWMENTS, contract)])
    cost = record.rent_bytes * chain.lane(storage_role(record.class_name)).price
    anchors = await asyncio.to_thread(outside) if cost else []
    return await _divide(client, amount, Pool(max(1, cost), 0 if pool is None else pool.pool), anchors)


async def prepay_replaceable(client: ClientSession, endowed: Sequence[CID] | None = None) -> None:
    """After a gift, prepay the packs of the catalog and of bucket indexes to match their anchors. A failure only warns."""
    catalog = client.catalog
    indexes = (await asyncio.to_thread(Dependencies.read, catalog)).indexes()
    needs = await asyncio.to_thread(catalog.terms.needs, indexes)
    for log, layers in indexes.items():
        try:
            for segment in needs.get(log, ()):
                await InternalPacks(client.network, catalog, client.storing).match_endowment(segment, layers)
        except DDSError as error:
            told.warning("the index of your buckets may end before their endowment; 'dds s3 run' retries: %s", error.message)
    if catalog_mode(client.home).is_on:
        await client.catalog_sync.sync_unattended()
    with suppress(DDSError):  # otherwise the home keeps warning about the old end dates
        if endowed is not None:  # the gift also keeps the other objects in their segments
            segments = {at for each in (await asyncio.to_thread(catalog.terms.needs, endowed)).values() for at in each}
            endowed = [note.cid for note in await asyncio.to_thread(contents_near, catalog, segments)]
        await client.look(health=False, only=endowed, summed=True)


async def _divide(client: ClientSession, amount: int, main: Pool, anchors: Sequence[CID]) -> Gift:
    if not anchors or amount < 1:
        return Gift([], amount)
    found = [await client.parts_of(each) for each in anchors]
    shares = divide(amount, main, [await _pool_of(client, each) for each in found])
    network, ledger = client.network, client.ledger()
    bodies = [
        await patronage.endowing(network, ledger, each, share) for each, share in zip(found, shares, strict=True) if share
    ]
    return Gift(bodies, amount - sum(shares), has_anchors=True)


async def _pool_of(client: ClientSession, found: Adopted) -> Pool:
    ledger = client.ledger()
    (chain,), segments = await ledger.find_many([(CHAIN, b"")]), await find_all(ledger, SEGMENTS, list(found.needs))
    cost = sum(
        sponsored_bytes(segment.stripes, need.stripes) * chain.lane(segment.role).price
        for need, segment in zip(found.needs.values(), segments, strict=True)
        if segment is not None
    )
    return Pool(max(1, cost), sum(each.pool for each in (await patronage.endowments_of(ledger, found)).values()))
