"""Shares a file or folder of private content from the page, erases shares, and says what links open."""

from __future__ import annotations

import asyncio
from contextlib import aclosing
from typing import Final

from dds.client import sharing
from dds.client.objects.removal import RemovalPlan
from dds.client.objects.shares import is_share, link_scope
from dds.client.payment.offers import Offer
from dds.client.receipts import cost_text, refund_text, stored_until, term_length
from dds.client.removing import remove
from dds.client.session import ClientSession
from dds.gateway.page.changes import Consent, Proposal
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError, UnavailableError
from dds.primitives.money import short_tokens
from dds.primitives.text import valid_name

ENTRIES_SHOWN_MAX: Final = 200  # of one folder; the path of any other can be typed


async def own_link(client: ClientSession, content: CID) -> dict[str, object]:
    link = await client.link(content)
    scope = await asyncio.to_thread(link_scope, client.catalog, content)
    return {"link": link, "opens": scope and f"{scope[0].upper()}{scope[1:]}"}


async def entries(client: ClientSession, content: CID, path: str) -> dict[str, object]:
    """What can be chosen in a folder; for a file, nothing."""
    opened = await client.open(content, path, client.keys.key_of)
    found: list[dict[str, object]] = []
    if opened.kind == "directory":
        async with aclosing(opened.entries()) as every:
            async for entry in every:
                if len(found) == ENTRIES_SHOWN_MAX:
                    return {"entries": found, "has_more": True}
                if entry.kind in ("file", "directory") and entry.name == valid_name(entry.name):  # a URL holds only UTF-8
                    found.append({"name": entry.name, "is_folder": entry.kind == "directory"})
    return {"entries": found, "has_more": False}


async def share(client: ClientSession, content: CID, path: str, term: str, consent: Consent) -> list[str]:
    what = path.strip("/") or "all of this version"
    effects = [f"This stores a copy of {what} under a new key. Its link opens nothing else, and you can erase it."]

    def confirm(offer: Offer) -> bool:
        cost = f"Storing it for {term_length(offer)} costs at most {short_tokens(offer.total, up=True)}."
        return consent.require(Proposal(offer.total, effects, [cost, *filter(None, [offer.narrowed, offer.shortens_others])]))

    if client.network.configured_ledger() is None:  # there will be no quote
        await client.open(content, path, client.keys.key_of)
        consent.require(Proposal(0, effects, []))
    # The proposal shows each warning.
    made = await sharing.share(
        client, content, path, term=term, allow_degraded=True, confirm=confirm, progress=consent.progress
    )
    if made.stored is None:
        return [f"Note: {sharing.PUBLIC_NOTE}."]
    consent.link = made.link
    lines = [f"Anyone with this link can read {made.source}, and nothing else. Erase, in its row, takes it offline."]
    if (payment := made.stored.payment) is not None and payment.until_ms:
        until = (await stored_until(client, {made.content: payment.until_ms}))[made.content]
        lines.append(f"Paid {cost_text(payment) or 'nothing more'}; stored until {until}.")
    return [*lines, *(f"Note: {note}." for note in made.stored.notes)]


async def erase(client: ClientSession, content: CID, consent: Consent) -> list[str]:
    if not await asyncio.to_thread(is_share, client.catalog, content):
        raise InputError("the page erases only shares", hint=f"run: dds rm --erase {cid_text(content)}")

    def confirm(plan: RemovalPlan) -> bool:
        effects = ["Nodes stop serving this share now. The original and your other shares stay, as does what was downloaded."]
        return consent.require(Proposal(0, effects, [f"Refund: about {refund}."] if (refund := refund_text(plan)) else []))

    plan = await remove(client, [content], how_to_force="run: dds rm --force", confirm=confirm, erase=True)
    assert plan.erasure is not None
    if plan.erasure.problems:
        hint = f"run: dds rm --erase {cid_text(content)}"
        raise UnavailableError(f"the erasure is not finished: {'; '.join(plan.erasure.problems)}", hint=hint)
    return ["Erased. Other gateways stop serving it within minutes.", *(f"Note: {each}." for each in plan.erasure.staying)]
