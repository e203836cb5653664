"""Concurrent tasks of one operation share its hold."""

import asyncio

import pytest

from dds.client.payment.holds import holding, releasing_segments
from dds.storage.client_state.catalog import Catalog

SEGMENT = bytes(32)
FIRST, SECOND = b"1" * 8, b"2" * 8


@pytest.fixture
def catalog(tmp_path):
    with Catalog(tmp_path / "catalog.sqlite") as catalog:
        yield catalog


async def test_a_late_thread_does_not_lose_another_tasks_pin(catalog, monkeypatch):
    to_thread, is_waiting, may_run = asyncio.to_thread, asyncio.Event(), asyncio.Event()

    async def late(*arguments):
        monkeypatch.undo()
        is_waiting.set()
        await may_run.wait()
        return await to_thread(*arguments)

    async with holding(catalog) as hold:
        monkeypatch.setattr(asyncio, "to_thread", late)
        first = asyncio.create_task(hold.paying({SEGMENT: [FIRST]}))
        await is_waiting.wait()
        await hold.paying({SEGMENT: [SECOND]})
        may_run.set()
        await first
    assert set(catalog.keeping.pins([SEGMENT])[SEGMENT]) == {FIRST, SECOND}


async def test_every_task_waits_for_a_release_that_has_not_seen_the_hold(catalog):
    async with holding(catalog) as hold:
        async with releasing_segments(catalog):
            adding = [asyncio.create_task(hold.add([SEGMENT])) for _ in range(2)]
            await asyncio.sleep(0)  # both have begun
            assert not any(each.done() for each in adding)
        await asyncio.gather(*adding)
