"""Explains the state of an account, node, contract or transaction by turning events into lines that add up.

Selects the events of a subject and words each one; `NAMES` lists every event name that a rule emits. The caller supplies the
events. An account's deltas sum to its balance change, so missing events show as a difference.
Source: docs/spec/ledger.md, "Accounts".
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from dds.ledger.events import Event
from dds.primitives.money import format_tokens

NAMES: Final[dict[str, str]] = {
    # accounts
    "sent": "sent to another account",
    "received": "received from another account",
    "earlier": "net total of older events that this host has pruned",
    "key-added": "the account became a working key",
    "key-replaced": "another key took the account's place",
    "escrow-passed": "escrow passed from a replaced key's contract to its successor's",
    "sponsorship-passed": "the contract took the segment over from a replaced key",
    # operators and nodes
    "bonded": "put into the operator's bond",
    "unbonding": "bond that started unbonding",
    "bond-released": "bond withdrawn",
    "pool-funded": "put into a node's collateral pool",
    "pool-drained": "taken out of a node's collateral pool",
    "node-registered": "the node was registered",
    "node-retiring": "the node accepts no new data",
    "node-roles": "the node changed its roles",
    "node-located": "witnesses observed the node in another subnet or region",
    "database-named": "witnesses agreed on the address database for regions",
    "node-back": "the node accepts assignments again",
    "node-offline": "the node is not selected until it shows that it is running",
    "node-online": "the node is running again",
    "absence": "the node announced an absence, or changed its end",
    "absence-ended": "the announced absence is over",
    "downtime-forgotten": "the node has run steadily, so its downtime no longer counts",
    "intake": "the node paused or resumed accepting new data",
    "node-faulted": "the node lost its assignments",
    "jailed": "the operator was jailed",
    # contracts
    "contract-opened": "the contract was opened",
    "contract-changed": "the contract's terms were changed",
    "contract-cancelled": "the contract was cancelled",
    "paid": "rent, fee and repair reserve, paid from the account",
    "held": "held for a reservation until it is used or cancelled",
    "unheld": "no longer held for a reservation",
    "escrowed": "put into the contract's escrow",
    "refund": "returned from a contract to its publisher",
    "refund-held": "a working key's refund, held for its notice period",
    "reserved": "earmarked in the escrow for a reservation",
    "unreserved": "no longer earmarked in the escrow",
    "rent": "rent prepaid for a segment",
    "repair-reserve": "reserved for the segment's repair",
    "fee": "fee, to the treasury",
    "fee-burned": "fee, burned",
    "returned": "returned from a segment to the contract's escrow",
    # segments
    "segment-registered": "the segment was registered",
    "segment-recovered": "the segment was registered again after a rollback, with the nodes that held it",
    "holder-left-out": "the node holds the index, but is not registered for it",
    "segment-reencoded": "the segment was re-encoded",
    "anchor-converted": "the holders keep a head or log in place of the segment's filler",
    "segment-ended": "the segment ended",
    "sponsored": "the contract began to sponsor the segment",
    "unsponsored": "the contract stopped sponsoring the segment",
    "sealed": "its holders are paid to keep sealed copies",
    "extended": "the segment's term was extended",
    "renewed": "the segment was renewed automatically",
    "grace": "grace period paid from the segment's reserve",
    "redrawn": "a new node was selected",
    "handing-over": "handover started; the holder keeps the share until its successor has it",
    "successor-ended": "the successor did not accept the share",
    "taken-up": "the node registered a share that it had already",
    "locked": "collateral locked for an assignment",
    "freed": "an assignment ended and its collateral is free",
    # tiering
    "budget-renewal": "paid for automatic renewal",
    "renewal-budget": "the renewal budget was set",
    "notice-set": "the notice period of releases was set",
    "move-budget": "put into the tiering budget",
    "move-budget-returned": "taken out of the tiering budget",
    "moves-allowed": "the publisher allowed the holders to move the segment",
    "moves-forbidden": "the publisher withdrew its consent to moves",
    "move-begun": "a holder began to move the segment",
    "segment-moved": "paid from the tiering budget for a move",
    "move-pay": "earned by moving a segment to another class",
    # pay and punishment
    "pay": "rent earned by proven storage",
    "subsidy": "newly minted subsidy for proven storage",
    "withheld": "not earned: the proof was missing",
    "slash": "collateral slashed",
    "slash-bond": "bond slashed",
    "slash-share": "the reporter's share of the slashed amount",
    "slash-to-repair": "slashed and added to the repair reserve",
    "slash-burned": "slashed and burned",
    "slash-returned": "slashed for a loss, then refunded",
    "repair-pay": "earned by repairing another node's loss",
    "repair-aid": "from the repair reserve, for a new holder that asks more than the segment pays",
    # witnesses
    "witness-pay": "earned by reporting as a witness",
    "unseated": "the witness did not report and is excluded from committees",
    "reseated": "the witness can be in committees again",
    "witness-report": "a witness reported its audit results",
    "unreadable": "the node ran, but most witnesses could not read from it, so it counts as offline",
    "not-serving": "the node refused readers, and is selected less often",
    "epoch-unknown": "too few witnesses reported: no payments and no penalties",
    # retrieval
    "deposit": "put into the retrieval deposit",
    "withdrawal-asked": "withdrawal requested from the retrieval deposit",
    "withdrawn": "withdrawn from the retrieval deposit",
    "deposit-spent": "paid for reads out of the deposit",
    "retrieval": "earned by serving reads",
    "reads-sponsored": "given for everybody's reads of a content",
    "reads-spent": "paid for sponsored reads",
    "reads-stopped": "a sponsorship of reads was stopped",
    "reads-refunded": "returned from a sponsorship of reads",
    "sponsored-reads": "earned by serving sponsored reads",
    # endowments and the market
    "endowed": "given to an endowment",
    "endowment": "moved from the endowment into the contract's escrow",
    "endowment-returned": "back from a cancelled contract's escrow into its endowment",
    "price": "the market's price changed",
    # traffic
    "traffic": "transaction fee in a congested epoch",
    "traffic-burned": "transaction fee, burned",
    # rollbacks
    "rollback-reported": "the operator reported that the ledger was rolled back or replaced",
    "recovery-open": "held segments can be registered again",
    # rules
    "rules-accepted": "the operator's software supports upcoming rules",
    "rules-decided": "new rules were scheduled",
    "rules-hold": "new rules take effect in this epoch",
    # hosts
    "hosts-proposed": "the operator proposed other ledger hosts",
    "hosts-voted": "the operator voted on the ledger's hosts",
    "payout-voted": "the operator voted on a payment from the fund",
    "hosts-decided": "a change of the ledger's hosts is final",
    "hosts-changed": "the ledger has new hosts",
    "host-expelled": "a validator signed two blocks at one height, and was removed",
}


@dataclass(frozen=True, slots=True)
class Line:
    """One event, worded for people."""

    epoch: int
    name: str
    what: str  # the name in words
    delta: int  # change of an account's balance, base units
    amount: int  # money that moved outside accounts
    reason: str
    evidence: bytes
    place: str  # the node, contract, segment and index, as far as the event names them

    def text(self) -> str:
        """`epoch 7  +1.5 ECHO  earned by serving reads: voucher of ... [node 3] (evidence 0a1b...)`"""
        money = _signed(self.delta) if self.delta else format_tokens(self.amount) if self.amount else "-"
        reason = f": {self.reason}" if self.reason else ""
        place = f" [{self.place}]" if self.place else ""
        evidence = f" (evidence {self.evidence.hex()[:16]})" if self.evidence else ""
        return f"epoch {self.epoch}  {money}  {self.what}{reason}{place}{evidence}"


@dataclass(frozen=True, slots=True)
class Total:
    """All events of one name."""

    name: str
    what: str
    count: int
    delta: int
    amount: int


@dataclass(frozen=True, slots=True)
class Explanation:
    lines: tuple[Line, ...]  # in the order of the events
    totals: tuple[Total, ...]  # by name
    balance_change: int  # the sum of the deltas

    def unexplained(self, before: int, after: int) -> int:
        """The balance change that these lines do not explain; 0 if no event is missing. Meaningful only for one account."""
        return after - before - self.balance_change


def explain_account(events: Iterable[Event], account: bytes) -> Explanation:
    """Explain the events that changed this account's balance or moved its money."""
    return _explain(events, lambda event: event.account == account)


