"""`dds tier`: show the current and recommended class of this home's objects, and move them between classes."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from dds.apps.cli.common import ledger_session
from dds.apps.cli.common.links import typed_name
from dds.apps.cli.common.read_prompt import read_prompt
from dds.apps.cli.common.session import Session, command, fields, group, progress_on, with_client
from dds.apps.cli.content.own_contents import contents_and_path
from dds.apps.cli.content.put import (
    DegradedOption,
    MaxPriceOption,
    TermOption,
    paid,
    parse_price_max,
    payment_notes,
    puts_until,
    with_consent,
)
from dds.apps.cli.content.tier_auto import auto, log
from dds.client import name_uses
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, InputError
from dds.primitives.money import short_tokens
from dds.primitives.text import counted, printable
from dds.primitives.units import human_bytes

if TYPE_CHECKING:
    from dds.client.maintenance.tiering.move import MovePlan, MoveResult, SegmentStanding
    from dds.client.maintenance.tiering.status import TierStatus
    from dds.client.maintenance.tiering.upgrade import UpgradeResult
    from dds.client.maintenance.tiering.upgrade_plan import Step, UpgradePlan
    from dds.client.session import ClientSession

ToClass = Literal["standard", "hot", "archive", "custom"]
YesOption = Annotated[bool, typer.Option("--yes", "-y", help="Accept the quote without asking.")]


def app() -> typer.Typer:
    """The `tier` group."""
    made = group("tier", "Move content between storage classes.")
    for run_command in (status, auto, log, move, run, upgrade):
        command(made, transfers=run_command not in (status, log))(run_command)
    return made


def status(session: Session) -> None:
    """Show each object's class, reads and recommended class."""

    async def work(client: ClientSession) -> list[TierStatus]:
        return await client.tier_status()

    rows = with_client(session, work)
    session.result(
        {"contents": [fields(row) for row in rows]}, "\n".join(map(_row, rows)) or "nothing has been stored from this home"
    )


def _row(row: TierStatus) -> str:
    reads = "?" if row.reads is None else f"{row.reads / 1000:.1f}"
    advice = "stay" if row.recommendation.to == row.class_name else f"-> {row.recommendation.to}"
    return (
        f"{cid_text(row.content)}  {row.class_name:<9} {human_bytes(row.size_bytes):>10}  {reads:>7} reads  "
        f"{row.reads_per_day:>6} a day  "
        f"{row.idle_days:>4} d idle  {advice:<12} {row.recommendation.reason}  {printable(row.name)}"
    )


def move(
    session: Session,
    content: Annotated[str, typer.Argument(metavar="CONTENTID|NAME", help="An object stored from this home.")],
    to: Annotated[ToClass, typer.Option("--to", help="The target class.")],
    k: Annotated[int | None, typer.Option("-k", help="Data fragments per stripe, with class custom.")] = None,
    m: Annotated[int | None, typer.Option("-m", help="Parity fragments per stripe, with class custom.")] = None,
    term: TermOption = "",
    max_price: MaxPriceOption = "",
    yes: YesOption = False,
    allow_degraded: DegradedOption = False,
) -> None:
    """Move an object to another class.

    The new copy is verified before the old one is removed. The ContentID does not change. A name stands for all its
    versions; data that they share moves once.
    """
    content = typed_name(session, content, name_uses.ALL_OBJECTS)
    roots, path = contents_and_path(session, content)
    if path:
        raise InputError(
            "only a whole object can be moved, not a path inside it", hint=f"dds tier move {cid_text(roots[0])} --to {to}"
        )
    allow_degraded, confirm = with_consent(
        session, yes=yes, allow_degraded=allow_degraded, question="Move it?", even_if_free=True
    )

    async def work(client: ClientSession, root: CID) -> tuple[MoveResult, str]:
        with progress_on(session) as report:
            async with client.read_quoter([root], read_prompt(session, yes=yes), all_shares=True).paying():
                moved = await client.move(
                    root,
                    to,
                    k=k,
                    m=m,
                    term=term,
                    price_max=parse_price_max(max_price),
                    allow_degraded=allow_degraded,
                    confirm=confirm,
                    on_plan=lambda plan: _say_plan(session, plan),
                    progress=report,
                )
        return moved, await puts_until(session, client, [moved])

    for root in roots:
        result, until = with_client(session, partial(work, root=root))
        session.result(result, cid_text(result.content))
        for line in summary(result, until):
            session.say(line)


def _say_plan(session: Session, plan: MovePlan) -> None:
    from dds.storage.homes.working_key import working_key_of

    session.say(
        f"{plan.to_move} of {plan.segments} segments will move to {plan.target.class_name} "
        f"({plan.target.geometry}): {human_bytes(plan.before.stored_bytes)} on the nodes now, "
        f"{human_bytes(plan.after_bytes)} afterwards"
    )
    if plan.refund:
        session.say(f"about {short_tokens(plan.refund)} of unused rent will be refunded")
        if working_key_of(session.open_home()):
            session.say("with a working key, the refund arrives after the notice period, less the old encoding's rent for it")
    for warning in plan.warnings:
        session.say(f"warning: {warning}")


