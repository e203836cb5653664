"""The open proposals and their votes. Source: docs/manual/hosts.md, "Votes"."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from dds.primitives.ids import account_text, id_text, short_id
from dds.primitives.money import format_tokens
from dds.primitives.text import printable
from dds.protocol.verdict import Check

if TYPE_CHECKING:
    from dds.ledger.host_records import Payout, Proposal, Voters
    from dds.ledger.params import Params
    from dds.ledger_client.client import LedgerClient

SHORT_CHARS: Final = 8  # of a proposal's or a host's identifier


def bond_share(bond: int, total: int) -> str:
    return f"{100 * bond / max(1, total):.1f} % of the votes"


@dataclass(frozen=True, slots=True)
class Poll:
    epoch: int
    params: Params
    voters: Voters
    changes: list[Proposal]
    payouts: list[Payout]
    fund: int

    @property
    def proposals(self) -> list[Proposal | Payout]:
        return [*self.changes, *self.payouts]

    def needs(self, proposal: Proposal | Payout) -> str:
        from dds.ledger.host_records import OBJECTING_PART
        from dds.runtime.dates import date_text

        voters, day = self.voters, date_text(self.params.genesis_ms + proposal.objections_end * self.params.epoch_ms)
        if voters.approve(proposal, self.epoch):
            return "approved, but the fund has too little" if proposal in self.payouts else "approved"
        if voters.is_unopposed(proposal):
            return f"it passes with two thirds, or on {day} unless a tenth votes against it"
        if OBJECTING_PART * (against := voters.bond_of(proposal.against)) >= voters.total:
            return f"two thirds are needed, because {bond_share(against, voters.total)} are against it"
        return "two thirds are needed" + (f", or from {day} more than half if unopposed" if proposal.objections_end else "")

    def text(self, proposal: Proposal | Payout) -> str:
        share = bond_share(self.voters.bond_of(proposal.votes), self.voters.total)
        return f"proposal {id_text(proposal.identifier)[:SHORT_CHARS]} to {_subject(proposal)}: {share}; {self.needs(proposal)}"

    def row(self, proposal: Proposal | Payout) -> dict[str, object]:
        from dds.ledger.host_records import Payout

        payment = (
            {"to": proposal.to, "amount": proposal.amount, "purpose": proposal.purpose} if isinstance(proposal, Payout) else {}
        )
        return {
            "proposal": proposal.identifier,
            "kind": "payout" if payment else "hosts",
            **payment,
            "weight_for": self.voters.bond_of(proposal.votes),
            "weight_against": self.voters.bond_of(proposal.against),
            "total_weight": self.voters.total,
            "needs": self.needs(proposal),
        }

    def checks(self) -> list[Check]:
        found = [
            Check("votes", "warn", self.text(each), f"operators vote with: dds ledger vote {name} [--against]")
            for each in self.proposals
            for name in [id_text(each.identifier)[:SHORT_CHARS]]
        ]
        account, weight = max(self.voters.bonds, key=lambda each: each[1], default=(b"", 0))
        if 3 * weight > self.voters.total:
            text = (
                f"operator {short_id(account)} has {bond_share(weight, self.voters.total)}: it can veto every "
                "proposal, and without it the others lack the two thirds that replace a dead ledger"
            )
            found.append(Check("votes", "warn", text, "invite more operators; see: dds ledger votes"))
        return found


def _subject(proposal: Proposal | Payout) -> str:
    from dds.ledger.host_records import Payout

    if isinstance(proposal, Payout):
        purpose = f" ({printable(proposal.purpose)})" if proposal.purpose else ""
        return f"pay {format_tokens(proposal.amount)} to {account_text(proposal.to)}{purpose}"
    return f"host the ledger on {printable(', '.join(each.address for each in proposal.hosts.hosts))}"


async def read_poll(ledger: LedgerClient) -> Poll:
    """Raises DDSError if the ledger is unreachable."""
    from dds.ledger.host_records import FUND, Ballot, Payouts, Voters
    from dds.ledger.records import ACCOUNTS, BALLOT, CHAIN, PARAMS, PAYOUTS, VOTERS, Account

    chain, params, ballot, voters, payouts, fund = await ledger.find_many(
        [(CHAIN, b""), (PARAMS, b""), (BALLOT, b""), (VOTERS, b""), (PAYOUTS, b""), (ACCOUNTS, FUND)]
    )
    changes = (ballot or Ballot()).open_in(chain.epoch)
    balance = (fund or Account()).balance
    return Poll(chain.epoch, params, voters or Voters(), changes, list((payouts or Payouts()).proposals), balance)
