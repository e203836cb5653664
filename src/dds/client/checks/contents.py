"""Checks of a home's content: its health, its terms, the money for renewals, and recent alerts."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from dds.client.alerts.backups import backup_findings
from dds.client.alerts.notices import read_notices
from dds.client.alerts.schedules import schedule_sources
from dds.client.checks.schedules import check_schedules
from dds.client.objects.health import Trouble, of_row, troubles
from dds.client.objects.home_terms import HomeTerms, noted_terms
from dds.client.objects.listing import ContentRow, list_rows, stored_rows
from dds.client.objects.shares import origin_of
from dds.client.objects.stored_until import earliest_text, first_to_end, until_fields
from dds.client.objects.unfinished_removals import removal_findings
from dds.client.payment.renewal_budget import budget_problem
from dds.client.payment.runway import money_findings
from dds.client.stores.posts.listing import with_posts
from dds.client.undo.large_removals import note_large_removals
from dds.client.write.local_puts import held_here, notes_of
from dds.ledger_client.client import LedgerClient
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError
from dds.primitives.text import counted, printable
from dds.protocol.safety import Safety
from dds.protocol.terms import LedgerSnapshot
from dds.protocol.verdict import Check, Grade
from dds.runtime.dates import date_text
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.schema import LOSS_ADVICE
from dds.storage.disk.database import damaged_copies
from dds.storage.homes.catalog_mode import CatalogMode, catalog_mode
from dds.storage.homes.home import Home
from dds.wire.log import LOGGED_CLASS

UNREADABLE: Final = ("lost", "no-manifest", "cut-off")
OF_HEALTH: Final = (*UNREADABLE, "at-risk", "weak-link")
URGENCY: Final = ("unregistered", *OF_HEALTH)  # other troubles follow in the order of their dates


@dataclass(frozen=True, slots=True)
class Records:
    """What the home has recorded of its objects."""

    now_ms: int
    rows: Sequence[ContentRow] = ()
    troubles: Sequence[Trouble] = ()
    held: int = 0  # objects that are only on this machine
    is_partial: bool = False  # the home has not read its catalog from the network yet

    def count(self, *codes: str) -> int:
        """The user's objects with one of these troubles."""
        troubled = {each.content for each in self.troubles if each.code in codes}
        return sum(row.count for row in stored_rows(self.rows) if row.content in troubled)

    def has(self, *codes: str) -> bool:
        """Unlike `count`, it includes addresses, logs and indexes."""
        return any(each.code in codes for each in self.troubles)


def read_records(
    home: Home, catalog: Catalog, own: HomeTerms, now_ms: int, safety: Mapping[CID, Safety] | None = None
) -> Records:
    """`own`: a `listing.scope`. `safety`: from a health check that has just run. Blocks, and raises DDSError."""
    is_paid = bool(home.client_config().ledger)
    found = troubles(catalog, now_ms, is_paid=is_paid, of=own, safety=safety)
    listed = list_rows(noted_terms(catalog, own), None, now_ms, is_paid=is_paid, safety=safety)
    rows = with_posts(listed, catalog, now_ms).contents
    known = {each.content for each in found if each.code in OF_HEALTH}
    posts = [row for row in rows if row.class_name == LOGGED_CLASS and row.content not in known]  # with their log's health
    found += [each for row in posts for each in of_row(row, row.put_ms, now_ms) if each.code in OF_HEALTH]
    return Records(now_ms, rows, found, len(notes_of(held_here(home))), catalog_mode(home) == CatalogMode.RESTORING)


