"""A reader's side of a payment channel: the amount that it promises a node for its reads.

Vouchers are cumulative and never decrease. The amount never exceeds what the node asks, the cost of the unpaid bytes, or the
available funds, and nothing is promised to a node whose price is above the reader's limit. client/payment/channels.py decides
when to send a voucher and provides the funds. Pure; money is in base units. Source: docs/spec/retrieval.md, "Paying for reads".
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from dds.primitives.errors import PaymentRequired
from dds.primitives.money import AMOUNT_MAX, short_tokens
from dds.primitives.units import KIB, MIB
from dds.wire.retrieval import ReadingTerms

SETTLED_BYTES_MIN: Final = MIB  # a smaller debt waits for the next session


@dataclass(frozen=True, slots=True)
class NodeBalance:
    """The balance with one node: `promised` is cumulative, and `bytes` were read but not yet paid for."""

    promised: int = 0
    bytes: int = 0


@dataclass(frozen=True, slots=True)
class Step:
    """The balance after the next voucher, the `amount` that it adds, and the part that the funds were `short` of."""

    tab: NodeBalance
    amount: int
    short: int


def next_promise(tab: NodeBalance, terms: ReadingTerms, *, price_max: int, at_hand: int, by_others: int = 0) -> Step:
    """Compute the next voucher.

    `at_hand` is money that backs no other promise; `by_others` is what the reader's other payers have promised this node.

    Raises:
        PaymentRequired: the node's price is above the reader's limit.
    """
    if terms.price > price_max:
        raise PaymentRequired(
            f"charges {short_tokens(terms.price * MIB)} per GiB, but this home pays at most {short_tokens(price_max * MIB)}",
            hint="raise reading_price_max in config.toml, or read elsewhere",
        )
    asked = max(0, min(terms.owed, AMOUNT_MAX) - by_others - tab.promised)
    wanted = min(asked, tab.bytes * terms.price // KIB)
    amount = min(wanted, max(0, at_hand))
    bytes_paid = -(-amount * KIB // terms.price) if amount else 0
    return Step(NodeBalance(tab.promised + amount, tab.bytes - bytes_paid), amount, wanted - amount)


def is_worth_settling(terms: ReadingTerms) -> bool:
    """Whether the debt at the end of a session is large enough for a voucher."""
    return (terms.owed - terms.paid) * KIB >= SETTLED_BYTES_MIN * terms.price > 0
