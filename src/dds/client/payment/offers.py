"""Records that describe a put's payment: the quote, the nodes reserved for a segment, and the amount spent so far.

Data only; put_payment.py talks to the ledger.
Source: docs/spec/ledger.md, "Contracts", "Segments, assignments, sponsors".
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from dds.primitives.errors import InputError, LedgerRefused

if TYPE_CHECKING:
    from dds.placement.selection import Draw
    from dds.protocol.quote import PutQuote


@dataclass(frozen=True, slots=True)
class Offer:
    """A quote, and how it will be paid."""

    quote: PutQuote  # an upper bound, computed slightly above the current price
    price: int  # current, per MiB-epoch
    price_max: int
    reference: int
    balance: int
    epoch_ms: int
    sealed: bool = False  # the quote includes sealing
    with_log: bool = False  # the quote includes the post log's anchor; if it is declined, one without the anchor follows
    per_gib: int = 0  # for a stream of unknown size: the maximum cost per GiB; `quote` is then for an empty stream
    narrowed: str = ""  # a warning that the geometry is below the network's default, or that the room for repair is used
    keeps_ms: int = 0  # a put's second quote: the end of an earlier copy, which the new one replaces and must reach
    shortens_others: str = ""  # a sentence, if the put may make other objects end earlier
    for_catalog: int = field(default=0, kw_only=True)  # the part of the total that keeps the catalog as long as the put
    is_extension: bool = field(default=False, kw_only=True)  # of a running put: a new term for what is stored, and the rest
    # What `narrowed` says lasts until somebody adds space. An outage narrows a put only until the nodes are back.
    degrades: bool = field(default=False, kw_only=True)
    private: bool | None = field(default=None, kw_only=True)  # False: anyone can read it; None: the quote does not decide that

    @property
    def total(self) -> int:
        return self.quote.total

    @property
    def is_free(self) -> bool:
        """Whether there is nothing to accept: no cost, no price for a stream, and no warning."""
        return not (self.total or self.per_gib or self.narrowed or self.shortens_others)


@dataclass(frozen=True, slots=True)
class Reserved:
    """The nodes selected for a segment. Their receipts must name `id`."""

    id: bytes
    ticket: bytes  # proves the reservation to the nodes
    proven_s: float  # Unix time at which the ticket was fetched
    price: int  # per MiB-epoch
    draw: Draw
    bends: tuple[str, ...]


@dataclass(slots=True)
class Spent:
    """The cost of a put so far, in base units."""

    rent: int = 0
    fee: int = 0
    reserve: int = 0
    segments: int = 0
    sponsored: int = 0

    def add(self, rent: int, fee: int, reserve: int) -> None:
        self.rent += rent
        self.fee += fee
        self.reserve += reserve

    @property
    def total(self) -> int:
        return self.rent + self.fee + self.reserve


class NoSpace(LedgerRefused):
    """A put's quote found that the network cannot hold it. Keeps the code with which the ledger would refuse it."""

    def __init__(self, message: str, *, hint: str, needed_bytes: int, free_bytes: int) -> None:
        super().__init__("not-enough-nodes", message, hint=hint, needed_bytes=needed_bytes, free_bytes=free_bytes)


class Declined(InputError):
    """With `--json` nothing has shown the offer's warnings, so the error carries them."""

    def __init__(self, offer: Offer) -> None:
        super().__init__("the quote was not accepted: nothing was stored", hint="accept it with --yes")
        self.warn(offer.narrowed)

    def warn(self, warning: str) -> None:
        if warning:
            self.fields["warning"] = joined_warnings(warning, str(self.fields.get("warning", "")))


def readers_text(private: bool) -> str:
    return "only those with its key can read it" if private else "anyone can read it"


def joined_warnings(*warnings: str) -> str:
    return ". Also, ".join(filter(None, warnings))


Confirm = Callable[[Offer], bool]


def accept(_offer: Offer) -> bool:
    """Accept every quote. Programs limit their cost with `price_max`."""
    return True
