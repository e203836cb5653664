"""`dds fund`: the tokens that belong to the network, which its operators spend by a vote. Source: docs/manual/hosts.md."""

from __future__ import annotations

from typing import Annotated

import typer

from dds.apps.cli.common.ledger_session import LedgerSession, WalletOption, YesOption, confirm, told, with_ledger
from dds.apps.cli.common.session import Session, command, group
from dds.apps.cli.ledgers.poll import tell_outcome
from dds.apps.cli.money.wallet import positive_tokens
from dds.ledger_client.poll import SHORT_CHARS, read_poll
from dds.primitives.errors import InputError
from dds.primitives.ids import account_text, id_text
from dds.primitives.money import format_tokens

AmountArgument = Annotated[str, typer.Argument(metavar="AMOUNT", help="Amount in ECHO, for example 12 or 0.25.")]


def app() -> typer.Typer:
    """The `fund` group."""
    made = group("fund", "Fill the network's fund, or spend it by a vote.")
    for run in (show, give, propose):
        command(made)(run)
    return made


def show(session: Session) -> None:
    """Show the fund's balance and the proposed payments."""
    poll = with_ledger(session, lambda desk: read_poll(desk.client))
    lines = [f"the fund has {format_tokens(poll.fund)}", *map(poll.text, poll.payouts)]
    session.result({"balance": poll.fund, "proposals": list(map(poll.row, poll.payouts))}, lines)


def give(session: Session, amount: AmountArgument, wallet: WalletOption = None, yes: YesOption = False) -> None:
    """Give tokens to the fund.

    Only a vote can take them out again.
    """
    from dds.ledger.host_records import FUND
    from dds.wire.ledger import Transfer

    units = positive_tokens(amount)

    async def work(desk: LedgerSession) -> None:
        await read_poll(desk.client)
        await desk.warn_of_draining(units)
        confirm(session, f"Give {format_tokens(units)} from {account_text(desk.key.public)} to the network's fund?", yes=yes)
        told(session, await desk.send(Transfer(FUND, units)), f"gave {format_tokens(units)} to the fund", amount=units)

    with_ledger(session, work, wallet=wallet)


def propose(
    session: Session,
    to: Annotated[str, typer.Argument(metavar="TO", help="The recipient: an account, a wallet of this home, or 'identity'.")],
    amount: AmountArgument,
    purpose: Annotated[str, typer.Option("--for", metavar="TEXT", help="What it is for. Every member can read this.")] = "",
    wallet: WalletOption = None,
    yes: YesOption = False,
) -> None:
    """Propose a payment from the fund, and vote for it.

    Other operators vote with 'dds ledger vote'. It is paid when it has two thirds of the votes, or after a week more than half
    without opposition.
    """
    from dds.ledger.host_records import Payout
    from dds.wire.ledger import PURPOSE_CHARS_MAX, ProposePayout

    units = positive_tokens(amount)
    if len(purpose) > PURPOSE_CHARS_MAX or not (purpose := " ".join(purpose.split())).isprintable():
        raise InputError(f"--for takes up to {PURPOSE_CHARS_MAX} printable characters")

    async def work(desk: LedgerSession) -> None:
        await read_poll(desk.client)
        target = await desk.recipient(to)
        confirm(session, f"Vote to pay {format_tokens(units)} from the fund to {account_text(target)}?", yes=yes)
        done, identifier = (
            await desk.send(ProposePayout(target, units, purpose)),
            Payout(target, units, purpose, 0, 0).identifier,
        )
        told(session, done, id_text(identifier)[:SHORT_CHARS], proposal=id_text(identifier))
        await tell_outcome(desk, identifier, done)

    with_ledger(session, work, wallet=wallet)
