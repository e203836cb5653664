"""`dds list`: the objects stored from this home, with their health, end date and cost."""

from __future__ import annotations

import json
import os
import sys
from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.common.ends_notice import contents_text
from dds.apps.cli.common.link_scope import tell_scope
from dds.apps.cli.common.links import objects_named, typed_name
from dds.apps.cli.common.session import Session, command, command_hint, fields, plain, with_client
from dds.apps.cli.content.held import held_lines, held_rows
from dds.apps.cli.content.own_contents import BUCKETS_NAME
from dds.apps.cli.content.restore_bucket import BucketOption, list_removed_keys
from dds.client import name_uses
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError, UnavailableError
from dds.primitives.money import largest, short_tokens
from dds.primitives.text import counted, printable
from dds.primitives.units import human_bytes
from dds.runtime.dates import date_text

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from pathlib import Path

    from dds.client.objects.listing import ContentRow, HistoryRow, HomeList
    from dds.client.results import UnfinishedPut
    from dds.client.session import ClientSession
    from dds.client.sites.site_parts import SitePart
    from dds.client.streamed_list import StreamedList
    from dds.storage.client_state.selection import Selection

PAGE_ROWS: Final = 500  # of a streamed table; a later page may widen a column
SHARERS_SHOWN_MAX: Final = 3
SUSPICIOUS: Final = "SUSPICIOUS"
HEALTH: Final = {
    "healthy": "healthy",
    "expired": "expired",
    "at-risk": "at risk",
    "lost": "NOT READABLE",
    "no-manifest": "NO MANIFEST",
    "partial": "partial",
    "unknown": "?",
    "unreadable": "NOT READABLE",
}


def register(app: typer.Typer) -> None:
    command(app, "list")(list_contents)


