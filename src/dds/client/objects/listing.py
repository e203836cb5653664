"""Lists a home's content, one row per object, with its health, term and cost.

Terms come from the ledger (home_terms.py) and health from the nodes. Each node is queried once for all its segments, a few
hundred per request; a node that times out counts as holding nothing for now. Unknown holders are looked up first, and a segment
with no known holder is reported as unknown, not lost. Decides when content is at risk.
"""

from __future__ import annotations

import asyncio
import shlex
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain
from typing import Final, Literal

from dds.client.discovery.holders import held_anywhere, holders_by_index
from dds.client.discovery.network import Network
from dds.client.discovery.queries import held_by
from dds.client.discovery.ways import part_of
from dds.client.objects.dependencies import CATALOG_HEAD, Dependencies, stored_until
from dds.client.objects.expiry import held_until_ms
from dds.client.objects.home_terms import HomeTerms, Term, all_contents
from dds.client.payment.books import find_all
from dds.client.payment.renewal_budget import budget_problem, limit_text
from dds.content.anchors import ANCHOR_ROOMS, ROOT_DATA_BYTES, anchor_bytes
from dds.ledger.records import NODES, Holding, number_key, room_of
from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import CID, cid_text
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.units import CHUNK_BYTES
from dds.protocol.references import POSTS_NAME, Role, puts
from dds.protocol.repair.policy import live_count
from dds.protocol.safety import Safety, Verdict, assess, combined, fragments_verdict
from dds.protocol.terms import LedgerSnapshot, month_rents
from dds.runtime.dates import date_text, iso_text
from dds.runtime.tasks import gather_all
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.daemon_records import HealthRecord, look_of
from dds.storage.client_state.selection import EVERYTHING, Selection, sharers, sum_up
from dds.storage.client_state.term_records import Need

NODES_ASKED_AT_ONCE: Final = 64
RECOVER_COMMAND: Final = "dds recover"
SUPPORTING: Final = (Role.ADDRESS, Role.ANCHOR, Role.STORE_LOG, Role.INDEX)  # they only lead to what the user has stored

Health = Literal["healthy", "expired", "at-risk", "lost", "no-manifest", "partial", "unknown"]
_HEALTH: Final[Mapping[Verdict, Health]] = {"safe": "healthy", "at-risk": "at-risk", "unreadable": "lost"}
TermState = Literal["paid", "ended", "unregistered", "unknown", "none"]  # none: storage on this network is unpaid


@dataclass(frozen=True, slots=True)
class ContentRow:
    """One object of this home. `live` and `fragments` describe its least healthy segment."""

    content: CID
    name: str
    kind: str
    class_name: str
    size_bytes: int
    put_ms: int
    health: Health
    live: int | None
    fragments: int | None
    term: TermState
    paid_until: str | None  # ISO 8601, UTC; in the past if the term has ended
    paid_until_ms: int | None
    rent_month: int | None  # base units for 30 days, fee included; shared stripes are split among their objects
    looked_ms: int | None  # when `live` was measured
    kept_term: str | None  # the term by which the home's daemon renews it
    problem: str | None  # why that renewal failed
    hint: str | None
    renews: bool | None = None  # the ledger has funds to renew it; None if unknown or the ledger has no automatic renewal
    kept_until: str | None = None  # estimated end of those renewals at today's price; formatted as `paid_until`
    kept_until_ms: int | None = None
    in_grace: bool = False  # its term is over, and its repair reserve pays until `paid_until`
    todo: str | None = None  # the command that keeps it, if nothing else does
    held_until: str | None = None  # after the term: about when nodes may delete it; formatted as `paid_until`
    held_until_ms: int | None = None
    private: bool = False
    live_bytes: int | None = None  # as in HomeList, for this object's segments
    paid_bytes: int | None = None
    room: str | None = None  # "log" or "head": it reserves room for one, and has no size of its own
    room_bytes: int | None = None  # the log's capacity
    stored_until: str | None = None  # with its renewals and its dependencies; an estimate if it is after `paid_until`
    stored_until_ms: int | None = None
    posts: int = 0  # in a summary: the posts that this one stands for; `size_bytes` and `rent_month` are their totals
    role: Role = Role.PUT  # and owner, of its first reference
    owner: str = ""
    names: tuple[str, ...] = ()  # all that it was put under; each keeps it until that name is removed
    unshared_rent_month: int | None = None  # what removing it alone saves, if it shares segments and is larger than a post
    verdict: Verdict | None = None  # unlike `health`, it counts the way to the data; None unless all of that was just checked
    losses_survived: int | None = None  # likewise
    weakest_link: str | None = None  # what makes those worse than its own fragments do
    remedy: str | None = None  # for that

    @property
    def count(self) -> int:
        return self.posts or 1


