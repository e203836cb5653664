"""The time of an embedded ledger, whatever its machine's clock says: it neither leaps without a word nor freezes."""

from __future__ import annotations

import asyncio
from datetime import UTC, date, datetime
from pathlib import Path

import pytest

from dds.engines.embedded import EmbeddedEngine
from dds.engines.ledger_time import DAY_MS, LEAP_MS_MAX, STILL_MS_MAX, LedgerTime
from dds.engines.replica import Replica
from dds.primitives.errors import ConfigError
from dds.storage.disk.clock import wall_clock_ms
from tests.support.ledger.ledger_kit import sealed_name, small_genesis, transfer
from tests.support.patience import HANG_S

HOUR_MS = 3_600_000
NOW_MS = int(datetime(2031, 5, 17, 8, tzinfo=UTC).timestamp() * 1000)
TODAY = date(2031, 5, 17)


class Machine:
    """A clock that can be set, and time that passes."""

    def __init__(self, clock_ms: int = NOW_MS) -> None:
        self.clock_ms, self.passed_ms = clock_ms, 0.0

    def wait(self, ms: int) -> None:
        self.clock_ms += ms
        self.passed_ms += ms

    def time(self, last_ms: int, *, today: date | None = None) -> LedgerTime:
        return LedgerTime(last_ms, today=today, clock_ms=lambda: self.clock_ms, passed_ms=lambda: self.passed_ms)


def test_a_clock_near_the_last_block_is_followed() -> None:
    machine = Machine()
    for off_ms in (0, DAY_MS, LEAP_MS_MAX):
        now = machine.time(machine.clock_ms - off_ms)
        assert now() == machine.clock_ms
        machine.wait(3 * HOUR_MS)
        assert now() == machine.clock_ms


def test_a_host_that_was_off_for_half_a_year_starts_when_its_operator_says_which_day_it_is() -> None:
    machine, last_ms = Machine(), NOW_MS - 183 * DAY_MS
    with pytest.raises(ConfigError, match=r"2030-11-15 08:00 UTC.*2031-05-17 08:00 UTC, 183 days later") as refused:
        machine.time(last_ms)
    assert "--today" in (refused.value.hint or "")
    assert machine.time(last_ms, today=TODAY)() == NOW_MS


def test_a_clock_that_is_wrong_is_not_taken_for_the_operators_day() -> None:
    with pytest.raises(ConfigError, match="today is 2031-05-17"):
        Machine(NOW_MS + 68 * 365 * DAY_MS).time(NOW_MS, today=TODAY)


def test_a_clock_that_is_set_far_ahead_while_the_ledger_runs_is_not_followed_and_time_goes_on() -> None:
    machine = Machine()
    now = machine.time(NOW_MS)
    machine.clock_ms += 365 * DAY_MS
    machine.wait(HOUR_MS)
    assert now() == NOW_MS + HOUR_MS
    machine.clock_ms -= 365 * DAY_MS
    machine.wait(HOUR_MS)
    assert now() == NOW_MS + 2 * HOUR_MS == machine.clock_ms


def test_a_machine_that_slept_for_a_month_is_followed() -> None:
    machine = Machine()
    now = machine.time(NOW_MS)
    machine.wait(30 * DAY_MS)
    assert now() == machine.clock_ms


def test_a_ledger_ahead_of_the_clock_goes_on_at_half_speed_until_the_clock_has_caught_up() -> None:
    machine, last_ms = Machine(), NOW_MS + 4 * HOUR_MS
    now = machine.time(last_ms)
    seen = [now()]
    while seen[-1] > machine.clock_ms:
        machine.wait(10_000)
        seen.append(now())
    assert seen[0] == last_ms and seen == sorted(seen)
    assert seen[360] == last_ms + HOUR_MS // 2  # after an hour
    assert machine.clock_ms - NOW_MS <= 8 * HOUR_MS
    machine.wait(HOUR_MS)
    assert now() == machine.clock_ms


def test_a_clock_that_is_set_back_a_little_is_waited_for() -> None:
    machine = Machine()
    now = machine.time(NOW_MS)
    machine.clock_ms -= STILL_MS_MAX
    assert now() == NOW_MS
    machine.wait(STILL_MS_MAX // 2)
    assert now() == NOW_MS


def test_the_clock_of_1970_is_got_over() -> None:
    machine = Machine(0)
    now = machine.time(NOW_MS)
    machine.wait(HOUR_MS)
    assert now() == NOW_MS + HOUR_MS // 2
    machine.clock_ms = NOW_MS + DAY_MS
    assert now() == NOW_MS + DAY_MS


# -- the engine -------------------------------------------------------------------------------------------------------------


async def test_a_ledger_with_a_block_of_next_year_goes_on(tmp_path: Path) -> None:
    genesis = small_genesis(genesis_ms=wall_clock_ms(), epoch_ms=100)
    replica = Replica.open(tmp_path / "ledger.sqlite", genesis)
    replica.apply(1, wall_clock_ms() + 365 * DAY_MS, [transfer(0, network=sealed_name(genesis))])
    replica.commit()
    engine, epoch = EmbeddedEngine(replica), replica.epoch
    await engine.start()
    async with asyncio.timeout(HANG_S):
        while engine.head().epoch < epoch + 3:
            await asyncio.sleep(0.01)
    (outcome,) = await engine.submit([transfer(1, network=sealed_name(genesis))])
    assert outcome.ok
    await engine.stop()  # or it would add blocks while they are replayed
    replica, again = (Replica.open(tmp_path / name, genesis) for name in ("ledger.sqlite", "again.sqlite"))
    for height, block in replica.blocks():
        again.apply(height, block.time_ms, block.txs)
        again.commit()
    assert again.root == replica.root
    again.close()
    replica.close()


async def test_an_engine_writes_no_block_by_a_clock_that_is_far_ahead(tmp_path: Path) -> None:
    genesis = small_genesis(genesis_ms=wall_clock_ms() - 183 * DAY_MS, epoch_ms=HOUR_MS)
    replica = Replica.open(tmp_path / "ledger.sqlite", genesis)
    with pytest.raises(ConfigError, match="183 days later"):
        await EmbeddedEngine(replica).start()
    assert replica.height == 0
    engine = EmbeddedEngine(replica, today=datetime.now(UTC).date())
    await engine.start()
    (outcome,) = await engine.submit([transfer(0, network=sealed_name(genesis))])
    assert outcome.ok and engine.head().epoch == 183 * 24
    await engine.stop()
