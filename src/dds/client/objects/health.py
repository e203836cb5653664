"""Health checks of a home's content: polls the holders, records the results, and produces warnings for the owner.

`dds list` and the home's daemon call `look`; `troubles` reports offline from the recorded results. Decides what deserves a
warning, and discards results obtained while this machine was offline. node/home/watching.py schedules the checks, and
keeping.py renews.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from dds.client.discovery.network import Network
from dds.client.discovery.own_manifests import without_manifest
from dds.client.discovery.upkeep import upkeep
from dds.client.objects.expiry import RECOVER, RESCUE, UNREGISTERED
from dds.client.objects.home_terms import HomeTerms, current_terms, needs_of_home, noted_terms, terms_of
from dds.client.objects.listing import (
    ContentRow,
    assess_objects,
    health_of,
    is_worse_than_its_health,
    list_rows,
    live_fragments,
    renew_command,
    scope,
    word_for,
)
from dds.client.objects.shares import origin_of
from dds.client.objects.stored_until import is_estimate, until_text
from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.references import Role
from dds.protocol.safety import Safety
from dds.protocol.terms import PUT_AGAIN
from dds.protocol.uploads import STORE_NAME
from dds.runtime.dates import date_text
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.daemon_records import HealthRecord, look_of
from dds.storage.client_state.term_records import Need, soon_ms


@dataclass(frozen=True, slots=True)
class Seen:
    """The result of a health check. `live`: reachable fragments per segment, or None if the holders were not polled."""

    terms: HomeTerms
    live: Mapping[SegmentID, int] | None
    notes: Sequence[str]  # messages about what could not be checked
    is_offline: bool = False  # no node answered, so this machine is probably offline
    answers: Mapping[NodeID, bool] = field(default_factory=dict)  # whether each polled holder answered
    safety: Mapping[CID, Safety] = field(default_factory=dict)  # of the objects that this check has covered in full


@upkeep
async def look(
    network: Network,
    catalog: Catalog,
    ledger: LedgerClient | None,
    now_ms: int,
    patience_s: float,
    *,
    health: bool = True,
    own: NodeID | None = None,
    only: Collection[CID] | None = None,
    summed: bool = False,
) -> Seen:
    """Check and record the terms of the home's content and, with `health`, how many fragments are reachable.

    Uses the last recorded terms if the ledger is unreachable. `patience_s`: the timeout for manifests not read before. `own`:
    the home's own node, which answers even when the network is down. `only`, `summed`: as in `scope`.
    """
    found, said = await asyncio.to_thread(scope, catalog, only, summed=summed), []
    found.needs = await needs_of_home(network, catalog, found.notes, patience_s)
    try:
        found = await current_terms(network, catalog, ledger, found, patience_s)
    except DDSError as error:
        said = [f"showing the last known terms: {error.message}"]
        found = await terms_of(catalog, None, network.key.public, found, network.now_ms)
    if not health:
        return Seen(found, None, said)
    answers: dict[NodeID, bool] = {}
    holders: dict[SegmentID, set[NodeID]] = {}
    live = await live_fragments(network, catalog, ledger, found, answers, holders)
    is_offline = not any(live.values()) and not network.answered - {own}
    if is_offline and live:
        said = [*said, "no node is reachable"]
    if not is_offline:
        await asyncio.to_thread(catalog.care.note_health, live, now_ms)
        readable = [note for note in found.notes if (at := look_of(found.needs.get(note.cid), live, 0)) and at.live >= at.k]
        found.unfindable = await without_manifest(network, readable, {node for node, said in answers.items() if said})
        if found.alike.keys() & found.unfindable:  # the posts of a pack share a manifest as a rule, but not always
            return await look(network, catalog, ledger, now_ms, 0, own=own)
        await asyncio.to_thread(catalog.care.note_unfindable, found.unfindable, found.terms)
    safety = {} if is_offline else assess_objects(network, found, live, holders)
    return Seen(found, live, said, is_offline, answers, safety)


@dataclass(frozen=True, slots=True)
class Trouble:
    """A warning about one object. `todo`: the command that fixes it, or empty if no action is needed."""

    content: CID
    name: str
    # "silent", "at-risk", "weak-link", "lost", "cut-off", "no-manifest", "ends", "ended", "grace", "unsure", "not-renewed" or
    # "unregistered"
    code: str
    says: str
    todo: str = ""


def troubles(
    catalog: Catalog, now_ms: int, *, is_paid: bool, of: HomeTerms | None = None, safety: Mapping[CID, Safety] | None = None
) -> list[Trouble]:
    """Return warnings from the home's records, without using the network. `of`: as in `noted_terms`."""
    found = noted_terms(catalog, of)
    begun = {cid: end.since_ms for cid, end in catalog.terms.ends(found.terms).items()}
    rows = list_rows(found, None, now_ms, is_paid=is_paid, safety=safety).contents
    return [trouble for row in rows for trouble in of_row(row, begun.get(row.content, 0), now_ms)]


