"""Cancelling a contract has a notice period, and a working key's refunds return to it. The real programs, in virtual time."""

import shlex
from datetime import datetime
from unittest.mock import patch

import pytest

from dds.apps.cli.common import exits
from dds.client.objects import home_terms
from dds.client.stores.catalog.sync import CatalogSync
from dds.primitives.cid import parse_cid
from dds.primitives.errors import UnavailableError
from dds.storage.client_state.catalog import Catalog
from harness.sim.tester.world import DAY_S
from tests.sim.test_carrying_over import begin, say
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


async def restored_by_a_stale_home(world):
    it, _ = await begin(world, renews=False)
    kept, removed = [await put(it, seed, "--term", "1y", size=3_000_000) for seed in (1, 2)]
    stale = await it.users.restore(it.owner)
    await it.dds(stale, "list")
    await cancel(it)
    await it.dds(it.home, "rm", removed, "--yes")
    await it.dds(stale, "contract restore standard")
    (contract,) = (await it.dds(it.home, "contract list"))["contracts"]
    assert any(each["released"] and each["fragment_bytes"] > 3_000_000 for each in contract["paying"])
    assert (await dates(it))[kept] > world.now_ms() + 300 * DAY_MS


def test_a_restore_leaves_out_what_another_home_has_removed(tmp_path):
    play(restored_by_a_stale_home, tmp_path)


async def restored_without_the_catalog(world):
    it, _ = await begin(world, renews=False)
    kept, removed = [await put(it, seed, "--term", "1y", size=3_000_000) for seed in (1, 2)]
    stale = await it.users.restore(it.owner)
    await it.dds(stale, "list")
    await cancel(it)
    await it.dds(it.home, "rm", removed, "--yes")
    it.home = stale
    with patch.object(CatalogSync, "pull", side_effect=UnavailableError("too few holders answer")):
        assert "dds catalog check" in await say(it, "contract restore standard", status=exits.UNAVAILABLE)
    assert (await dates(it))[kept] > world.now_ms() + 300 * DAY_MS
    assert (await it.dds(stale, "catalog check --repair --only-home --yes"))["released"] == 1


def test_an_unreadable_catalog_does_not_let_the_notice_run_out(tmp_path):
    play(restored_without_the_catalog, tmp_path)


async def an_outage_follows(world):
    it, _ = await begin(world)
    content = await put(it, 1, "--term", "1y", size=3_000_000)
    with patch.object(home_terms, "load_terms", side_effect=UnavailableError("the ledger does not answer")):
        await cancel(it)
        with Catalog(it.home.home.catalog_file) as catalog:
            assert catalog.terms.end(parse_cid(content)).ends_ms < world.now_ms() + 15 * DAY_MS
        await it.dds(it.home, "contract restore standard")
    assert (await dates(it))[content] > world.now_ms() + 300 * DAY_MS


def test_an_outage_after_the_result_fails_neither_command(tmp_path):
    play(an_outage_follows, tmp_path)


async def renewed_by_the_budget(world):
    it, _ = await begin(world)
    await put(it, 1, "--term", "30d", size=3_000_000)
    listed = await say(it, "contract list")
    assert "not enough" not in listed and "renewal budget" in listed
    assert "topup" not in await say(it, "contract show standard")
    await it.dds(it.home, "renew --auto off")
    await it.dds(it.home, "contract set standard --renew")
    assert "not enough for the next renewal" in await say(it, "contract list")


def test_the_list_of_contracts_counts_the_renewal_budget(tmp_path):
    play(renewed_by_the_budget, tmp_path)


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
