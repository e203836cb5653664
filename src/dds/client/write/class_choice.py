"""Chooses a put's storage class. This comes first, because the contract, the nodes and resumption depend on it.

This is the only place where "auto" becomes a class. It also explains the choice without storing anything (`dds put --explain`).
The rules are in placement/policy.py and storage/homes/policy_file.py.
Source: docs/manual/classes.md, "Choosing by policy".
"""

from __future__ import annotations

import logging
import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

from dds.client.payment.offers import Confirm, Offer, accept, joined_warnings
from dds.client.payment.put_payment import NO_NODES
from dds.client.results import PutOptions, PutResult
from dds.client.write.private import encrypted_dag_max, name_of
from dds.client.write.renaming import STAYS
from dds.client.write.source_limits import check_limits
from dds.content.chunking import FIXED
from dds.content.private import BLOCKS_MAX
from dds.erasure.geometry import (
    CUSTOM_CLASS,
    SIZED_CLASSES,
    SMALL_CLASS,
    STANDARD,
    WIDE_CLASS,
    Geometry,
    class_geometry,
    loss_probability,
)
from dds.placement.policy import AUTO, FALLBACK_CLASS, Decision, Facts, PassedOver, Policy, decide, where_archive_fits
from dds.placement.roles import SSN, fitting_class, more_nodes, role_word, storage_role
from dds.placement.sizing import NODES_MIN, STANDARD_NODES_MIN, class_of, class_within, nodes_in_outage
from dds.primitives.errors import InputError, LedgerRefused
from dds.primitives.units import GIB
from dds.protocol.nines import stated_nines
from dds.protocol.quote import packed_bytes_max, segments_of, sizes_by_index
from dds.protocol.space import Disk, Layout, layout, spare_nodes
from dds.runtime.logs import TOLD
from dds.runtime.tasks import in_stoppable_thread
from dds.storage.homes.policy_file import is_built_in
from dds.storage.trees.source import MeasuredTree, measure_dag
from dds.storage.trees.source_facts import STREAM, check_patterns, may_have_patterns, measure_source, notes_on
from dds.storage.trees.source_types import SourceOptions

NODE_LOSSES: Final = (0.01, 0.05, 0.10)  # node failure rates for which `--explain` shows the chance of data loss
SMALL_NOTE: Final = f"class {SMALL_CLASS}, because the network has"  # summaries know these two notes by their beginnings
NARROWED_NOTE: Final = "some nodes cannot take data now, so new data is spread over fewer than usual"
ASSUMPTION: Final = "nodes fail independently with this probability, and nothing is repaired"


@dataclass(frozen=True, slots=True)
class Choice:
    """The chosen class, in `options`. `decision` is None if the creator named the class."""

    options: PutOptions
    facts: Facts
    decision: Decision | None
    where: str  # the policy file or other source of the rules
    said: tuple[str, ...] = ()  # notes about parts of the source that will be left out
    sized: str = ""  # the durability, if the network's size determined the geometry
    is_narrowed: bool = False  # below the network's default
    weaker: str = ""  # the part of `sized` that is due to a lack of space
    has_narrower: bool = False  # a smaller network's default that may still give way to another
    lacks_nodes: bool = False  # a survey found too few even for this geometry
    tree: MeasuredTree | None = None  # a path's sizes under the fixed chunker
    layout: Layout | None = None  # of the disks, if they determined the geometry

    @property
    def measured(self) -> MeasuredTree | None:
        """The sizes of the plaintext, if they are known without another walk."""
        return self.tree if self.options.chunker == FIXED else None

    @property
    def geometry(self) -> Geometry:
        return class_geometry(self.options.class_name, self.options.k, self.options.m)

    @property
    def notes(self) -> list[str]:
        """The notes for a put's result."""
        return [*filter(None, (self.note, self.sized)), *self.said]

    def noted_in(self, result: PutResult) -> PutResult:
        """Add `self.notes` to a put's. Those about the class do not apply if an earlier copy stays in its own."""
        if any(each.startswith(STAYS) for each in result.notes):
            return replace(result, notes=[*self.said, *result.notes])
        result = replace(result, notes=[*self.notes, *result.notes])
        return result.degraded_by(self.sized, self.options) if self.weaker else result

    @property
    def note(self) -> str | None:
        """Explains the class, unless it is simply standard."""
        chosen = self.decision
        if chosen is None or (chosen.class_name == FALLBACK_CLASS and not chosen.refused_class):
            return None
        return f"class {chosen.class_name} by rule {chosen.rule} ({chosen.label or 'no label'}) of {self.where}: {chosen.why}"

    def warning(self, confirm: Confirm) -> Confirm:
        """Wrap `confirm` so that its quote warns of a narrowed geometry."""
        if not self.is_narrowed or confirm is accept:
            return confirm
        return lambda offer: confirm(self.warned(offer))

    def warned(self, offer: Offer) -> Offer:
        if not self.is_narrowed:
            return offer
        narrowed = joined_warnings(self.sized, offer.narrowed)
        return replace(offer, narrowed=narrowed, degrades=offer.degrades or bool(self.weaker))

    @property
    def is_default(self) -> bool:
        """Whether the creator named no class, neither for this put nor in a rule of their own."""
        chosen = self.decision
        return chosen is not None and chosen.class_name == FALLBACK_CLASS and (not chosen.rule or is_built_in(chosen.label))


