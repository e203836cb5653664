"""Records that describe a put's payment: the quote, the nodes reserved for a segment, and the amount spent so far.

Data only; put_payment.py talks to the ledger.
Source: docs/spec/ledger.md, "Contracts", "Segments, assignments, sponsors".
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from dds.placement.draw import Draw
    from dds.protocol.quote import PutQuote


@dataclass(frozen=True, slots=True)
class Offer:
    """A quote, and how it will be paid."""

    quote: PutQuote  # an upper bound: at a price that is a little above the present one
    price: int  # now, per MiB-epoch
    price_max: int
    reference: int
    escrow: int  # in the standing contract now, without what other puts of this session count on
    balance: int
    deposit: int  # what will be moved into escrow
    epoch_ms: int
    sealed: bool = False  # the quote has what seals cost
    with_log: bool = False  # it includes the anchor of the log of posts; if it is declined, a quote without that follows
    per_gib: int = 0  # of a stream, whose size nobody knows: the most that a GiB costs; `quote` is then that of an empty one
    narrowed: str = ""  # the geometry and its nines, if they are less than the network's default

    @property
    def total(self) -> int:
        return self.quote.total


@dataclass(frozen=True, slots=True)
class Reserved:
    """A segment's drawn nodes; `id` is what their receipts must name."""

    id: bytes
    ticket: bytes  # proves it to the nodes
    proven_s: float  # when, by the loop's clock
    price: int  # per MiB-epoch
    draw: Draw
    bends: tuple[str, ...]


@dataclass(slots=True)
class Spent:
    """What this put has cost so far, in base units."""

    rent: int = 0
    fee: int = 0
    reserve: int = 0
    deposited: int = 0
    segments: int = 0
    sponsored: int = 0

    @property
    def total(self) -> int:
        return self.rent + self.fee + self.reserve


Confirm = Callable[[Offer], bool]


def accept(_offer: Offer) -> bool:
    """For programs: their limit is `price_max`."""
    return True
