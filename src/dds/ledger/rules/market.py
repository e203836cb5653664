"""The market: from the nodes' asks, the next epoch's uniform price in each lane.

Sets the clearing price and the reference price at each epoch's end. Storage nodes and archive nodes have separate lanes with
their own asks and prices; a node with both roles sells in both. A purchase takes effect at once, at the current price,
among the asks at or below it (`weights.screen`); dearer nodes fill in, and gaps.py pays them. The price follows all nodes'
supply (supply_price.py). The publisher's limit is checked at purchase, so no rule here can make anybody pay more.
Source: docs/spec/ledger.md, "Market".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from functools import cache
from itertools import pairwise
from operator import attrgetter
from typing import Final

import msgspec

from dds.ledger.params import RATE_DIVISOR, Params
from dds.ledger.records import LANES, OPERATORS, Lane, Node, NodeStatus, Operator
from dds.ledger.rules.standing import is_suspended, is_unavailable
from dds.ledger.rules.supply_price import LAG_PPM, Seller, empty_ask, margin
from dds.ledger.state import State
from dds.placement.roles import ASN, SSN, STORAGE_ROLES
from dds.primitives.money import AMOUNT_MAX, MILLION, mul_div_ceil, share_ppm
from dds.primitives.units import MIB

LANE_NAMES: Final = {SSN: "standard", ASN: "archive"}  # for messages
OFFER_BYTES_MIN: Final = MIB  # a node with space or collateral for less offers nothing
PRICE_MIN: Final = 1  # a price of 0 could never rise by a percentage


class Ask(msgspec.Struct, frozen=True, gc=False):
    """A node's current offer."""

    price: int  # per MiB-epoch
    number: int
    operator: bytes
    bond: int  # its operator's
    free_bytes: int  # free space that its collateral pool can back
    term_epochs_max: int
    roles: tuple[str, ...]  # its storage roles, ascending: the lanes in which it sells


# -- asks -------------------------------------------------------------------------------------------------------------------


def asks(state: State) -> list[Ask]:
    """The current asks, cheapest first."""
    return asks_at(state, state.epoch)


def asks_at(state: State, epoch: int) -> list[Ask]:
    """The asks in `epoch`, if no transaction changes them before then."""
    params = state.params
    found = [
        ask
        for node, operator, standing in state.members()
        if not is_unavailable(standing, params)
        if (ask := ask_of(node, operator, params, epoch)) is not None and not is_suspended(standing, params, epoch)
    ]
    return sorted(found, key=attrgetter("price"))  # stable: equal prices stay in node order


def ask_of(node: Node, operator: Operator | None, params: Params, epoch: int) -> Ask | None:
    """This node's offer; None if it could not be selected in `epoch` at any price. Ignores suspension."""
    roles = _storing(node.roles)
    if operator is None or not roles or not _may_sell(node, operator, epoch):
        return None
    price = max(node.ask_price, PRICE_MIN)
    backed = node.pool_free * RATE_DIVISOR // max(1, price * params.collateral_epochs)
    free = min(node.capacity_bytes - node.promised_bytes, backed)
    if free < OFFER_BYTES_MIN:
        return None
    return Ask(price, node.number, node.operator, operator.bond, free, node.term_epochs_max, roles)


def _may_sell(node: Node, operator: Operator, epoch: int) -> bool:
    return node.status == NodeStatus.ACTIVE and operator.bond != 0 and operator.jailed_until <= epoch


