"""Node selection ("draws") within one transaction: builds the candidate set and selects from it.

The candidates are all nodes that can take the fragment now (`weights.py`) or, in a large enough network, a
sample dealt from the epoch's roster (`roster.py`). `placement/selection.py` selects in both cases. A sampled node's weight is
the number of times it was sampled, so the picks follow the weights as if all nodes were candidates. If the sample is too small,
or would relax a spread rule that the network can satisfy, it is enlarged, and finally all nodes are considered.
Source: docs/spec/placement.md, "Dealt from the roster".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace as replace_fields
from typing import Final

from dds.ledger.faults import Refused
from dds.ledger.headroom import room_bytes
from dds.ledger.rules.locations import survey_of
from dds.ledger.rules.roster import EVERYBODY_MAX, deal, least_limit, regions_listed, shares_ppm
from dds.ledger.rules.standing import is_vetted
from dds.ledger.rules.supply_price import empty_ask
from dds.ledger.rules.weights import Screened, Wanted, candidate_of, refusal, screen
from dds.ledger.rules.witnesses import beacon_of
from dds.ledger.state import State
from dds.placement.explain import Drawing, LeftOut, Reason, count_left_out
from dds.placement.observed import draw_observed
from dds.placement.selection import Candidate, Draw, SpreadLimits, draw, spares_for, with_heaviest_first
from dds.primitives.errors import NotEnoughNodes
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import NodeID

SEED_TAG: Final = b"dds/placement/v2"
DEAL_TAG: Final = b"dds/placement-deal/v1"
TIE_TAG: Final = b"dds/placement-tie/v1"
WORDS_A_SEAT: Final = 6  # samples per wanted node, including spares
MORE_WORDS: Final = 10  # the sample grows by this factor if it was insufficient


class Draws:
    """Successive selections for fragments of one size.

    `holders` already have a fragment, and `barred` nodes must not get one. Nodes that ask more than the price, up to `ask_max`,
    fill in if the others do not suffice. With `explained`, the result names every node that was not selected.
    """

    def __init__(
        self,
        state: State,
        wanted: Wanted,
        holders: Sequence[int] = (),
        barred: Collection[int] = (),
        *,
        ask_max: int = 0,
        explained: bool = False,
    ) -> None:
        self._state, self._wanted, self._explained = state, wanted, explained
        self._ask_max, self._is_observed = ask_max, survey_of(state) is not None
        self._select = draw_observed if self._is_observed else draw
        self._holders = frozenset((*holders, *barred))
        self._held = tuple(candidate_of(state.node(number), 1) for number in holders)
        self._drawn: Counter[int] = Counter()
        self._full: frozenset[NodeID] = frozenset()
        self._screened: Screened | None = None  # all nodes, screened on first use

    def draw(self, count: int, loss_tolerance: int, identifier: bytes) -> Drawing:
        """Select `count` nodes; raises Refused if too few are eligible."""
        state = self._state
        seed = tagged_hash(SEED_TAG, beacon_of(state, state.epoch), identifier)
        dealt = None
        if state.chain.nodes > EVERYBODY_MAX:
            dealt = self._among_dealt(count, loss_tolerance, seed)
        return replace_fields(dealt or self._among_all(count, loss_tolerance, seed), is_observed=self._is_observed)

    def count(self, numbers: Collection[int]) -> None:
        """Record selected nodes whose space is now promised; those that are full are excluded from later selections."""
        self._drawn.update(numbers)
        self._full = frozenset(self._now_full())

    def _now_full(self) -> Iterator[NodeID]:
        """The selected nodes that have no space or collateral left."""
        size, need = self._wanted.fragment_bytes, self._wanted.collateral(self._state.params)
        for number, times in self._drawn.items():
            node = self._state.node(number)
            if room_bytes(node, self._wanted.headroom_ppm) < size or node.pool_free < need * (times + 1):
                yield NodeID(node.node_id)

    # -- among all nodes ------------------------------------------------------------------------------------------------------

    def _among_all(self, count: int, loss_tolerance: int, seed: bytes) -> Drawing:
        screened = self._everybody()
        pool, role = with_heaviest_first(self._cheapest_first(screened.candidates, count, seed), count), self._wanted.role
        try:
            found = self._select(
                pool, count, SpreadLimits.for_loss_tolerance(loss_tolerance), seed, spares=spares_for(count), held=self._held
            )
        except NotEnoughNodes:
            others = count_left_out(screened.left_out)
            text = f"{count} {role} nodes are needed, but only {len(pool)} are eligible" + (
                f"; excluded: {others}" if others else ""
            )
            raise Refused("not-enough-nodes", text) from None
        return Drawing(pool, screened.left_out, count, loss_tolerance, seed, found, role, self._held, screened.unvetted)

    def _everybody(self) -> Screened:
        """Weights are computed on first use; selections within the transaction do not reduce them."""
        screened = self._screened or screen(self._state, self._wanted, self._holders, ask_max=self._ask_max)
        self._screened = _without(screened, self._full)
        return self._screened

    def _cheapest_first(self, pool: tuple[Candidate, ...], count: int, seed: bytes) -> tuple[Candidate, ...]:
        """Of the nodes above the price, only those needed to reach `count` keep their weight. The rest get the least, so
        they are selected only for the spread rules and as the last spares. Equal asks are ordered by the seed.

        A node that asks more only because it is fuller keeps its weight, which already follows its free space."""
        if self._ask_max <= self._wanted.price:
            return pool
        asks = {node.node_id: node.ask_price for node in self._state.nodes() if empty_ask(node) > self._wanted.price}
        dearer = [each.node_id for each in pool if each.node_id in asks]
        dearer.sort(key=lambda node_id: (asks[node_id], tagged_hash(TIE_TAG, seed, node_id)))
        unneeded = set(dearer[max(0, count - len(pool) + len(dearer)) :])
        return tuple(replace_fields(each, weight=1) if each.node_id in unneeded else each for each in pool)

    # -- among a sample -------------------------------------------------------------------------------------------------------

    def _among_dealt(self, count: int, loss_tolerance: int, seed: bytes) -> Drawing | None:
        """Select from a sample of the roster; None if the samples are insufficient."""
        spares, role = spares_for(count), self._wanted.role
        words = WORDS_A_SEAT * (count + spares)
        regions, rules = regions_listed(self._state, role), SpreadLimits.for_loss_tolerance(loss_tolerance)
        for dealt in (words, words * MORE_WORDS):
            pool, unvetted = self._fitting(deal(self._state, role, tagged_hash(DEAL_TAG, seed), dealt))
            if len(pool) >= count + spares:
                found = self._select(pool, count, rules, seed, spares=spares, held=self._held, regions=regions)
                if not self._bends_more_than_all(found, count):
                    drawing = Drawing(pool, (), count, loss_tolerance, seed, found, role, self._held, unvetted, regions)
                    return self._with_reasons(drawing) if self._explained else drawing
        return None

    def _fitting(self, dealt: Counter[int]) -> tuple[tuple[Candidate, ...], frozenset[NodeID]]:
        """The sampled nodes that can take the fragment now, weighted by how often they were sampled; and the unvetted ones."""
        params, epoch = self._state.params, self._state.epoch
        collateral, fitting, unvetted = self._wanted.collateral(params), [], []
        for member, times in zip(self._state.members_of(dealt), dealt.values(), strict=True):
            node, _, standing = member
            reason = refusal(member, self._wanted, collateral, params, epoch, self._holders)
            if reason is None and node.node_id not in self._full:
                fitting.append(candidate_of(node, times))
                if not is_vetted(node, standing, params, epoch):
                    unvetted.append(NodeID(node.node_id))
        return tuple(fitting), frozenset(unvetted)

    def _bends_more_than_all(self, found: Draw, count: int) -> bool:
        """Whether a spread rule was relaxed further than the whole roster requires."""
        together = count + len(self._held)
        return any(bend.worst > least_limit(self._state, self._wanted.role, bend.rule, together) for bend in found.bends)

    def _with_reasons(self, drawing: Drawing) -> Drawing:
        """Add what the selection did not need: all other nodes, and each one's chance of being sampled."""
        screened = _without(screen(self._state, self._wanted, self._holders), self._full)
        dealt = {each.node_id for each in drawing.pool}
        missed = tuple(LeftOut(each.node_id, Reason.NOT_DEALT) for each in screened.candidates if each.node_id not in dealt)
        shares = shares_ppm(self._state, self._wanted.role)
        return replace_fields(drawing, left_out=(*screened.left_out, *missed), shares_ppm=shares)


def _without(screened: Screened, full: Collection[NodeID]) -> Screened:
    if not full:
        return screened
    left = tuple(each for each in screened.candidates if each.node_id not in full)
    gone = tuple(LeftOut(each.node_id, Reason.USED_UP) for each in screened.candidates if each.node_id in full)
    return replace_fields(screened, candidates=left, left_out=(*screened.left_out, *gone))
