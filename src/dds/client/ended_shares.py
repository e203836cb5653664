"""Removes the shares whose term is over, so that they leave the list, and gateways and caches stop serving them.

Source: docs/spec/private.md, "Shares".
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from dataclasses import replace

from dds.client.objects.home_terms import HomeTerms, load_terms
from dds.client.objects.shares import due_shares, origin_of
from dds.client.payment.books import read_books
from dds.client.payment.executor import Executor, new_contract
from dds.client.removing import remove
from dds.client.session import ClientSession
from dds.erasure.geometry import SHARES_CONTRACT
from dds.ledger.records import CONTRACTS, contract_id
from dds.ledger_client.unattended import unattended
from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.protocol.keeping import running
from dds.protocol.terms import Wish
from dds.storage.client_state.catalog import Catalog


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
    await _stop_renewing(client, found, ended)
    return ended


async def _stop_renewing(client: ClientSession, found: HomeTerms, ended: Collection[CID]) -> None:
    """Release 0.4 paid for a share like any object. The contract for shares takes over what is left of its term, and only
    then does the other contract leave. A segment that a repack has given other objects too must go on being renewed.
    """
    network, catalog, ledger = client.network, client.catalog, client.ledger()
    shares, books = contract_id(network.key.public, SHARES_CONTRACT), found.books
    if books is None:
        return
    needs = {at: need for cid, each in found.needs.items() if cid not in ended for at, need in each.items()}
    renewed = {at: each for at in needs for each in running(books, at) if each.contract != shares}
    renewed = {at: renewed[at] for at in await asyncio.to_thread(_of_shares_only, catalog, renewed)}
    if not renewed:
        return
    executor = Executor(ledger, network.key, network.now_ms)
    need = needs[min(renewed)]
    await executor.open_for_shares(new_contract(SHARES_CONTRACT, need.k, need.n - need.k, books.params))
    if (contract := await ledger.find(CONTRACTS, shares)) is None:
        return
    books = replace(books, contracts={shares: contract})
    asked = {at: Wish(each.stripes, each.end_epoch, shares) for at, each in renewed.items()}
    with unattended(catalog.path, "ending the renewal of shares"):
        await executor.pay(books, asked, executor.plan(books, asked))
    books = await read_books(ledger, network.key.public, asked, network.now_ms)
    for at, former in renewed.items():
        if any(each.contract == shares and not former.stripes & ~each.stripes for each in running(books, at)):
            await executor.leave(former.contract, [at])
    await load_terms(network, catalog, ledger, [note for note in found.notes if note.cid not in ended])  # records the forecasts


def _of_shares_only(catalog: Catalog, segments: Collection[SegmentID]) -> list[SegmentID]:
    users, unknown = catalog.terms.users(segments)
    names = {at: [each.name for cid in users[at] for each in catalog.references(cid)] for at in segments}
    return [] if unknown else [at for at in segments if all(map(origin_of, names[at]))]
