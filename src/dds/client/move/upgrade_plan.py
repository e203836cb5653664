"""Which segments of class small can be upgraded now, to what, and why others cannot. No I/O.

Source: docs/manual/network.md, "Growth".
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from dds.client.move.tiering import Target
from dds.client.pay.home_terms import HomeTerms
from dds.erasure.geometry import SMALL_CLASS, STANDARD, stored_bytes, stripe_shapes
from dds.ledger import rent
from dds.ledger.records import Course, Segment
from dds.placement.policy import FALLBACK_CLASS
from dds.placement.sizing import nodes_to_move, upgrade_geometry
from dds.primitives.ids import SegmentID
from dds.protocol.terms import Books
from dds.storage.client_state.catalog import ContentNote

NODES_ENOUGH: Final = nodes_to_move(STANDARD.n, STANDARD.n)  # for any upgrade
PUT_AGAIN: Final = "put it again to store it in the current default class"


@dataclass(frozen=True, slots=True)
class Step:
    """The upgrade of one segment. Amounts are base units for the rest of its term."""

    segment: SegmentID
    contents: tuple[ContentNote, ...]
    target: Target
    stored_bytes: int  # afterwards
    cost: int  # rent and fee at today's price
    refund: int  # the unused rent of the old encoding
    is_within_limit: bool  # it costs no more than the old encoding would at the price limit that the creator accepted


@dataclass(frozen=True, slots=True)
class UpgradePlan:
    steps: list[Step] = field(default_factory=list)
    waiting: dict[ContentNote, str] = field(default_factory=dict)  # with the reason

    @property
    def contents(self) -> list[ContentNote]:
        return list(dict.fromkeys(note for step in self.steps for note in step.contents))

    def notes(self) -> list[str]:
        """What a listing says about it."""
        groups: dict[str, list[ContentNote]] = {}
        if self.steps:
            approval = "" if all(step.is_within_limit for step in self.steps) else " (the cost needs your approval)"
            groups[f"can be upgraded now that the network has grown{approval}: dds tier upgrade"] = self.contents
        for note, reason in self.waiting.items():
            groups.setdefault(reason, []).append(note)
        return [
            f"{first.name}{f' and {len(more):,} more' if more else ''}: {reason}" for reason, (first, *more) in groups.items()
        ]


def plan_upgrades(found: HomeTerms, nodes: int) -> UpgradePlan:
    """`nodes`: the registered storage nodes."""
    plan, books = UpgradePlan(), found.books
    users: dict[SegmentID, list[ContentNote]] = {}
    for note in found.notes:
        if note.class_name == SMALL_CLASS and not found.terms[note.cid].is_over:
            if note.cid not in found.needs:
                plan.waiting[note] = "cannot be upgraded until its manifest can be read"
            for segment in found.needs.get(note.cid, ()):
                users.setdefault(segment, []).append(note)
    for segment, notes in users.items():
        if books is not None and (entry := books.segments.get(segment)) and entry.loss_tolerance < STANDARD.m:
            step = _step(books, segment, entry, tuple(notes), nodes)
            if isinstance(step, Step):
                plan.steps.append(step)
            else:
                plan.waiting.update(dict.fromkeys(notes, f"stored to survive the loss of {entry.loss_tolerance} nodes; {step}"))
    return plan


def _step(books: Books, segment: SegmentID, entry: Segment, notes: tuple[ContentNote, ...], nodes: int) -> Step | str:
    data_bytes = sum(run.count * run.k * run.slot_bytes for run in entry.stripes)
    shape = len(entry.assignments), entry.loss_tolerance, data_bytes
    geometry = upgrade_geometry(nodes, *shape)
    if geometry is None:
        needed = next((count for count in range(nodes, NODES_ENOUGH) if upgrade_geometry(count, *shape)), NODES_ENOUGH)
        return (
            f"an upgrade needs {needed} storage nodes, but the network has {nodes} "
            "(it moves the data to other nodes, so the number differs by object)"
        )
    if reason := obstacle(books, entry):
        return reason
    (sponsor,) = entry.sponsors
    epochs, before = sponsor.end_epoch - books.epoch, rent.sponsored_bytes(entry.stripes, sponsor.stripes)
    after = stored_bytes(stripe_shapes(geometry, data_bytes))
    quote = rent.quote(books.params, [after], books.chain.lane(entry.role).price, epochs)
    cost, limit = quote.rent + quote.fee, rent.rent(before, books.contracts[sponsor.contract].price_max, epochs)
    target = Target(FALLBACK_CLASS if geometry == STANDARD else SMALL_CLASS, geometry)
    return Step(segment, notes, target, after, cost, rent.rent(before, sponsor.price, epochs), cost <= limit)


def obstacle(books: Books, entry: Segment) -> str:
    """Why the ledger would refuse to re-encode a segment, or why that would change who pays for it; empty if nothing."""
    contract = books.contracts.get(entry.sponsors[0].contract) if len(entry.sponsors) == 1 else None
    if contract is None or not contract.class_name.startswith(f"{SMALL_CLASS}-"):
        return f"another contract also relies on its data: {PUT_AGAIN}"
    (sponsor,) = entry.sponsors
    if entry.released or sponsor.stripes.bit_count() < rent.stripe_count(entry.stripes):
        return f"it shares a segment with removed content: {PUT_AGAIN}"
    if sponsor.contract in books.endowments:
        return "its contract has an endowment, which an upgrade would not carry over"
    if contract.cancelled_epoch >= 0 or sponsor.course != Course.PAID or sponsor.end_epoch <= books.epoch:
        return "renew it before an upgrade: dds renew"
    if books.chain.lane(entry.role).price > contract.price_max:
        return "an upgrade waits until the price is within its contract's limit"
    return "it can be upgraded in the next epoch" if entry.registered_epoch >= books.chain.epoch else ""
