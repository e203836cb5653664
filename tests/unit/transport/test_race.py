"""Attempts side by side: who wins, and that nothing is left of the others."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from dds.transport.race import WrongGuess, first_of
from tests.support.patience import HANG_S


def failing(message: str) -> Callable[[], Awaitable[str]]:
    async def attempt() -> str:
        raise OSError(message)

    return attempt


async def silent() -> str:
    await asyncio.Event().wait()
    return "never"


async def good() -> str:
    return "good"


async def test_the_next_begins_at_once_when_all_before_it_have_failed() -> None:
    pauses_s = [HANG_S] * 3
    assert await first_of([failing("one"), failing("two"), good], pauses_s, print) == "good"


async def test_a_silent_one_holds_the_next_up_for_its_pause_only() -> None:
    assert await first_of([silent, good], [0, 0.01], print) == "good"


async def test_the_last_ones_reason_is_told_where_all_have_failed() -> None:
    with pytest.raises(OSError, match="two"):
        await first_of([failing("one"), failing("two")], [0, 0], print)


async def test_what_the_slower_one_brings_is_given_back() -> None:
    both, given_back = asyncio.Event(), list[str]()

    def waiting(name: str) -> Callable[[], Awaitable[str]]:
        async def attempt() -> str:
            await both.wait()
            return name

        return attempt

    race = asyncio.create_task(first_of([waiting("one"), waiting("two")], [0, 0], given_back.append))
    await asyncio.sleep(0.01)
    both.set()
    won = await race
    await asyncio.sleep(0)
    assert sorted([won, *given_back]) == ["one", "two"]


async def test_a_race_that_is_called_off_ends_all_attempts() -> None:
    ended: list[str] = []

    async def attempt() -> str:
        try:
            return await silent()
        finally:
            ended.append("one")

    race = asyncio.create_task(first_of([attempt, attempt], [0, 0], print))
    await asyncio.sleep(0.01)
    race.cancel()
    await asyncio.gather(race, return_exceptions=True)
    await asyncio.sleep(0)
    assert ended == ["one", "one"]


async def test_a_wrong_guess_does_not_hide_the_reason() -> None:
    async def guess() -> str:
        raise WrongGuess

    with pytest.raises(OSError, match="two"):
        await first_of([failing("one"), failing("two"), guess], [0, 0, 0], print)
