"""What a home with a shared catalog is asked and told when it stores the same data again."""

from dataclasses import replace
from random import Random

import pytest

from dds.api.costs import accepting
from dds.client.payment.offers import Offer
from dds.primitives.errors import InputError
from dds.primitives.money import parse_tokens
from dds.protocol.quote import PutQuote
from harness.sim.tester.quotes import CATALOG_COST
from tests.sim.test_carrying_over import begin, say
from tests.sim.test_own_terms import balance, publish
from tests.support.virtual_time import play

FILES = {"index.html": Random(1).randbytes(1_500_000)}


async def stored_album(world):
    it, _ = await begin(world, 5)
    await it.dds(it.home, "put", folder := it.users.write(FILES, "album"), "--yes")
    return it, folder


async def a_quote_of_nothing_needs_no_acceptance(world):
    it, folder = await stored_album(world)
    await it.dds(it.home, "put", folder, "--term", "1y", "--yes")
    await publish(it, 2)
    before = await balance(it)
    await say(it, "put", folder)
    await say(it, "publish", folder, "--name", "blog")
    await say(it, "put", folder, "--term", "2y", status=2)
    assert await balance(it) == before
    free = Offer(PutQuote(0, 0, 1, 1, 0, 0, 0), 1, 1, 1, balance=0, epoch_ms=1)
    with accepting(it.home.home, None, "storing") as confirm:
        assert confirm(free)
        for more in ({"per_gib": 1}, {"narrowed": "2+1"}, {"shortens_others": "they end earlier"}):
            with pytest.raises(InputError):
                confirm(replace(free, **more))


async def the_costs_add_up_to_what_left_the_account(world):
    it, folder = await stored_album(world)
    before = await balance(it)
    answer = await it.world.dds(it.home, "put", folder, "--term", "10y", "--yes")
    paid = sum(answer.results[0]["payment"][each] for each in ("rent", "fee", "reserve"))
    assert before - await balance(it) == paid + parse_tokens(CATALOG_COST.search(answer.stderr)[1])


async def extending_shared_data_leaves_nothing_to_synchronize(world):
    it, folder = await stored_album(world)
    (folder / "more").write_bytes(b"more")
    await it.dds(it.home, "put", folder, "--term", "1y", "--yes")
    assert "lacks" not in await say(it, "list")


@pytest.mark.parametrize(
    "story",
    [
        a_quote_of_nothing_needs_no_acceptance,
        the_costs_add_up_to_what_left_the_account,
        extending_shared_data_leaves_nothing_to_synchronize,
    ],
)
def test_a_folder_is_stored_again(story, tmp_path):
    play(story, tmp_path)
