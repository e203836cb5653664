"""`dds compact`: repack small and partly dead segments."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common import exits
from dds.apps.cli.common.asking import ask_yes
from dds.apps.cli.common.session import Session, command, fields, progress_on, with_client
from dds.primitives.cid import cid_text
from dds.primitives.money import short_tokens
from dds.primitives.text import counted
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.client.session import ClientSession
    from dds.protocol.compaction import CompactionResult


def register(app: typer.Typer) -> None:
    command(app, transfers=True)(compact)


def compact(
    session: Session,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what would be repacked, and change nothing.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Accept the cost without being asked.")] = False,
    only_home: Annotated[
        bool,
        typer.Option(
            "--only-home", help="Go ahead although this key pays for unknown segments. Can destroy another home's content."
        ),
    ] = False,
    purge: Annotated[
        bool, typer.Option("--purge", help="Repack every segment that holds removed data, even if that saves nothing.")
    ] = False,
) -> None:
    """Repack segments to lower the rent and speed up reads.

    Copies the data that is still needed out of small and partly dead segments, and stops paying for those. ContentIDs stay the
    same. Safe to interrupt; run it again to finish.
    """
    accept = yes or session.open_home().client_config().accept_quotes

    def confirm(plan: CompactionResult) -> bool:
        risen = f"the price has risen since {counted(plan.packed, 'small object')} went into the append log"
        session.say(risen if plan.packed else summary(plan, "will repack"))
        session.say(_money(plan))
        return accept or (not session.json and sys.stdin.isatty() and ask_yes("Compact?"))

    async def work(client: ClientSession) -> CompactionResult:
        from dds.wire.buckets import CATALOG_PREFIX

        if client.catalog.named(f"{CATALOG_PREFIX}*"):
            session.say("note: objects deleted from buckets are freed by 'dds s3 run' while it runs, not by this command")
        with progress_on(session) as report:
            return await client.compact(dry_run=dry_run, only_home=only_home, purge=purge, confirm=confirm, progress=report)

    result = with_client(session, work)
    if result.segments_before:
        text = f"{summary(result, 'would repack')}\n{_money(result)}" if dry_run else summary(result, "repacked")
    elif result.released:
        text = f"stopped paying for {counted(result.released, 'segment')} that nothing needs"
    elif result.problems or result.unpurged:
        text = f"nothing {'would be' if dry_run else 'was'} repacked"
    elif purge:
        text = "no segment that you pay for holds removed data"
    else:
        text = f"nothing {'else ' if result.packed else ''}is worth repacking"
    if result.packed:
        packed = f"{counted(result.packed, 'small object')} from the append log into a segment"
        packed += f" for {short_tokens(result.packing_cost)}" if result.packing_cost else ""
        text = f"{'would pack' if dry_run else 'packed'} {packed}\n{text}"
    session.result({**compaction_json(result), "dry_run": dry_run}, text)
    if purge and result.released:
        session.say("note: nodes keep and serve the old segments until the notice period ends, usually in 14 days")
    for note in result.notes:
        session.say(f"note: {note}")
    for problem in result.problems:
        session.say(f"not finished: {problem}")
    if result.problems:
        raise typer.Exit(exits.UNAVAILABLE)
    if result.unpurged and not dry_run:
        raise typer.Exit(exits.FAILED)


def compaction_json(result: CompactionResult) -> dict[str, object]:
    return {**fields(result), "contents": [cid_text(each) for each in result.contents]}


def summary(result: CompactionResult, verb: str) -> str:
    return (
        f"{verb} {counted(result.segments_before, 'segment')} into {result.segments_after:,} to stop paying for unused data: "
        f"{human_bytes(result.copied_bytes)} of live data, {human_bytes(result.fragment_bytes_after)} on the nodes instead of "
        f"{human_bytes(result.fragment_bytes_before)}"
    )


def show_quote(session: Session, plan: CompactionResult) -> bool:
    """For a repack after a removal, which `auto_compact` has accepted in advance."""
    session.say(f"repacking what stays; {_money(plan)}")
    return True


def _money(plan: CompactionResult) -> str:
    return (
        f"new rent: {short_tokens(plan.cost)}; old rent that is refunded or no longer due: {short_tokens(plan.saving)}; "
        f"quote: at most {short_tokens(plan.cost_max, up=True)}"
    )
