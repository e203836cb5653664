"""A new version, a repack, a move and a second name keep what was promised: on the real programs in virtual time."""

import asyncio
import re
from random import Random
from types import SimpleNamespace

import pytest

from dds.apps.cli import main as cli
from dds.client.sites.endowed_term import match_endowment
from dds.primitives.money import TOKEN, format_tokens
from harness.sim.tester.world import DAY_S
from tests.sim.test_everyday_output import DATE
from tests.sim.test_names import PHOTO, Owner
from tests.sim.test_own_terms import balance, days, fund, publish, put, row
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play


def copies(count):
    return "--class", "custom", "-k", "1", "-m", count - 1


async def say(it, command, *words, status=0):
    argv = [*command.split(), *map(str, words), "--home", str(it.home.home.root)]
    program = it.world.begin(it.home, f"dds {command}", words, lambda _: cli.run(argv))
    await asyncio.wait([program.exited])
    text = program.process.stdout.getvalue() + program.process.stderr.getvalue()
    assert program.exited.result() == status, text
    return text


async def begin(world, nodes=4, *, renews=True):
    it = await village(world, nodes, with_content=False, renews=renews)
    return it, Owner(world, it)


async def endow_as_stranger(it, site, amount="0.0002"):
    it.world.connect(home := it.world.new_host("patron"))
    patron = await it.users.add("patron", home)
    assert (await it.world.pay(patron.account)).ok
    await it.dds(home, "endow", site["address"], amount, "--yes")
    return patron


async def an_endowed_site_is_published_again(world):
    it, _ = await begin(world, renews=False)
    first = await publish(it, 1)
    await it.dds(it.home, "endow", first["address"], "0.0002", "--yes")
    promised = await days(it, first)
    gift = await it.dds(it.home, "endow", first["content"], "--show")
    for seed in (2, 3):
        live = await publish(it, seed, "--keep", "1")
        assert promised + 1 >= await days(it, live) >= promised > 3650
    assert await it.dds(it.home, "endow", first["content"], "--show") == gift
    await world.leap(120 * DAY_S)
    await it.dds(it.home, "get", live["address"], "-o", out := it.users.write({}, "out"))
    assert (out / "index.html").read_bytes() == Random(3).randbytes(200_000)


async def a_build_server_publishes_an_endowed_site(world):
    it, _ = await begin(world, renews=False)
    first = await publish(it, 1)
    builder = world.new_host("builder")
    await it.dds(it.home, "site key", "blog", "--out", builder.home.root, "--budget", "1")
    await endow_as_stranger(it, first)
    live = await it.dds(builder, "publish", it.users.write({"index.html": PHOTO}, "built"), "--name", "blog", "--yes")
    assert live["stored"]["payment"]["until_ms"] > world.now_ms() + 3650 * DAY_S * 1000


async def an_endowed_site_is_rolled_back(world):
    it, _ = await begin(world, renews=False)
    first = await publish(it, 1)
    await endow_as_stranger(it, await publish(it, 2), "0.1")
    await it.dds(it.home, "site rollback", "blog", "--yes")
    assert await days(it, first) // 365 in (199, 200)


async def a_strangers_gift_does_not_bind_the_publisher(world):
    it, _ = await begin(world, renews=False)
    patron = await endow_as_stranger(it, first := await publish(it, 1))
    folder = it.users.write({"index.html": Random(1).randbytes(200_000)}, "same")
    assert "you named a shorter term" in await say(it, "publish", folder, "--name", "blog", "--term", "40d", "--yes")
    assert (await row(it, first))["paid_until_ms"] < world.now_ms() + 41 * DAY_S * 1000
    spare = format_tokens(await balance(it) - 10**9).split()[0]  # leaves five times the gift
    await it.dds(it.home, "wallet send", patron.account, spare, "--yes")
    folder = it.users.write({"index.html": PHOTO}, "next")
    assert "too much of your account" in await say(it, "publish", folder, "--name", "blog", "--yes")
    assert await balance(it) > 0.99 * 10**9