def list_contents(
    session: Session,
    health: Annotated[
        bool, typer.Option("--health/--no-health", help="Query the nodes for the current health of each object.")
    ] = True,
    name: Annotated[
        str | None, typer.Argument(metavar="NAME", help="Only the versions with this name; if there are none, it is a pattern.")
    ] = None,
    pattern: Annotated[
        str | None, typer.Option("--pattern", metavar="PATTERN", help="Only names that match, as in a shell: '*.jpg'.")
    ] = None,
    limit: Annotated[int | None, typer.Option("--limit", metavar="N", help="Only the N newest objects.")] = None,
    removed: Annotated[
        bool, typer.Option("--removed", help="List what 'dds restore' can bring back instead, and until when.")
    ] = False,
    bucket: BucketOption = None,
) -> None:
    """List your objects with their health, cost and end date.

    "Stored until" includes the renewals that there is money for. The object that ends first is listed first; with a name,
    pattern or limit, the newest. Without those, a terminal shows many posts as one row. Pipes and --json get every post.

    The versions of a file or folder share one row, with their total cost, worst health and first end. Give its name for a
    row each; 'dds versions NAME' shows what they changed.
    """
    from dds.storage.client_state.selection import EVERYTHING, Selection
    from dds.storage.disk.database import damaged_copies

    if bucket is not None:
        if not removed or Selection(name, pattern, limit) != EVERYTHING:
            raise InputError("--bucket needs --removed, and no name, pattern or limit", hint="'dds s3 list' shows buckets")
        list_removed_keys(session, bucket)
        return
    name = name and typed_name(session, name, name_uses.RESTORE if removed else name_uses.ALL_OBJECTS)
    if removed:
        from dds.apps.cli.content.restore import list_removed

        list_removed(session, Selection(name, pattern, limit))
        return
    is_pattern = name and pattern is None and any(mark in name for mark in "*?[") and not objects_named(session, name)
    selection = Selection(None, name, limit) if is_pattern else Selection(name, pattern, limit)
    summed = selection == EVERYTHING and not session.json and sys.stdout.isatty()

    is_streamed = False

    async def work(client: ClientSession) -> tuple[HomeList, list[SitePart]]:
        from dataclasses import replace

        from dds.client.sites.by_address import outdated_sites
        from dds.client.sites.site_parts import site_parts
        from dds.client.streamed_list import streamed_list

        nonlocal is_streamed
        listing = await streamed_list(client, health=health) if selection == EVERYTHING and not summed else None
        found = listing.summary if listing else await client.contents(selection, health=health, summed=summed)
        outdated = await outdated_sites(client) if health else []
        parts = await site_parts(client, ask=health, to_list=True)
        if listing:
            is_streamed = True
            found = await (_stream_json(listing) if session.json else _stream_table(listing, parts))
        return replace(found, notes=[*found.notes, *outdated]), parts

    try:
        found, parts = with_client(session, work)
    except UnavailableError as error:
        if is_streamed:
            raise
        found, parts = _as_noted(session, error, selection, summed=summed), []
    held = [row for row in held_rows(session) if selection.matches(row["name"])][-(limit or 0) :]
    jobs = _unfinished(session, selection)
    if session.json:
        data = {**fields(found), "on_this_machine_only": held, "site_parts": parts, "jobs": jobs}
        if is_streamed:
            del data["contents"]
            print("], " + json.dumps(plain(data)).removeprefix("{"), flush=True)
        else:
            session.result(data, "")
        return
    damaged = damaged_copies(session.open_home().catalog_file)
    empty = "no put has finished yet" if jobs else "this home has no objects"
    empty = "the catalog lists no objects" if damaged else empty
    empty = empty if name is None and pattern is None else "no object matches"
    lines = [] if is_streamed else [] if held else [empty]
    is_opened = selection.name is not None or limit is not None
    if found.contents and not is_streamed:
        lines = [describe(found, parts, summed=summed, is_opened=is_opened)]
    if lines or held:
        session.result(None, "\n".join([*lines, *held_lines(held, session)]))
    for job in jobs:
        todo = "it is running" if job.running else f"repeat the put to resume it, or see: {command_hint('job list', session)}"
        done = f"{human_bytes(job.done_bytes)} of {human_bytes(job.total_bytes)}"
        session.say(f"unfinished put of {printable(job.path)}: {done}; {todo}")
    if lines == [empty] and _has_removed(session):
        session.say(f"to see what was removed, run: {command_hint('list --removed', session)}")
    _explain_sharing(session, found)
    _point_to_versions(session, found, is_opened=is_opened)
    _advise(session, found, damaged)
    if any(row.private and row.kind == "directory" for row in found.contents):
        tell_scope(session)


def _unfinished(session: Session, selection: Selection) -> list[UnfinishedPut]:
    from dds.client.write.unfinished import unfinished_puts
    from dds.storage.client_state.catalog import Catalog

    with Catalog(session.open_home().catalog_file) as catalog:
        return [job for job in unfinished_puts(catalog) if selection.matches(os.path.basename(job.path), "directory")]


def _has_removed(session: Session) -> bool:
    from dds.storage.client_state.catalog import Catalog

    with Catalog(session.open_home().catalog_file) as catalog:
        return any(not each.is_erased for each in catalog.deleted.since())


def _point_to_versions(session: Session, found: HomeList, *, is_opened: bool) -> None:
    import shlex

    for history in found.histories:
        see = command_hint(f"versions {shlex.quote(history.label)}", session)
        if history.suspicions:
            count = len(history.suspicions)
            which = f"a version of {history.label} is" if count == 1 else f"{count:,} versions of {history.label} are"
            why = f": {history.suspicions[0].why}" * (count == 1)
            session.say(f"warning: {which} suspicious{why}; see: {see}")
        elif is_opened and len(found.histories) == 1:
            session.say(f"to see what each version changed, run: {see}")


def _explain_sharing(session: Session, found: HomeList) -> None:
    rows = [row for row in found.contents if row.rent_month and row.unshared_rent_month is not None and not _group_name(row)]
    if rows:
        session.say(
            "note: shared data is billed once, and its cost is split among the rows. Removing just one saves per month:"
        )
    for row in sorted(rows, key=lambda row: row.put_ms)[:SHARERS_SHOWN_MAX]:
        session.say(f"  {short_tokens(row.unshared_rent_month or 0)} for {printable(row.name)} {cid_text(row.content)}")
    if len(rows) > SHARERS_SHOWN_MAX:
        session.say("  for the newer ones, see unshared_rent_month in --json")