@dataclass(frozen=True, slots=True)
class LossChance:
    node_loss: float  # the failure probability of each node
    segment: float  # the probability of losing one segment
    content: float  # the probability of losing any part of the object


@dataclass(frozen=True, slots=True)
class Explanation:
    """A preview of a put. Sizes are in bytes, before deduplication and compression, which can only reduce them."""

    facts: Facts
    class_name: str
    k: int
    m: int
    rules: str  # the policy file; empty if the creator chose the class
    rule: int
    label: str
    why: str
    passed_over: tuple[PassedOver, ...]
    term: str
    archive_after_days: int | None
    content_bytes: int
    block_bytes: int
    packed_bytes: int  # the blocks and their index rows: the size that is quoted
    stored_bytes: int  # on all nodes together
    segments: int
    nodes_per_segment: int
    losses_survived: int  # node failures per segment
    loss_chances: tuple[LossChance, ...]
    assumption: str
    offer: Offer | None = None  # on a paid network
    no_offer: str = ""  # why a paid network gave no quote
    notes: tuple[str, ...] = ()  # parts of the source that would not be stored
    warning: str = ""  # that the put's quote would have about its geometry or the room for repair
    private: bool = False
    links_losses_survived: int | None = None  # with the catalog that leads to it, as in `status`


async def check_exclusions(source: Path | BinaryIO, options: PutOptions) -> None:
    """Warn of patterns that miss. Raises InputError if that would publish what one was aimed at."""
    if isinstance(source, Path) and may_have_patterns(source, SourceOptions.of(options)):
        check = partial(check_patterns, is_public=not options.is_private, is_confirmed=options.private is False)
        for line in await in_stoppable_thread(check, source, SourceOptions.of(options)):
            logging.getLogger(TOLD).warning("%s", line)


async def choose_class(source: Path | BinaryIO | Facts, options: PutOptions, policy: Policy, *, has_archive: bool) -> Choice:
    """Replace "auto" in `options` with a class. The same source and rules always give the same class.

    `source` may be the Facts of something that is not a local file. `has_archive`: the network has enough archive nodes for one
    segment.

    Raises:
        InputError: the source cannot be read. LimitError: it is too large for an object.
    """
    facts, said = source if isinstance(source, Facts) else STREAM, list[str]()
    tree = None
    if isinstance(source, Path):
        facts, tree = await in_stoppable_thread(measure_source, source, SourceOptions.of(options))
        check_limits(source, tree, options)
        said = notes_on(tree)
    if options.class_name != AUTO:
        return Choice(options, facts, None, "", tuple(said), tree=tree)
    decision = where_archive_fits(decide(facts, policy.rules), has_archive=has_archive)
    chosen = replace(
        options,
        class_name=decision.class_name,
        usual=None,
        sized_for=None,
        k=decision.k,
        m=decision.m,
        term=options.term or decision.term,
        archive_after_days=decision.archive_after_days,
    )
    choice = Choice(chosen, facts, decision, policy.where, tuple(said), tree=tree)
    return replace(choice, options=replace(chosen, by_default=choice.is_default))


