"""The draw over any network: rules kept where they can be, broken ones told, nobody twice, weights obeyed, speed."""

from __future__ import annotations

import hashlib
from collections import Counter
from dataclasses import replace
from random import Random
from time import process_time

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dds.placement.selection import WEIGHT_MAX, Bend, Candidate, Draw, SpreadLimits, draw
from dds.primitives.errors import NotEnoughNodes
from dds.primitives.ids import NodeID
from tests.support.effort import repeats
from tests.vectors.draw_oracle import Oracle

STANDARD = SpreadLimits.for_loss_tolerance(6)  # 10 + 6: 5 a region, 2 an operator, 1 a subnet


def a_node(number: int, region: int = 0, operator: int = 0, subnet: int = 0, weight: int = 1) -> Candidate:
    node_id = NodeID(hashlib.sha256(b"node %d" % number).digest())
    return Candidate(node_id, f"region {region}", f"operator {operator}", f"subnet {subnet}", weight)


labels = st.tuples(st.integers(0, 5), st.integers(0, 8), st.integers(0, 30), st.integers(1, 1000))
networks = st.lists(labels, max_size=40).map(lambda rows: [a_node(i, *row) for i, row in enumerate(rows)])


def worst(chosen: Draw, candidates: list[Candidate], rule: str) -> int:
    by_id = {c.node_id: c for c in candidates}
    return max(Counter(getattr(by_id[node], rule) for node in chosen.chosen).values())


@given(networks, st.integers(1, 16), st.integers(0, 9), st.binary(max_size=40), st.integers(1, 8))
def test_a_draw_names_n_distinct_nodes_then_distinct_spares(
    network: list[Candidate], n: int, spares: int, seed: bytes, m: int
) -> None:
    if len(network) < n:
        with pytest.raises(NotEnoughNodes) as caught:
            draw(network, n, SpreadLimits.for_loss_tolerance(m), seed)
        assert caught.value.fields == {"needed": n, "known": len(network)}
        return
    drawn = draw(network, n, SpreadLimits.for_loss_tolerance(m), seed, spares=spares)
    assert len(drawn.chosen) == n
    assert len(drawn.spares) == min(spares, len(network) - n)
    everyone = [*drawn.chosen, *drawn.spares]
    assert len(set(everyone)) == len(everyone)
    assert set(everyone) <= {c.node_id for c in network}


@given(networks.filter(lambda each: len(each) >= 7), st.binary(max_size=40), st.integers(1, 8))
def test_every_broken_rule_is_told_truly_and_no_other(network: list[Candidate], seed: bytes, m: int) -> None:
    rules = SpreadLimits.for_loss_tolerance(m)
    drawn = draw(network, 7, rules, seed)
    caps = {"region": rules.per_region, "operator": rules.per_operator, "subnet": rules.per_subnet}
    broken = {rule: worst(drawn, network, rule) for rule, cap in caps.items() if worst(drawn, network, rule) > cap}
    assert {bend.rule: bend.worst for bend in drawn.bends} == broken
    assert all(bend.limit == caps[bend.rule] for bend in drawn.bends)


@given(networks.filter(lambda each: len(each) >= 7), st.binary(max_size=40), st.randoms(use_true_random=False))
def test_the_order_of_the_candidates_and_their_repetition_do_not_matter(
    network: list[Candidate], seed: bytes, rng: Random
) -> None:
    again = [*network, *rng.sample(network, 3)]
    rng.shuffle(again)
    assert draw(again, 7, STANDARD, seed) == draw(network, 7, STANDARD, seed)


@given(networks.filter(lambda each: len(each) >= 7), st.binary(max_size=40), st.randoms(use_true_random=False))
def test_contradicting_entries_of_a_node_count_as_one_whatever_their_order(
    network: list[Candidate], seed: bytes, rng: Random
) -> None:
    """The last one used to win, so that two who drew from the same set could disagree."""
    doubled = [*network, *(replace(c, region="elsewhere", weight=c.weight + 1) for c in network[:5])]
    first = draw(doubled, 7, STANDARD, seed)
    rng.shuffle(doubled)
    assert draw(doubled, 7, STANDARD, seed) == first


