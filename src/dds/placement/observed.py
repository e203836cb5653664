"""Node selection where subnets are observed: the limit per subnet is relaxed last.

selection.py relaxes that limit first, which is right while all labels are equally unproven. Here it would let one rack with
invented regions take most of a segment. Source: docs/spec/placement.md, "With observed subnets".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import chain, islice
from typing import Final

from dds.placement.selection import SPARES, Candidate, Draw, Regions, SpreadLimits, bends_of, draw, least_limit
from dds.placement.subnet import counted_subnets
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import NodeID

ORDER_TAG: Final = b"dds/placement-order/v1"


def draw_observed(
    candidates: Sequence[Candidate],
    n: int,
    rules: SpreadLimits,
    seed: bytes,
    *,
    spares: int = SPARES,
    held: Sequence[Candidate] = (),
    regions: Regions | None = None,
) -> Draw:
    """Like `draw`, and raises like it. No node may occur twice among `candidates` and `held`."""
    counted = _in_subnets([*held, *candidates], counted_subnets([each.subnet for each in (*held, *candidates)]))
    held, pool = counted[: len(held)], counted[len(held) :]
    by_id, limit = {each.node_id: each for each in pool}, least_limit(pool, held, "subnet", rules.per_subnet, n)

    def ignoring_subnets(nodes: Sequence[Candidate]) -> Draw:
        return draw(_apart(nodes), n, rules, seed, spares=spares, held=_apart(held), regions=regions)

    def preferring(first: Sequence[NodeID], without: Sequence[NodeID] = ()) -> Iterator[Candidate]:
        yield from (by_id[each] for each in first)
        yield from _in_seeded_order([by_id[each] for each in by_id.keys() - {*first, *without}], seed)

    def most_of_an_operator(drawn: Draw) -> int:
        return max(Counter(each.operator for each in (*held, *(by_id[node] for node in drawn.chosen))).values(), default=0)

    if len({each.subnet for each in counted}) == 1:  # as on a LAN; the limit would only hinder the search
        found = ignoring_subnets(pool)
    else:
        found = draw(pool, n, rules, seed, spares=spares, held=held, regions=regions)
        if len(list(_within(limit, held, (by_id[each] for each in found.chosen)))) < n:
            spread = ignoring_subnets(list(_within(limit, held, preferring(found.chosen))))
            # Many subnets are easier to come by than many bonds: spreading must not hand one operator the segment.
            found = spread if most_of_an_operator(spread) <= max(most_of_an_operator(found), rules.per_region + 1) else found
    holders = [*held, *(by_id[each] for each in found.chosen)]
    fitting = [each.node_id for each in islice(_within(limit, holders, preferring(found.spares, found.chosen)), spares)]
    others = (each.node_id for each in preferring(found.spares, found.chosen) if each.node_id not in fitting)
    return replace(found, spares=tuple(islice(chain(fitting, others), spares)), bends=bends_of(holders, rules))


def _in_subnets(nodes: Sequence[Candidate], subnets: Iterable[str]) -> list[Candidate]:
    return [each if each.subnet == to else replace(each, subnet=to) for each, to in zip(nodes, subnets, strict=True)]


def _apart(nodes: Sequence[Candidate]) -> list[Candidate]:
    return _in_subnets(nodes, (each.node_id.hex() for each in nodes))


def _within(limit: int, holders: Sequence[Candidate], nodes: Iterable[Candidate]) -> Iterator[Candidate]:
    """Each of `nodes` whose subnet has room beside the holders and the earlier ones."""
    used = Counter(each.subnet for each in holders)
    for each in nodes:
        if used[each.subnet] < limit:
            used[each.subnet] += 1
            yield each


def _in_seeded_order(nodes: Sequence[Candidate], seed: bytes) -> list[Candidate]:
    """Heavier nodes tend to come first (priority sampling: Duffield, Lund and Thorup, 2007)."""

    def rank(each: Candidate) -> tuple[int, NodeID]:
        return int.from_bytes(tagged_hash(ORDER_TAG, seed, each.node_id), "big") // max(1, each.weight), each.node_id

    return sorted(nodes, key=rank)
