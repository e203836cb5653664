"""A history on the page: what its versions changed, and the actions on all of them or on one. Its row is in figures.py."""

from __future__ import annotations

import asyncio
from dataclasses import asdict, replace
from typing import Final

from dds.client.histories.judging import accept_changes
from dds.client.own_names import Named, Which, of_history, removal_of
from dds.client.session import ClientSession
from dds.client.versions import list_versions
from dds.gateway.errors import Refusal
from dds.gateway.page import actions
from dds.gateway.page.changes import Consent, Proposal
from dds.primitives.cid import cid_text
from dds.primitives.text import counted
from dds.primitives.time_span import Span
from dds.protocol.held_versions import open_suspicions
from dds.runtime.dates import date_text

VERSIONS_COMPARED_MAX: Final = 8  # in one request


async def _named(client: ClientSession, history: str, put_ms: int | None = None) -> Named:
    """Refuses a version that is gone, so that an old page never acts on its neighbour."""
    try:
        found = await asyncio.to_thread(client.catalog.histories.get, bytes.fromhex(history))
    except ValueError:
        found = None
    if found is None or put_ms not in (None, *(each.note.put_ms for each in found.versions)):
        raise Refusal(404, f"this home has no such {'history' if found is None else 'version'}", "reload the page")
    return of_history(found)


async def compared(client: ClientSession, history: str, put_ms: int) -> dict[str, object]:
    """What this version and the next older ones changed."""
    named = await _named(client, history, put_ms)
    version = named.at(Span(put_ms, put_ms))
    found = await list_versions(client, replace(named, versions=[version, *named.before(version)]), limit=VERSIONS_COMPARED_MAX)
    return {"versions": [{**asdict(row), "content": cid_text(row.content)} for row in found.versions]}


async def renew(client: ClientSession, history: str, term: str, consent: Consent) -> list[str]:
    return await actions.renew(client, (await _named(client, history)).contents, term, consent)


async def accept(client: ClientSession, history: str, put_ms: int | None, consent: Consent) -> list[str]:
    """Accept one version, or else all. The proposal names each, so one that arises meanwhile is asked about again."""
    named = await _named(client, history)
    assert named.history is not None
    if not (shown := [each for each in open_suspicions(named.history) if put_ms in (None, each.put_ms)]):
        raise Refusal(404, "this is no longer suspicious", "reload the page")
    effects = [f"You accept the version of {date_text(each.put_ms)}: {each.why}." for each in shown]
    consent.require(
        Proposal(0, effects, ["The next backup may then remove the earlier versions that were kept because of it."])
    )
    await accept_changes(client, named.history, shown)
    return ["Accepted."]


async def remove(client: ClientSession, history: str, put_ms: int | None, consent: Consent) -> list[str]:
    """Remove one version, or else all."""
    named = await _named(client, history, put_ms)
    at = None if put_ms is None else Span(put_ms, put_ms)
    names, repeats = await asyncio.to_thread(removal_of, client.catalog, [named], Which(at, all_versions=at is None))
    what = f"all of {named.label}: {counted(len(named.versions), 'version')}"
    if at is not None:
        what = f"the version of {named.label} from {named.time_text(named.at(at))}"
    return await actions.remove_named(client, names, repeats, f"This removes {what}.", consent)