def content_checks(home: Home, records: Records, books: LedgerSnapshot | None) -> Iterator[Check]:
    """`books`: None if the ledger did not answer."""
    if kept := damaged_copies(home.catalog_file):
        found = f"the catalog was damaged and rebuilt; the damaged file is {kept[-1]}"
        yield Check("catalog", "warn", found, f"{LOSS_ADVICE}. Then move the damaged file out of the home")
    if records.is_partial:
        found = "this home has not read your list of objects from the network yet"
        yield Check("catalog", "warn", found, "read it now: dds catalog sync")
    if records.held:
        found = f"{counted(records.held, 'object')} {'is' if records.held == 1 else 'are'} only on this machine"
        yield Check("uploads", "warn", found, "upload now: dds daemon send")
    paid = [row for row in records.rows if row.term == "paid"]
    if soonest := first_to_end(paid):
        until = f"stored until {earliest_text(soonest, records.now_ms, sum(row.count for row in paid))}"
        problem = _renewal_problem(paid, books)
        found, todo = (f"{until}; {problem[0]}", problem[1]) if problem else (until, "")
        yield Check("renewal", "warn" if problem else "ok", found, todo, until_fields(soonest))
    urgent = [each for each in records.troubles if each.todo]  # the rest are shown by 'dds daemon status'
    if not urgent:
        yield _health_coverage(records.rows)
        return
    first = min(urgent, key=lambda each: URGENCY.index(each.code) if each.code in URGENCY else len(URGENCY))
    troubled = {each.content for each in urgent}
    more = sum(row.count - (row.content == first.content) for row in stored_rows(records.rows) if row.content in troubled)
    others = f"; {more:,} more in 'dds list'" if more else ""
    grade: Grade = "fail" if first.code == "unregistered" else "warn"
    yield Check("contents", grade, f"{printable(first.name)}: {first.says}{others}", first.todo, {"code": first.code})


def _health_coverage(rows: Sequence[ContentRow]) -> Check:
    """Say how many objects the absence of warnings speaks for."""
    objects = sum(row.count for row in rows)
    checked = sum(row.count for row in rows if row.looked_ms is not None)
    found = f"{checked:,} of {counted(objects, 'object')} had a health check" if objects else "there are no objects to check"
    if checked:
        found += ", and none needed attention at the last one"
    if checked < objects:
        found += "; to check all, run: dds list"
    return Check("contents", "ok", found, detail={"objects": objects, "checked": checked})


def _renewal_problem(paid: list[ContentRow], books: LedgerSnapshot | None) -> tuple[str, str] | None:
    """Explain why renewal will not keep these objects, and what to do."""
    if books is None:
        return None
    if books.budget is not None and (problem := budget_problem(books, books.budget)):
        found, _, todo = problem.partition(": ")
        return found, todo
    if not (count := sum(row.count for row in paid if not (row.renews or row.kept_term or origin_of(row.name)))):
        return None
    if books.budget is not None and books.budget.limit:
        return f"the renewal budget does not renew {counted(count, 'object')}", "to see why, run: dds contract list"
    return "automatic renewal is off", "turn it on: dds renew --auto on"


async def money_checks(ledger: LedgerClient, home: Home, books: LedgerSnapshot) -> list[Check]:
    """Raises DDSError."""
    findings = await money_findings(ledger, home, books)
    return [Check("money", "warn", each.found, each.todo, {"is_urgent": each.is_problem}) for each in findings]


def check_alerts(home: Home, now_ms: int) -> Iterator[Check]:
    """The state of the backups, and the recent alerts. Blocks."""
    backups = []
    if home.catalog_file.exists():
        with suppress(DDSError), Catalog(home.catalog_file) as catalog:  # another check reports a damaged one
            note_large_removals(home, catalog, now_ms)
            backups = backup_findings(catalog, now_ms)
            backups += [each for found in schedule_sources(home, catalog, now_ms).values() for each in found]
            backups += removal_findings(home, catalog, now_ms)
    yield from check_schedules(home, now_ms)
    for finding in backups:
        yield Check("alert", "warn", printable(finding.found), printable(finding.todo), {"code": finding.code})
    for each in read_notices(home, now_ms):
        yield Check("alert", "warn", printable(f"{date_text(each.since_ms)}: {each.found}"), each.todo, {"code": each.code})