@given(st.integers(1, 8), st.lists(st.integers(0, 30), min_size=8, max_size=60), st.binary(max_size=8))
def test_one_rule_alone_bends_only_when_it_must_and_no_more_than_it_must(m: int, regions: list[int], seed: bytes) -> None:
    network = [a_node(i, region, operator=i, subnet=i) for i, region in enumerate(regions)]
    rules = SpreadLimits.for_loss_tolerance(m)
    sizes = Counter(regions).values()
    needed = next(cap for cap in range(1, 9) if sum(min(size, cap) for size in sizes) >= 8)
    drawn = draw(network, 8, rules, seed)
    expected = () if needed <= rules.per_region else (Bend("region", rules.per_region, needed),)
    assert drawn.bends == expected


@given(networks.filter(lambda each: len(each) >= 7), st.integers(5, 7), st.binary(max_size=8), st.integers(2, 8))
@settings(max_examples=repeats(60))
def test_the_specification_followed_to_the_letter_gives_the_same_draw(
    network: list[Candidate], n: int, seed: bytes, m: int
) -> None:
    agree(network, n, SpreadLimits.for_loss_tolerance(m), seed)


def test_the_specification_gives_the_same_draw_in_tight_networks() -> None:
    rng = Random(4)
    for number in range(25):
        agree(tight(rng, STANDARD, 16), 16, STANDARD, b"%d" % number)


def agree(network: list[Candidate], n: int, rules: SpreadLimits, seed: bytes) -> None:
    limits = {"subnet": rules.per_subnet, "operator": rules.per_operator, "region": rules.per_region}
    chosen, spares = Oracle(network, n, limits, seed).draw(8)
    drawn = draw(network, n, rules, seed)
    assert drawn.chosen == tuple(c.node_id for c in chosen)
    assert drawn.spares == tuple(c.node_id for c in spares)


def tight(rng: Random, rules: SpreadLimits, n: int) -> list[Candidate]:
    """A network that holds an arrangement within the rules, hidden among few others that share its labels."""
    regions, operators = rng.randint(4, 6), rng.randint(9, 14)
    hidden: list[Candidate] = []
    room = {
        **{("region", r): rules.per_region for r in range(regions)},
        **{("operator", o): rules.per_operator for o in range(operators)},
    }
    for number in range(n):
        region = rng.choice([r for r in range(regions) if room["region", r]])
        operator = rng.choice([o for o in range(operators) if room["operator", o]])
        room["region", region] -= 1
        room["operator", operator] -= 1
        hidden.append(a_node(number, region, operator, number, rng.choice((1, 10, 100))))
    extra = [
        a_node(n + i, rng.randrange(regions), rng.randrange(operators), rng.randrange(2 * n), rng.choice((1, 10, 100)))
        for i in range(rng.choice((0, 2, 4, 8, 16, 40)))
    ]
    return [*hidden, *extra]


def test_fewer_than_one_in_a_hundred_tight_networks_lose_a_rule_they_could_keep() -> None:
    """Three rules at once are NP-hard; picking without looking back lost a rule in one of six such networks."""
    rng = Random(2)
    bent = sum(bool(draw(tight(rng, STANDARD, 16), 16, STANDARD, b"%d" % i).bends) for i in range(300))
    assert bent <= 3


@given(st.integers(0, 2**32), st.binary(max_size=8))
@settings(max_examples=repeats(50))
def test_without_shared_subnets_and_operators_every_arrangement_is_found(number: int, seed: bytes) -> None:
    """With one rule that matters the draw is exact."""
    rng = Random(number)
    sizes = [rng.randint(0, 9) for _ in range(6)]
    network = [a_node(10 * r + i, r, 10 * r + i, 10 * r + i) for r, size in enumerate(sizes) for i in range(size)]
    if sum(min(size, STANDARD.per_region) for size in sizes) >= 16:
        assert draw(network, 16, STANDARD, seed).bends == ()


