"""Endows a store's new log like its old one, whose endowment cannot move. Source: docs/spec/keys.md, "Stores"."""

from __future__ import annotations

from typing import Final

from dds.client.keys.plan import UNVERIFIED_MS_MAX
from dds.client.keys.ring import balance_of
from dds.client.keys.succession import Succession
from dds.client.objects.sponsoring import endowing
from dds.client.payment.books import find_all
from dds.client.replicated.log.keys import LogKey
from dds.client.session import ClientSession
from dds.client.stores.packs import anchor_ends_ms
from dds.ledger.records import ENDOWMENTS, SEGMENTS
from dds.primitives.errors import InputError, LedgerRefused

GIFT_PART: Final = 100  # a log gets at most 1/N of the money, so that no endowment makes a succession too dear


async def endowed_with(client: ClientSession, key: LogKey) -> int:
    """The base units that are left of the log's own endowments, including the rent that they have prepaid."""
    entry = await client.ledger().find(SEGMENTS, key.anchor.segment)
    sponsors = entry.sponsors if entry else ()
    pools = zip(sponsors, await find_all(client.ledger(), ENDOWMENTS, [each.contract for each in sponsors]), strict=True)
    return sum(each.pool + it.prepaid + it.reserve for it, each in pools if each and each.content == key.anchor.content)


async def plan_gift(succession: Succession, old: LogKey, trusted_ms: int) -> tuple[int, bool]:
    """Add the gift to the quote. Returns it, and whether the old log has more. `trusted_ms`: its date before a theft."""
    new = succession.new
    if not (pool := await endowed_with(new, old)):
        return 0, False
    now_ms = new.network.now_ms()
    clients = succession.old, new
    endowed_ms = max([now_ms + 1, *[(await anchor_ends_ms(each.network, old.anchor.segment))[1] for each in clients]])
    until_ms = endowed_ms if succession.since_ms is None else min(endowed_ms, max(trusted_ms, now_ms + UNVERIFIED_MS_MAX))
    money = sum([await balance_of(new.ledger(), each.network.key.public) for each in clients])
    gift = min(pool * (until_ms - now_ms) // (endowed_ms - now_ms), money // GIFT_PART)
    succession.plan.cost += gift
    succession.plan.until_ms = max(succession.plan.until_ms, until_ms)
    return gift, gift < pool


async def endow_log(succession: Succession, key: LogKey, amount: int) -> None:
    """The store's server then prepays the index as long."""
    new = succession.new
    try:
        body = await endowing(new.network, new.ledger(), await new.parts_of(key.anchor.content), amount)
        await new.ledger().submit(new.network.key, body)
    except (InputError, LedgerRefused) as error:
        succession.notes.append(f"the new log {key.label} lacks the old one's endowment: {error.message}")
    else:
        succession.gifts += amount