def summary(result: MoveResult, until: str | None = None) -> list[str]:
    if not result.moved:
        return [f"all {result.segments} segments are already in class {result.class_name}"]
    lines = [
        f"moved {result.moved} of {result.segments} segments to {result.class_name} ({result.geometry}), "
        f"sent {human_bytes(result.sent_bytes)}",
        f"before  {_standing(result.before)}",
        f"after   {_standing(result.after)}",
    ]
    if result.payment is not None:
        lines += [paid(result.payment, until), f"about {short_tokens(result.refund)} of unused rent was refunded"]
    return lines + payment_notes(result.payment, result.notes)


def _standing(standing: SegmentStanding) -> str:

    rent = f", rent {short_tokens(standing.rent_month)} for 30 days (on a devnet: 720 epochs)" if standing.rent_month else ""
    return f"{'+'.join(standing.class_names)}: {human_bytes(standing.stored_bytes)} on the nodes{rent}"


def run(
    session: Session,
    term: TermOption = "",
    max_price: MaxPriceOption = "",
    yes: YesOption = False,
    allow_degraded: DegradedOption = False,
) -> None:
    """Move every object to its recommended class now, from this machine.

    Objects under 'dds tier auto' are left to their holders. A move that fails is reported, and the others continue.
    """
    allow_degraded, confirm = with_consent(
        session, yes=yes, allow_degraded=allow_degraded, question="Move it?", even_if_free=True
    )

    async def work(client: ClientSession) -> tuple[list[MoveResult], list[dict[str, object]]]:
        moved: list[MoveResult] = []
        failed: list[dict[str, object]] = []
        for row in await client.tier_status():
            if row.recommendation.to == row.class_name:
                continue
            session.say(f"{cid_text(row.content)}: to {row.recommendation.to}: {row.recommendation.reason}")
            try:
                async with client.read_quoter([row.content], read_prompt(session, yes=yes), all_shares=True).paying():
                    done = await client.move(
                        row.content,
                        row.recommendation.to,
                        k=row.recommendation.k,
                        m=row.recommendation.m,
                        term=term,
                        price_max=parse_price_max(max_price),
                        allow_degraded=allow_degraded,
                        confirm=confirm,
                        on_plan=lambda plan: _say_plan(session, plan),
                    )
            except DDSError as error:
                failed.append({"content": cid_text(row.content), "error": error.to_dict()})
                session.say(f"not moved: {error.message}")
            else:
                moved.append(done)
        return moved, failed

    moved, failed = with_client(session, work)
    session.result(
        {"moved": [fields(each) for each in moved], "failed": failed},
        f"{counted(len(moved), 'object')} moved" + (f", {len(failed)} failed" if failed else ""),
    )
    if failed:
        raise typer.Exit(1)


def upgrade(session: Session, yes: YesOption = False) -> None:
    """Add redundancy to content stored while the network was smaller.

    Re-encodes what was put with no class named, towards today's default. Its end date does not change. With a renewal budget,
    it also allows the nodes to do so later, while this machine is off.
    """
    from dds.client.maintenance.tiering.upgrade import Upgrader
    from dds.client.maintenance.tiering.upgrade_plan import UpgradePlan
    from dds.storage.client_state.catalog import Catalog

    home = ledger_session.ledger_home(session)
    config = home.client_config()

    async def work(client: ClientSession) -> UpgradeResult:
        with Catalog(home.catalog_file) as catalog, progress_on(session) as report:
            upgrader = Upgrader(client.network, catalog, home, client.network.ledger(config.ledger_access), report)
            return await upgrader.run(lambda plan: _approve(session, plan, yes=yes or config.accept_quotes))

    result = with_client(session, work)
    data: dict[str, Sequence[object]] = {
        "upgraded": result.upgraded,
        "failed": [{"content": content, "error": error.to_dict()} for content, error in result.failed.items()],
        "waiting": [{"content": note.cid, "reason": reason} for note, reason in result.waiting.items()],
    }
    summary = ", ".join(f"{len(rows):,} {state}" for state, rows in data.items())
    session.result({**data, "allowed_segments": result.allowed}, summary)
    if result.allowed:
        session.say(
            f"nodes will widen {counted(result.allowed, 'more segment')} as the network grows, within the renewal budget"
        )
    for line in UpgradePlan(waiting=result.waiting).notes():
        session.say(line)
    for content, error in result.failed.items():
        session.say(f"{cid_text(content)}: {error.message}" + (f"; {error.hint}" if error.hint else ""))
    if result.failed:
        raise typer.Exit(1)


def _upgrade_quote(plan: UpgradePlan) -> str:
    total, refund = short_tokens(plan.total, up=True), short_tokens(sum(step.refund for step in plan.steps))
    return f"quote: at most {total} for the rest of the term; {refund} of unused rent is refunded"


def _approve(session: Session, plan: UpgradePlan, *, yes: bool) -> list[Step]:
    for target in dict.fromkeys(step.target for step in plan.steps):
        size = human_bytes(sum(step.stored_bytes for step in plan.steps if step.target == target))
        session.say(
            f"{size} to send as {target.class_name} ({target.geometry}), which survives the loss of {target.geometry.m} nodes"
        )
    session.say(_upgrade_quote(plan))
    ledger_session.confirm(session, "Upgrade?", yes=yes)
    return plan.steps
