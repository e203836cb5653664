"""The token bucket, without a clock."""

from __future__ import annotations

import asyncio

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dds.transport.bandwidth import Bandwidth, Gate, TokenBucket


def test_a_burst_passes_at_once_and_the_next_byte_waits() -> None:
    bucket = TokenBucket(rate=1000, burst=500)
    assert bucket.take(500, now_s=0.0) == 0.0
    assert bucket.take(100, now_s=0.0) == 0.1
    assert bucket.take(100, now_s=0.0) == 0.2


def test_a_quiet_bucket_holds_no_more_than_its_burst() -> None:
    bucket = TokenBucket(rate=1000, burst=500)
    bucket.take(500, now_s=0.0)
    assert bucket.take(500, now_s=1000.0) == 0.0
    assert bucket.take(1, now_s=1000.0) > 0.0


def test_nobody_waits_longer_than_the_longest_wait_nor_pays_for_it_later() -> None:
    bucket = TokenBucket(rate=1000, burst=500, wait_s_max=10.0)
    assert [bucket.take(20_000, now_s=0.0) for _ in range(3)] == [10.0] * 3
    assert bucket.take(500, now_s=10.5) == 0.0


@given(st.lists(st.integers(1, 100_000), min_size=1, max_size=50), st.integers(1, 10_000_000), st.integers(1, 100_000))
def test_the_long_run_rate_is_exact(takes: list[int], rate: int, burst: int) -> None:
    bucket = TokenBucket(rate, burst)
    now_s = 0.0
    for count in takes:
        now_s += bucket.take(count, now_s)
    assert sum(takes) <= burst + now_s * rate + 1e-3 * len(takes)
    assert now_s <= sum(takes) / rate + 1e-6


async def test_an_uncapped_gate_never_yields() -> None:
    gate = Gate()
    assert gate.is_open
    step = gate.take(1 << 40)
    try:
        step.send(None)
    except StopIteration:
        return
    raise AssertionError("an uncapped gate waited")


async def test_takers_of_one_gate_share_its_rate() -> None:
    gate = Bandwidth.capped(up_bytes_per_s=1 << 20).up
    loop = asyncio.get_running_loop()
    began = loop.time()
    await asyncio.gather(*(gate.take(128 << 10) for _ in range(4)))
    took = loop.time() - began
    assert took > 0.2  # 512 KiB at 1 MiB/s with a burst of 256 KiB


async def test_work_that_can_wait_is_slow_only_while_others_need_the_node() -> None:
    needed = False
    gate = Bandwidth().behind(lambda: needed, 1 << 20).down
    assert not gate.is_open  # what it lets pass is cut into pieces
    loop = asyncio.get_running_loop()
    began = loop.time()
    step = gate.take(1 << 40)
    with pytest.raises(StopIteration):
        step.send(None)
    needed = True
    await gate.take(1 << 18)  # the burst
    await gate.take(1 << 17)
    assert loop.time() - began >= 0.12


async def test_work_that_waits_for_others_goes_on_when_they_are_gone() -> None:
    needed = True
    gate = Bandwidth().behind(lambda: needed, 1 << 20).down

    def needed_no_more() -> None:
        nonlocal needed
        needed = False

    asyncio.get_running_loop().call_later(0.05, needed_no_more)
    async with asyncio.timeout(30):
        await gate.take(1 << 27)  # two minutes, if they stayed
