"""Packing keeps the date and the renewal that a post was listed with. The real programs, in virtual time."""

from tests.sim.test_carrying_over import begin
from tests.sim.test_restore import data
from tests.support.virtual_time import play

YEAR_MS = 365 * 86_400_000


async def with_posts(world):
    it, me = await begin(world, 3, renews=False)
    for name in "ab":
        await me.put(name, data(name, 900), "--append-log")
    return it, me


async def rows_around_packing(it, me):
    before = {row["name"]: row for row in await me.rows()}
    await it.dds(it.home, "compact --yes")
    after = {row["name"]: row for row in await me.rows()}
    for name in before.keys() - {"posts.log"}:
        assert after[name]["class_name"] != "log"
        assert after[name]["stored_until_ms"] >= before[name]["stored_until_ms"], name
        assert after[name]["kept_term"] == before[name]["kept_term"], name
    return after


async def the_owner_endows_the_log(world):
    it, me = await with_posts(world)
    await it.dds(it.home, "endow posts.log 0.1 --yes")
    await me.put("later", data(3, 900), "--append-log")
    rows = await rows_around_packing(it, me)
    assert min(rows[name]["stored_until_ms"] for name in ("a", "b", "posts.log")) > world.now_ms() + 100 * YEAR_MS
    assert rows["later"]["stored_until_ms"] < world.now_ms() + YEAR_MS


def test_an_endowment_of_the_log_keeps_its_posts_and_promises_later_ones_nothing(tmp_path):
    play(the_owner_endows_the_log, tmp_path)


async def a_stranger_endows_the_log(world):
    it, me = await with_posts(world)
    (log,) = (row for row in await me.rows() if row["name"] == "posts.log")
    await it.dds(world.founder, "endow", log["content"], "0.1", "--yes")
    rows = await rows_around_packing(it, me)
    assert rows["posts.log"]["stored_until_ms"] > world.now_ms() + 100 * YEAR_MS


def test_no_post_is_listed_with_a_gift_that_its_pack_cannot_get(tmp_path):
    play(a_stranger_endows_the_log, tmp_path)


async def the_log_is_marked(world):
    it, me = await with_posts(world)
    await it.dds(it.home, "renew posts.log --keep --term 1y")
    await it.dds(it.home, "renew --auto off")
    rows = await rows_around_packing(it, me)
    assert rows["a"]["kept_term"] == rows["b"]["kept_term"] == "1y"


def test_packed_posts_inherit_the_logs_renewal_mark(tmp_path):
    play(the_log_is_marked, tmp_path)
