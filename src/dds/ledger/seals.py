"""Which stripes of a segment are sealed at a sponsor's request, since when, and at what cost.

Pure arithmetic that rules, nodes and clients share. The seals due in an epoch do not change during it: a seal counts from a
later epoch on, and until the end of the one in which its last sponsor left. Source: docs/spec/ledger.md, "Sealed stripes".
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from functools import reduce
from operator import or_
from typing import Final

from msgspec.structs import replace

from dds.ledger import rent
from dds.ledger.records import Former, Seal, Segment, SponsorEntry
from dds.placement.roles import ASN
from dds.primitives.money import MILLION, mul_div_ceil
from dds.wire.ledger import EPOCH_MAX

SEALING_EPOCHS: Final = 1_440  # of a stripe's rent, paid once to its holders for sealing it


@dataclass(frozen=True, slots=True)
class SealCost:
    price: int  # of the sponsorship from now on, per MiB-epoch
    rent: int  # base units: the surcharge for the prepaid time
    work: tuple[int, ...]  # base units by index, for stripes that were not sealed before

    @property
    def total(self) -> int:
        return self.rent + sum(self.work)


def seal_cost(segment: Segment, entry: SponsorEntry, stripes: int, today: int) -> SealCost:
    """The cost for `entry` to have `stripes` (bits) sealed too, at the market price `today`."""
    price = entry.price + rent.price_of(segment, replace(entry, sealed=stripes & ~entry.sealed), today) - today
    left = entry.end_epoch - max(entry.start_epoch, segment.charged)
    due = rent.rent(rent.sponsored_bytes(segment.stripes, entry.stripes), price, left) + (1 if entry.part else 0)
    sizes = (rent.stripes_bytes(segment.stripes, at, ~stripes | _asked(segment)) for at in range(len(segment.assignments)))
    return SealCost(price, max(0, due - entry.prepaid), tuple(rent.rent(size, today, SEALING_EPOCHS) for size in sizes))


def first_term_price(price: int, epochs: int) -> int:
    """The effective price per MiB-epoch of new sealed content over its first `epochs`, at the market price `price`."""
    return price + mul_div_ceil(price, rent.SEALED_RENT_PPM, MILLION) + mul_div_ceil(price, SEALING_EPOCHS, epochs)


def following_sponsors(segment: Segment, epoch: int) -> Segment:
    """Update a segment's seals to its sponsors' requests in `epoch`, keeping those that are due until it ends."""
    asked, seals = _asked(segment), []
    standing = [seal for seal in segment.seals if seal.last_epoch == EPOCH_MAX]
    for seal in standing:
        seals.append(replace(seal, stripes=seal.stripes & asked))
        if seal.since_epoch < epoch:
            seals.append(Seal(seal.stripes & ~asked, seal.since_epoch, epoch))
    seals += [seal for seal in segment.seals if seal.last_epoch == epoch]
    seals.append(Seal(asked & ~_union(seal.stripes for seal in standing), epoch))
    return replace(segment, seals=tuple(seal for seal in seals if seal.stripes))


def seals_of(encoding: Segment | Former) -> tuple[Seal, ...]:
    """In the archive lane, every stripe is sealed without a request."""
    if encoding.role == ASN:
        return (Seal((1 << rent.stripe_count(encoding.stripes)) - 1, encoding.registered_epoch),)
    return encoding.seals


def sealed_stripes(segment: Segment) -> int:
    """The stripes (bits) that holders must keep sealed."""
    return _union(seal.stripes for seal in seals_of(segment) if seal.last_epoch == EPOCH_MAX)


def due_stripes(encoding: Segment | Former, epoch: int, seal_epochs: int) -> int:
    """The stripes (bits) whose sealed copies can be challenged in `epoch`."""
    wait = max(1, seal_epochs)
    return _union(seal.stripes for seal in seals_of(encoding) if seal.since_epoch + wait <= epoch <= seal.last_epoch)


def _asked(segment: Segment) -> int:
    return _union(entry.sealed for entry in segment.sponsors)


def _union(stripes: Iterable[int]) -> int:
    return reduce(or_, stripes, 0)
