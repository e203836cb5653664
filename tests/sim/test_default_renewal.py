"""Automatic renewal is on unless the owner turns it off. The real programs, in virtual time."""

import asyncio

import pytest

from dds.api.client import Client
from dds.client.payment.put_payment import PutPayment
from dds.client.payment.renewal_budget import set_budget
from dds.client.session import open_client
from dds.ledger.price_limit import NO_LIMIT
from dds.primitives.money import TOKEN
from dds.storage.homes.home import ClientConfig
from harness.sim.tester.world import DAY_S
from tests.sim.test_carrying_over import begin
from tests.sim.test_restore import data
from tests.sim.test_working_keys import now, protect
from tests.support.virtual_time import play


async def limit(it, home=None):
    return (await it.dds(home or it.home, "list", "--no-health"))["renew_limit"]


async def in_program(it, work):
    async def run():
        async with open_client(it.home.home) as client:
            return await work(client)

    return await it.world.embed(it.home, "script").call(run())


async def a_program_publishes(world):
    async def publish():
        async with Client(it.home.home.root) as client:
            return await client.publish({"index.html": "<h1>Hello</h1>"}, "hello", max_cost="0.01")

    it, me = await begin(world, 3)
    await world.embed(it.home, "program").call(publish())
    for _ in range(2):
        await world.leap(20 * DAY_S)
        await world.pass_epochs(1)
    assert {(row["term"], row["in_grace"], row["renews"]) for row in await me.rows()} == {("paid", False, True)}


def test_a_site_that_a_program_has_published_outlasts_its_term(tmp_path):
    play(a_program_publishes, tmp_path)


async def first_content(world, way):
    it, me = await begin(world, 3)
    await it.dds(it.home, "put", it.users.write({"": data(1)}, "photo"), "--explain")
    assert await limit(it) is None, "a quote changes nothing"
    if way == "renew":
        theirs = await it.dds(world.founder, "put", it.users.write({"": data(1)}, "photo"), "--yes")
        await it.dds(it.home, "renew", theirs["content"], "--yes")
    else:
        await me.put("note", data(1, 900), way)
    assert await limit(it) == NO_LIMIT


@pytest.mark.parametrize("way", ["--segment", "--append-log", "renew"])
def test_the_first_content_turns_it_on(tmp_path, way):
    play(first_content, tmp_path, way)


async def an_earlier_release_has_stored(world):
    it, me = await begin(world, 3)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ClientConfig, "first_budget", None)
        await me.put("photo", data(1))
    assert await limit(it) is None
    await world.leap(2 * DAY_S)
    await me.rows()
    assert await limit(it) == NO_LIMIT


def test_the_daily_check_turns_it_on_for_what_is_stored_already(tmp_path):
    play(an_earlier_release_has_stored, tmp_path)


async def the_owner_turns_it_off(world):
    it, me = await begin(world)
    second = await it.users.restore(it.owner)
    await it.dds(it.home, "renew --auto off")
    await me.put("photo", data(1), home=second)
    await it.buckets.start(second)
    await it.buckets.stop()
    await world.leap(2 * DAY_S)
    assert [await limit(it, second), await limit(it)] == [0, 0]
    backup = await protect(it)
    await me.put("letter", data(2))
    assert await limit(it) == 0
    await it.dds(it.home, "key revoke laptop --unused --yes", *backup)
    await me.put("diary", data(3))
    assert await limit(it) == 0


def test_off_holds_in_all_homes_and_for_all_heirs(tmp_path):
    play(the_owner_turns_it_off, tmp_path)


async def it_is_turned_off_after_the_key_was_last_safe(world, is_owner):
    it, me = await begin(world)
    await me.put("photo", data(1))
    backup = await protect(it)
    since = await now(world)
    if is_owner:
        await it.dds(it.home, "renew --auto off")
    else:
        await in_program(it, lambda client: set_budget(client.ledger(), client.network.key, 0))
    await it.dds(it.home, "key revoke laptop --yes --since", since, *backup, *["--renewal"] * (not is_owner))
    assert await limit(it) == (0 if is_owner else NO_LIMIT)


@pytest.mark.parametrize("is_owner", [True, False])
def test_a_revocation_undoes_a_thiefs_off_but_not_the_owners(tmp_path, is_owner):
    play(it_is_turned_off_after_the_key_was_last_safe, tmp_path, is_owner)


async def renewal_settings(it):
    contracts = (await it.dds(it.home, "contract list"))["contracts"]
    return await limit(it), {each["class_name"]: each["renews"] for each in contracts}


async def another_home_revokes(world, change):
    it, me = await begin(world, 3)
    await me.put("photo", data(1))
    backup = await protect(it)
    since = await now(world)
    before = await renewal_settings(it)
    await it.dds(it.home, change.format(*before[1]))
    chosen = await renewal_settings(it)
    assert chosen != before
    it.home = world.new_host("new-laptop")
    undecided = await world.dds(it.home, "key revoke laptop --yes --since", since, *backup)
    assert undecided.status == 2 and "--no-renewal" in undecided.stderr
    await it.dds(it.home, "key revoke laptop --yes --no-renewal --since", since, *backup)
    await me.put("letter", data(2), home=it.home)
    assert await renewal_settings(it) == chosen


@pytest.mark.parametrize("change", ["renew --auto off", "renew --auto 3", "contract set {} --no-renew"])
def test_a_revocation_elsewhere_renews_more_than_was_last_chosen_only_if_the_owner_says_so(tmp_path, change):
    play(another_home_revokes, tmp_path, change)


async def another_home_chooses_during_the_first_put(world):
    it, _ = await begin(world, 3)
    second = await it.users.restore(it.owner)
    quoted, chosen = asyncio.Event(), asyncio.Event()
    usual = PutPayment.begin

    async def waiting(*args, **kwargs):  # as at a prompt
        await usual(*args, **kwargs)
        quoted.set()
        await chosen.wait()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(PutPayment, "begin", waiting)
        put = world.launch(it.home, "put", it.users.write({"": data(1)}, "photo"), "--yes")
        await quoted.wait()
        await it.dds(second, "renew --auto 1")
        await asyncio.sleep(40)
        chosen.set()
        assert (await world.finish(put, None)).ok
    assert await limit(it) == TOKEN


def test_a_first_put_does_not_undo_a_choice_made_since_its_quote(tmp_path):
    play(another_home_chooses_during_the_first_put, tmp_path)
