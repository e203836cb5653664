"""`dds node away`: announce that the node will be off. The rules are in ledger/rules/absence.py."""

from __future__ import annotations

from typing import Annotated

import typer

from dds.apps.cli.common.ledger_session import LedgerSession, with_ledger
from dds.apps.cli.common.ledger_text import parse_span
from dds.apps.cli.common.node_home import load
from dds.apps.cli.common.session import Session
from dds.apps.cli.nodes.node_set import WITNESS_ENDS_EPOCHS
from dds.primitives.amounts import duration_text
from dds.primitives.errors import InputError
from dds.primitives.ids import id_text
from dds.runtime.dates import date_text
from dds.storage.homes.addresses import NO_LEDGER_HINT


def away(
    session: Session,
    span: Annotated[str | None, typer.Argument(metavar="SPAN", help="How long from now, such as 3d or '2 weeks'.")] = None,
    end: Annotated[bool, typer.Option("--end", help="End the absence now. The node must be running again.")] = False,
) -> None:
    """Announce an absence, before you turn the node off.

    It costs only that time's pay. The limits are 14 days at a time and 28 in a year. Without an argument, shows the absence.
    """
    from dds.ledger.records import STANDINGS, Standing, number_key
    from dds.ledger.rules.absence import COUNTED_EPOCHS_MIN, epochs_left
    from dds.storage.homes.keyfile import load_key
    from dds.wire.ledger import AnnounceAbsence

    files, config = load(session)
    key = load_key(files.key_file)
    if span is not None and end:
        raise InputError("give either a span or --end")
    if span is not None and span.strip().isdecimal():
        raise InputError(f"{span[:16]!r} has no unit", hint=f"for days, write {span.strip()[:16]}d")
    if not config.ledger:
        raise InputError("this node names no ledger, so an absence cannot be announced", hint=NO_LEDGER_HINT)

    async def work(desk: LedgerSession) -> None:
        node, params = await desk.node(id_text(key.public)), await desk.params()
        if span is not None or end:
            await desk.send(AnnounceAbsence(node.number, 0 if span is None else parse_span(span, params)), key)
        standing, epoch = await desk.client.find(STANDINGS, number_key(node.number)) or Standing(), (await desk.chain()).epoch
        left, until_ms, text = epochs_left(standing, epoch), None, "no absence is announced"
        if (absence := standing.absence) is not None:
            left -= max(COUNTED_EPOCHS_MIN, absence.end_epoch - absence.first_epoch)
            until_ms = params.genesis_ms + absence.end_epoch * params.epoch_ms
            text = f"the node may be off until {date_text(until_ms)}"
            if absence.end_epoch <= epoch:
                text = "the absence is over; keep the node running, and it gets new data again after its next audits"
        left_ms = max(0, left) * params.epoch_ms
        session.result(
            {"until_ms": until_ms, "left_ms": left_ms}, [text, f"left of a year's allowance: {duration_text(left_ms)}"]
        )
        if span is not None:
            session.say("you can stop it now. If some data cannot wait, other nodes take over those shares, without a penalty")
            if "witness" in node.roles:
                wait = duration_text(WITNESS_ENDS_EPOCHS * params.epoch_ms)
                session.say(f"it is a witness: if you can, let it finish its reports for {wait}. One missed a week is free")

    with_ledger(session, work, node=config)
