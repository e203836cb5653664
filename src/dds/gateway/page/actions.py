"""Renews, removes, restores and rolls back from the page: makes the client calls of the commands, and words their messages.

Each action asks for consent before it changes anything (changes.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from dds.client import receipts, removing
from dds.client.objects.stored_until import at_least_text
from dds.client.receipts import readable_text, refund_text, stored_until
from dds.client.session import ClientSession
from dds.client.sites import sites
from dds.client.sites.by_address import renew_with_sites
from dds.client.undo import restoring, wording
from dds.client.undo.removed import find_removed
from dds.gateway.errors import Refusal
from dds.gateway.page.changes import Consent, Proposal
from dds.gateway.page.sites import OwnSite, address_cost, own_sites, removal_effects, retention_effects
from dds.primitives.amounts import duration_text
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError, UnavailableError
from dds.primitives.money import about_tokens, short_tokens
from dds.primitives.text import counted
from dds.protocol.references import Role, foremost

if TYPE_CHECKING:
    from dds.client.objects.removal import RemovalPlan
    from dds.client.objects.renewal import RenewalOffer, Renewed
    from dds.primitives.time_span import Span
    from dds.protocol.histories import Version

REMOVED_SHOWN_MAX: Final = 200  # rows


async def renew(
    client: ClientSession, contents: Sequence[CID], term: str, consent: Consent, *, adopt: bool = False
) -> list[str]:
    """Says once what holds for several versions."""

    def confirm(offer: RenewalOffer) -> bool:
        failing = [_term_line(client, row) for row in offer.contents if row.problem is not None]
        ends = dict.fromkeys(_term_line(client, row, "will be") for row in offer.contents if row.problem is None)
        return consent.require(Proposal(offer.total, failing, [*_quote_lines(offer), *ends]))

    result = await (
        renew_with_sites(client, contents, (), term, confirm) if adopt else client.renew(contents, term, confirm=confirm)
    )
    dates = await stored_until(client, result.ends_ms)
    lines = dict.fromkeys(_term_line(client, row, until=dates.get(row.content, "")) for row in result.contents)
    spent = result.rent + result.fee + result.reserve
    if failed := [row for row in result.contents if row.problem is not None]:
        raise UnavailableError(" ".join(lines), hint=failed[0].hint)
    return [f"Renewed for {about_tokens(spent)}.", *lines]


async def renew_site(client: ClientSession, name: str, term: str, consent: Consent) -> list[str]:
    return await renew(client, await sites.site_contents(client, name), term, consent, adopt=True)


async def remove(client: ClientSession, content: CID, consent: Consent) -> list[str]:
    return await _remove(client, [content], await own_sites(client), [], consent)


async def remove_named(
    client: ClientSession, names: Mapping[CID, Collection[str]], repeats: Sequence[Version], effect: str, consent: Consent
) -> list[str]:
    """Take only these names from the objects. `repeats`: as in `removing.remove`."""
    return await _remove(client, [*names], [], [effect], consent, names=names, repeats=repeats)


async def remove_site(client: ClientSession, name: str, consent: Consent) -> list[str]:
    """Remove the site's address, and the versions that were stored for it and that no other site keeps."""
    every = await own_sites(client)
    own = next((each for each in every if each.name == name), None)
    if own is None:
        raise Refusal(404, "this home has no such site", "reload the page")
    if isinstance(own.found, sites.Site) and own.found.has_build_key:
        raise InputError(f"{name} has a build key, which would keep it online", hint=f"first run: dds site revoke {name}")
    references = await asyncio.to_thread(lambda: {content: client.catalog.references(content) for content in own.stored})
    needed = {content for other in every if other is not own for content in other.kept}
    going = [content for content in own.stored if content not in needed and len(references[content]) == 1]
    effects = [f"This removes the address and {counted(len(going), 'stored version')}."]
    if staying := set(own.kept).difference(going):
        effects.append(f"Not removed: {counted(len(staying), 'version')} stored separately, elsewhere or for another site.")
    return await _remove(client, [*own.stored, *own.anchors], [own], effects, consent, name)


async def _remove(
    client: ClientSession,
    going: list[CID],
    every: list[OwnSite],
    effects: list[str],
    consent: Consent,
    *whole: str,
    names: Mapping[CID, Collection[str]] | None = None,
    repeats: Sequence[Version] = (),
) -> list[str]:
    effects = [*effects, *(line for own in every for line in removal_effects(own, going))]

    def confirm(plan: RemovalPlan) -> bool:
        return consent.require(
            Proposal(
                0,
                [
                    *effects,
                    *_data_effects(plan),
                    *_readable_lines(client, plan),
                    *(f"Note: {each}." for each in (*plan.notes, *plan.warnings)),
                ],
                _refund_lines(plan),
            )
        )

    force = [Role.VERSION]  # the dialog has named the effects on sites
    plan = await removing.remove(
        client,
        going,
        how_to_force="run: dds rm --force",
        force=force,
        sites=whole,
        confirm=confirm,
        progress=consent.progress,
        names=names,
        repeats=repeats,
    )
    problems = [] if plan.compaction is None else plan.compaction.problems
    notes = [f"Not compacted: {each}. See: dds compact" for each in problems]
    return ["Removed.", *_readable_lines(client, plan), *_refund_lines(plan), *notes]


