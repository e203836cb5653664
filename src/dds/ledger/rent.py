"""Rent and collateral: pure arithmetic that rules and clients share.

Computes sizes by index, quotes and collateral; moves no money and reads no state. Charges are rounded up; collateral and
payouts are rounded down. Source: docs/spec/ledger.md, "Contracts" and "Storage pay, fees, emission".
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from math import lcm
from typing import Final

from dds.ledger.params import RATE_DIVISOR, Params
from dds.ledger.records import Segment, SponsorEntry
from dds.primitives.money import MILLION, mul_div_ceil, mul_div_floor, share_ppm
from dds.wire.ledger import StripeRun
from dds.wire.segment import leaf_count_of

SPLIT: Final = lcm(*range(1, 9))  # 840: bytes are counted in 840ths, so that up to eight sponsors share a stripe exactly
UNIT: Final = SPLIT * RATE_DIVISOR  # numerators in one base unit
SEALED_RENT_PPM: Final = 250_000  # the surcharge on the rent of a sealed stripe


@dataclass(frozen=True, slots=True)
class Quote:
    """In base units. The total is due when a segment is registered."""

    rent: int
    fee: int  # not refundable: partly burned, the rest to the treasury
    reserve: int  # for repairs; the unspent part is refunded

    @property
    def total(self) -> int:
        return self.rent + self.fee + self.reserve


def rent(bytes_total: int, price: int, epochs: int) -> int:
    """The rent of `bytes_total` bytes (all fragments) for `epochs` epochs at `price` per MiB-epoch, rounded up."""
    return mul_div_ceil(bytes_total * price, epochs, RATE_DIVISOR)


def quote_rent(params: Params, amount: int) -> Quote:
    """Add the fee and repair reserve to `amount` of rent."""
    fee = mul_div_ceil(amount, params.fee_ppm, MILLION)
    return Quote(amount, fee, mul_div_ceil(amount, params.repair_reserve_ppm, MILLION))


def quote(params: Params, sizes_by_index: Iterable[int], price: int, epochs: int) -> Quote:
    """The exact cost of registering a segment whose index i holds sizes_by_index[i] bytes."""
    return quote_rent(params, rent(sum(sizes_by_index), price, epochs))


def more_time(segment: Segment, entry: SponsorEntry, stripes: int, end: int, today: int) -> tuple[int, int]:
    """The rent that extends a sponsorship of `stripes` to `end`, and its new price per MiB-epoch.

    Prepaid time keeps its price and added time has today's; nodes earn the weighted mean over all the remaining time.
    """
    since = max(entry.start_epoch, segment.charged)
    left = end - since
    paid_end = max(entry.end_epoch, min(end, entry.prepaid_end))
    paid = sponsored_bytes(segment.stripes, entry.stripes) * max(0, paid_end - since)
    size = sponsored_bytes(segment.stripes, stripes)
    seals = _for_seals(segment, entry, today) * (end - max(since, paid_end))
    price = -(-(paid * entry.price + (size * left - paid) * today + seals) // (size * left))
    return max(0, rent(size, price, left) + (1 if entry.part else 0) - entry.prepaid), price


def is_prepaid(entry: SponsorEntry, stripes: int, end: int) -> bool:
    """Whether a sponsorship has already bought `stripes` until `end`, even if it was released since."""
    return not stripes & ~entry.stripes and end <= entry.prepaid_end


def price_of(segment: Segment, entry: SponsorEntry, today: int) -> int:
    """A sponsorship's price per MiB-epoch over all its stripes: the market price `today`, plus the sealing surcharge."""
    more = _for_seals(segment, entry, today)
    return today + -(-more // sponsored_bytes(segment.stripes, entry.stripes)) if more else today


def _for_seals(segment: Segment, entry: SponsorEntry, today: int) -> int:
    """The sealing surcharge, as bytes times price."""
    return mul_div_ceil(sponsored_bytes(segment.stripes, entry.sealed) * today, SEALED_RENT_PPM, MILLION) if entry.sealed else 0


def fee_burned(params: Params, fee: int) -> int:
    """The burned part of a fee; the rest goes to the treasury."""
    return share_ppm(fee, params.reward_fee_ppm)


def subsidy(params: Params, pay: int) -> int:
    """The most that emission adds to this much rent: a part of its burned fee."""
    return pay * params.fee_ppm * params.reward_fee_ppm * params.subsidy_ppm // MILLION**3


def collateral(params: Params, fragment_bytes: int, price: int) -> int:
    """The collateral for one assignment of `fragment_bytes` bytes."""
    return mul_div_floor(fragment_bytes * price, params.collateral_epochs, RATE_DIVISOR)


# -- sizes derived from a segment's stripes ---------------------------------------------------------------------------------


def shapes(stripes: Sequence[StripeRun]) -> Iterator[tuple[int, StripeRun]]:
    """(stripe number, its shape), stripe by stripe."""
    number = 0
    for run in stripes:
        for _ in range(run.count):
            yield number, run
            number += 1


def stripe_count(stripes: Sequence[StripeRun]) -> int:
    return sum(run.count for run in stripes)


def width(stripes: Sequence[StripeRun]) -> int:
    """n: how many indices there are."""
    return max(run.k + run.m for run in stripes)


def stripes_bytes(stripes: Sequence[StripeRun], index: int, released: int = 0) -> int:
    """Bytes that the holder of `index` keeps: its fragment of every stripe that has one, `released` ones (bit s) left out."""
    total = 0
    for run in stripes:  # by run, not by stripe: every change of a segment calls this several times per index
        if index < run.k + run.m:
            total += run.slot_bytes * (~released & (1 << run.count) - 1).bit_count()
        released >>= run.count
    return total


def sponsored_bytes(stripes: Sequence[StripeRun], sponsored: int) -> int:
    """Bytes of all fragments of the `sponsored` stripes (bit s: stripe s)."""
    return sum(run.slot_bytes * (run.k + run.m) for number, run in shapes(stripes) if sponsored >> number & 1)


def leaf_count(stripes: Sequence[StripeRun], index: int, released: int = 0) -> int:
    """The auditable leaves of the holder of `index`; they are numbered stripe by stripe."""
    return sum(leaf_count_of(run.slot_bytes) for _, run in _held(stripes, index, released))


def leaf_place(stripes: Sequence[StripeRun], index: int, leaf: int, released: int = 0) -> tuple[int, int] | None:
    """(stripe, leaf of its fragment) for leaf number `leaf` of the holder of `index`; None if out of range."""
    for number, run in _held(stripes, index, released):
        count = leaf_count_of(run.slot_bytes)
        if leaf < count:
            return number, leaf
        leaf -= count
    return None


def _held(stripes: Sequence[StripeRun], index: int, released: int) -> Iterator[tuple[int, StripeRun]]:
    return ((number, run) for number, run in shapes(stripes) if index < run.k + run.m and not released >> number & 1)
