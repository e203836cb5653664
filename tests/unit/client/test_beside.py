"""Two sources side by side: who is asked when, and that nothing read stays in memory."""

from __future__ import annotations

import asyncio
import gc
import weakref
from collections.abc import Iterator, Sequence

import pytest

from dds.client.read import hedged as beside
from dds.client.read.hedged import HedgedSource
from dds.content.block import Ref
from dds.primitives.cid import cid_of
from dds.primitives.errors import NotEnoughFragments, NotFoundError

ROOT = cid_of(b"root")
LEAF = Ref(cid_of(b"leaf"), 0, 4)


class Blocks(list[bytes]):
    """A result that can be watched."""


class Source:
    """Gives its name, when it may, or raises what it was told to."""

    kind, content_bytes = "file", None

    def __init__(self, name: bytes, tsize: int | None = None, error: Exception | None = None) -> None:
        self.root, self.name, self.error = Ref(ROOT, 0, tsize), name, error
        self.asked: list[Ref] = []
        self.free = asyncio.Event()
        self.free.set()

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        self.asked += refs
        await self.free.wait()
        if self.error is not None:
            raise self.error
        return Blocks([self.name])


def pair(first: Source, second: Source | None) -> HedgedSource:
    async def find() -> Source | None:
        return second

    return HedgedSource(first, find, lambda: 0)


async def test_the_second_is_not_asked_while_the_first_gives() -> None:
    first, second = Source(b"first"), Source(b"second")
    assert await pair(first, second).fetch([LEAF]) == [b"first"]
    assert second.asked == []


async def test_a_silent_first_is_asked_beside_the_second_and_wins_when_it_is_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(beside, "STALL_S", 0.01)
    first, second = Source(b"first"), Source(b"second")
    both = pair(first, second)
    first.free.clear()
    assert await both.fetch([LEAF]) == [b"second"]
    first.free.set()
    second.free.clear()
    assert await both.fetch([LEAF]) == [b"first"]


async def test_a_silent_first_is_waited_for_when_the_second_fails_or_is_not_there(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(beside, "STALL_S", 0.01)
    for second in (None, Source(b"", error=NotFoundError("gone"))):
        first = Source(b"first")
        first.free.clear()
        fetching = asyncio.create_task(pair(first, second).fetch([LEAF]))
        while second is not None and not second.asked:
            await asyncio.sleep(0.001)
        await asyncio.sleep(0.02)
        first.free.set()
        assert await fetching == [b"first"]


async def test_after_a_failure_the_second_leads_and_when_both_fail_the_fragments_that_lack_are_told() -> None:
    first, second = Source(b"first", error=NotEnoughFragments("3 too few")), Source(b"second")
    both = pair(first, second)
    assert await asyncio.gather(both.fetch([LEAF]), both.fetch([LEAF])) == [[b"second"], [b"second"]]
    assert await both.fetch([LEAF]) == [b"second"]
    assert len(first.asked) == 2
    second.error = NotFoundError("gone")
    with pytest.raises(NotEnoughFragments, match="3 too few"):
        await both.fetch([LEAF])


async def test_each_source_is_asked_for_the_root_by_its_own_word() -> None:
    first, second = Source(b"", tsize=1, error=NotFoundError("wrong size")), Source(b"second")
    assert await pair(first, second).fetch([first.root, LEAF]) == [b"second"]
    assert second.asked == [Ref(ROOT, 0, None), LEAF]


@pytest.fixture
def no_collector() -> Iterator[None]:
    gc.collect()
    gc.disable()
    yield
    gc.enable()


async def test_a_finished_read_keeps_nothing_in_memory(no_collector: None) -> None:
    task = asyncio.create_task(pair(Source(b"first"), None).fetch([LEAF]))
    result = weakref.ref(await task)
    del task
    await asyncio.sleep(0)
    assert result() is None
