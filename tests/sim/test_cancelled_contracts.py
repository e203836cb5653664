"""Cancelling a contract has a notice period, and a working key's refunds return to it. The real programs, in virtual time."""

import shlex
from datetime import datetime

import pytest

from harness.sim.tester.world import DAY_S
from tests.sim.test_carrying_over import begin
from tests.sim.test_erasure import is_readable, put
from tests.sim.test_working_keys import protect
from tests.support.virtual_time import play

DAY_MS = 1000 * DAY_S


async def dates(it):
    return {row["content"]: row["paid_until_ms"] for row in (await it.dds(it.home, "list"))["contents"]}


async def balance(it):
    return (await it.dds(it.home, "wallet show"))["balance"]


async def cancel(it):
    (contract,) = (await it.dds(it.home, "contract list"))["contracts"]
    return await it.dds(it.home, "contract cancel", contract["contract"], "--yes")


async def undone(world):
    it, _ = await begin(world, renews=False)
    kept, removed, later = [await put(it, seed, "--term", "1y", size=3_000_000) for seed in (1, 2, 3)]
    await it.dds(it.home, "rm", removed, "--yes")
    before, money = await dates(it), await balance(it)
    cancelled = await cancel(it)
    assert 14 <= (cancelled["restorable_until_ms"] - world.now_ms()) / DAY_MS < 14.2
    await it.dds(it.home, "rm", later, "--yes")
    await world.leap(13 * DAY_S)
    assert (await dates(it))[kept] < world.now_ms() + 2 * DAY_MS
    _, *undo = shlex.split(cancelled["undo"])
    assert (await it.dds(it.home, *undo[undo.index("contract") :]))["segments"]
    assert not (await it.dds(it.home, *undo[undo.index("contract") :]))["segments"]
    assert money - await balance(it) < money // 10**6, "only the catalog's change costs anything"
    assert (await dates(it)) == {kept: pytest.approx(before[kept], abs=DAY_MS / 8)}
    (contract,) = (await it.dds(it.home, "contract list"))["contracts"]
    assert sum(each["released"] for each in contract["paying"]) >= 2, "both removals stay"
    await world.leap(100 * DAY_S)
    assert await is_readable(world, it, kept)
    assert not await is_readable(world, it, removed)
    it.home = await it.users.restore(it.owner)
    assert [*await dates(it)] == [kept]


def test_the_printed_command_undoes_a_cancellation_for_free(tmp_path):
    play(undone, tmp_path)


async def put_during_the_notice(world):
    it, _ = await begin(world)
    old, again = [await put(it, seed, "--term", "1y", size=3_000_000) for seed in (1, 2)]
    await cancel(it)
    await world.leap(DAY_S)
    new = await put(it, 3, "--term", "1y")
    assert await put(it, 2, "--term", "1y", size=3_000_000) == again
    for _ in range(4):
        await world.leap(4 * DAY_S)
        await world.dds(it.home, "catalog sync")
        await world.dds(it.home, "status")
    await world.leap(90 * DAY_S)
    await world.pass_epochs(2)
    assert [await is_readable(world, it, each) for each in (old, again, new)] == [False, True, True]
    it.home = await it.users.restore(it.owner)
    assert {again, new} <= {*await dates(it)}


def test_a_later_put_keeps_its_own_content_and_the_catalog_and_nothing_else(tmp_path):
    play(put_during_the_notice, tmp_path)


async def shorter_put(world, is_elsewhere):
    it, _ = await begin(world)
    await put(it, 1, "--term", "1y")
    other = await it.users.restore(it.owner)
    await it.dds(other, "list")
    await cancel(it)
    await world.leap(DAY_S)
    it.home = other if is_elsewhere else it.home
    new = await put(it, 2, "--term", "180d")
    await world.leap(100 * DAY_S)
    await world.pass_epochs(2)
    it.home = await it.users.restore(it.owner)
    assert new in await dates(it)


@pytest.mark.parametrize("is_elsewhere", [False, True])
def test_the_catalog_lasts_as_long_as_a_put_after_the_cancellation(tmp_path, is_elsewhere):
    play(shorter_put, tmp_path, is_elsewhere)


async def refunded(world):
    it, _ = await begin(world, renews=False)
    await protect(it)
    content = await put(it, 1, "--term", "1y", size=3_000_000)
    removed, before = await it.dds(it.home, "rm", content, "--yes"), await balance(it)
    await world.leap(27 * DAY_S)
    wallet = await it.dds(it.home, "wallet show")
    assert wallet["refunds_held"] == pytest.approx(removed["refund"], rel=0.02)
    assert wallet["balance"] - before < removed["refund"] // 50
    await world.leap(datetime.fromisoformat(removed["refund_from"]).timestamp() + 4 * 3600 - world.now_ms() / 1000)
    assert await balance(it) - before == pytest.approx(removed["refund"], rel=0.02)


def test_a_working_key_gets_its_refund_on_the_stated_date(tmp_path):
    play(refunded, tmp_path)
