"""Removes the shares whose term is over: nodes would serve them, like all expired content, for 60 more days.

Source: docs/spec/private.md, "Shares".
"""

from __future__ import annotations

import asyncio

from dds.client.objects.home_terms import HomeTerms, load_terms
from dds.client.objects.shares import due_shares
from dds.client.removing import remove
from dds.client.session import ClientSession
from dds.primitives.cid import CID
from dds.protocol.replacement import paying


async def remove_ended_shares(client: ClientSession) -> list[CID]:
    """Only the ledger shows that a term is over, because another home may have extended it. Raises as `removing.remove`."""
    network, catalog = client.network, client.catalog
    due = await asyncio.to_thread(due_shares, catalog, network.now_ms())
    if not due or (ledger := network.configured_ledger()) is None:
        return []
    found = await load_terms(network, catalog, ledger, due, wanted=[note.cid for note in due])
    ended = [cid for cid, term in found.terms.items() if not term.is_noted and (term.is_over or term.in_grace)]
    ended = [cid for cid in ended if not _awaits_money(found, cid)]
    if ended:
        await remove(client, ended, how_to_force="run: dds rm --force", confirm_repack=lambda plan: False)
    return ended


def _awaits_money(found: HomeTerms, share: CID) -> bool:
    """Automatic renewal keeps the shares of release 0.4. Their grace period is a lack of money, and not their end."""
    books = found.books
    if books is None or books.budget is None or not books.budget.limit or found.terms[share].is_over:
        return False
    payers = {each.contract for at in found.needs[share] for each in paying(books.segments.get(at))}
    return any(books.contracts[each].renews for each in payers & books.contracts.keys())
