"""The Python clients' methods that pay for anybody's content: argument checks around client/objects/sponsoring.py.

That module loads the ledger's rules, so each function imports it when it is called.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING

from dds.api.results import Endowed, Sponsorship
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError, NotFoundError
from dds.primitives.ids import id_text, parse_id
from dds.primitives.money import parse_tokens

if TYPE_CHECKING:
    from dds.client.objects.renewal import RenewalOffer, RenewalResult
    from dds.client.session import ClientSession


def _units(amount: object) -> int:
    if isinstance(amount, bool) or not isinstance(amount, str | int):
        raise InputError("amount must be a string or an integer", hint='"0.5" is in tokens, 500 in base units')
    return parse_tokens(amount) if isinstance(amount, str) else amount


async def _warn_of_draining(client: ClientSession, amount: int) -> None:
    from dds.client.payment.renewal_budget import warn_of_draining

    await warn_of_draining(client.ledger(), client.network.key, client.catalog.path, amount)


async def sponsor(
    client: ClientSession, content: CID, amount: object, over: str, max_price: int | None, edges: Sequence[str], edge_share: int
) -> Sponsorship:
    from dds.client.objects import sponsoring as patronage
    from dds.ledger.records import NUMBERS

    if type(edge_share) is not int or (max_price is not None and type(max_price) is not int):
        raise InputError("max_price and edge_share must be integers")
    units, ledger, numbers = _units(amount), client.ledger(), []
    for text in [edges] if isinstance(edges, str) else edges:
        if (entry := await ledger.find(NUMBERS, parse_id(text, "NodeID"))) is None:
            raise NotFoundError(f"node {text} is not registered on the ledger")
        numbers.append(entry.number)
    found = await client.parts_of(content)
    body = await patronage.sponsoring(
        ledger, found, units, over=over, price_max=max_price, edges=numbers, edges_percent=edge_share
    )
    await _warn_of_draining(client, units)
    await ledger.submit(client.network.key, body)
    return await sponsorship(client, content)


async def sponsorship(client: ClientSession, content: CID) -> Sponsorship:
    from dds.client.objects import sponsoring as patronage

    return Sponsorship(**asdict(await patronage.sponsorship(client.ledger(), client.network.key.public, content)))


async def stop_sponsoring(client: ClientSession, content: CID) -> Sponsorship:
    from dds.client.objects import sponsoring as patronage

    ledger, key = client.ledger(), client.network.key
    return Sponsorship(**asdict(await patronage.stop(ledger, key.public, content, lambda body: ledger.submit(key, body))))


async def endow(client: ClientSession, content: CID | str, amount: object) -> Endowed:
    """`content`: an object, or the name in a site's address."""
    from dds.client.endowing import gift_for_object, prepay_replaceable
    from dds.client.objects import sponsoring as patronage
    from dds.client.sites.by_address import contents_at
    from dds.ledger.records import ENDOWMENTS
    from dds.ledger.rules.content_endowments import endowed_contract_id

    units, ledger = _units(amount), client.ledger()
    content, *anchors = await contents_at(client, content) if isinstance(content, str) else [content]
    gift = await gift_for_object(client, found := await client.parts_of(content), units, anchors)
    body = await patronage.endowing(client.network, ledger, found, gift.rest)
    await _warn_of_draining(client, units)
    for each in (*gift.anchors, body):
        await ledger.submit(client.network.key, each)
    await prepay_replaceable(client, [found.note.cid])
    contract = endowed_contract_id(content, body.parts)
    (pool,) = await ledger.find_many([(ENDOWMENTS, contract)])
    return Endowed(cid_text(content), id_text(contract), pool.given, pool.spent, pool.pool, units - gift.rest)


async def renew(
    client: ClientSession, targets: Sequence[CID | str], term: str, confirm: Callable[[RenewalOffer], bool]
) -> RenewalResult:
    """`targets`: as in `endow`."""
    from dds.client.sites.by_address import renew_with_sites

    contents, addresses = (
        [each for each in targets if not isinstance(each, str)],
        [each for each in targets if isinstance(each, str)],
    )
    return await renew_with_sites(client, contents, addresses, term, confirm)
