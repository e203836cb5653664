"""`dds repair`: rebuild lost fragments, show the repair queue, or explain why a repair waits.

The first argument may be `run`, `status` or `explain`. An object with one of these names must be given by its ContentID.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common import exits
from dds.apps.cli.common.links import typed_names
from dds.apps.cli.common.read_prompt import read_prompt
from dds.apps.cli.common.session import Session, command, progress_on, with_client
from dds.apps.cli.content.own_contents import any_contents, own_contents
from dds.apps.cli.content.repair_views import show_reasons, show_status
from dds.client import name_uses
from dds.primitives.errors import InputError
from dds.primitives.text import and_more, counted, printable
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from collections.abc import Sequence

    from dds.client.maintenance.repair.results import RepairedContent, RepairResult
    from dds.client.session import ClientSession


def register(app: typer.Typer) -> None:
    command(app, transfers=True)(repair)


def repair(
    session: Session,
    contents: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[run|status|explain] CONTENTID|NAME",
            help="Any object by its ContentID, or one of yours by name. 'explain' also accepts segment IDs.",
        ),
    ] = None,
    everything: Annotated[bool, typer.Option("--all", help="Select every object stored from this home.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Pay for reads beyond the free allowance without asking.")] = False,
) -> None:
    """Rebuild lost fragments on other nodes.

    Use this when nodes have failed and 'dds list' shows content at risk. Exits with status 4 if an object is still missing
    fragments. 'dds repair status' shows the repair queue and recent results of this home and its node. 'dds repair explain'
    shows why a repair is waiting.

    To bring back what you removed, use 'dds restore'. If you have lost your machine, use 'dds key restore'. If the ledger was
    rolled back or replaced, use 'dds recover'.
    """
    word, *rest = contents or [""]
    if word == "status":
        if rest or everything:
            raise InputError("'dds repair status' takes no object", hint="for one object, run: dds repair explain CONTENTID")
        show_status(session)
        return
    if word == "explain":
        show_reasons(session, rest, everything=everything)
        return
    if word == "run":
        contents = rest
    if everything == bool(contents):
        raise InputError("give either the objects to repair or --all", hint="list your objects with: dds list")
    contents = typed_names(session, contents, name_uses.ALL_OBJECTS)
    chosen = (
        own_contents(session, [], everything=True, with_catalog=True)
        if everything
        else any_contents(session, contents or [], sites=True)
    )
    if not chosen:
        session.result({"contents": []}, "nothing has been stored from this home")
        return

    async def work(client: ClientSession) -> RepairResult:
        with progress_on(session) as report:
            return await client.repair(chosen, progress=report, consent=read_prompt(session, yes=yes))

    result = with_client(session, work)
    session.result(result, _report(result.contents))
    session.say(summary(result))
    if any(row.state not in ("whole", "repaired") for row in result.contents):
        raise typer.Exit(exits.UNAVAILABLE)


def _report(rows: Sequence[RepairedContent]) -> list[str]:
    """Objects that one problem has kept from being checked share a line, and each hint is given once."""
    from dataclasses import replace

    groups: dict[object, list[RepairedContent]] = {}
    for number, row in enumerate(rows):
        groups.setdefault((row.problem, row.hint) if row.state == "unknown" else number, []).append(row)
    last_with = {group[0].hint: key for key, group in groups.items()}
    said = []
    for key, (row, *others) in groups.items():
        name = and_more(row.name, 1 + len(others))
        said += lines(replace(row, name=name, hint=row.hint if last_with[row.hint] == key else None))
    return said


def lines(row: RepairedContent) -> list[str]:
    name, there = printable(row.name), f"{row.live} of {row.fragments} fragments"
    match row.state:
        case "whole":
            return [f"{name}: healthy, {there} available"]
        case "repaired":
            return [f"{name}: repaired, {_made(row.made)}"]
        case "waiting":
            made = f", {_made(row.made)}" if row.made else ""
            said = f"{name}: {there} available, {row.needed} needed{made}; the rest is waiting: {row.problem}"
        case "hopeless":
            said = f"{name}: cannot be repaired now: {row.problem}"
        case _:
            said = f"{name}: not checked: {row.problem}"
    return [said, *([f"  {row.hint}"] if row.hint else [])]


def _made(count: int) -> str:
    return f"{count:,} fragment{'' if count == 1 else 's'} rebuilt"


def summary(result: RepairResult) -> str:
    """Summarize the repair's cost."""
    looked = f"{counted(result.segments, 'segment')} checked"
    if not result.made:
        return looked
    nodes = len(result.new_holders)
    return (
        f"{looked}, {result.mended:,} repaired: {_made(result.made)} on {nodes} node{'' if nodes == 1 else 's'}, "
        f"read {human_bytes(result.read_bytes)}, sent {human_bytes(result.written_bytes)} in {result.seconds:.1f} s"
    )
