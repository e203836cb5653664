"""`dds catalog check`: compares what was promised with what the ledger pays for."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common import exits
from dds.apps.cli.common.session import Session, command, command_hint, fields, with_client
from dds.apps.cli.content import catalog
from dds.primitives.cid import cid_text
from dds.primitives.ids import id_text
from dds.primitives.money import format_tokens
from dds.primitives.text import counted, printable

if TYPE_CHECKING:
    from dds.client.objects.checking import CheckResult


def app() -> typer.Typer:
    command(made := catalog.app())(check)
    return made


def check(
    session: Session,
    repair: Annotated[
        bool, typer.Option("--repair", help="Extend what falls short, and stop paying for what is unused.")
    ] = False,
    only_home: Annotated[
        bool, typer.Option("--only-home", help="No other home stores with this key: whatever this one does not list is unused.")
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Accept the quote and do not ask for confirmation.")] = False,
) -> None:
    """Compare your objects with what the ledger pays for.

    Finds objects that are paid for less long than was promised, and segments that are paid for although nothing needs them.
    Exits with status 1 if a difference remains. It does not check the data itself; 'dds audit' does.
    """
    import sys

    from dds.apps.cli.common.asking import ask_yes
    from dds.apps.cli.content.renew import quote_prompt
    from dds.client.catalog_check import check_catalog
    from dds.client.objects.expiry import RECOVER

    def confirm_release(segments: int) -> bool:
        session.say(
            f"rent stops for {counted(segments, 'segment')} that no listed object needs, and nodes will delete the data"
        )
        return yes or (not session.json and sys.stdin.isatty() and ask_yes("Stop paying?"))

    confirm = quote_prompt(session, "Extend them?", accept=yes)
    result = with_client(
        session,
        lambda client: check_catalog(
            client, repair=repair, only_home=only_home, confirm=confirm, confirm_release=confirm_release
        ),
    )
    data = {
        **fields(replace(result, short=[], unused=[], unknown=[], unlisted=[])),
        "consistent": result.is_consistent,
        "short": [{**asdict(each), "content": cid_text(each.content)} for each in result.short],
        "unused": [*map(id_text, result.unused)],
        "unknown": [*map(id_text, result.unknown)],
        "unlisted": [*map(cid_text, result.unlisted)],
    }
    mend = command_hint("catalog check --repair", session)
    session.result(data, "\n".join(map(printable, _check_lines(result, mend))))
    if any(each.is_unregistered for each in result.short):
        session.say(RECOVER)
    if not repair and (result.unused or not all(each.is_unregistered for each in result.short)):
        session.say(f"to repair this, run: {mend}{' --only-home' * only_home}")
    if not result.is_consistent:
        raise typer.Exit(exits.FAILED)


def _check_lines(result: CheckResult, mend: str) -> Iterator[str]:
    from dds.runtime.dates import date_text

    yield f"compared {counted(result.objects, 'object')} in {counted(result.segments, 'segment')} with the ledger"
    if result.logged:
        yield f"not compared: {counted(result.logged, 'small object')} still in the log; only the log itself was"
    if result.extended:
        yield f"extended {counted(result.extended, 'object')} for {format_tokens(result.cost)}"
    if result.released:
        yield f"stopped paying for {counted(result.released, 'segment')}"
    for each in result.short:
        paid = "is no longer paid for" if each.paid_ms is None else f"is paid only until {date_text(each.paid_ms)}"
        yield f"{each.name} ({cid_text(each.content)}) was promised until {date_text(each.promised_ms)}, but {paid}"
    yield from (f"{name} was not checked: its manifest is unavailable" for name in result.unread)
    if result.unused:
        yield f"you pay for {counted(len(result.unused), 'segment')} that nothing needs"
    if result.unknown:
        yield f"you pay for {counted(len(result.unknown), 'segment')} that another home of this key may need"
        yield f"  run 'dds catalog sync' in all homes; to give up whatever this home then does not list: {mend} --only-home"
    for content in result.unlisted:
        yield f"  not listed here: {cid_text(content)}"
    if result.unlisted:
        yield "  look at one with 'dds ls CONTENTID', and add it to this home with 'dds renew CONTENTID'"
    if result.unlocated:
        yield f"you pay for {counted(result.unlocated, 'more segment')} that the ledger's history will name at the next renewal"
    yield from result.problems
    if result.is_consistent:
        yield "the ledger pays for everything that was promised, and for nothing else"