@pytest.mark.parametrize("key", range(repeats(3)))
def test_nodes_are_drawn_in_proportion_to_their_weight(key: int) -> None:
    """Chi-square over 4,000 first picks among 20 nodes; 19 degrees of freedom, 43.8 is exceeded once in 1,000."""
    network = [a_node(i, i, i, i, weight=1 + 3 * (i % 4)) for i in range(20)]
    total, draws = sum(c.weight for c in network), 4000
    firsts = Counter(draw(network, 1, STANDARD, b"%d/%d" % (key, i), spares=0).chosen[0] for i in range(draws))
    expected = {c.node_id: draws * c.weight / total for c in network}
    assert sum((firsts[node] - count) ** 2 / count for node, count in expected.items()) < 43.8


def test_equal_nodes_are_chosen_and_spared_equally_often() -> None:
    """24 of 40 equal nodes: 16 chosen and 8 spares, each node about as often as any other."""
    network = [a_node(i, i % 5, i % 20, i) for i in range(40)]
    drawn = [draw(network, 16, STANDARD, b"equal %d" % i) for i in range(1500)]
    for picks in (Counter(x for d in drawn for x in d.chosen), Counter(x for d in drawn for x in d.spares)):
        mean = sum(picks.values()) / 40
        chi_square = sum((picks[c.node_id] - mean) ** 2 / mean for c in network)
        assert chi_square < 72.1  # 39 degrees of freedom, 1 in 1,000


@pytest.mark.parametrize("weight", [-5, 0, 1 << 80])
def test_weights_out_of_bounds_are_clamped(weight: int) -> None:
    """A weight of zero for all was an empty range to draw from; one beyond 64 bits broke the draw."""
    network = [a_node(i, i, i, i, weight) for i in range(20)]
    clamped = [replace(c, weight=min(max(weight, 1), WEIGHT_MAX)) for c in network]
    assert draw(network, 16, STANDARD, b"seed") == draw(clamped, 16, STANDARD, b"seed")


def test_spares_break_no_rule_while_others_are_there() -> None:
    network = [a_node(i, i % 8, i // 2, i // 2) for i in range(80)]
    drawn = draw(network, 16, STANDARD, b"seed")
    by_id = {c.node_id: c for c in network}
    taken = {by_id[node].subnet for node in drawn.chosen}
    assert not taken & {by_id[node].subnet for node in drawn.spares}


def test_spares_alone_can_be_drawn() -> None:
    network = [a_node(i, i % 5, i // 2, i) for i in range(4)]
    drawn = draw(network, 0, STANDARD, b"seed")
    assert drawn.chosen == ()
    assert set(drawn.spares) == {c.node_id for c in network}
    nobody = draw([], 0, STANDARD, b"seed")
    assert (nobody.chosen, nobody.spares, nobody.bends) == ((), (), ())


def test_a_bend_says_what_is_at_risk() -> None:
    assert "its loss alone loses data" in Bend("region", 5, 16).describe(6)
    assert "leaves 2 more losses to survive" in Bend("operator", 2, 4).describe(6)


def test_sixteen_picks_among_ten_thousand_cost_little_more_than_one() -> None:
    """The candidates are looked at once: counting anew for every pick takes thirty times as long."""
    rng = Random(3)
    network = [
        a_node(i, rng.randrange(8), rng.randrange(3000), rng.randrange(9000), rng.randrange(1, WEIGHT_MAX))
        for i in range(10_000)
    ]

    def cost_s(picks: int) -> float:
        took = []
        for key in range(5):
            began = process_time()
            assert draw(network, picks, STANDARD, b"%d" % key).bends == ()
            took.append(process_time() - began)
        return min(took)

    assert cost_s(16) < 6 * cost_s(1)