@dataclass(frozen=True, slots=True)
class ListedVersion:
    content: CID
    put_ms: int
    time: str  # selects it with --at
    doubt: str  # why it is suspicious, until the owner accepts it
    held: str  # why a later one is suspicious, if this one is kept for that
    partial: str  # what it lacks


@dataclass(frozen=True, slots=True)
class ListedSuspicion:
    """A version that the owner has not accepted. Retention may have removed it."""

    put_ms: int
    time: str
    why: str
    good_time: str  # selects the version that is held for it, if there is one


@dataclass(frozen=True, slots=True)
class HistoryRow:
    """A history whose versions are among the rows."""

    id: bytes
    name: str
    label: str
    path: str
    versions: list[ListedVersion]  # the newest first
    summary: ContentRow  # stands for them in a table
    suspicions: list[ListedSuspicion]  # the oldest first


@dataclass(frozen=True, slots=True)
class HomeList:
    """The listing, earliest end first. `rent_month` is the sum over the rows."""

    contents: list[ContentRow]
    size_bytes: int
    rent_month: int | None
    notes: list[str] = field(default_factory=list)
    live_bytes: int | None = None  # the part of `paid_bytes` that is in use; both as stored, without parity
    paid_bytes: int | None = None
    renew_limit: int | None = None  # the renewal budget's limit; None if there is none or the ledger was not queried
    histories: list[HistoryRow] = field(default_factory=list, compare=False)  # derived from the rows (history_rows.py)


def scope(catalog: Catalog, only: Collection[CID] | None = None, *, summed: bool = False) -> HomeTerms:
    """Return the objects to load for a listing: `only` these and their dependencies, or all, or all with posts `summed` up."""
    if only is not None:
        notes = catalog.contents_of(only)
        log = catalog.referred(Role.ANCHOR, POSTS_NAME) if len(notes) < len(only) else []  # the others are posts in it
        notes = list(dict.fromkeys([*notes, *log, *Dependencies.read(catalog).dependents(notes)]))
        others = sharers(catalog, chain(*catalog.terms.needs(only).values()), [note.cid for note in notes])
        return HomeTerms(notes, {}, None, sharers=others, funded=catalog.terms.segments())
    if not summed:
        return HomeTerms(all_contents(catalog), {}, None)
    contents, alike = sum_up(catalog)
    return HomeTerms(catalog.contents_of(contents), {}, None, alike=alike)


def list_rows(
    found: HomeTerms,
    live: Mapping[SegmentID, int] | None,
    now_ms: int,
    *,
    is_paid: bool,
    safety: Mapping[CID, Safety] | None = None,
) -> HomeList:
    """Build the listing. `live`: reachable fragments per segment, or None to use the last recorded health check."""
    until = stored_until(found.notes, found.terms, now_ms) if is_paid else {}
    found = replace(found, notes=[note for note in found.notes if not note.holds_catalog])
    known = {note.cid: found.alike.get(note.cid, note).size_bytes for note in found.notes if note.cid in found.needs}
    rents: dict[CID, int] = {}
    unshared: dict[CID, int] = {}
    if found.books is not None:
        payers = [*((found.needs[cid], size) for cid, size in known.items()), *found.sharers]
        stripes = [{segment: need.stripes for segment, need in needs.items()} for needs, _ in payers]
        rents = dict(zip(known, month_rents(found.books, stripes, [size for _, size in payers]), strict=False))
        users = Counter(chain(*stripes))
        alone = {
            cid: {segment: mask for segment, mask in needs.items() if users[segment] == 1}
            for cid, needs in zip(known, stripes, strict=False)
            if known[cid] > CHUNK_BYTES and cid not in found.alike and any(users[segment] > 1 for segment in needs)
        }
        unshared = dict(zip(alone, month_rents(found.books, [*alone.values()]), strict=True))
    rows = [_row(note, found, live, rents.get(note.cid), until.get(note.cid), now_ms, is_paid=is_paid) for note in found.notes]
    rows = [replace(row, unshared_rent_month=unshared[row.content]) if row.content in unshared else row for row in rows]
    if safety:
        rows = [_with_safety(row, safety[row.content]) if row.content in safety else row for row in rows]
    names = Counter(name for row in rows for name in row.names or [row.name])  # commands reject an ambiguous name
    rows = [
        replace(row, todo=f"dds renew {cid_text(row.content)}") if row.renews is False and names[row.name] > 1 else row
        for row in rows
    ]
    rows.sort(key=lambda row: (*end_order(row), row.name))
    month = sum(rents.values()) if found.books is not None else None
    missing = len(found.notes) - len(known)
    unread = f"the manifests of {missing} could not be read yet, so their last known terms are shown; list again to continue"
    notes = [unread] if missing else []
    looked = [row.looked_ms for row in rows if row.looked_ms is not None]
    if live is None and looked:
        notes.append(f"health was last checked on {date_text(min(looked))}")
    budget = None if found.books is None else found.books.budget
    if rows and found.books is not None and budget is not None and budget.limit:
        is_on = f"automatic renewal is on, {limit_text(budget.limit)} ('dds renew --auto' changes it)"
        notes.append(budget_problem(found.books, budget) or is_on)
    return HomeList(
        rows, sum(row.size_bytes for row in rows), month, notes, renew_limit=None if budget is None else budget.limit
    )