def sellers_at(state: State, role: str, epoch: int) -> list[Seller]:
    """A lane's sellers in `epoch`, cheapest first. Full nodes count too: they are part of the supply."""
    params = state.params
    found = [
        (node, operator)
        for node, operator, standing in state.members()
        if role in node.roles and operator is not None and _may_sell(node, operator, epoch)
        if not (is_unavailable(standing, params) or is_suspended(standing, params, epoch))
    ]
    behind = Counter(node.operator for node, _ in found)
    sellers = (Seller(max(node.ask_price, PRICE_MIN), node, operator.bond // behind[node.operator]) for node, operator in found)
    return sorted(sellers, key=attrgetter("price"))


@cache
def _storing(roles: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(role for role in roles if role in STORAGE_ROLES)


# -- the epoch's end --------------------------------------------------------------------------------------------------------


def clear(state: State, ending: int, beginning: int) -> None:
    """Epoch step: set the new epoch's prices. After a pause they move as they would have epoch by epoch."""
    lanes = dict(zip(LANES, state.chain.lanes, strict=True))
    for first, end in _spans(state, ending + 1, beginning + 1):
        standing = asks_at(state, first)
        for role in LANES:
            offers = [ask for ask in standing if role in ask.roles]
            lanes[role] = _supplied(state.params, lanes[role], offers, sellers_at(state, role, first), end - first)
    for role, before in zip(LANES, state.chain.lanes, strict=True):
        after = lanes[role]
        if (after.price, after.reference) != (before.price, before.reference):
            moved = f"{after.price} per MiB-epoch from epoch {beginning} on, before {before.price}; reference {after.reference}"
            state.emit("price", detail=f"{LANE_NAMES[role]}: {moved}")
    state.set_chain(lanes=tuple(lanes.values()))


def _supplied(params: Params, lane: Lane, offers: Sequence[Ask], sellers: Sequence[Seller], epochs: int) -> Lane:
    """The lane after `epochs` epochs with these asks. Without sellers it does not change."""
    price, reference = lane.price, lane.reference
    target = percentile_price(offers, params.reference_percentile_ppm)
    holding, lifting = _floor(params, sellers, 0), _floor(params, sellers, LAG_PPM)
    for _ in range(epochs if sellers else 0):
        before = price, reference
        reference = next_reference(reference, target, params.reference_step_ppm)
        floor = max(lifting, min(price, holding))  # an ask that only lags behind an emptying disk must not lift the price
        price = min(ceiling(reference, params), max(floor, margin(sellers, price, params)))
        if (price, reference) == before:
            break
    return Lane(price, reference)


def _floor(params: Params, sellers: Sequence[Seller], lag_ppm: int) -> int:
    """The least price at which a third of all bonds would ask no more if their nodes were empty."""
    emptied = sorted((empty_ask(each.node, lag_ppm), each.bond) for each in sellers)
    share = MILLION - params.reference_percentile_ppm
    return _percentile([price for price, _ in emptied], [bond for _, bond in emptied], share) or PRICE_MIN


def _spans(state: State, first: int, end: int) -> Iterator[tuple[int, int]]:
    """Cut [first, end) into ranges of epochs with constant asks.

    During a pause, an operator may leave jail, and old downtime windows expire one by one.
    """
    window = state.params.downtime_window_epochs
    turns = range((first // window + 1) * window, end, window)
    cuts = {first, end, *turns[: state.params.downtime_windows + 2]}
    for node in state.nodes() if end - first > 1 else ():
        operator = state.find(OPERATORS, node.operator)
        if operator and first < operator.jailed_until < end:
            cuts.add(operator.jailed_until)
    return pairwise(sorted(cuts))


def ceiling(reference: int, params: Params) -> int:
    """The highest possible clearing price."""
    return min(AMOUNT_MAX, max(PRICE_MIN, reference * params.price_ceiling_multiple))


def wide_ask_max(lane: Lane, params: Params) -> int:
    """The highest ask that is selected for a segment.

    If the price had to admit every node that a segment needs, the most expensive of them could set it.
    """
    return max(lane.price, ceiling(lane.reference, params))


def percentile_price(offers: Sequence[Ask], share: int) -> int | None:
    """The bond-weighted percentile `share` (ppm) of the asks; None if there are none.

    An operator's bond is split evenly over its asks, so many nodes behind one bond weigh as much as one.
    """
    behind = Counter([ask.operator for ask in offers])
    return _percentile([ask.price for ask in offers], [ask.bond // behind[ask.operator] for ask in offers], share)


def _percentile(prices: Sequence[int], weights: Sequence[int], share: int) -> int | None:
    needed, reached = mul_div_ceil(sum(weights), share, MILLION), 0
    for price, weight in zip(prices, weights, strict=True):
        reached += weight
        if reached >= needed:
            return price
    return None


def next_reference(reference: int, target: int | None, step_ppm: int) -> int:
    """Move toward the target by at most `step_ppm`, but allow one unit, or a small reference could never move."""
    if target is None:
        return reference
    step = max(1, share_ppm(reference, step_ppm))
    return max(PRICE_MIN, reference - step, min(target, reference + step))