async def fit_network(
    source: Path | BinaryIO | Facts, choice: Choice, nodes: int, *, is_one_block: bool = False, found: Layout | None = None
) -> Choice:
    """Fit the choice to a network with `nodes` registered nodes of the class's role. Only the default class is ever changed.
    `is_one_block`: the source is a single block, so its width follows from its size. `found`: the layout of their disks.

    Raises:
        LedgerRefused: the class, or every default, needs more nodes. This is the same refusal as a reservation's.
    """
    options = choice.options
    geometry, role = class_geometry(options.class_name, options.k, options.m), storage_role(options.class_name)
    found = found or (layout([Disk(number, GIB) for number in range(nodes)]) if choice.is_default else None)
    if found is not None and found.fitting.n >= geometry.n:
        return _laid_out(choice, found)
    if not choice.is_default and nodes > geometry.m:  # as m + 1 copies
        return choice
    width = _width(source, choice, geometry)
    if width is None and is_one_block:
        (shapes,) = segments_of(geometry, packed_bytes_max(geometry, choice.facts.size_bytes or 0, 1))
        width = len(sizes_by_index(shapes))
    if found is not None:
        with_room = sum(each.free_bytes > 0 for each in found.disks)
        is_copied = found.fitting.m <= geometry.m and nodes_in_outage(with_room) >= (width or geometry.n)
        return choice if is_copied and width and width < geometry.n else _laid_out(choice, found)
    what, needed = ("storing", NODES_MIN) if choice.is_default else (f"class {options.class_name}", width or geometry.n)
    advice = fitting_class(nodes) if role == SSN and nodes < NODES_MIN else "omit the class to use the best one that fits"
    raise LedgerRefused(
        NO_NODES,
        f"{what} needs {needed} {role_word(role)} nodes, but the network has {nodes}",
        hint="; or ".join(filter(None, (advice, more_nodes(role, needed)))),
        needed=needed,
        known=nodes,
        role=role,
    )


def _laid_out(choice: Choice, found: Layout) -> Choice:
    """Give a default its geometry. Below class wide, `narrow` then fits it to the nodes that answer."""
    nodes = len(found.disks)
    name, geometry = class_of(found.geometry if class_of(found.fitting).name == WIDE_CLASS else found.fitting)
    k, m = (None, None) if geometry == STANDARD else geometry
    choice = replace(choice, options=replace(choice.options, class_name=name, k=k, m=m), layout=found)
    if found.fitting != found.usual and found.fits:
        nines, usual_nines = (found.nines_at(each) for each in (found.fitting, found.usual))
        sized = (
            f"the network has too little space for this put at its usual {found.usual} fragments, so it is stored at "
            f"{found.fitting}: it survives the loss of any {found.fitting.m} nodes, with {nines} nines a year instead of "
            f"{usual_nines}. 'dds top' shows whose disk is the limit. When there is room, the home's daemon or "
            "'dds tier upgrade' spreads it further"
        )
        choice = replace(choice, sized=sized, weaker=sized, is_narrowed=True)
    elif name == SMALL_CLASS and nodes < STANDARD_NODES_MIN:
        sized = (
            f"{SMALL_NOTE} {nodes} nodes and class standard needs {STANDARD_NODES_MIN}: new data survives the loss of any "
            f"{geometry.m} nodes. When more join, the home's daemon or 'dds tier upgrade' spreads it further"
        )
        choice = replace(choice, sized=sized)
    return choice if geometry == found.fitting else _narrowed(choice, geometry, found.fitting, nodes)


def widen(choice: Choice, nodes: int, available: int, data_bytes: int | None) -> Choice:
    """Without a ledger, widen a default of class standard for `nodes`, of which `available` can accept data now."""
    usual, (name, geometry) = class_within(nodes, nodes, data_bytes), class_within(nodes, available, data_bytes)
    if geometry != usual.geometry:
        choice = _narrowed(choice, geometry, usual.geometry, nodes)
    if name != WIDE_CLASS:
        return choice
    return replace(choice, options=replace(choice.options, class_name=name, k=geometry.k, m=geometry.m))


def narrow(choice: Choice, nodes: int, geometries: Sequence[Geometry], width_max: int) -> Choice:
    """Take the first of `outage_geometries` that needs at most `width_max` nodes, or else the last."""
    geometry = next((each for each in geometries if each.n <= width_max), geometries[-1])
    choice = replace(choice, has_narrower=geometry != geometries[-1])
    if geometry == geometries[0]:
        return choice
    usual = (
        choice.options.class_name,
        geometries[0].k,
        geometries[0].m,
    )  # under another contract, reused data would be paid twice
    name = SMALL_CLASS if geometry in SIZED_CLASSES[SMALL_CLASS] else CUSTOM_CLASS
    options = replace(choice.options, class_name=name, k=geometry.k, m=geometry.m, usual=usual)
    return replace(_narrowed(choice, geometry, geometries[0], nodes), options=options)


