"""`dds rm`: stop paying for contents and forget them in this home. Local files are never touched."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.asking import ask_yes
from dds.apps.cli.ends_notice import contents_text
from dds.apps.cli.own_contents import ContentsArgument, own_contents
from dds.apps.cli.session import Session, command, printable, with_client
from dds.primitives.cid import cid_text
from dds.primitives.errors import InputError

if TYPE_CHECKING:
    from dds.client.client import Client
    from dds.client.pay.content_removal import RemovalPlan


def register(app: typer.Typer) -> None:
    command(app)(rm)


def rm(
    session: Session,
    contents: ContentsArgument = None,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask.")] = False,
) -> None:
    """Stop paying for contents and forget them here; nodes then let go of them. Others may keep copies. Files stay."""
    if not contents:
        raise InputError("name what is to be removed", hint="dds list shows what there is")
    chosen = own_contents(session, contents)

    def confirm(plan: RemovalPlan) -> bool:
        import sys

        for line in describe(plan):
            session.say(line)
        return yes or (not session.json and sys.stdin.isatty() and ask_yes("Remove it?"))

    async def work(client: Client) -> RemovalPlan:
        return await client.remove(chosen, confirm=confirm)

    plan = with_client(session, work)
    data = {
        "removed": [cid_text(note.cid) for note in plan.contents],
        "segments": plan.segments,
        "shared_segments": plan.shared,
        "refund": plan.refund,
        "refund_from": plan.refund_from,
        "unread": plan.unread,
    }
    session.result(data, "\n".join(f"removed {cid_text(note.cid)}  {printable(note.name)}" for note in plan.contents))


def describe(plan: RemovalPlan) -> list[str]:
    """What will happen, a line a fact."""
    from dds.apps.cli.ledger_text import about_tokens
    from dds.runtime.dates import date_text

    lines = [f"{contents_text(len(plan.contents))} will be forgotten here; files on this machine stay"]
    if plan.segments:
        lines.append(
            f"the rent of {segments_text(plan.segments)} ends, and nodes let go of it; whoever has fetched a copy keeps that"
        )
    if plan.others_pay:
        lines.append(f"of these, {segments_text(plan.others_pay)} that others pay for too will stay on the network")
    if plan.shared:
        stay, them = ("stays", "it") if plan.shared == 1 else ("stay", "them")
        lines.append(f"{segments_text(plan.shared)} {stay} paid as a whole: other contents here need part of {them}")
    if plan.refund_ms is not None:
        names = ", ".join(plan.contracts)
        lines.append(
            f"about {about_tokens(plan.refund).removeprefix('about ')} come back into escrow (contract {names}) from "
            f"{date_text(plan.refund_ms)} on; then: dds contract withdraw {plan.contracts[0]} all"
        )
    if plan.unread:
        names = ", ".join(map(printable, plan.unread))
        lines.append(f"the manifest of {names} cannot be had now: what is paid for it already runs to its end")
    return lines


def segments_text(count: int) -> str:
    return f"{count:,} segment{'' if count == 1 else 's'}"
