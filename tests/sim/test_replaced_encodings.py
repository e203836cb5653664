"""The notice period covers the encodings that a working key replaces."""

from dds.client.objects.home_terms import all_contents, needs_of_home
from dds.client.session import open_client
from dds.ledger.records import REPLACED, SEGMENTS
from dds.primitives.cid import cid_text
from harness.sim.tester.changes import Changes
from harness.sim.tester.theft import encodings
from tests.sim.test_carrying_over import begin
from tests.sim.test_own_terms import days
from tests.sim.test_restore import data, wait_days
from tests.sim.test_working_keys import protect
from tests.support.virtual_time import play


async def in_session(it, work):
    async def run():
        async with open_client(it.home.home) as client:
            needs = await needs_of_home(client.network, client.catalog, all_contents(client.catalog))
            return await work(client, {cid_text(content): [*each] for content, each in needs.items()})

    return await it.world.embed(it.home, "library").call(run())


async def entry(it, stored, table=SEGMENTS):
    (found,), _ = await in_session(it, lambda client, needs: client.ledger().proven([(table, needs[stored["content"]][0])]))
    return found


async def rooms(client, needs):
    found = await client.ledger().find_many([(SEGMENTS, at) for each in needs.values() for at in each])
    return [each.loss_tolerance for each in found if each and each.room]


async def everything_is_reencoded_to_noise(world):
    it, me = await begin(world, renews=False)
    photo = await me.put("photo", data(1), "--term", "10y")
    backup = await protect(it)
    await world.pass_epochs(2)
    before = await entry(it, photo)
    kept = await in_session(it, rooms)
    for _ in range(3):
        assert await in_session(it, lambda client, needs: encodings.attack(client)) >= 2  # the photo and the catalog
        await world.pass_epochs(1)
    assert await in_session(it, rooms) == kept != []
    await world.pass_epochs(2)
    await wait_days(world, 12)
    it.home = me.home = world.new_host("new-laptop")
    await it.dds(it.home, "key revoke laptop", "--since", "20 days ago", *backup, "--yes")
    after = await entry(it, photo)
    assert (after.segment_root, after.tiering) == (before.segment_root, None)
    assert after.sponsors[0].end_epoch == before.sponsors[0].end_epoch
    assert await me.get("photo") == data(1)
    await wait_days(world, 3)
    assert await me.get("photo") == data(1)
    assert await days(it, photo) > 3590


def test_a_revocation_brings_back_the_bytes_and_the_term(tmp_path):
    play(everything_is_reencoded_to_noise, tmp_path)


async def the_owner_moves_and_a_stranger_stores_the_same(world):
    it, me = await begin(world, renews=False)
    await protect(it)
    photo = await me.put("photo", data(1), "--term", "1y")
    await me.put("scratch", data(2), "--term", "1d")
    await Changes(it.users, None).grow(1)
    await wait_days(world, 3)
    await it.dds(it.home, "tier upgrade", "--yes")
    assert await entry(it, photo, REPLACED)
    assert set(await in_session(it, rooms)) == {(await entry(it, photo)).loss_tolerance}
    assert await days(it, photo) > 355
    world.connect(stranger := world.new_host("stranger"))
    await world.pay((await it.dds(stranger, "wallet show"))["account"])
    assert (await it.dds(stranger, "put", it.users.write({"": data(1)}, "photo"), "--yes"))["sent_bytes"]
    expired = it.users.write({"": data(2)}, "scratch")
    assert "may still restore" in (await world.dds(stranger, "put", expired, "--yes")).error
    await it.dds(stranger, "put", expired, "--yes")
    await me.put("scratch", data(2))
    await wait_days(world, 15)
    assert not await entry(it, photo, REPLACED)
    assert [await me.get("photo"), await me.get("scratch")] == [data(1), data(2)]


def test_a_working_key_upgrades_and_others_store_their_own_copy_meanwhile(tmp_path):
    play(the_owner_moves_and_a_stranger_stores_the_same, tmp_path)


async def a_consent_is_inherited(world):
    it, me = await begin(world)
    await it.dds(it.home, "renew --auto 1 --yes")
    photo = await me.put("photo", data(1), "--term", "1y")
    backup = await protect(it)
    before = await entry(it, photo)
    await Changes(it.users, None).grow(3)
    await wait_days(world, 22)
    await world.pass_epochs(4)
    assert (await entry(it, photo)).loss_tolerance == 4
    await it.dds(it.home, "key revoke laptop", "--since", "5 days ago", *backup, "--yes")
    after = await entry(it, photo)
    assert (after.segment_root, after.sponsors[0].end_epoch) == (before.segment_root, before.sponsors[0].end_epoch)
    assert await me.get("photo") == data(1)


def test_holders_widen_with_the_consent_of_the_root_and_a_revocation_undoes_a_move(tmp_path):
    play(a_consent_is_inherited, tmp_path)
