"""A payment from an account that also renews says what it does to other objects' dates, before it is accepted."""

import re
from random import Random

import pytest

from dds.primitives.ids import account_text
from dds.primitives.money import format_tokens
from tests.integration.client.test_unattended import set_limit
from tests.sim.test_carrying_over import begin, say
from tests.sim.test_own_terms import balance, days, fund, put
from tests.support.virtual_time import play

NOTE = "other objects may end earlier"
NOBODY = account_text(bytes(32))


async def with_budget(world, limit="1"):
    it, _ = await begin(world, renews=False)
    photos = await put(it, "photos")
    await it.dds(it.home, "wallet send", NOBODY, format_tokens(await balance(it) - 25 * 10**8), "--yes")
    await it.dds(it.home, "renew", "--auto", limit, "--yes")
    return it, photos


async def draining(world, command):
    it, photos = await with_budget(world)
    video = (await put(it, "video"))["content"]
    small, large = {
        "renew": ([video, "--term", "30d"], [video, "--term", "32y"]),
        "endow": ([video, "3 microECHO"], [video, "0.0003"]),
        "sponsor": ([video, "3 microECHO"], [video, "0.0003"]),
        "wallet send": ([NOBODY, "3 microECHO"], [NOBODY, "0.0003"]),
    }[command]
    assert NOTE not in await say(it, command, *small, "--yes")
    before = await days(it, photos)
    said = await say(it, command, *large, status=2)
    told = re.search(rf"{NOTE}.* about (\d+) years instead of (\d+) years", said)
    assert told, (before, said)
    assert int(told[2]) == pytest.approx(before / 365, abs=1.2)
    await it.dds(it.home, command, *large, "--yes")
    after = await days(it, photos)
    assert after < 0.9 * before and int(told[1]) <= after / 365 + 1


@pytest.mark.parametrize("command", ["renew", "endow", "sponsor", "wallet send"])
def test_a_payment_that_drains_the_budget_says_so(command, tmp_path):
    play(draining, tmp_path, command)


async def a_put_tells_the_date_that_is_listed_afterwards(world):
    it, photos = await with_budget(world)
    years = re.search(r"lasts about (\d+) years", str((await put(it, "video", size=2_000_000))["notes"]))[1]
    assert int(years) == pytest.approx(await days(it, photos) / 365, abs=1.5)


async def a_put_that_outgrows_the_limit_names_one_that_suffices(world):
    it, photos = await with_budget(world, "3 microECHO")
    assert await days(it, photos) > 3650
    notes = " ".join((await put(it, "video", size=2_000_000))["notes"])
    assert await days(it, photos) <= 31 and "years" not in notes
    await it.dds(it.home, "renew", "--auto", re.search(rf"{NOTE}.*? --auto '(.*?)'", notes)[1], "--yes")
    assert await days(it, photos) > 3650


async def taking_a_removal_back_is_free_but_shares_the_escrow_again(world):
    it, me = await begin(world, renews=False)
    photos = await put(it, "photos")
    await fund(it)
    path = it.users.write({"": Random(1).randbytes(900_000)}, "video")
    for term in ("1y", "30d"):
        before = await days(it, photos)
        video = await it.dds(it.home, "put", path, "--term", term, "--yes")
        assert await days(it, photos) < before / 2 and NOTE in video["payment"]["shortens_others"]
        await me.rm(video["content"])
    assert video["payment"]["rent"] == 0


async def packing_reports_its_cost_and_an_erasure_stays_within_the_limit(world):
    it, _ = await begin(world, renews=False)
    await it.dds(it.home, "catalog off")
    first, _ = [await put(it, name, "--append-log", size=900) for name in "ab"]
    before = await balance(it)
    assert 0 < (await it.dds(it.home, "compact"))["packing_cost"] == before - await balance(it)
    set_limit(it.home.home, 0)
    before = await balance(it)
    assert "unattended_limit" in await say(it, "rm", first["content"], "--erase", "--yes", status=4)
    assert await balance(it) == before
    assert (await it.dds(it.home, "compact", "--purge", "--yes"))["segments_before"] == 1


@pytest.mark.parametrize(
    "story",
    [
        a_put_tells_the_date_that_is_listed_afterwards,
        a_put_that_outgrows_the_limit_names_one_that_suffices,
        taking_a_removal_back_is_free_but_shares_the_escrow_again,
        packing_reports_its_cost_and_an_erasure_stays_within_the_limit,
    ],
)
def test_story(story, tmp_path):
    play(story, tmp_path)