async def a_blog_is_endowed_with_a_tenth_of_the_account(world):
    def post(number):
        return (
            it.users.write({"index.html": Random(1).randbytes(200_000), "post.html": b"%d" % number}, "blog"),
            "--name",
            "blog",
        )

    it, _ = await begin(world, 5, renews=False)
    patron = await endow_as_stranger(it, first := await publish(it, 1), "0.000001")
    await it.dds(it.home, "wallet send", patron.account, format_tokens(await balance(it) - 10**9).split()[0], "--yes")
    await it.dds(it.home, "endow", first["address"], "0.0001", "--yes")
    promised = await days(it, first)
    assert (await say(it, "publish", *post(1), "--term", "30d", "--yes")).count("is endowed until") == 1
    (note,) = (await publish(it, 2))["notes"]
    assert re.search(r"costs up to 0\.0001.* your account, which must hold 11 times", note)
    live = await it.dds(it.home, "publish", *post(2), "--keep", "4", "--yes")
    assert await days(it, live) >= promised > 3650 and not live["notes"]
    (note,) = (await it.dds(it.home, "publish", *post(3), "--yes"))["notes"]
    assert f"{first['content']}, but its endowment goes on" in note


async def an_endowment_has_the_listed_date_and_stays_with_its_encoding(world):
    it, _ = await begin(world, renews=False)
    stored = await put(it, "photo")
    date = DATE.search(await say(it, "endow", stored["content"], "0.0002", "--yes"))[1]
    assert date in await say(it, "list") and date in await say(it, "endow", stored["content"], "--show")
    (pool,) = (await it.dds(it.home, "endow", stored["content"], "--show"))["endowments"]
    assert pool["lasts_epochs"] / 24 == pytest.approx(await days(it, stored), rel=0.01)
    assert "the ledger cannot verify" in await say(it, "tier move", stored["content"], "--to", *copies(4)[1:], status=2)


async def a_repack_ends_when_its_sources_did(world):
    it, me = await begin(world, renews=False)
    files = {"kept": PHOTO, "dropped": Random(2).randbytes(900_000)}
    old = await it.dds(it.home, "put", it.users.write(files, "old"), "--yes")
    new = await it.dds(it.home, "put", it.users.write({"kept": PHOTO}, "new"), "--yes")
    await world.leap(10 * DAY_S)
    before = (await row(it, new))["paid_until_ms"]
    assert (await me.rm(old["content"]))["compaction"]["segments_before"]
    assert 0 <= (await row(it, new))["paid_until_ms"] - before <= 3_600_000


async def a_funded_object_is_moved_by_its_name(world):
    it, me = await begin(world, 22, renews=False)
    await me.put("photo", PHOTO, "--term", "1y")
    await fund(it)
    await world.pass_epochs(2)
    before = await balance(it)
    moved = await it.dds(it.home, "tier move", "photo", "--to", "hot", "--yes")
    paid = sum(moved["payment"][each] for each in ("rent", "fee", "reserve"))
    assert moved["refund"] == pytest.approx(await balance(it) - before + paid, rel=0.01)
    assert (await it.dds(it.home, "stat", "photo"))["class_name"] == "hot"
    await it.dds(it.home, "tier auto", "photo", "--off")
    await it.dds(it.home, "placement explain", "photo")


@pytest.mark.parametrize(
    "story",
    [
        an_endowed_site_is_published_again,
        a_build_server_publishes_an_endowed_site,
        an_endowed_site_is_rolled_back,
        a_strangers_gift_does_not_bind_the_publisher,
        a_blog_is_endowed_with_a_tenth_of_the_account,
        an_endowment_has_the_listed_date_and_stays_with_its_encoding,
        a_repack_ends_when_its_sources_did,
        a_funded_object_is_moved_by_its_name,
    ],
)
def test_content_keeps_its_date_when_it_is_replaced(story, tmp_path):
    play(story, tmp_path)


def test_an_endowment_beyond_max_cost_is_explained():
    async def pay(confirm):
        return confirm(SimpleNamespace(total=2 * TOKEN, balance=100 * TOKEN))

    assert asyncio.run(match_endowment(pay, pytest.fail, 1, TOKEN)) == "that costs up to 2 ECHO, and max_cost allows 1 ECHO"