async def _stream_json(listing: StreamedList) -> HomeList:
    """Print the result up to its last row."""
    print('{"contents": [', end="")
    separator = ""
    async for row in listing.expand(listing.summary.contents):
        print(separator + json.dumps(plain(row)), end="")
        separator = ", "
    return await listing.totals()


async def _stream_table(listing: StreamedList, parts: Sequence[SitePart]) -> HomeList:
    """Print what `describe` returns. Returns the rows that the advice is about."""
    from dataclasses import replace

    shown = _without_addresses(listing.summary, parts)
    table = _Table(shown, parts)
    groups = {id(group[0]): group for group in _grouped(table.fold(shown), summed=False)}
    unfindable = []
    async for row in listing.expand((group[0] for group in groups.values()), _group_name):
        if len(table.rows) >= PAGE_ROWS:
            print(table.take(), flush=True)
        table.add(groups.get(id(row), [row]) if _group_name(row) else [row])
        if row.health == "no-manifest":
            unfindable = [row]
    print(table.take(), flush=True)
    found = await listing.totals()
    print("\n" + printable(totals(_without_addresses(found, parts))), flush=True)
    return replace(found, contents=[*found.contents, *unfindable])


def _advise(session: Session, found: HomeList, damaged: Sequence[Path]) -> None:
    from dds.storage.client_state.schema import LOSS_ADVICE

    if row := next((row for row in found.contents if row.health == "healthy" and row.live != row.fragments), None):
        session.say(
            f"healthy {row.live}/{row.fragments}: {row.live} of {row.fragments} fragments are reachable, which is enough"
        )
    if row := next((row for row in found.contents if row.health == "at-risk"), None):
        reachable = f"{row.live} of {row.fragments} fragments are reachable"
        session.say(f"at risk {row.live}/{row.fragments}: {reachable}; it can be read, but little or no redundancy is left")
    if row := next((row for row in found.contents if row.health == "lost" and row.live is not None), None):
        reachable = f"{row.live} of {row.fragments} fragments are reachable"
        session.say(f"NOT READABLE {row.live}/{row.fragments}: {reachable}; it cannot be read unless more holders come back")
    if row := next((row for row in found.contents if _shown_health(row) != row.health), None):
        session.say(printable(f"{HEALTH[_shown_health(row)]} {row.live}/{row.fragments}: {row.weakest_link}; {row.remedy}"))
    if any(row.class_name == "log" and row.live != row.fragments for row in found.contents):
        session.say("objects of class log show the health of posts.log; 'dds stat NAME' counts their own copies")
    if damaged:
        session.say(f"warning: the catalog was damaged and rebuilt, so this list may be incomplete. {LOSS_ADVICE}")
        session.say(f"to end this warning afterwards, move {damaged[-1]} out of the home")
    if any(row.health in ("at-risk", "no-manifest") for row in found.contents):
        when = " once the ledger answers again" * (
            found.rent_month is None and any(row.term != "none" for row in found.contents)
        )
        session.say(f"to rebuild the missing fragments{when}, run: {command_hint('repair --all', session)}")
    if found.live_bytes is not None and found.paid_bytes and _is_wasteful(found.live_bytes, found.paid_bytes):
        session.say(f"to see what repacking would save, run: {command_hint('compact --dry-run', session)}")
    for note in found.notes:
        session.say(f"note: {note}")


def _is_wasteful(live_bytes: int, paid_bytes: int) -> bool:
    from dds.protocol.compaction import WASTE_PART

    return (paid_bytes - live_bytes) * WASTE_PART > paid_bytes