def _with_safety(row: ContentRow, safety: Safety) -> ContentRow:
    verdict = "unreadable" if row.health == "no-manifest" else safety.verdict
    row = replace(row, verdict=verdict, losses_survived=safety.losses_survived)
    if safety.limit is not None:
        return replace(row, weakest_link=safety.limit.text, remedy=safety.limit.todo)
    return replace(row, health=_HEALTH[verdict]) if is_worse_than_its_health(row) else row  # a segment with more parity


def stored_rows(rows: Sequence[ContentRow]) -> Sequence[ContentRow]:
    """The rows that count as the user's objects: without addresses, logs and indexes, unless there is nothing else."""
    return [row for row in rows if row.role not in SUPPORTING] or rows


def is_worse_than_its_health(row: ContentRow) -> bool:
    """Whether the way to the object, and not its fragments, decides its verdict."""
    return (row.health, row.verdict) in (("healthy", "at-risk"), ("healthy", "unreadable"), ("at-risk", "unreadable"))


def narrowed(found: HomeList, only: Collection[CID] | None, selection: Selection = EVERYTHING) -> HomeList:
    """Keep only the rows of these objects, in their order. Advice names them by ContentID, since a namesake may be hidden."""
    if only is None:
        return found
    listed = {row.content: row for row in found.contents}
    rows = [_as_selected(listed[cid], selection) for cid in only if cid in listed]
    rows = [replace(row, todo=f"dds renew {cid_text(row.content)}") if row.renews is False else row for row in rows]
    month = None if found.rent_month is None else sum(row.rent_month or 0 for row in rows)
    return replace(found, contents=rows, size_bytes=sum(row.size_bytes for row in rows), rent_month=month)


def _as_selected(row: ContentRow, selection: Selection) -> ContentRow:
    """Show an object under the name that was asked for."""
    name = next((each for each in (row.name, *row.names) if selection.matches(each, row.kind)), row.name)
    return row if name == row.name else replace(row, name=name)


def end_order(row: ContentRow) -> tuple[bool, int, int]:
    end = row.stored_until_ms or row.paid_until_ms
    return end is None, end or 0, -row.put_ms


