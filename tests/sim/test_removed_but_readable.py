"""A removal says who can still read the content and until when, and the command that it prints takes the content offline."""

import re
import shlex

from dds.runtime.dates import date_text
from harness.sim.tester.objects import Objects
from harness.sim.tester.world import DAY_S
from tests.sim.test_carrying_over import say
from tests.sim.test_erasure import is_readable
from tests.sim.test_names import Owner
from tests.sim.test_own_terms import publish
from tests.sim.test_restore import data
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

PUBLIC = "anyone who has its link or ContentID"
PRIVATE = "anyone who has its private link"
SENTENCE = re.compile(r"removed content stays readable by (.*) until (about|at least) (.*); to take it offline now, run: (.*)")


async def check(it, words, links, readers=PUBLIC, certainty="about"):
    """Remove, read as a stranger, run the printed command, and read again. Returns what the removal printed."""
    world = it.world
    text = await say(it, "rm", *words, "--yes")
    told = SENTENCE.search(text)
    assert told and told.group(1, 2) == (readers, certainty), text
    assert told[3] > date_text(world.now_ms() + 6 * DAY_S * 1000), text
    assert all([await is_readable(world, it, link) for link in links])
    _, *erasing, _, _ = shlex.split(told[4])  # without `dds` and `--home PATH`
    assert erasing[:2] == ["rm", "--erase"]
    await it.dds(it.home, *erasing, "--yes")
    assert not any([await is_readable(world, it, link) for link in links])
    return text


async def every_kind(world):
    it = await village(world, 4, with_content=False)
    me = Owner(world, it)
    photo = await me.put("photo", data(1))
    declined = await say(it, "rm", "photo", status=2)
    assert f"stays readable by {PUBLIC}" in declined and "rm --erase" in declined
    await check(it, ["photo"], [photo["content"]])

    posts = [await me.put(f"post{number}", data(number, 900), "--append-log") for number in range(3)]
    await check(it, ["post0"], [posts[0]["content"]], certainty="at least")
    await it.dds(it.home, "compact --yes")
    await check(it, ["post1"], [posts[1]["content"]], certainty="at least")
    assert await is_readable(world, it, posts[2]["content"])

    diary = await me.put("diary", data(4), "--private")
    share = await it.dds(it.home, "share diary --yes")
    assert "shares are separate copies, and stay readable" in await check(it, ["diary"], [diary["link"]], PRIVATE)
    await check(it, ["share/diary"], [share["link"]], PRIVATE)

    links = [(await me.put("open", data(8)))["content"], (await me.put("secret", data(9), "--private"))["link"]]
    await check(it, ["open", "secret"], links, f"{PUBLIC} (for private content, its private link)")

    versions = [(await me.put("notes", data(seed)))["content"] for seed in range(10, 19)]
    await check(it, versions[:4], versions[:4])  # the name would take the other versions too
    assert await is_readable(world, it, versions[4])
    assert "rm --erase notes --all-versions" in await check(it, ["notes", "--all-versions"], versions[4:])

    site = await publish(it, 6)
    assert "rm --erase blog --home" in await check(it, ["blog", "--force"], [site["address"], site["content"]])

    for name in "first", "second":
        await me.put(name, data(7))
    text = await say(it, "rm", "first", "--yes")
    assert "stays stored as second, and readable" in text and "--erase" not in text
    assert "stays readable" not in await say(it, "rm", "second", "--erase", "--yes")


def test_a_removal_says_that_the_content_stays_readable_and_how_to_erase_it(tmp_path):
    play(every_kind, tmp_path)


async def a_put_that_never_left(world):
    it = await village(world, 4, with_content=False)
    me = Owner(world, it)
    assert await Objects(it.users).start_daemon(it.home)
    for node in world.nodes[1:]:
        world.power_off(node)
    await me.put("draft", data(1), "--ack", "local")
    text = await say(it, "rm", "draft", "--yes")
    assert "removed baf" in text and "stays readable" not in text


def test_a_put_that_no_node_has_got_does_not_stay_readable(tmp_path):
    play(a_put_that_never_left, tmp_path)


async def a_chosen_notice_period(world):
    it = await village(world, 4, with_content=False)
    me = Owner(world, it)
    await it.dds(it.home, "wallet notice 60d --yes")
    photo = await me.put("photo", data(1), "--term", "1y")
    until_ms = (await me.rm("photo"))["readable_until_ms"]
    assert round((until_ms - world.now_ms()) / (DAY_S * 1000)) == 60
    await world.leap(59 * DAY_S)
    await world.pass_epochs(2)
    assert await is_readable(world, it, photo["content"])
    await world.leap(2 * DAY_S)
    await world.pass_epochs(12)
    assert not await is_readable(world, it, photo["content"])


def test_the_date_of_a_removal_is_when_strangers_can_no_longer_read(tmp_path):
    play(a_chosen_notice_period, tmp_path)