def _as_noted(session: Session, error: UnavailableError, selection: Selection, *, summed: bool) -> HomeList:
    """List from the home's own records, for when the network does not answer."""
    from dataclasses import replace

    from dds.client.objects.history_rows import with_histories
    from dds.client.objects.listing import narrowed, scope
    from dds.client.stores.posts.listing import noted_list
    from dds.storage.client_state.catalog import Catalog
    from dds.storage.client_state.selection import select
    from dds.storage.disk.clock import wall_clock_ms
    from dds.storage.homes.catalog_mode import CatalogMode, catalog_mode

    home = session.open_home()
    with Catalog(home.catalog_file) as catalog:
        only, is_paid = select(catalog, selection), bool(home.client_config().ledger)
        noted = noted_list(catalog, wall_clock_ms(), is_paid=is_paid, of=scope(catalog, only, summed=summed))
        found = with_histories(narrowed(noted, only, selection), catalog)
    if not found.contents and catalog_mode(home) == CatalogMode.RESTORING:  # an empty list would mislead
        raise error
    return replace(found, notes=[f"showing the last known terms: {error.message}", *found.notes])


def describe(found: HomeList, parts: Sequence[SitePart] = (), *, summed: bool = False, is_opened: bool = False) -> str:
    """The table, and the totals below it. `summed` merges the rows of posts, if there are many. `is_opened`: each version
    of a history has a row.
    """
    found = _without_addresses(found, parts)
    table = _Table(found, parts)
    rows = table.open(found) if is_opened else table.fold(found)
    for group in _grouped(rows, summed=summed, apart=table.is_history):
        table.add(group)
    return "\n".join([table.take(), "", totals(found)])


class _Table:
    def __init__(self, found: HomeList, parts: Sequence[SitePart]) -> None:
        self._is_paid = any(row.term != "none" for row in found.contents)
        terms = ["stored until", "monthly cost"] if self._is_paid else []
        self._right = (1, 3 + len(terms)) if self._is_paid else (1,)
        self._unit_of = largest([found.rent_month, *(row.rent_month for row in found.contents)])
        self.rows: list[Sequence[object]] = [["name", "size", "class", "health", *terms, "stored on", "ContentID"]]
        self._widths = [0] * len(self.rows[0])
        self._marks: dict[CID, str] = {}
        self._histories: dict[tuple[CID, str], HistoryRow] = {}  # by the rows that stand for them
        self._times: dict[CID, str] = {}  # of single versions
        for part in parts:
            self._marks[part.content] = self._marks.get(part.content, "") + _site_mark(part)

    def fold(self, found: HomeList) -> list[ContentRow]:
        """Return the rows to add, with one for each history."""
        from dds.client.objects.history_rows import folded

        rows = folded(found, keep=self._marks)
        self._histories = {(row.content, row.name): history for row, history in rows if history is not None}
        return [row for row, _ in rows]

    def open(self, found: HomeList) -> list[ContentRow]:
        """Return the rows to add, with one for each version."""
        from dataclasses import replace

        labels: dict[tuple[CID, str], str] = {}
        for history in found.histories:
            for each in reversed(history.versions):
                self._times[each.content] = each.time
                labels[each.content, history.name] = history.label
            for content in {each.content for each in history.versions if each.doubt}:
                self._marks[content] = self._marks.get(content, "") + f" ({SUSPICIOUS})"
            for content in {each.content for each in history.versions if each.held}:
                self._marks[content] = self._marks.get(content, "") + " (held)"
        return [
            replace(row, name=label, names=tuple(name for name in row.names if name != row.name))
            if (label := labels.get((row.content, row.name)))
            else row
            for row in found.contents
        ]

    def is_history(self, row: ContentRow) -> bool:
        return (row.content, row.name) in self._histories

    def add(self, group: Sequence[ContentRow]) -> None:
        row = _merged(group)
        mark = self._marks.get(row.content, "") + _history_mark(self._histories.get((row.content, row.name)))
        cells = _cells(row, mark, self._times.get(row.content) or date_text(row.put_ms), is_paid=self._is_paid)
        if _count(group) > 1:
            see = "--json" if _group_name(group[0]) else "--limit, --pattern"
            self.rows.append([*cells[:-1], f"{_count(group):,} objects, see {see}"])
            return
        others = [name for name in group[0].names if name != group[0].name]  # its size and cost count once
        self.rows += [cells, *([f"  also {printable(name)}", *[""] * (len(cells) - 2), cells[-1]] for name in others)]

    def take(self) -> str:
        """Format the rows since the last call."""
        from dds.apps.cli.common.ledger_text import aligned

        text = aligned(self.rows, self._widths, self._right, self._unit_of)
        self.rows = []
        return text