def _row(
    note: ContentNote,
    found: HomeTerms,
    live: Mapping[SegmentID, int] | None,
    rent_month: int | None,
    until_ms: int | None,
    now_ms: int,
    *,
    is_paid: bool,
) -> ContentRow:
    term, keep = found.terms[note.cid], found.keeps.get(note.cid)
    is_kept, state = term.renews and term.kept_ms is not None, _state(term, now_ms) if is_paid else "none"
    held_ms = None
    if state == "ended" and found.books is not None and term.ends_ms is not None:
        held_ms = held_until_ms(found.books.params, term.ends_ms, found.books)
    look = found.looks.get(note.cid) if live is None else look_of(found.needs.get(note.cid), live, now_ms)
    inside = found.privates.get(note.cid) or note
    log_bytes = _room_bytes(note, found) if is_paid else None
    references = note.references
    return ContentRow(
        content=note.cid,
        name=note.name,
        kind=inside.kind,
        class_name=note.class_name,
        size_bytes=found.alike.get(note.cid, inside).size_bytes if log_bytes is None else 0,
        put_ms=note.put_ms,
        health=_health(note.cid, look, found, state),
        live=None if look is None else look.live,
        fragments=None if look is None else look.n,
        term=state,
        paid_until=None if term.ends_ms is None else iso_text(term.ends_ms),
        paid_until_ms=term.ends_ms,
        rent_month=rent_month,
        looked_ms=None if look is None else look.looked_ms,
        kept_term=None if keep is None else keep.term,
        problem=(keep.problem or None) if keep is not None else None,
        hint=(keep.hint or None) if keep is not None else None,
        renews=term.renews,
        kept_until=iso_text(term.kept_ms) if is_kept and term.kept_ms is not None else None,
        kept_until_ms=term.kept_ms if is_kept else None,
        in_grace=term.in_grace,
        todo=RECOVER_COMMAND if term.is_unregistered else renew_command(note.name, note.cid) if term.renews is False else None,
        held_until=None if held_ms is None else iso_text(held_ms),
        held_until_ms=held_ms,
        private=note.cid in found.privates,
        room=None if log_bytes is None else "log" if log_bytes else "head",
        room_bytes=log_bytes or None,
        stored_until=iso_text(until_ms) if until_ms else None,
        stored_until_ms=until_ms or None,
        posts=found.count(note.cid) if note.cid in found.alike else 0,
        role=references[0].role,
        owner=references[0].owner,
        names=tuple(each.name for each in puts(references)),
    )


def _room_bytes(note: ContentNote, found: HomeTerms) -> int | None:
    """Return a log's capacity, 0 for a head, or None for content and filler. Without ledger data, use the role."""
    segments = {} if found.books is None else found.books.segments
    if entries := [entry for each in found.needs.get(note.cid, ()) if (entry := segments.get(each)) is not None]:
        room = room_of(entries[0]) if len(entries) == 1 else None
        return None if room is None else room.log_bytes
    log_bytes = max(0, note.size_bytes - ROOT_DATA_BYTES) // ANCHOR_ROOMS
    is_anchor = note.size_bytes == anchor_bytes(log_bytes) and note.role in (Role.ADDRESS, Role.STORE_LOG, Role.ANCHOR)
    return log_bytes if is_anchor else None


def _health(content: CID, look: HealthRecord | None, found: HomeTerms, state: TermState) -> Health:
    """Enough fragments make an object healthy only if all of it can be read, and its term has not ended."""
    health = "unknown" if look is None else health_of(Need(0, look.k, look.n), look.live)
    if content in found.unfindable and health != "lost":
        return "no-manifest"
    if content in found.partials and health in ("healthy", "unknown"):
        return "partial"
    return "expired" if state == "ended" and health == "healthy" else health


def renew_command(name: str, content: CID) -> str:
    return f"dds renew {word_for(name, content)}"


def word_for(name: str, content: CID) -> str:
    """Return the command-line argument that names the object."""
    return shlex.quote(name if name.isprintable() else cid_text(content))


def _state(term: Term, now_ms: int) -> TermState:
    """A recorded date in the past means "unknown", because the ledger may have renewed the object since."""
    if term.is_unregistered:
        return "unregistered"
    if term.has_ended(now_ms):
        return "ended"
    return "unknown" if term.ends_ms is None or (term.is_noted and term.ends_ms <= now_ms) else "paid"


def health_of(need: Need, live: int) -> Health:
    """Classify a segment with `live` reachable fragments."""
    return _HEALTH[fragments_verdict(need.k, need.n, live)]


