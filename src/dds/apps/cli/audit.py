"""`dds audit`: have every holder of a content prove that it has every byte, without sending them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli import exits
from dds.apps.cli.own_contents import any_contents
from dds.apps.cli.session import Session, command, command_hint, progress_on, with_client
from dds.primitives.cid import cid_text
from dds.primitives.ids import id_text
from dds.primitives.money import format_tokens
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.client.check.content import AuditResult, Problem
    from dds.client.client import Client


def register(app: typer.Typer) -> None:
    command(app, transfers=True)(audit)


def audit(
    session: Session,
    content: Annotated[str, typer.Argument(metavar="CONTENTID|NAME", help="Anybody's content; this home's by its name, too.")],
    read: Annotated[bool, typer.Option("--read", help="Fetch and check all fragments: relies on no holder.")] = False,
) -> None:
    """Have all holders prove that they have every byte. Ends with 4 where a share is not proven, with 5 where one is wrong."""
    chosen = any_contents(session, [content])

    async def work(client: Client) -> list[AuditResult]:
        from dds.client.check.content import audit_content
        from dds.storage.catalog import Catalog

        home, network = session.open_home(), client.network
        ledger = network.ledger(address) if (address := home.client_config().ledger) else None
        with Catalog(home.catalog_file) as catalog:
            hints = {cid: note.holders for cid in chosen if (note := catalog.content(cid))}
        audited = []
        with progress_on(session) as report:
            for cid in chosen:
                async with client.telling_its_end(cid):
                    audited.append(await audit_content(network, ledger, cid, hints.get(cid, ()), read=read, progress=report))
        return audited

    results = with_client(session, work)
    for result in results:
        session.result(result, lines(result))
        if result.proven < result.shares:
            session.say(f"what holders have lost is rebuilt by: {command_hint('repair ' + cid_text(result.content), session)}")
    if found := {problem.found for result in results for problem in result.problems}:
        raise typer.Exit(exits.INTEGRITY if found & {"wrong", "misencoded"} else exits.UNAVAILABLE)


def lines(result: AuditResult) -> list[str]:
    verdict = "NOT all is proven" if result.problems else "every byte is there"
    said = [
        *map(_problem, result.problems),
        f"{verdict}: {result.proven:,} of {result.shares:,} shares, {human_bytes(result.proven_bytes)}",
        f"of the segments in the manifest of {id_text(result.publisher)}",
        f"moved {human_bytes(result.moved_bytes)} in {result.seconds:.1f} s; shares that were read whole: {result.read:,}",
        f"paid {format_tokens(result.paid) if result.paid else 'nothing'} for reading; the proofs themselves are free",
    ]
    if result.proven < result.shares and result.to_spare is not None:
        left = f"{result.to_spare} more" if result.to_spare >= 0 else f"{-result.to_spare} FEWER"
        said.append(f"the worst segment has {left} than it takes to read it")
    if result.liars_needed is not None:
        said.append(f"this holds unless {result.liars_needed} holders of a segment lie together; --read relies on none")
    return said


def _problem(problem: Problem) -> str:
    share = "" if problem.index is None else f" #{problem.index}"
    node = "" if problem.node is None else f", node {id_text(problem.node)}"
    return f"{problem.found}: segment {id_text(problem.segment)}{share}{node}" + (f": {problem.why}" if problem.why else "")