def _count(rows: Iterable[ContentRow]) -> int:
    return sum(row.count for row in rows)


def _is_post(row: ContentRow) -> bool:
    return row.posts > 0 or row.class_name == "log"


def _grouped(
    rows: Sequence[ContentRow], *, summed: bool, apart: Callable[[ContentRow], bool] = lambda row: False
) -> list[list[ContentRow]]:
    """Merge what a server stores, and with `summed` the posts that are not `apart`, into one row per state."""
    from dds.storage.client_state.selection import POSTS_SHOWN_MAX

    summed = summed and _count(filter(_is_post, rows)) > POSTS_SHOWN_MAX
    groups: dict[object, list[ContentRow]] = {}
    for number, row in enumerate(rows):
        name = _group_name(row) or (summed and _is_post(row) and not apart(row))
        groups.setdefault((name, _shown_health(row), row.term, row.in_grace) if name else number, []).append(row)
    return list(groups.values())


def _group_name(row: ContentRow) -> str:
    from dds.protocol.references import Role
    from dds.protocol.uploads import STORE_NAME

    if row.role == Role.UPLOAD or (row.owner == STORE_NAME and row.role.is_of_buckets):
        return "gateway uploads"
    return BUCKETS_NAME if row.role.is_of_buckets else ""


def _merged(group: Sequence[ContentRow]) -> ContentRow:
    """Merge rows, of which the first ends first."""
    from dataclasses import replace

    if _count(group) == 1:
        return group[0]
    worst, rents = min(group, key=lambda row: (row.live or 0) - (row.fragments or 0)), [row.rent_month for row in group]
    return replace(
        group[0],
        name=_group_name(group[0]) or "posts",
        kind="file",
        private=False,
        put_ms=max(row.put_ms for row in group),
        class_name="+".join(sorted({row.class_name for row in group})),
        size_bytes=sum(row.size_bytes for row in group),
        room=None,
        live=worst.live,
        fragments=worst.fragments,
        rent_month=None if None in rents else sum(filter(None, rents)),
    )


def _without_addresses(found: HomeList, parts: Sequence[SitePart]) -> HomeList:
    """A site's address counts in the cost of its live version. It has a row of its own only if it needs attention: it is not
    healthy, its term is in another state, or no live version is listed. The version's date includes the address's.
    Behind a working or build key an address has two heads, which share that row while they are alike."""
    from dataclasses import replace

    rows = {row.content: row for row in found.contents}
    live = {part.site: part.content for part in parts if part.role == "live"}
    first: dict[tuple[object, ...], CID] = {}
    for part in parts:
        address, other = rows.get(part.content), rows.get(live.get(part.site, part.content))
        if part.role != "address" or address is None:
            continue
        state = address.term, address.in_grace
        is_fine = address.health in ("healthy", "expired", "unknown")
        if other is None or other is address or not is_fine or state != (other.term, other.in_grace):
            other = rows[first.setdefault((part.site, address.health, *state), address.content)]
        if other is not address:
            del rows[address.content]
            if other.rent_month is not None:
                rows[other.content] = replace(other, rent_month=other.rent_month + (address.rent_month or 0))
    hidden_bytes = sum(row.size_bytes for row in found.contents if row.content not in rows)
    return replace(found, contents=list(rows.values()), size_bytes=found.size_bytes - hidden_bytes)


def _site_mark(part: SitePart) -> str:
    if part.role == "address":
        return f" (address of {part.site})"
    return "" if part.version is None else f" ({part.site} v{part.version}{', live' if part.role == 'live' else ''})"


