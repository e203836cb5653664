"""Removes the shares whose term is over: nodes would serve them, like all expired content, for 60 more days.

Source: docs/spec/private.md, "Shares".
"""

from __future__ import annotations

import asyncio

from dds.client.objects.home_terms import load_terms
from dds.client.objects.shares import due_shares
from dds.client.removing import remove
from dds.client.session import ClientSession
from dds.primitives.cid import CID


async def remove_ended_shares(client: ClientSession) -> list[CID]:
    """Only the ledger shows that a term is over, because another home may have extended it. Raises as `removing.remove`."""
    network, catalog = client.network, client.catalog
    due = await asyncio.to_thread(due_shares, catalog, network.now_ms())
    if not due or (ledger := network.configured_ledger()) is None:
        return []
    found = await load_terms(network, catalog, ledger, due, wanted=[note.cid for note in due])
    ended = [cid for cid, term in found.terms.items() if not term.is_noted and (term.is_over or term.in_grace)]
    if ended:
        await remove(client, ended, how_to_force="run: dds rm --force", confirm_repack=lambda plan: False)
    return ended
