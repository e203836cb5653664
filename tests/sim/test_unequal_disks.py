"""What `layout` shows for unequal disks is what puts and repairs reach on the real ledger rules."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from dds.protocol.space import Layout
from tests.support.ledger.unequal_disks import LINE_DAYS, UnequalDisks, apart, mix

SEEDS = range(20)
SHARES = 100  # on the largest disk, at least
FULL = pytest.mark.full


def network(number: int, segments: int, figure: Callable[[Layout], int | None], fill_days: int = LINE_DAYS) -> UnequalDisks:
    """A quarter of the nodes are new. The scale is such that the figure is at least so many segments."""
    shares = SHARES
    while True:  # a figure that is zero at one scale may be small at a finer one
        offers = mix(number, shares)
        disks = UnequalDisks(offers, newcomers=len(offers) // 4, fill_days=fill_days)
        shown = disks.shown()
        needed = shares * segments * shown.geometry.segment_bytes * disks.scale // (figure(shown) or shown.usable_bytes)
        if needed <= shares:
            return disks
        shares = needed


@pytest.mark.parametrize("segments", [20, pytest.param(500, marks=FULL)])
@pytest.mark.parametrize("number", SEEDS)
def test_puts_store_nine_tenths_of_the_usable_space(number: int, segments: int) -> None:
    """Within a year. At the speed of the lines, a small network can be full before its large newcomers are vetted."""
    disks = network(number, segments, lambda shown: shown.usable_bytes, fill_days=365)
    usable_bytes = disks.shown().usable_bytes
    while disks.stored_bytes < usable_bytes * 9 // 10:
        assert disks.put_segment(), f"only {disks.stored_bytes / usable_bytes:.1%}"


def test_most_mixes_promise_room_for_repair() -> None:
    assert sum(bool(UnequalDisks(mix(number, SHARES)).shown().safe_bytes) for number in SEEDS) > len(SEEDS) // 2


@pytest.mark.parametrize(("segments", "losses"), [(20, 2), pytest.param(100, 30, marks=FULL)])
@pytest.mark.parametrize("number", SEEDS)
def test_the_loss_of_a_node_is_repaired_where_that_was_promised(number: int, segments: int, losses: int) -> None:
    """The short form loses only the nodes that hold the most."""
    disks = network(number, segments, lambda shown: shown.safe_bytes)
    if (safe_bytes := disks.shown().safe_bytes) is None:
        return
    while disks.put_segment(most_bytes=safe_bytes):
        pass
    assert disks.stored_bytes >= safe_bytes * 9 // 10
    fullest = sorted(disks.offers, key=lambda number: -disks.node(number).promised_bytes)[:losses]
    assert {number: disks.unrepaired_without(number) for number in fullest} == dict.fromkeys(fullest, 0)


@pytest.mark.parametrize(
    ("number", "segments"),
    [*((number, 60) for number in (1, 2, 9, 13, 17)), *(pytest.param(number, 200, marks=FULL) for number in SEEDS)],
)
def test_the_largest_put_that_fits_finds_nodes_to_its_end(number: int, segments: int) -> None:
    disks = network(number, segments, lambda shown: shown.free_bytes)
    free_bytes = disks.shown().free_bytes
    assert disks.shown(free_bytes).fits and not disks.shown(free_bytes + 1).fits
    assert disks.put(free_bytes)


def test_puts_fill_large_disks_among_many_small_ones() -> None:
    disks = UnequalDisks(apart([60] * 3 + [6] * 20))
    assert disks.put(disks.shown().free_bytes)
