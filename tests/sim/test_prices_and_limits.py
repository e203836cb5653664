"""Funded content outlives a small disk that fills, and any price that its owner has not ruled out."""

import pytest

from dds.ledger.params import Params
from tests.sim.test_own_terms import ask, contracts, days, put, row
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

PRICE = Params().price_start
DEAR = 5 * PRICE // 2
TERM_EPOCHS = 4


async def price(it):
    return (await it.dds(it.home, "market price"))["lanes"]["standard"]["price"]


async def small_disk_asks_more(world):
    it = await village(world, 3, with_content=False, renews=False)
    await it.dds(world.founder, "stake ask", 2, "--price", DEAR, "--wallet", world.operator_of(2))
    await world.pass_epochs(2)
    stored = await put(it, "photos")
    assert (stored["nodes"], stored["payment"]["price"], await price(it)) == (3, PRICE, PRICE)


def test_a_put_reaches_a_needed_node_that_asks_more_and_pays_the_market_price(tmp_path):
    play(small_disk_asks_more, tmp_path)


async def price_rises(world, limit):
    it = await village(world, 3, with_content=False, renews=False)
    await it.dds(it.home, "contract open", "custom", "-k", 1, "-m", 2, *(("--price-max", limit) if limit else ()), "--yes")
    photos = await put(it, "photos", "--class", "custom", "-k", 1, "-m", 2, "--term", f"{TERM_EPOCHS}h")
    for each in await contracts(it):  # the catalog has another
        await it.dds(it.home, "contract topup", each["contract"], "0.0002", "--yes")
    assert await days(it, photos) > 365
    await ask(it, DEAR)
    await world.pass_epochs(2)
    assert await price(it) == DEAR
    assert (await days(it, photos) > 365) == (not limit)
    await world.pass_epochs(TERM_EPOCHS + 2)
    assert ((await row(it, photos))["term"] == "paid") == (not limit)
    if not limit:
        await put(it, "more")


@pytest.mark.parametrize("limit", [None, 2 * PRICE], ids=["default", "chosen"])
def test_a_rise_of_the_price_ends_funded_content_only_above_a_chosen_limit_and_the_list_foresees_it(tmp_path, limit):
    play(price_rises, tmp_path, limit)