async def a_weaker_copy_is_put_for_longer(world):
    it, me = await begin(world, renews=False)
    await me.put("wedding", PHOTO, *copies(4))
    for years, options in enumerate([(), (*copies(2), "--dedup", "off")], 1):
        copy = await me.put("copy", PHOTO, *options, "--term", f"{years}y")
        assert (copy["parity"], (await me.rows())[0]["fragments"]) == (3, 4)
        assert await days(it, copy) >= 365 * years
        assert "the redundancy of wedding" in str(copy["notes"])
        assert not any("stored again" in each or "class small" in each for each in copy["notes"])
    sealed = me.folder / "copy", *copies(2), "--sealed", "--dedup", "off", "--yes"
    assert "would weaken" in await say(it, "put", *sealed, status=2)
    assert "nothing is refunded" in await say(it, "rm", "copy", "--yes")
    await world.leap(90 * DAY_S)
    assert await me.get("wedding") == PHOTO


async def a_copy_is_put_in_a_class_without_money(world):
    it, me = await begin(world, renews=False)
    wedding = await me.put("wedding", PHOTO)
    await fund(it)
    before = await days(it, wedding)
    await me.put("copy", PHOTO, *copies(4), "--term", "60d")
    assert await days(it, wedding) >= before > 3650


async def a_copy_is_put_in_a_class_that_does_not_renew(world):
    it, me = await begin(world, renews=False)
    scratch = await put(it, "scratch", *copies(4))
    await it.dds(it.home, "contract set", scratch["payment"]["contract"], "--no-renew")
    wedding = await me.put("wedding", PHOTO)
    await it.dds(it.home, "renew", "wedding", "--keep")
    await me.put("copy", PHOTO, *copies(4))
    assert await days(it, wedding) > 3650
    assert "also kept as wedding" in await say(it, "renew", "copy", "--no-keep", status=2)
    await me.rm("copy")
    assert (await row(it, wedding))["kept_term"] == "30d"
    await it.dds(it.home, "renew", "wedding", "--no-keep")


async def a_weaker_class_reuses_the_segments(world):
    it, me = await begin(world, 12, renews=False)
    wedding = await me.put("wedding", PHOTO)
    assert (await me.put("copy", PHOTO, *copies(2), "--term", "1y"))["reused_bytes"]
    assert (await row(it, wedding))["class_name"] == "small" and await days(it, wedding) >= 365
    assert (await it.dds(it.home, "stat", "wedding"))["contracts"] == [wedding["payment"]["contract"]]


async def an_unsealed_copy_is_put(world):
    it, me = await begin(world, renews=False)
    await me.put("wedding", PHOTO[:70_000], "--sealed")
    await me.put("copy", PHOTO[:70_000], "--dedup", "off", "--term", "1y")
    assert (await it.dds(it.home, "stat", "wedding"))["sealed"] == "all"


async def a_stronger_copy_replaces_the_first(world):
    it, me = await begin(world, renews=False)
    await me.put("wedding", PHOTO, *copies(2), "--term", "1y")
    copy = await me.put("copy", PHOTO, *copies(4))
    assert "of unused rent is refunded" in str(copy["notes"])
    await me.rm("copy")
    assert (await me.rows())[0]["fragments"] == 4 and await days(it, copy) >= 365


@pytest.mark.parametrize(
    "story",
    [
        a_weaker_copy_is_put_for_longer,
        a_copy_is_put_in_a_class_without_money,
        a_copy_is_put_in_a_class_that_does_not_renew,
        a_weaker_class_reuses_the_segments,
        an_unsealed_copy_is_put,
        a_stronger_copy_replaces_the_first,
    ],
)
def test_one_name_does_not_weaken_another(story, tmp_path):
    play(story, tmp_path)


async def a_sealed_put_reuses_what_is_paid_for_longer(world):
    it, me = await begin(world, renews=False)
    await me.put("wedding", PHOTO, "--term", "5y")
    album = it.users.write({"wedding": PHOTO, "new": Random(2).randbytes(70_000)}, "album")
    text = await say(it, "put", album, "--sealed", "--term", "30d", "--yes", "--verbose")
    assert "quote to seal what is stored for 5" in text, text
    assert (await it.dds(it.home, "stat", album.name))["sealed"] == "all"
    await it.dds(it.home, "catalog check")


def test_seals_that_outlast_a_puts_term_get_a_second_quote(tmp_path):
    play(a_sealed_put_reuses_what_is_paid_for_longer, tmp_path)
