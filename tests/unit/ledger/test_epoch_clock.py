"""When auditors and witnesses think that an epoch is over, also beside a ledger whose time is not theirs."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

import pytest
from msgspec.structs import replace

from dds.ledger.facts import Key
from dds.ledger.genesis import apply_genesis
from dds.ledger.records import CHAIN, PARAMS
from dds.ledger.state import State
from dds.ledger_client.watch import EpochClock
from tests.support.ledger.ledger_kit import START_MS, small_genesis

EPOCH_MS = 100
YEAR_EPOCHS = 365 * 24 * 36_000


class Ledger:
    """In an epoch of the test's choice."""

    def __init__(self, epoch: int) -> None:
        state = State({})
        apply_genesis(state, small_genesis(epoch_ms=EPOCH_MS))
        self.chain, self.params = state.find(CHAIN), state.find(PARAMS)
        self.epoch = epoch

    async def find_many(self, wanted: Sequence[Key], /) -> list[Any]:
        assert self.chain is not None
        return [replace(self.chain, epoch=self.epoch) if table is CHAIN else self.params for table, _ in wanted]

    async def submit(self, *_: object) -> object:
        raise NotImplementedError


@pytest.mark.parametrize("ahead_epochs", [YEAR_EPOCHS, -YEAR_EPOCHS], ids=["ahead", "behind"])
async def test_epochs_of_a_ledger_that_is_a_year_from_this_clock_are_noticed_and_counted_from_their_beginning(
    ahead_epochs: int,
) -> None:
    epoch = YEAR_EPOCHS + ahead_epochs
    ledger = Ledger(epoch)
    clock = EpochClock(ledger, lambda: START_MS + YEAR_EPOCHS * EPOCH_MS)
    assert await clock.start() == epoch
    assert clock.seconds_until(epoch, 0.5) < 0, "what was said before the start may have been missed"
    waiting = asyncio.create_task(clock.after(epoch))
    await asyncio.sleep(0)
    ledger.epoch = epoch + 1
    async with asyncio.timeout(30):
        assert await waiting == epoch + 1
    assert clock.seconds_until(epoch + 1, 0.5) == EPOCH_MS / 2000


async def test_a_clock_that_is_near_the_ledgers_is_believed() -> None:
    clock = EpochClock(Ledger(7), lambda: START_MS + 7 * EPOCH_MS + 30)
    assert await clock.start() == 7
    assert clock.seconds_until(7, 0.5) == 0.02
