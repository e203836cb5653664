"""Selection among observed subnets, whatever regions and operators the nodes claim."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from hypothesis import given, settings
from hypothesis import strategies as st

from dds.placement.observed import draw_observed
from dds.placement.selection import Candidate, SpreadLimits, draw
from dds.placement.subnet import UNOBSERVED
from dds.primitives.hashing import sha256
from dds.primitives.ids import NodeID

RULES = SpreadLimits.for_loss_tolerance(6)
labels = st.integers(0, 7).map(str)


def node(number: int, region: str, operator: str, subnet: str, weight: int = 1) -> Candidate:
    return Candidate(NodeID(sha256(bytes([number]))), region, operator, subnet, weight)


@settings(max_examples=60)
@given(st.lists(st.tuples(labels, labels, labels, st.integers(1, 1000)), min_size=6, max_size=30), st.integers(0, 3), st.data())
def test_no_subnet_gets_more_than_the_network_requires(
    rows: list[tuple[str, str, str, int]], holding: int, data: st.DataObject
) -> None:
    nodes = [node(number, *row) for number, row in enumerate(rows)]
    held, pool = nodes[:holding], nodes[holding:]
    n = data.draw(st.integers(1, len(pool)))
    found = draw_observed(pool, n, RULES, b"seed", held=held)
    assert found == draw_observed(pool[::-1], n, RULES, b"seed", held=held)
    assert len({*found.chosen, *found.spares}) == len(found.chosen) + len(found.spares) == min(len(pool), n + 8)
    used, sizes = Counter(each.subnet for each in held), Counter(each.subnet for each in pool)
    least = next(at for at in range(1, 99) if sum(max(0, min(size, at - used[of])) for of, size in sizes.items()) >= n)
    new = Counter(each.subnet for each in pool if each.node_id in found.chosen)
    assert new.total() == n and all(used[subnet] + count <= least for subnet, count in new.items())
    worst = max((used + new).values())
    assert [bend.worst for bend in found.bends if bend.rule == "subnet"] == [worst] * (worst > 1)


def test_one_lan_is_spread_over_regions_and_operators_as_before_and_prefers_no_unobserved_node() -> None:
    declared = [node(number, f"region-{number % 5}", f"operator-{number % 10}", f"net-{number}") for number in range(42)]
    observed = [replace(each, subnet="lan" if at > 5 else UNOBSERVED) for at, each in enumerate(declared)]
    for seed in (b"a", b"b", b"c"):
        before, after = draw(declared, 16, RULES, seed), draw_observed(observed, 16, RULES, seed)
        assert (after.chosen, after.spares) == (before.chosen, before.spares)
        assert [bend.describe(6) for bend in after.bends] == [
            "too few subnets: 16 fragments share one (rule: at most 1); its loss alone loses data"
        ]