def _narrowed(choice: Choice, geometry: Geometry, usual: Geometry, nodes: int) -> Choice:
    spares = partial(spare_nodes, choice.layout.disks if choice.layout else (), nodes)
    nines = stated_nines([(geometry, geometry.n)], None, nodes, spare_nodes=spares)
    usual_nines = stated_nines([(usual, usual.n)], None, nodes)
    sized = (
        f"{NARROWED_NOTE}: at {geometry} instead of {usual} fragments it survives the loss of any {geometry.m} "
        f"nodes, and a full segment has {nines} nines a year instead of {usual_nines}"
    )
    return replace(choice, sized=joined_warnings(choice.weaker, sized), is_narrowed=True)


def _width(source: Path | BinaryIO | Facts, choice: Choice, geometry: Geometry) -> int | None:
    """Return the most nodes that a segment of this put needs, or None if that is not known in advance."""
    if not isinstance(source, Path) or choice.tree is None:
        return None
    packed_bytes = packed_bytes_max(geometry, *_dag_max(source, choice.tree, choice.options))
    width = len(sizes_by_index(next(segments_of(geometry, packed_bytes))))  # the first is the largest
    return None if width < geometry.n and choice.options.ack == "local" else width  # the daemon packs it with others


def _dag_max(source: Path, tree: MeasuredTree, options: PutOptions) -> tuple[int, int]:
    """Return the most bytes and blocks that are stored."""
    if options.private or options.key_of is not None:  # `tree.blocks` is only an upper bound
        return encrypted_dag_max(tree.root.tsize, min(tree.blocks, BLOCKS_MAX), name_of(source))
    return tree.root.tsize, tree.blocks


async def explain_put(source: Path | BinaryIO, choice: Choice) -> Explanation:
    """Report what would be stored, and how durably, without storing it.

    Raises:
        InputError, SourceChangedError: the source cannot be read.
    """
    if not isinstance(source, Path):
        raise InputError("cannot explain a put from standard input: its size is unknown", hint="write it to a file first")
    options = choice.options
    tree = choice.measured
    if tree is None:
        tree = await in_stoppable_thread(measure_dag, source, SourceOptions.of(options))
    geometry = class_geometry(options.class_name, options.k, options.m)
    block_bytes, blocks = _dag_max(source, tree, options)
    packed_bytes = packed_bytes_max(geometry, block_bytes, blocks)
    sizes = [sizes_by_index(shapes) for shapes in segments_of(geometry, packed_bytes)]
    widths = [len(each) for each in sizes]
    decision = choice.decision
    return Explanation(
        facts=choice.facts,
        class_name=options.class_name,
        k=geometry.k,
        m=geometry.m,
        rules=choice.where,
        rule=decision.rule if decision is not None else 0,
        label=decision.label if decision is not None else "",
        why=decision.why if decision is not None else "you specified it",
        passed_over=decision.passed_over if decision is not None else (),
        term=options.term,
        archive_after_days=decision.archive_after_days if decision is not None else None,
        content_bytes=tree.content_bytes,
        block_bytes=block_bytes,
        packed_bytes=packed_bytes,
        stored_bytes=sum(map(sum, sizes)),
        segments=len(widths),
        nodes_per_segment=max(widths),
        losses_survived=geometry.m,
        loss_chances=loss_chances(geometry, widths),
        assumption=ASSUMPTION,
        notes=(*filter(None, [choice.sized]), *choice.said),
        private=options.is_private,
    )


def loss_chances(geometry: Geometry, widths: Sequence[int]) -> tuple[LossChance, ...]:
    """Compute the chance of losing one segment (a binomial tail) and of losing any, assuming independent node selection."""
    rows = []
    for node_loss in NODE_LOSSES:
        each = [loss_probability(Geometry(width - geometry.m, geometry.m), node_loss) for width in widths]
        content = -math.expm1(sum(math.log1p(-chance) for chance in each))
        rows.append(LossChance(node_loss, max(each), content))
    return tuple(rows)
