"""`dds wallet notice`: shows or sets how long an account's removals can be undone. ledger/rules/notices.py has the rule."""

from __future__ import annotations

from typing import Annotated

import typer

from dds.apps.cli.common.ledger_session import LedgerSession, WalletOption, YesOption, confirm, with_ledger
from dds.apps.cli.common.root_key import BackupOption, PassphraseOption, root_key
from dds.apps.cli.common.session import Session, command_hint, with_client
from dds.primitives.errors import DDSError, InputError
from dds.primitives.text import counted, printable


def notice(
    session: Session,
    period: Annotated[str | None, typer.Argument(metavar="[PERIOD]", help="The new period, such as 30d; at most 1y.")] = None,
    wallet: WalletOption = None,
    yes: YesOption = False,
    backup: BackupOption = None,
    passphrase_file: PassphraseOption = None,
) -> None:
    """Show or set how long removed data stays paid and can be restored.

    The default is 14 days. A longer period applies to removals from now on; a shorter one begins only after the present one.
    Removed data is not renewed, so it stays paid no longer than it is prepaid.
    A working key can only lengthen its own. With --backup, the root sets the period of all its keys.
    """
    from dds.client.undo.notice import short_undo
    from dds.ledger.notice import expired_epochs, notice_epochs, notice_epochs_max
    from dds.ledger.records import CHAIN, NOTICES
    from dds.primitives.amounts import duration_text
    from dds.protocol.quote import parse_term
    from dds.protocol.terms import epoch_begins_ms
    from dds.runtime.dates import date_text
    from dds.wire.ledger import SetNotice

    if backup is not None and wallet is not None:
        raise InputError("--backup sets the period of the root and its working keys, not of a wallet", hint="leave out one")
    root = None if backup is None or period is None else root_key(session, backup, passphrase_file)

    async def work(desk: LedgerSession) -> tuple[dict[str, int | None], str, bool]:
        params = await desk.params()
        if period is not None:
            epochs = parse_term(period, params.epoch_ms)
            if epochs > notice_epochs_max(params):
                raise InputError(f"a notice period of {period} is too long", hint="the longest is 1y")
            span = duration_text(epochs * params.epoch_ms)
            confirm(session, f"Pay for removed data for {span}, and then let nodes delete it?", yes=yes)
            await desk.send(SetNotice(epochs), root)
        shown = desk.key if root is None or desk.home.identity_file.exists() else root
        chain, chosen = await desk.client.find_many([(CHAIN, b""), (NOTICES, shown.public)])
        present_ms = notice_epochs(params, chosen, chain.epoch) * params.epoch_ms
        result = {"notice_ms": present_ms, "next_notice_ms": None, "next_from_ms": None}
        text = f"removed data stays paid and can be restored for {duration_text(present_ms)}"
        if chosen is not None and chosen.since_epoch > chain.epoch:
            next_ms = chosen.epochs * params.epoch_ms
            from_ms = epoch_begins_ms(params, chosen.since_epoch)
            result |= {"next_notice_ms": next_ms, "next_from_ms": from_ms}
            text += f"; from {date_text(from_ms)} on, for {duration_text(next_ms)}"
        return result, text, wallet is None and present_ms > expired_epochs(params) * params.epoch_ms

    result, text, may_be_short = with_ledger(session, work, wallet=wallet)
    notice_ms = result["notice_ms"] or 0
    short = None
    if may_be_short and session.open_home().identity_file.exists():
        try:
            short = with_client(session, lambda client: short_undo(client, notice_ms))
        except DDSError as error:  # the period is set
            result["restorable_ms"] = None
            text += f", or less if an object is not prepaid as long; the dates cannot be read now: {error.message}"
    if short is not None:
        text += (
            ", but only as far as it is prepaid\n"
            f"that is less for {counted(short.objects, 'object')}: if {printable(short.name)} "
            f"were removed now, it would stay paid until {date_text(short.paid_until_ms)}, and could be restored for "
            f"{duration_text(short.restorable_ms)}\nto prepay more, run: {command_hint('renew --all --term TERM', session)}"
        )
    session.result({"restorable_ms": notice_ms if short is None else short.restorable_ms, **result}, text)