def of_row(row: ContentRow, since_ms: int, now_ms: int) -> list[Trouble]:
    """Return the warnings for one object, whose term began at `since_ms`."""

    def trouble(code: str, says: str, todo: str = "") -> Trouble:
        return Trouble(row.content, row.name, code, says, todo)

    if row.term == "unregistered":
        return [trouble("unregistered", UNREGISTERED, RECOVER)]
    if row.term == "ended" and origin_of(row.name):  # a share is meant to end
        return []
    if row.term == "ended":
        date = "" if row.paid_until_ms is None else f" on {date_text(row.paid_until_ms)}"
        return [trouble("ended", f"its term ended{date}", _if_lost(row) if row.health == "lost" else RESCUE)]
    found = []
    if is_worse_than_its_health(row):
        found.append(
            trouble("cut-off" if row.verdict == "unreadable" else "weak-link", row.weakest_link or "", row.remedy or "")
        )
    elif row.health in ("at-risk", "lost"):
        is_lost = row.health == "lost"
        said = "too few to read it" if is_lost else "little redundancy is left"
        todo = (
            f"it will be repaired when holders return; {_if_lost(row)}"
            if is_lost
            else f"dds repair {word_for(row.name, row.content)}"
        )
        found.append(trouble(row.health, f"{row.live} of {row.fragments} holders answer, {said}", todo))
    elif row.health == "no-manifest":
        says = "its fragments are available, but no reachable node has its manifest"
        found.append(trouble(row.health, says, f"dds repair {word_for(row.name, row.content)}"))
    elif row.live is not None and row.fragments is not None and row.live < row.fragments:
        silent = row.fragments - row.live
        found.append(
            trouble(
                "silent", f"{silent} of {row.fragments} holders {'is' if silent == 1 else 'are'} unreachable, stored safely"
            )
        )
    if row.problem is not None:
        found.append(trouble("not-renewed", f"it could not be renewed: {row.problem}", row.hint or ""))
    ends_ms, last_ms = row.paid_until_ms, row.stored_until_ms
    if ends_ms is None or last_ms is None or origin_of(row.name):
        return found
    if row.term == "unknown":
        if last_ms <= now_ms:
            found.append(trouble("unsure", f"it was stored until {date_text(last_ms)}", "check its current state: dds list"))
    elif row.in_grace and not row.renews:
        says = f"its term has ended; its repair reserve keeps it until {date_text(ends_ms)}"
        found.append(trouble("grace", says, renew_command(row.name, row.content)))
    elif row.term == "paid" and last_ms - now_ms <= soon_ms(ends_ms - since_ms):
        says = f"stored until {until_text(row, now_ms)}" + (", when the money for renewals ends" if is_estimate(row) else "")
        found.append(trouble("ends", says, renew_command(row.name, row.content)))
    return found


def _if_lost(row: ContentRow) -> str:
    """No file of the user's is an address, a log or a part of a store."""
    if row.role == Role.ADDRESS:
        return "if it stays lost, publish the site again with --give-up-unreachable"
    if row.role.is_of_buckets:
        return f"if it stays lost, run: dds {'gateway' if row.owner == STORE_NAME else 's3'} repair"
    if row.role == Role.ANCHOR:
        return f"if it stays lost, run: dds repair {word_for(row.name, row.content)}"
    return PUT_AGAIN


def has_worsened(before: HealthRecord | None, after: HealthRecord) -> bool:
    """Whether an object's health is worse than at the previous check, so that each decline is logged once."""
    rank = {"healthy": 0, "at-risk": 1, "lost": 2, "unknown": 0}
    was = "healthy" if before is None else health_of(Need(0, before.k, before.n), before.live)
    return rank[health_of(Need(0, after.k, after.n), after.live)] > rank[was]
