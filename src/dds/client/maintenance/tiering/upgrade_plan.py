"""Plans upgrades of content that was put with no class named: which segments can move now, and why others cannot. No I/O.

Source: docs/manual/network.md, "Growth".
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Final

from dds.client.maintenance.tiering.move import ENDOWED, Target
from dds.client.objects.home_terms import HomeTerms
from dds.client.payment.put_terms import PRICE_SLACK_PPM
from dds.client.payment.registry import supply_of
from dds.client.replicated.heads.anchors import is_anchor
from dds.erasure.geometry import SIZED_CLASSES, SMALL_CLASS, WIDE_LADDER, Geometry, stored_bytes, stripe_shapes
from dds.ledger import rent
from dds.ledger.price_limit import purchase_limit
from dds.ledger.records import Course, Segment, room_of
from dds.ledger.tiering import data_bytes, sponsorship_obstacle
from dds.placement.policy import FALLBACK_CLASS
from dds.placement.roles import SSN
from dds.placement.sizing import (
    LIGHT_BYTES_MAX,
    WIDE_BYTES_MIN,
    DefaultClass,
    class_of,
    log_geometry,
    upgrade_class,
    widest_geometry,
)
from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.primitives.money import share_ppm
from dds.primitives.text import and_more
from dds.protocol.quote import reserved_shapes, segments_quote
from dds.protocol.space import Disk, Layout, Widening
from dds.protocol.terms import LedgerSnapshot
from dds.storage.client_state.catalog import ContentNote

NODES_ENOUGH: Final = 4 * WIDE_LADDER[-1].n  # disks that are read at most: enough for any upgrade, even if most are full
PUT_AGAIN: Final = "put it again with --dedup off to store it in the current default class"
TOO_LARGE: Final = f"its segments are too large for the default geometry: {PUT_AGAIN}"
NO_ROOM: Final = "it is upgraded when more nodes have room: 'dds top' shows whose disk is the limit"


@dataclass(frozen=True, slots=True)
class Step:
    """The upgrade of one segment. Amounts are base units for the rest of its term."""

    segment: SegmentID
    contents: tuple[ContentNote, ...]
    target: Target
    stored_bytes: int  # after the upgrade
    cost: int  # rent and fee at today's price
    refund: int  # the unused rent of the old encoding
    is_within_limit: bool  # costs no more than the old encoding would at the price limit that the creator accepted
    total: int = 0  # the most that it may cost: its spending limit
    is_refit: bool = False  # it keeps its parity: a log that gains or loses a holder


@dataclass(frozen=True, slots=True)
class UpgradePlan:
    steps: list[Step] = field(default_factory=list)
    waiting: dict[ContentNote, str] = field(default_factory=dict)  # with the reason

    @property
    def contents(self) -> list[ContentNote]:
        return list(dict.fromkeys(note for step in self.steps for note in step.contents))

    @property
    def total(self) -> int:
        return sum(step.total for step in self.steps)

    def notes(self, count: Callable[[CID], int] = lambda content: 1) -> list[str]:
        """Return the notes for a listing. `count`: how many objects each stands for."""
        groups: dict[str, list[ContentNote]] = {}
        approval = "" if all(step.is_within_limit for step in self.steps) else " (the cost needs your approval)"
        for is_refit, gain in ((False, "survive more losses"), (True, "fit the number of nodes")):
            if notes := UpgradePlan([step for step in self.steps if step.is_refit == is_refit]).contents:
                groups[f"can be upgraded to {gain}{approval}: dds tier upgrade"] = notes
        for note, reason in self.waiting.items():
            groups.setdefault(reason, []).append(note)
        return [
            f"{and_more(notes[0].name, sum(count(each.cid) for each in notes))}: {reason}" for reason, notes in groups.items()
        ]


@dataclass(frozen=True, slots=True)
class Narrow:
    """A segment that the largest network would store wider."""

    segment: SegmentID
    entry: Segment
    contents: tuple[ContentNote, ...]

    @property
    def is_anchor(self) -> bool:
        return any(map(is_anchor, self.contents))

    @property
    def sized_by(self) -> int:
        """The size that determines its geometry. Every holder of an anchor keeps a whole copy, so an anchor counts as small."""
        size = data_bytes(self.entry.stripes)
        return min(size, WIDE_BYTES_MIN - 1) if self.is_anchor else size


def narrow_segments(found: HomeTerms) -> list[Narrow]:
    """Return the narrow segments of `found.notes`, which must all have been put with no class named."""
    users: dict[SegmentID, list[ContentNote]] = {}
    for note in found.notes:
        for segment in () if found.terms[note.cid].is_over else found.needs.get(note.cid, ()):
            users.setdefault(segment, []).append(note)
    entries = {} if found.books is None else found.books.segments
    known = [Narrow(segment, entry, tuple(notes)) for segment, notes in users.items() if (entry := entries.get(segment))]
    return [each for each in known if each.entry.role == SSN and each.entry.loss_tolerance < widest_geometry(each.sized_by).m]


def without_consent(found: HomeTerms) -> list[Narrow]:
    """Return the narrow segments that their holders could widen if they had a consent."""
    own = {} if found.books is None else found.books.contracts
    return [
        each
        for each in narrow_segments(found)
        if each.entry.tiering is None
        and each.entry.room is None
        and not each.is_anchor
        and any(
            sponsor.contract in own and not sponsorship_obstacle(each.entry, sponsor.contract)
            for sponsor in each.entry.sponsors
        )
    ]


def plan_upgrades(found: HomeTerms, nodes: int, *, widening: Widening | None = None) -> UpgradePlan:
    """`nodes`: the registered storage nodes, whose disks `widening` has."""
    plan, books = UpgradePlan(), found.books
    widening = widening or Widening([Disk(number, LIGHT_BYTES_MAX) for number in range(nodes)])
    for note in found.notes:
        if note.class_name == SMALL_CLASS and note.cid not in found.needs and not found.terms[note.cid].is_over:
            plan.waiting[note] = "cannot be upgraded until its manifest can be read"
    for narrow in narrow_segments(found):
        entry, size = narrow.entry, data_bytes(narrow.entry.stripes)
        losses = entry.loss_tolerance
        default = widening.layout(size, narrow.sized_by)
        if books is None or default is None:
            continue
        if losses >= default.usual.m:
            if (refitted := _refitted(entry, default)) and isinstance(step := _step(books, narrow, refitted), Step):
                plan.steps.append(replace(step, is_refit=True))
            continue
        ladder = widening.geometries(size, narrow.sized_by)
        best = upgrade_class(losses, narrow.sized_by, ladder)
        reason = NO_ROOM if not ladder or ladder[0].m <= losses else TOO_LARGE
        step = reason if best is None else _step(books, narrow, best)
        if isinstance(step, Step):
            plan.steps.append(step)
            widening.take(size)
        else:
            plan.waiting.update(dict.fromkeys(narrow.contents, f"stored to survive the loss of {losses} nodes; {step}"))
    return plan


def _refitted(entry: Segment, default: Layout) -> DefaultClass | None:
    """Another `log_geometry` for a log. It gives its further holder up only when the ledger has: repair finds no node then."""
    room, present = room_of(entry), Geometry(entry.stripes[0].k, entry.loss_tolerance)
    wanted = log_geometry(default.usual, sum(not each.is_away for each in default.disks))
    if room is None or not room.log_bytes or default.usual.k > 1 or wanted == present or wanted.m != present.m:
        return None
    return class_of(wanted) if supply_of(default.disks).available >= wanted.n else None


def _step(books: LedgerSnapshot, narrow: Narrow, chosen: DefaultClass) -> Step | str:
    entry = narrow.entry
    if reason := obstacle(books, entry):
        return reason
    (sponsor,) = entry.sponsors
    epochs, before = sponsor.end_epoch - books.epoch, rent.sponsored_bytes(entry.stripes, sponsor.stripes)
    shapes, price = stripe_shapes(chosen.geometry, data_bytes(entry.stripes)), books.chain.lane(entry.role).price
    after = stored_bytes(shapes)
    if sponsor.contract in books.endowments and after > before:
        return "its endowment was not sized for a wider encoding"
    quote = rent.quote(books.params, [after], price, epochs)
    most = segments_quote(books.params, [reserved_shapes(shapes)], 0, price + share_ppm(price, PRICE_SLACK_PPM), epochs + 1)
    cost, limit = quote.rent + quote.fee, rent.rent(before, purchase_limit(books.contracts[sponsor.contract], price), epochs)
    refund = rent.rent(before, sponsor.price, epochs)
    return Step(narrow.segment, narrow.contents, Target(*chosen), after, cost, refund, cost <= limit, most.total)


def obstacle(books: LedgerSnapshot, entry: Segment) -> str:
    """Explain why the ledger would refuse to re-encode a segment, or why that would change its payers; empty if neither."""
    if any(each.contract in books.endowed for each in entry.sponsors):
        return ENDOWED
    contract = books.contracts.get(entry.sponsors[0].contract) if len(entry.sponsors) == 1 else None
    if contract is None or contract.class_name.partition("-")[0] not in (*SIZED_CLASSES, FALLBACK_CLASS):
        return f"its data is also paid for in another class or by someone else: {PUT_AGAIN}"
    (sponsor,) = entry.sponsors
    if entry.released or sponsor.stripes.bit_count() < rent.stripe_count(entry.stripes):
        return f"it shares a segment with removed content: {PUT_AGAIN}"
    if entry.tiering is not None and entry.tiering.boost_until:
        return "an upgrade waits until its boost has ended"
    if contract.cancelled_epoch >= 0 or sponsor.course != Course.PAID or sponsor.end_epoch <= books.epoch:
        return "renew it before an upgrade: dds renew"
    if books.chain.lane(entry.role).price > contract.price_max:
        return "an upgrade waits until the price is within your limit for renewals"
    return "it is too new; try again in an hour" if entry.registered_epoch >= books.chain.epoch else ""
