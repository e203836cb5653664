"""`dds ledger votes`: who votes with what weight, and on what. Other commands and `dds doctor` show parts of it.

Source: docs/manual/hosts.md, "Votes".
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from dds.apps.cli.common.ledger_session import LedgerSession, WalletOption, with_ledger
from dds.apps.cli.common.session import Session, command_hint
from dds.ledger_client.poll import SHORT_CHARS, Poll, read_poll
from dds.primitives.ids import account_text, id_text
from dds.primitives.money import format_tokens

if TYPE_CHECKING:
    from dds.ledger_client.results import TxDone


async def tell_outcome(desk: LedgerSession, identifier: bytes, done: TxDone) -> None:
    poll, say = await read_poll(desk.client), desk.session.say
    if found := next((each for each in poll.proposals if each.identifier == identifier), None):
        say(poll.text(found))
        say(f"other operators vote with: dds ledger vote {id_text(identifier)[:SHORT_CHARS]} [--against]")
    elif paid := next((each for each in done.events if each.name == "received"), None):
        say(f"approved: the fund has paid {format_tokens(paid.delta)} to {account_text(paid.account)}")
    else:
        say("the proposal is closed")


def votes(session: Session, wallet: WalletOption = None) -> None:
    """Show each operator's share of the votes, and the open proposals."""
    from dds.apps.cli.common.ledger_text import table

    async def work(desk: LedgerSession) -> tuple[Poll, bytes]:
        return await read_poll(desk.client), await desk.staker()

    poll, own = with_ledger(session, work, wallet=wallet)
    weights, total = sorted(poll.voters.bonds, key=lambda each: -each[1]), poll.voters.total
    rows = [(account_text(each), f"{100 * weight / total:.1f} %", "you" if each == own else "") for each, weight in weights]
    voters = [{"operator": each, "weight": weight} for each, weight in weights]
    session.result(
        {"voters": voters, "total_weight": total, "proposals": list(map(poll.row, poll.proposals))},
        [
            *table(["operator", "votes", ""], rows, right=(1,)).splitlines(),
            "",
            *(list(map(poll.text, poll.proposals)) or ["no proposal is open"]),
        ],
    )
    if poll.proposals:
        session.say(f"operators vote with: {command_hint('ledger vote PROPOSAL [--against]', session)}")
