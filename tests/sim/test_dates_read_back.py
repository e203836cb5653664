"""A command that states a date or a limit says what is in effect, on the real programs in virtual time."""

from dds.client.keys.dates import shortened
from dds.client.session import open_client
from tests.sim.test_carrying_over import begin, say
from tests.sim.test_restore import data
from tests.sim.test_working_keys import back_up, protect
from tests.support.virtual_time import play

DAY_MS = 86_400_000


async def the_notice_outlasts_a_term(world):
    it, me = await begin(world, renews=False)
    await me.put("archive", data(1), "--term", "2y")
    assert "prepaid" not in await say(it, "wallet notice 1y --yes")
    await me.put("draft", data(2), "--term", "5d")
    assert "1 object: if draft were removed now" in await say(it, "wallet notice 1y --yes")
    promised_ms = world.now_ms() + (await it.dds(it.home, "wallet notice"))["restorable_ms"]
    assert abs((await it.dds(it.home, "rm draft --yes"))["restorable_until_ms"] - promised_ms) < DAY_MS // 12


def test_a_notice_period_names_what_is_not_prepaid_as_long(tmp_path):
    play(the_notice_outlasts_a_term, tmp_path)


async def a_second_home_still_has_the_root(world):
    it, me = await begin(world)
    await me.put("photo", data(1), "--term", "1y")
    second = await it.users.restore(it.owner)
    backup = await protect(it)
    it.home = second
    for command in (
        "renew --auto 5",
        "renew --auto off",
        "renew --keep --all",
        "contract set standard --term 1y",
        "contract set standard --no-renew",
        "contract topup standard 1 --yes",
        "contract cancel standard --yes",
        "contract open archive --yes",
        "tier auto --budget 1 --yes",
        "tier auto --off",
    ):
        answer = await world.dds(second, command)
        assert not answer.ok and "dds key protect" in answer.stderr, (command, answer)
    assert not second.home.client_config().renew_limit
    await it.dds(second, "key protect --yes", *backup)
    assert (await it.dds(second, "renew --auto 5"))["budget"]


def test_a_root_that_has_moved_reports_no_setting_that_would_do_nothing(tmp_path):
    play(a_second_home_still_has_the_root, tmp_path)


async def listed(it):
    async def run():
        async with open_client(it.home.home) as client:
            return await client.dates()

    return await it.world.embed(it.home, "script").call(run())


async def a_key_gets_a_small_budget(world):
    it, me = await begin(world)
    await me.put("photo", data(1), "--term", "30d")
    await it.dds(it.home, "renew --auto 5")
    backup = await back_up(it)
    before = await listed(it)
    assert not shortened(before, before, world.now_ms())
    assert "dds key fund" in await say(it, "key protect --budget 0.00002 --yes", *backup)
    assert any("photo" in each.name and "key fund" in each.text for each in shortened(before, await listed(it), world.now_ms()))
    await it.dds(it.home, "key fund main 1", *backup)
    assert not shortened(before, await listed(it), world.now_ms())
    assert "may end earlier" in await say(it, "key add server --budget 1", *backup)


def test_money_that_leaves_a_key_is_said_to_shorten_its_dates(tmp_path):
    play(a_key_gets_a_small_budget, tmp_path)
