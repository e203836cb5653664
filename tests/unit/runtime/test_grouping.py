import asyncio

import pytest

from dds.runtime import grouping
from dds.runtime.grouping import Grouping
from tests.support.patience import HANG_S


@pytest.fixture(autouse=True)
def _no_timeouts(monkeypatch):
    monkeypatch.setattr(grouping, "WAIT_S_MAX", 2 * HANG_S)
    monkeypatch.setattr(grouping, "RETURN_S", 2 * HANG_S)


class Doubler:
    def __init__(self, weight_max=100):
        self.groups, self.grouping = [], Grouping(self.run, weight_max)
        self.began, self.may_end, self.ended = asyncio.Event(), asyncio.Event(), 0

    async def run(self, items):
        self.groups.append(items)
        self.began.set()
        try:
            await self.may_end.wait()
        finally:
            self.ended += 1
        return [2 * each for each in items]

    async def call(self, *items):
        for item in items:
            async with asyncio.timeout(HANG_S), self.grouping.seat(1) as seat:
                assert item is None or await seat.join(item) == 2 * item


async def test_late_callers_wait_for_the_running_one_and_then_stay_together():
    doubler = Doubler()
    first = asyncio.create_task(doubler.call(1, 2, 3))
    await doubler.began.wait()
    others = asyncio.gather(doubler.call(4, 5), doubler.call(6, None))
    doubler.may_end.set()
    await asyncio.gather(first, others)
    assert list(map(sorted, doubler.groups)) == [[1], [2, 4, 6], [3, 5]]


async def test_a_stuck_group_delays_the_next_only_so_long(monkeypatch):
    monkeypatch.setattr(grouping, "WAIT_S_MAX", 0.01)
    doubler = Doubler()
    async with doubler.grouping.seat(1) as stuck:
        assert not stuck.can_share
        doubler.may_end.set()
        await doubler.call(1)
    assert doubler.groups == [[1]]


async def test_a_full_group_leaves_at_once_and_ends_with_its_last_caller():
    doubler = Doubler(weight_max=2)
    calls = [asyncio.create_task(doubler.call(item)) for item in range(3)]
    await doubler.began.wait()
    for ended in (0, 1):
        calls[ended].cancel()
        await asyncio.wait([calls[ended]])
        assert list(map(sorted, doubler.groups)) == [[0, 1]] and doubler.ended == ended
    calls[2].cancel()