def _history_mark(history: HistoryRow | None) -> str:
    if history is None:
        return ""
    marks = [counted(len(history.versions), "version")] * (len(history.versions) > 1) + [SUSPICIOUS] * bool(history.suspicions)
    marks += ["PARTIAL"] * bool(history.versions[0].partial)
    return f" ({', '.join(marks)})" if marks else ""


def _cells(row: ContentRow, mark: str, stored_on: str, *, is_paid: bool) -> list[object]:
    from dds.apps.cli.common.ledger_text import Tokens

    live = "" if row.live is None else f" {row.live}/{row.fragments}"
    slash = "/" if row.kind == "directory" else ""
    cost = "?" if row.rent_month is None else Tokens(row.rent_month)
    return [
        printable(row.name) + slash + (" (private)" if row.private else "") + mark,
        _size(row),
        row.class_name,
        HEALTH[_shown_health(row)] + live,
        *([_until(row), cost] if is_paid else []),
        stored_on,
        cid_text(row.content),
    ]


def _shown_health(row: ContentRow) -> str:
    from dds.client.objects.listing import is_worse_than_its_health

    return row.verdict if row.verdict and is_worse_than_its_health(row) else row.health


def _size(row: ContentRow) -> str:
    if row.room is None:
        return human_bytes(row.size_bytes)
    return row.room if row.room_bytes is None else f"{row.room} of {human_bytes(row.room_bytes)}"


def _until(row: ContentRow, count: int = 1) -> str:
    from dds.client.objects.stored_until import earliest_text
    from dds.storage.disk.clock import wall_clock_ms

    return earliest_text(row, wall_clock_ms(), count)


def totals(found: HomeList) -> str:
    """Format the totals as one line."""
    from dds.client.objects.expiry import RECOVER
    from dds.client.objects.shares import origin_of
    from dds.client.objects.stored_until import first_to_end

    parts = [f"{contents_text(_count(found.contents))}, {human_bytes(found.size_bytes)}"]
    if found.live_bytes is not None and found.paid_bytes:
        parts.append(f"{human_bytes(found.live_bytes)} live of {human_bytes(found.paid_bytes)} paid for")
    if found.rent_month is not None:
        parts.append(f"{short_tokens(found.rent_month)} per month")
    if first := first_to_end(row for row in found.contents if row.term == "paid"):
        parts.append(f"stored until {_until(first, _count(found.contents))}")
    grace = [row for row in found.contents if row.in_grace and row.todo]
    if grace:
        todo = grace[0].todo if _count(grace) == 1 else "dds renew"
        parts.append(f"{_count(grace):,} in the grace period, paid from the repair reserve: renew with '{todo}'")
    short = _count(row for row in found.contents if row.renews is False and not (row.in_grace or origin_of(row.name)))
    if short:
        problem = f"{short:,} will not renew automatically" if found.renew_limit != 0 else "automatic renewal is off"
        parts.append(f"{problem}: see 'dds renew --help'")
    if unregistered := _count(row for row in found.contents if row.term == "unregistered"):
        parts.append(f"{unregistered:,} paid for, but no longer known to the ledger: {RECOVER}")
    ended = [row for row in found.contents if row.term == "ended"]
    return "; ".join([*parts, *([_ended(ended)] if ended else [])])


def _ended(rows: Sequence[ContentRow]) -> str:
    """Nodes keep expired content for a while; an owner without another copy needs to know how long."""
    from dds.client.objects.expiry import RESCUE, REVIVE
    from dds.protocol.terms import PUT_AGAIN
    from dds.storage.disk.clock import wall_clock_ms

    count, there = f"{_count(rows):,} expired", [row for row in rows if row.health != "lost"]
    if not there:
        return f"{count}: {PUT_AGAIN}"
    held = [row.held_until_ms for row in there if row.held_until_ms is not None and row.held_until_ms > wall_clock_ms()]
    if not held:
        return f"{count}: {RESCUE}"
    first = "still readable until about" if _count(rows) == 1 else "the first still readable until about"
    return f"{count}, {first} {date_text(min(held))}: {REVIVE}"
