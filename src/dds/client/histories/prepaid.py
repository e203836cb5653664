"""Finds the versions that somebody has paid to keep, which retention must not remove. Source: docs/manual/backups.md.

A renewal by hand marks its versions itself (`Histories.exempt`). Anybody can endow, so only the ledger knows of that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from dds.client.objects.home_terms import load_terms, needs_of_home
from dds.client.payment.books import find_all
from dds.client.session import ClientSession
from dds.ledger.records import ENDOWMENTS, SEGMENTS
from dds.primitives.cid import CID
from dds.protocol.histories import History, Version, is_former
from dds.protocol.quote import parse_term

ROUNDING_MS: Final = 86_400_000  # with two epochs, by how much a backup's own payment may exceed its term


async def prepaid_among(client: ClientSession, history: History, versions: Sequence[Version]) -> set[CID]:
    """Raises RemoteError or UnavailableError if the ledger is unreachable."""
    if not versions or client.network.configured_ledger() is None:
        return set()
    contents = {each.content for each in versions}
    former = {content for content, note in versions if all(map(is_former, note.runs))}
    return (await _endowed(client, contents) | await _renewed(client, history, former)) & contents


async def unchecked_among(client: ClientSession, versions: Sequence[Version]) -> set[CID]:
    """Those that are still paid for, but whose segments `prepaid_among` could not learn. They may be endowed."""
    catalog, now_ms = client.catalog, client.network.now_ms()

    def look() -> set[CID]:
        unknown = {each.cid for each in catalog.contents_of({each.content for each in versions})}
        unknown -= catalog.terms.needs(unknown).keys()
        return unknown - {content for content, end in catalog.terms.ends(unknown).items() if end.ends_ms <= now_ms}

    return await asyncio.to_thread(look) if versions and client.network.configured_ledger() is not None else set()


async def _endowed(client: ClientSession, contents: set[CID]) -> set[CID]:
    """Versions share segments, so an endowment counts only for the object that it names."""
    notes = await asyncio.to_thread(client.catalog.contents_of, contents)
    needs = await needs_of_home(client.network, client.catalog, notes)
    segments = await find_all(client.ledger(), SEGMENTS, sorted({segment for each in needs.values() for segment in each}))
    payers = sorted({entry.contract for segment in segments if segment for entry in segment.sponsors})
    return {CID(each.content) for each in await find_all(client.ledger(), ENDOWMENTS, payers) if each and each.content}


async def _renewed(client: ClientSession, history: History, contents: set[CID]) -> set[CID]:
    """Release 0.4 has marked no renewal. Of its versions, those count that are paid for longer than any backup has asked."""
    if not contents:
        return set()
    catalog, network = client.catalog, client.network
    found = await load_terms(network, catalog, client.ledger(), await asyncio.to_thread(catalog.contents_of, contents))
    if found.books is None:
        return set()
    epoch_ms = found.books.params.epoch_ms
    epochs = max(parse_term(note.settings.term, epoch_ms) for _, note in history.versions if note.retention is not None)
    usual_ms = network.now_ms() + (epochs + 2) * epoch_ms + ROUNDING_MS
    return {content for content, term in found.terms.items() if (term.ends_ms or 0) > usual_ms}
