"""`dds sponsor`: pay for everybody's reads of one object, see what that has cost, and take the rest back."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Annotated

import typer

from dds.apps.cli.common.ledger_session import LedgerSession, WalletOption, YesOption, confirm, ledger_home, with_ledger
from dds.apps.cli.common.ledger_text import epoch_date, facts
from dds.apps.cli.common.links import resolved, typed_name
from dds.apps.cli.common.session import Session, command, fields, with_client
from dds.apps.cli.content.own_contents import any_contents, with_sites
from dds.apps.cli.money.wallet import positive_tokens
from dds.client import name_uses
from dds.primitives.cid import cid_text
from dds.primitives.errors import InputError
from dds.primitives.money import format_tokens, short_tokens
from dds.primitives.units import KIB, human_bytes
from dds.protocol.ledger_words import span_text

if TYPE_CHECKING:
    from dds.client.objects.sponsoring import ReadSponsorship
    from dds.ledger.params import Params


def register(app: typer.Typer) -> None:
    command(app)(sponsor)


def sponsor(
    session: Session,
    content: Annotated[
        str, typer.Argument(metavar="CONTENTID", help="Any object or site address, or the name of one of yours.")
    ],
    amount: Annotated[str | None, typer.Argument(metavar="AMOUNT", help="The most to spend, in ECHO.")] = None,
    over: Annotated[
        str, typer.Option(metavar="TERM", help="Spread the amount evenly over this time, such as 2d or 6mo. [default: 30d]")
    ] = "",
    max_price: Annotated[
        int | None, typer.Option(metavar="N", help="Highest price in base units per KiB. [default: the network's usual one]")
    ] = None,
    edge: Annotated[list[str] | None, typer.Option(metavar="NODE", help="Also pay this edge cache. May be repeated.")] = None,
    edge_share: Annotated[int, typer.Option(metavar="PERCENT", help="The part of the amount that those edges share.")] = 50,
    stop: Annotated[bool, typer.Option("--stop", help="Stop paying. Repeat it a day later to take the rest back.")] = False,
    wallet: WalletOption = None,
    yes: YesOption = False,
) -> None:
    """Pay for everybody's reads of an object.

    Nodes charge you for what readers fetch beyond their free allowance. Reads cannot be proven, so each node can claim only
    its own share of AMOUNT. Without AMOUNT, shows what was spent.
    """
    if (amount is None and (over or max_price is not None or edge)) or (amount is not None and stop):
        raise InputError("give AMOUNT and its options, or --stop, or neither", hint="dds sponsor CONTENTID 5")
    ledger_home(session)
    units = None if amount is None else positive_tokens(amount)
    content = typed_name(session, content, name_uses.ONE_OBJECT)
    named = with_sites(session, [resolved(session, content)])[0]
    cid, *older = any_contents(session, [named])
    if older:
        session.say(f"using the newest version, {cid_text(cid)}; a sponsorship does not cover other versions")
    if named != content:
        session.say(f"using the site's current version, {cid_text(cid)}; a sponsorship does not cover other versions")
    from dds.client.objects import sponsoring as patronage

    found = None if units is None else with_client(session, lambda client: client.parts_of(cid))

    async def work(desk: LedgerSession) -> tuple[ReadSponsorship, Params]:
        return await change(desk), await desk.params()

    async def change(desk: LedgerSession) -> ReadSponsorship:
        if stop:
            return await patronage.stop(desk.client, desk.key.public, cid, desk.send)
        if found is not None and units is not None:
            edges = [(await desk.node(text)).number for text in edge or []]
            build = partial(patronage.sponsoring, desk.client, found, units, over=over, edges=edges, edges_percent=edge_share)
            body = await build(price_max=max_price)
            span, size = span_text(body.release_epochs, await desk.params()), human_bytes(units * KIB // body.price_max)
            await desk.warn_of_draining(units)
            confirm(session, f"Pay up to {format_tokens(units)} for about {size} of reads, spread over {span}?", yes=yes)
            await desk.send(await build(price_max=body.price_max))  # a segment may have moved during the prompt
        return await patronage.sponsorship(desk.client, desk.key.public, cid)

    result, params = with_ledger(session, work, wallet=wallet)
    session.result(fields(result), _describe(result, params))


def _describe(found: ReadSponsorship, params: Params) -> str:
    pairs = [("content", found.content), ("spent", f"{short_tokens(found.spent)} of {short_tokens(found.given)}")]
    if found.returned:
        pairs.append(("returned", short_tokens(found.returned)))
    if found.state != "closed":
        pairs.append(("left", f"{short_tokens(found.left)}, of which nodes can claim {short_tokens(found.available)} now"))
        pairs.append(("at risk", f"{short_tokens(found.operator_share_max)} if one operator invents reads"))
    later = (
        f"; to take the rest back, repeat --stop after {epoch_date(found.refund_epoch, params)}" if found.refund_epoch else ""
    )
    return facts([*pairs, ("state", found.state + later)])