def explain_node(events: Iterable[Event], number: int) -> Explanation:
    """Explain this node's payments, withheld rent and slashes, whichever account they affected."""
    return _explain(events, lambda event: event.node == number)


def explain_contract(events: Iterable[Event], contract: bytes) -> Explanation:
    """Explain this contract's deposits and payments."""
    return _explain(events, lambda event: event.contract == contract)


def explain_tx(events: Iterable[Event]) -> Explanation:
    """Explain all events of one transaction."""
    return _explain(events, lambda event: True)


def earned_by_node(events: Iterable[Event], number: int, account: bytes) -> int:
    """The part of the balance change of `account`, such as a payout account, that is due to this node."""
    return sum(event.delta for event in events if (event.node, event.account) == (number, account))


def line_of(event: Event) -> Line:
    """An unknown event name is shown unchanged, so that a newer ledger's events still appear."""
    return Line(
        epoch=event.epoch,
        name=event.name,
        what=NAMES.get(event.name, event.name),
        delta=event.delta,
        amount=event.amount,
        reason=event.detail,
        evidence=event.evidence,
        place=_place(event),
    )


def _explain(events: Iterable[Event], concerns: Callable[[Event], bool]) -> Explanation:
    lines = tuple(line_of(event) for event in events if concerns(event))
    by_name: dict[str, list[Line]] = {}
    for line in lines:
        by_name.setdefault(line.name, []).append(line)
    return Explanation(lines, tuple(_total(by_name[name]) for name in sorted(by_name)), sum(line.delta for line in lines))


def _total(lines: list[Line]) -> Total:
    first = lines[0]
    return Total(first.name, first.what, len(lines), sum(line.delta for line in lines), sum(line.amount for line in lines))


def _place(event: Event) -> str:
    parts = (
        f"node {event.node}" if event.node >= 0 else "",
        f"contract {event.contract.hex()[:16]}" if event.contract else "",
        f"segment {event.segment.hex()[:16]}" if event.segment else "",
        f"index {event.index}" if event.index >= 0 else "",
    )
    return ", ".join(part for part in parts if part)


def _signed(delta: int) -> str:
    return ("+" if delta > 0 else "") + format_tokens(delta)
