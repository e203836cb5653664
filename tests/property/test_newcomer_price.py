"""A node that joins with the default asks never raises the price, neither when it joins nor when its disk fills."""

from __future__ import annotations

from hypothesis import Phase, example, given, settings
from hypothesis import strategies as st

from dds.primitives.money import TOKEN
from dds.primitives.units import GIB
from tests.support.ledger.unequal_market import UnequalMarket

SIZES = st.integers(10, 1_000).map(lambda size: size * GIB)  # up to a hundredfold
PERCENT = st.integers(0, 100)
DISKS = st.lists(st.tuples(SIZES, PERCENT), min_size=3, max_size=20)
UNSHRUNK = (Phase.explicit, Phase.generate)  # shrinking whole ledgers takes minutes
BONDS = st.integers(1_000, 9_000).map(lambda bond: bond * TOKEN)  # the others have 1,000 each


def filled(disks: list[tuple[int, int]]) -> UnequalMarket:
    """No node holds more than a third of all bytes, since a segment has at least three holders."""
    market, held = UnequalMarket([size for size, _ in disks]), [size * percent // 100 for size, percent in disks]
    most = sorted(held)[-3]
    for number, size in zip(market.storing, held, strict=True):
        market.hold(number, min(size, most))
    market.settled()
    return market


@settings(max_examples=50, phases=UNSHRUNK)
@given(DISKS, SIZES, BONDS, st.lists(PERCENT, min_size=1, max_size=3))
@example([(400 * GIB, 2)] * 4 + [(16 * GIB, 60)], 30 * GIB, 1_000 * TOKEN, [33, 100])
def test_a_newcomer_does_not_raise_the_price_of_the_same_stored_bytes(
    disks: list[tuple[int, int]], size: int, bond: int, steps: list[int]
) -> None:
    market = filled(disks)
    before, held = market.price, {number: market.node(number).promised_bytes for number in market.storing}
    total = sum(held.values())
    newcomer = market.join(size, bond)
    assert market.settled() <= before
    for percent in sorted(steps):
        taken = min(size * percent // 100, total // 3)
        for number, its in held.items():
            market.hold(number, its * (total - taken) // max(1, total))
        market.hold(newcomer, taken)
        assert market.settled() <= before


@settings(max_examples=50, phases=UNSHRUNK)
@given(DISKS, SIZES, BONDS, st.lists(st.integers(1, 100), min_size=1, max_size=3))
@example([(400 * GIB, 2)] * 4 + [(16 * GIB, 60)], 30 * GIB, 1_000 * TOKEN, [33, 100])
def test_new_data_that_fills_a_newcomer_costs_no_more_than_without_it(
    disks: list[tuple[int, int]], size: int, bond: int, steps: list[int]
) -> None:
    market, without = filled(disks), filled(disks)
    newcomer = market.join(size, bond)
    held = {number: without.node(number).promised_bytes for number in without.storing}
    free = {number: without.node(number).capacity_bytes - its for number, its in held.items()}
    room = min(size, sum(held.values()) // 3, 3 * sorted(free.values())[-3])
    for percent in sorted(steps):
        each = room * percent // 300
        market.hold(newcomer, 3 * each)
        for number in sorted(free, key=free.__getitem__)[-3:]:
            without.hold(number, held[number] + each)
        assert market.settled() <= without.settled()