async def list_removed(client: ClientSession) -> dict[str, object]:
    found = await find_removed(client)
    rows = [
        {
            "content": cid_text(row.content),
            "title": wording.title(row),
            "size_bytes": row.size_bytes,
            "erased": row.erased,
            "put_ms": row.put_ms,
            "removed_ms": row.removed_ms,
            "until_ms": row.restorable_until_ms,
        }
        for row in found.rows(found.tombstones[:REMOVED_SHOWN_MAX])
    ]
    return {"removed": rows, "more": len(found.tombstones) - len(rows), "notes": found.notes}


async def restore(
    client: ClientSession, names: Sequence[str], consent: Consent, *, at_ms: int | Span | None = None, erased: bool = False
) -> list[str]:
    def confirm(plan: restoring.Restore) -> bool:
        effects = [*wording.effect_lines(plan), *plan.problems]
        return consent.require(Proposal(plan.total, effects, [wording.quote_line(plan), *_not_rolled_back(plan), *plan.notes]))

    done = await restoring.restore(client, names, at_ms=at_ms, erased=erased, confirm=confirm)
    if done.problems:
        raise UnavailableError(f"not restored: {'; '.join(done.problems)}", hint="trying again is safe")
    changes = counted(len(done.objects) + done.buckets.objects or len(done.sites), "object")
    return [
        f"Restored {changes}." if done.has_changes else "There is nothing to restore.",
        *_not_rolled_back(done),
        *done.notes,
    ]


def _not_rolled_back(restore: restoring.Restore) -> list[str]:
    return [
        f"{each.name} is not rolled back. Select it in the list to open its version of {each.time}."
        for each in restore.earlier[: wording.OBJECTS_SHOWN_MAX]
    ]


async def roll_back(client: ClientSession, name: str, number: int, consent: Consent) -> list[str]:
    site = await sites.show_site(client, name)
    effects = [f"Version {number} is published again and replaces version {site.versions[0].number}.", *retention_effects(site)]
    address = await address_cost(client, name, "")

    def confirm(offer: RenewalOffer) -> bool:
        why = f"Version {number} would expire before the present one, so it is renewed."
        ends = [_term_line(client, row, "will be") for row in offer.contents]
        return consent.require(Proposal(offer.total, effects, [why, *_quote_lines(offer), *ends, *address]))

    def on_ready() -> None:
        consent.require(Proposal(0, effects, ["Nothing is uploaded, and this version needs no renewal.", *address]))

    done = await sites.rollback(client, name, number, confirm=confirm, on_ready=on_ready)
    return publication_lines(done)


def publication_lines(done: sites.Publication) -> list[str]:
    site = done.site
    what = f"version {site.versions[0].number} of {site.name}"
    first = f"Published {what}. Readers see it within {site.ttl_s} s." if done.is_new else f"Nothing changed: this is {what}."
    removed = [f"Removed {counted(len(done.removed), 'old version')}."] if done.removed else []
    return [first, *removed, *(f"Note: {note}." for note in done.notes)]


def _quote_lines(offer: RenewalOffer) -> list[str]:
    return [
        f"Adding {duration_text(offer.term_ms)} costs at most {short_tokens(offer.total, up=True)}, paid from your account."
    ]


def _term_line(client: ClientSession, row: Renewed, verb: str = "is", until: str = "") -> str:
    name = row.name
    if references := client.catalog.references(row.content):
        role, owner = foremost(references).key
        name = {Role.VERSION: f"This version of {owner}", Role.ADDRESS: f"The address of {owner}"}.get(role, name)
    if row.after_ms is None:
        return f"{name} cannot be renewed: {row.problem}."
    return f"{name} {verb} stored until {until or at_least_text(row.after_ms)}."


def _data_effects(plan: RemovalPlan) -> list[str]:
    lines = [f"{_capitalized(each)}." for each in receipts.removal_effects(plan)]
    undo = " Until nodes delete it, it can be restored under Recently removed." if plan.readable else ""
    return [f"It leaves this home's list.{undo}", *lines]


def _readable_lines(client: ClientSession, plan: RemovalPlan) -> list[str]:
    text = readable_text(plan)
    return [_capitalized(text)] if text else []


def _capitalized(text: str) -> str:
    return text[:1].upper() + text[1:]


def _refund_lines(plan: RemovalPlan) -> list[str]:
    return [f"Refund: about {refund}."] if (refund := refund_text(plan)) else []
