"""Decides which segments a repack may replace, and how the new one is stored and paid so that nothing gets weaker. No I/O.

Source: docs/spec/compaction.md, "What the new segment keeps".
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from dds.erasure.geometry import (
    ARCHIVE_CLASS,
    ARCHIVE_GEOMETRIES,
    ARCHIVE_SMALL,
    CLASSES,
    SIZED_CLASSES,
    STANDARD,
    Geometry,
)
from dds.ledger.records import Course, Segment, SponsorEntry
from dds.placement.policy import FALLBACK_CLASS
from dds.placement.roles import storage_role
from dds.primitives.ids import SegmentID
from dds.protocol.terms import LedgerSnapshot, Needs, own_end
from dds.protocol.tiering import Tier
from dds.wire.ledger import EPOCH_MAX, StripeRun


@dataclass(frozen=True, slots=True)
class Form:
    """What the sources of one repack have in common, and the new segment inherits."""

    class_name: str
    geometry: Geometry
    role: str
    contracts: tuple[bytes, ...]  # renewals and endowments belong to contracts, so the same ones pay
    widens: bool  # its holders may widen it
    moves: tuple[str, Geometry, int] | None  # automatic tiering: the other encoding, and the idle epochs before archiving


def form_of(books: LedgerSnapshot, entry: Segment, class_name: str) -> Form:
    """The present form of a segment that has no `obstacle`. Its holders may have moved it away from its contract's class."""
    contracts, consent = tuple(each.contract for each in paying(entry)), entry.tiering
    usual = [Geometry(books.contracts[each].k, books.contracts[each].m) for each in contracts]
    moves = None
    if consent is not None and consent.after_epochs:
        other = consent.other
        moves = other.class_name, stored_geometry(other.class_name, other.stripes[0], usual), consent.after_epochs
    widens = consent is not None and consent.widens
    return Form(class_name, stored_geometry(class_name, entry.stripes[0], usual), entry.role, contracts, widens, moves)


def stored_geometry(class_name: str, first: StripeRun, usual: Sequence[Geometry]) -> Geometry:
    """Very little data is stored as copies, which do not show the k of their class."""
    classes = {name: [each] for name, each in CLASSES.items()} | {ARCHIVE_CLASS: [ARCHIVE_SMALL, *ARCHIVE_GEOMETRIES]}
    known = SIZED_CLASSES.get(class_name) or classes.get(class_name) or usual
    return next((each for each in known if each.m == first.m and first.k == 1), Geometry(first.k, first.m))


def weakest_tier(stripes: Sequence[StripeRun], likely: Sequence[Tier]) -> Tier | None:
    """The class of the weakest of these stripes: the first `likely` one that fits, or else a default. Copies show no k."""
    run = min(stripes, key=lambda each: (each.m, each.k))
    sized = (Tier(name, *each) for name, geometries in SIZED_CLASSES.items() for each in geometries)
    known = *likely, Tier(FALLBACK_CLASS, *STANDARD), *sized
    return next((each for each in known if each.m == run.m and run.k in (1, each.k)), None)


def needed_end(books: LedgerSnapshot, needs: Needs, promised_ms: int) -> int:
    """The epoch from which rent is of no use to an object, because another part of it has ended; EPOCH_MAX if in doubt."""
    end = own_end(books, needs)
    if end is None or (books.budget is not None and books.budget.limit):
        return EPOCH_MAX
    for sponsor in (each for at in needs for each in paying(books.segments[at])):
        contract = books.contracts.get(sponsor.contract)
        # Renewals may keep the object longer, and a shorter copy would use up money that renews other objects.
        if contract is None or contract.escrow > contract.reserved or sponsor.contract in books.endowments:
            return EPOCH_MAX
    return max(end, books.params.epoch_of(promised_ms))


def payers_of(
    books: LedgerSnapshot, form: Form, sources: Sequence[SegmentID], epochs_max: int = EPOCH_MAX
) -> tuple[tuple[str, int], ...]:
    """The names of the contracts that pay for the new segment, with their terms in epochs. The first one stores it."""
    sponsors = [each for source in sources for each in paying(books.segments[source])]
    ends = {name: max(each.end_epoch for each in sponsors if each.contract == name) for name in form.contracts}
    epochs = {books.contracts[name].class_name: max(1, min(epochs_max, end - books.epoch)) for name, end in ends.items()}
    first = next((each for each in epochs if storage_role(each) == form.role), next(iter(epochs)))
    return tuple(({first: max(epochs.values())} | epochs).items())


def paying(entry: Segment | None) -> list[SponsorEntry]:
    """The sponsorships that were not released, oldest first."""
    return [each for each in (entry.sponsors if entry else ()) if each.course != Course.LEAVING]


def obstacle(books: LedgerSnapshot, entry: Segment | None, used: Collection[bytes]) -> str:
    """Explain why a repack cannot replace the segment; empty if it can. `used`: the contracts of the objects in it."""
    sponsors = paying(entry)
    if any(each.contract not in books.contracts for each in sponsors):
        return "an endowment or another payer keeps it"
    running = [each for each in sponsors if each.course == Course.PAID and books.contracts[each.contract].cancelled_epoch < 0]
    if entry is None or not running or running != sponsors or min(each.end_epoch for each in running) <= books.epoch:
        return "its term has ended; renew or remove the objects in it"
    if any(each.contract not in used for each in sponsors[1:]):  # a put in another class joins without a claim
        return "it is also paid in a class that none of its objects has, perhaps for another home of this key"
    if any(each.sealed for each in sponsors):
        return "it is sealed; put its objects again with --sealed --dedup off"
    if entry.tiering is not None and entry.tiering.boost_until:
        return "it is boosted; purge again when that has ended"
    return ""


def may_replace(books: LedgerSnapshot, new: SegmentID, old: SegmentID, end_max: int = EPOCH_MAX) -> bool:
    """Whether `new` survives as many losses, and is paid as long by each of the publisher's contracts and each endowment.
    `end_max`: the `needed_end` of the objects that switch to it.
    """
    before, after = books.segments.get(old), books.segments.get(new)
    kept = {each.contract: each for each in paying(after)}
    if after is None or not kept or (before is not None and after.loss_tolerance < before.loss_tolerance):
        return False
    return all(
        (same := kept.get(each.contract)) is not None
        and same.end_epoch >= min(end_max, each.end_epoch)
        and (same.sealed or not each.sealed)
        for each in paying(before)
        if each.contract in books.contracts or each.contract in books.endowed
    )
