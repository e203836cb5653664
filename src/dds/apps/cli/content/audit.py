"""`dds audit`: make every node that holds an object prove that it has every byte, without downloading it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common import exits
from dds.apps.cli.common.links import AT_HELP, typed_name
from dds.apps.cli.common.read_prompt import read_prompt
from dds.apps.cli.common.session import Session, command, command_hint, progress_on, with_client
from dds.apps.cli.content.own_contents import any_contents, version_at
from dds.client import name_uses
from dds.primitives.cid import cid_text
from dds.primitives.ids import id_text
from dds.primitives.money import short_tokens
from dds.primitives.node_names import node_label
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.client.maintenance.audit.content import AuditResult, Problem
    from dds.client.session import ClientSession


def register(app: typer.Typer) -> None:
    command(app, transfers=True)(audit)


def audit(
    session: Session,
    content: Annotated[
        str, typer.Argument(metavar="CONTENTID|NAME", help="Any object by its ContentID, or one of yours by name.")
    ],
    read: Annotated[
        bool, typer.Option("--read", help="Download and verify all fragments instead of relying on proofs.")
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Pay for reads beyond the free allowance without asking.")] = False,
    at: Annotated[str | None, typer.Option("--at", metavar="TIME", help=AT_HELP)] = None,
) -> None:
    """Make the nodes prove that they hold every byte of an object.

    A name stands for all its versions. Exits with status 4 if a share is not proven, or with status 5 if a share is corrupt.
    """
    content = typed_name(session, content, name_uses.ALL_OBJECTS if at is None else name_uses.ONE_OBJECT, at)
    chosen = any_contents(session, [content], sites=True) if at is None else [version_at(session, content, at)]

    async def work(client: ClientSession) -> list[AuditResult]:
        with progress_on(session) as report:
            return [
                await client.audit(cid, read=read, progress=report, consent=read_prompt(session, yes=yes)) for cid in chosen
            ]

    results = with_client(session, work)
    for result in results:
        session.result(result, lines(result))
        if result.proven < result.shares:
            session.say(f"to rebuild the lost shares, run: {command_hint('repair ' + cid_text(result.content), session)}")
        if any(problem.found == "incomplete" for problem in result.problems):
            session.say(f"if it is yours, look for the missing blocks at once: {command_hint('doctor', session)}")
    if found := {problem.found for result in results for problem in result.problems}:
        raise typer.Exit(exits.INTEGRITY if found & {"wrong", "misencoded"} else exits.UNAVAILABLE)


def lines(result: AuditResult) -> list[str]:
    covered = "a sample" if result.is_room else "the stored part" if result.partial else "every byte"
    verdict = "audit FAILED" if result.problems else f"{covered} is proven"
    said = [
        *map(_problem, result.problems),
        f"{verdict}: {result.proven:,} of {result.shares:,} shares, {human_bytes(result.proven_bytes)}",
        f"checked against the manifest published by {id_text(result.publisher)}",
        f"transferred {human_bytes(result.moved_bytes)} in {result.seconds:.1f} s; shares downloaded in full: {result.read:,}",
        f"paid {short_tokens(result.paid) if result.paid else 'nothing'} for downloads; proofs are free",
    ]
    if result.partial:
        said.append("PARTIAL: only a part of this object is stored; the rest was not audited")
    if result.proven < result.shares and result.to_spare is not None:
        left = f"{result.to_spare} more" if result.to_spare >= 0 else f"{-result.to_spare} FEWER"
        said.append(f"the weakest segment has {left} shares than are needed to read it")
    if result.liars_needed is not None:
        said.append(
            f"this result is valid unless {result.liars_needed} holders of a segment collude; --read does not rely on them"
        )
    return said


def _problem(problem: Problem) -> str:
    if problem.found == "incomplete":
        return f"{problem.found}: {problem.why}, so the object cannot be read in full"
    share = "" if problem.index is None else f" #{problem.index}"
    node = "" if problem.node is None else f", node {node_label(problem.node, problem.node_name, whole=True)}"
    return f"{problem.found}: segment {id_text(problem.segment)}{share}{node}" + (f": {problem.why}" if problem.why else "")