def assess_objects(
    network: Network, found: HomeTerms, live: Mapping[SegmentID, int], holders: Mapping[SegmentID, Collection[NodeID]]
) -> dict[CID, Safety]:
    """The safety of each object with its dependencies, after a poll. Omits what has a segment or a dependency of unknown
    health, unless the object is unreadable anyway.
    """
    own: dict[CID, Safety] = {}
    by_segment: dict[tuple[SegmentID, bool], Safety] = {}
    for note in found.notes:
        needs = found.needs.get(note.cid) or {}
        is_link = note.holds_catalog or note.role in SUPPORTING
        for at in needs:
            if at in live and (at, is_link) not in by_segment:
                k, n, is_head = needs[at].k, needs[at].n, is_link and _is_head(note)
                part = part_of(network, k, n, holders.get(at, ()), min(n, live[at]), counts_caps=not is_link, is_head=is_head)
                by_segment[at, is_link] = assess([part])
        safety = combined([by_segment[at, is_link] for at in needs if at in live])
        if note.cid in found.unfindable and is_link:
            safety = replace(safety, verdict="unreadable")
        if safety.parts and (len(safety.parts) == len(needs) or safety.verdict == "unreadable"):
            own[note.cid] = safety

    def with_links(safety: Safety, links: Sequence[ContentNote]) -> Safety | None:
        for link in links:
            if link.cid in own:
                safety = safety.through(own[link.cid], "the catalog" if link.holds_catalog else link.name)
            elif safety.verdict != "unreadable" and (link.holds_catalog or not found.terms[link.cid].is_over):
                return None  # a dependency that has expired is reported by itself
        return safety

    dependencies, whole = Dependencies(found.notes), {}
    for note in (each for each in found.notes if each.cid in own):
        if ways := [way for links in dependencies.by_reference(note) if (way := with_links(own[note.cid], links))]:
            whole[note.cid] = min(ways, key=lambda each: each.losses_survived)
    return whole


def _is_head(note: ContentNote) -> bool:
    return note.name == CATALOG_HEAD or (note.role in (Role.ADDRESS, Role.ANCHOR) and note.size_bytes == anchor_bytes(0))


# -- polling holders --------------------------------------------------------------------------------------------------------


async def live_fragments(
    network: Network,
    catalog: Catalog,
    ledger: LedgerClient | None,
    found: HomeTerms,
    answers: dict[NodeID, bool] | None = None,
    holders: dict[SegmentID, set[NodeID]] | None = None,
) -> dict[SegmentID, int]:
    """Count each segment's reachable fragments, omitting segments for which no holder is known or found. Records in `answers`
    whether each known holder answered, and in `holders` who has confirmed a fragment.
    """
    k = {segment: need.k for needs in found.needs.values() for segment, need in needs.items()}
    segments = list(k)
    asked: dict[NodeID, dict[SegmentID, None]] = {}
    for segment_id, nodes in (await asyncio.to_thread(catalog.holders, segments)).items():
        for node in nodes:
            asked.setdefault(node, {})[segment_id] = None
    if ledger is not None and found.books is not None:
        for segment_id, node in await assigned_nodes(ledger, found.books):
            if segment_id in k:
                asked.setdefault(node, {})[segment_id] = None
    room = asyncio.Semaphore(NODES_ASKED_AT_ONCE)
    said = await gather_all([_ask(network, room, node, list(named)) for node, named in asked.items()])
    if answers is not None:
        answers.update((node, bool(answer)) for node, answer in zip(asked, said, strict=True))
    held = holders_by_index(asked, said)
    unknown = list(set(segments).difference(*(named for named in asked.values())))
    if unknown:  # holders forgotten, or ended on the ledger: nodes may still have all of it
        others = await held_anywhere(network, unknown)
        held |= others
        if answers is not None:
            answers.update((node, True) for by_index in others.values() for nodes in by_index.values() for node in nodes)
    if holders is not None:
        holders.update((segment_id, set(chain(*by_index.values()))) for segment_id, by_index in held.items())
    missing = {segment_id for segment_id in unknown if segment_id not in held}
    return {
        segment_id: live_count(held.get(segment_id, {}), k[segment_id]) for segment_id in segments if segment_id not in missing
    }


async def assigned_nodes(ledger: LedgerClient, books: LedgerSnapshot) -> list[tuple[SegmentID, NodeID]]:
    """Return the holders according to the ledger. Some may have been replaced since the put."""
    held = [
        (segment_id, assignment.node)
        for segment_id, segment in books.segments.items()
        if segment is not None
        for assignment in segment.assignments
        if assignment.state == Holding.ACTIVE
    ]
    numbers = sorted({number for _, number in held})
    nodes = dict(zip(numbers, await find_all(ledger, NODES, [number_key(number) for number in numbers]), strict=True))
    return [(segment_id, NodeID(nodes[number].node_id)) for segment_id, number in held if nodes[number] is not None]


async def _ask(
    network: Network, room: asyncio.Semaphore, node: NodeID, segments: Sequence[SegmentID]
) -> dict[SegmentID, list[int]]:
    async with room:
        return await held_by(network.client, node, segments, network.capped)
