"""`dds repair`: make contents whole again that lost fragments; what is to be repaired, and why it waits.

A first word `run`, `status` or `explain` says which of these is meant. A content that is called so is named by its ContentID.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli import exits
from dds.apps.cli.own_contents import any_contents, own_contents
from dds.apps.cli.repair_views import show_reasons, show_status
from dds.apps.cli.session import Session, command, printable, progress_on, with_client
from dds.primitives.errors import InputError
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.client.client import Client
    from dds.client.repair.results import RepairedContent, RepairResult


def register(app: typer.Typer) -> None:
    command(app, transfers=True)(repair)


def repair(
    session: Session,
    contents: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[run|status|explain] [CONTENTID|NAME]",
            help="Any content by its ContentID; this home's by their names, too; `explain` takes segments as well.",
        ),
    ] = None,
    everything: Annotated[bool, typer.Option("--all", help="Everything that this home has put.")] = False,
) -> None:
    """Rebuild the fragments that contents have lost, on other nodes. Ends with 4 while something is not whole.

    `status` shows what this home and its node have to repair, and what came of the last ones; `explain` why a content waits.
    """
    word, *rest = contents or [""]
    if word == "status":
        if rest or everything:
            raise InputError("status takes no content", hint="dds repair explain CONTENTID")
        show_status(session)
        return
    if word == "explain":
        show_reasons(session, rest, everything=everything)
        return
    if word == "run":
        contents = rest
    if everything == bool(contents):
        raise InputError("name what is to be repaired, or say --all", hint="dds list shows what this home has put")
    chosen = own_contents(session, [], everything=True) if everything else any_contents(session, contents or [])
    if not chosen:
        session.result({"contents": []}, "this home has put nothing")
        return

    async def work(client: Client) -> RepairResult:
        with progress_on(session) as report:
            return await client.repair(chosen, progress=report)

    result = with_client(session, work)
    session.result(result, [line for row in result.contents for line in lines(row)])
    session.say(summary(result))
    if any(row.state not in ("whole", "repaired") for row in result.contents):
        raise typer.Exit(exits.UNAVAILABLE)


def lines(row: RepairedContent) -> list[str]:
    name, there = printable(row.name), f"{row.live} of {row.fragments} fragments"
    match row.state:
        case "whole":
            return [f"{name}: nothing to do, {there} are there"]
        case "repaired":
            return [f"{name}: whole again, {_made(row.made)}"]
        case "waiting":
            made = f", {_made(row.made)}" if row.made else ""
            said = f"{name}: {there} are there, any {row.needed} are enough{made}; the rest waits: {row.problem}"
        case "hopeless":
            said = f"{name}: cannot be repaired now: {row.problem}"
        case _:
            said = f"{name}: not looked at: {row.problem}"
    return [said, *([f"  {row.hint}"] if row.hint else [])]


def _made(count: int) -> str:
    return f"{count:,} fragment{'' if count == 1 else 's'} rebuilt"


def summary(result: RepairResult) -> str:
    """What it cost."""
    looked = f"{result.segments:,} segment{'' if result.segments == 1 else 's'} looked at"
    if not result.made:
        return looked
    nodes = len(result.new_holders)
    return (
        f"{looked}, {result.mended:,} repaired: {_made(result.made)} on {nodes} node{'' if nodes == 1 else 's'}, "
        f"read {human_bytes(result.read_bytes)}, sent {human_bytes(result.written_bytes)} in {result.seconds:.1f} s"
    )
