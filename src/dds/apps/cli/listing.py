"""`dds list`: what this home has stored, how healthy it is, until when it is paid for, and what it costs."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final

import typer

from dds.apps.cli.ends_notice import contents_text
from dds.apps.cli.held import held_lines, held_rows
from dds.apps.cli.session import Session, command, command_hint, fields, printable, with_client
from dds.primitives.cid import cid_text
from dds.primitives.errors import UnavailableError
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from collections.abc import Sequence

    from dds.client.client import Client
    from dds.client.pay.home_list import ContentRow, HomeList

HEALTH: Final = {
    "healthy": "healthy",
    "at-risk": "at risk",
    "lost": "LOST",
    "no-manifest": "NO MANIFEST",
    "partial": "partial",
    "unknown": "?",
}


def register(app: typer.Typer) -> None:
    command(app, "list")(list_contents)


def list_contents(
    session: Session,
    health: Annotated[bool, typer.Option("--health/--no-health", help="Ask the nodes what they hold now.")] = True,
) -> None:
    """Show what this home has put: size, class, live fragments, until when it is paid for, its cost; the soonest end first."""

    async def work(client: Client) -> HomeList:
        return await client.contents(health=health)

    try:
        found = with_client(session, work)
    except UnavailableError as error:
        found = _as_noted(session, error)
    held = held_rows(session)
    lines = [describe(found)] if found.contents else [] if held else ["this home has put nothing"]
    session.result({**fields(found), "on_this_machine_only": held}, "\n".join([*lines, *held_lines(held, session)]))
    if any(row.health in ("at-risk", "no-manifest") for row in found.contents):
        session.say(f"{command_hint('repair --all', session)} rebuilds what is missing")
    for note in found.notes:
        session.say(f"note: {note}")


def _as_noted(session: Session, error: UnavailableError) -> HomeList:
    """What the home itself knows, where the network does not answer."""
    from dataclasses import replace

    from dds.client.pay.home_list import list_rows
    from dds.client.pay.home_terms import noted_terms
    from dds.storage.catalog import Catalog
    from dds.storage.clock import wall_clock_ms

    home = session.open_home()
    with Catalog(home.catalog_file) as catalog:
        found = list_rows(noted_terms(catalog), None, wall_clock_ms(), is_paid=bool(home.client_config().ledger))
    return replace(found, notes=[f"terms are as they were noted last: {error.message}", *found.notes])


def describe(found: HomeList) -> str:
    """The table, and the totals below it."""
    from dds.apps.cli.ledger_text import table

    is_paid = any(row.term != "none" for row in found.contents)
    renews = any(row.renews is not None for row in found.contents)
    terms = ["paid until", *(["renews itself"] if renews else []), "cost a month"] if is_paid else []
    rows = [_cells(row, is_paid=is_paid, renews=renews) for row in found.contents]
    right = (1, 3 + len(terms)) if is_paid else (1,)
    return "\n".join([table(["name", "size", "class", "health", *terms, "ContentID"], rows, right=right), "", totals(found)])


def _cells(row: ContentRow, *, is_paid: bool, renews: bool) -> list[str]:
    from dds.apps.cli.ledger_text import about_tokens

    live = "" if row.live is None else f" {row.live}/{row.fragments}"
    slash = "/" if row.kind == "directory" else ""
    cost = "?" if row.rent_month is None else about_tokens(row.rent_month)
    return [
        printable(row.name) + slash + (" (private)" if row.private else ""),
        human_bytes(row.size_bytes),
        row.class_name,
        HEALTH[row.health] + live,
        *([_until(row), *([_renews(row)] if renews else []), cost] if is_paid else []),
        cid_text(row.content),
    ]


def _until(row: ContentRow) -> str:
    from dds.runtime.dates import date_text

    date = "" if row.paid_until_ms is None else date_text(row.paid_until_ms)
    if row.term == "unregistered":
        return "NOT ON LEDGER"
    if row.term == "ended":
        return f"ENDED {date}" if date else "not paid for"
    if row.in_grace and not row.renews:
        return f"GRACE {date}"
    return f"? was {date}" if row.term == "unknown" and date else date or "?"


def _renews(row: ContentRow) -> str:
    """An estimate, told as one."""
    from dds.runtime.dates import about_date
    from dds.storage.clock import wall_clock_ms

    if row.renews and row.kept_until_ms is not None:
        return f"to {about_date(row.kept_until_ms, wall_clock_ms())}"
    return "no" if row.renews is False else "-"


def totals(found: HomeList) -> str:
    """One line for people."""
    from dds.apps.cli.ledger_text import about_tokens
    from dds.client.pay.after_end import RECOVER
    from dds.runtime.dates import date_text

    parts = [f"{contents_text(len(found.contents))}, {human_bytes(found.size_bytes)}"]
    if found.rent_month is not None:
        parts.append(f"{about_tokens(found.rent_month)} a month")
    ends = [row.paid_until_ms for row in found.contents if row.term == "paid" and row.paid_until_ms is not None]
    if ends:
        parts.append(f"the next to end: {date_text(min(ends))}")
    grace = [row for row in found.contents if row.in_grace and row.todo]
    if grace:
        todo = grace[0].todo if len(grace) == 1 else "dds renew"
        parts.append(f"{len(grace):,} in grace, kept out of the repair reserve for a while: {todo} pays longer")
    short = sum(row.renews is False and not row.in_grace for row in found.contents)
    if short:
        parts.append(f"{short:,} will not renew {'itself' if short == 1 else 'themselves'}: dds renew pays longer")
    if unregistered := sum(row.term == "unregistered" for row in found.contents):
        parts.append(f"{unregistered:,} paid for, but no longer known to the ledger: {RECOVER}")
    ended = [row for row in found.contents if row.term == "ended"]
    return "; ".join([*parts, *([_ended(ended)] if ended else [])])


def _ended(rows: Sequence[ContentRow]) -> str:
    """Nodes keep it for a while yet, and who has no other copy must know that."""
    from dds.client.pay.after_end import FETCH, RESCUE
    from dds.protocol.terms import PUT_AGAIN
    from dds.runtime.dates import date_text
    from dds.storage.clock import wall_clock_ms

    count, there = f"{len(rows):,} ended", [row for row in rows if row.health != "lost"]
    if not there:
        return f"{count}: {PUT_AGAIN}"
    held = [row.held_until_ms for row in there if row.held_until_ms is not None and row.held_until_ms > wall_clock_ms()]
    if not held:
        return f"{count}: {RESCUE}"
    first = "still there until about" if len(rows) == 1 else "the first still there until about"
    return f"{count}, {first} {date_text(min(held))}: {FETCH}, then 'dds put' pays for it again"
