"""What commands and servers do and say under a working key, and once it is revoked."""

import asyncio
from unittest.mock import patch

import pytest

from dds.api.client import Client
from dds.client.keys import objects
from dds.client.stores.catalog.sync import CatalogSync
from dds.primitives.errors import InputError, InsufficientBalance, UnavailableError
from dds.primitives.ids import account_text
from harness.sim.tester.faults import ROLLBACK_NOTICED_S
from harness.sim.tester.uploads import KEYS
from harness.sim.tester.world import HOUR_S
from tests.sim.test_bucket_undo import FILES, served, write
from tests.sim.test_carrying_over import begin, say
from tests.sim.test_inherited_stores import BLOBS, attack, check_uploads, start
from tests.sim.test_restore import data, now, wait_days
from tests.sim.test_working_keys import back_up, files_with, protect
from tests.support.virtual_time import play


def has_remedy(text):
    return all(each in text for each in ("laptop is revoked", "dds key add laptop", "dds key use"))


async def hint_in_python(host):
    async with Client(host.home.root) as client:
        with pytest.raises(InsufficientBalance) as caught:
            await client.put(data(3), max_cost="1")
        with pytest.raises(InputError) as quoted:
            await client.quote(data(3))
        assert quoted.value.hint == caught.value.hint
        assert str(quoted.value) == str(caught.value)
        return f"{caught.value} {caught.value.hint}"


async def a_key_is_revoked_elsewhere(world):
    it, me = await begin(world)
    backup = await protect(it)
    await me.put("photo", data(1), "--term", "1y")
    server = await it.buckets.start(it.home)
    gateway = await it.reading._uploads._start(it.home)
    assert " revoked" not in await say(it, "list") + await say(it, "wallet show")
    await it.dds(world.new_host("trusted"), "key revoke laptop --unused", *backup, "--yes")
    for program in server.program, gateway.program:
        answer = await world.finish(program, None)
        assert has_remedy(str(answer)), answer
    for days in 0, 20:
        await wait_days(world, days)
        for command in "list", "wallet show":
            assert has_remedy(text := await say(it, command)), text
        for words in ["s3 run"], ["put", it.users.write({"new": data(2)}, "new"), "--yes"]:
            assert has_remedy(str(answer := await world.dds(it.home, *words))), answer
        assert answer.error.startswith("this home's key laptop is revoked") and "balance" not in answer.error, answer
    script = world.embed(it.home, "script")
    assert has_remedy(await script.call(hint_in_python(it.home)))
    script.process.end()
    told = await say(it, "key restore", *backup[1:])
    assert "replaced" in told and "was revoked" in told
    assert " revoked" not in await say(it, "key restore", *backup[1:]) + await say(it, "list")


def test_a_revoked_home_says_how_to_get_the_new_key(tmp_path):
    play(a_key_is_revoked_elsewhere, tmp_path)


async def the_ledger_forgets_a_key(world):
    it, me = await begin(world)
    snapshot = world.snapshot(world.ledger)
    await protect(it)
    await me.put("photo", data(1), "--term", "1y")
    world.restore_ledger(world.ledger, snapshot)
    await world.leap(HOUR_S)
    await world.start(world.ledger).started()
    await world.leap(ROLLBACK_NOTICED_S)
    answer = await world.dds(it.home, "recover", "--yes")
    assert not answer.ok and "dds key protect --backup FILE" in answer.stderr, answer


def test_a_key_that_the_ledger_has_forgotten_is_not_sent_for_tokens(tmp_path):
    play(the_ledger_forgets_a_key, tmp_path)


async def an_image_has_an_unsent_put(world, is_revoked):
    it, me = await begin(world)
    backup = await protect(it)
    with patch.object(CatalogSync, "sync", side_effect=UnavailableError("offline")):
        await me.put("secret", data(1), "--term", "1y")
    image = world.snapshot(it.home)
    await it.dds(it.home, "catalog sync")
    await it.dds(it.home, "rm secret --erase --yes")
    if is_revoked:
        await it.dds(it.home, "key revoke laptop --unused", *backup, "--yes")
    world.restore(it.home, image)
    await it.dds(it.home, "key restore", *backup[1:])
    await it.dds(it.home, "catalog sync")
    assert await me.names() == []


@pytest.mark.parametrize("is_revoked", [False, True])
def test_a_disk_image_does_not_list_its_unsent_put_after_that_was_erased(tmp_path, is_revoked):
    play(an_image_has_an_unsent_put, tmp_path, is_revoked)


async def an_erased_post_is_restored(world):
    it, me = await begin(world)
    await me.put("post", b"a few words", "--append-log")
    await it.dds(it.home, "rm post --erase --yes")
    it.home = me.home = await it.users.restore(it.users.all[0])
    await it.dds(it.home, "restore post --erased --yes")
    await it.dds(it.home, "catalog sync")
    assert "post" in await me.names()


def test_a_restored_post_is_not_taken_for_an_unsent_put_that_was_erased(tmp_path):
    play(an_erased_post_is_restored, tmp_path)


async def a_site_has_a_custom_class(world):
    it, _ = await begin(world)
    backup = await protect(it)
    site = it.users.write({"index.html": data(1)}, "site")
    published = await it.dds(it.home, "publish", site, "--name", "blog", "--class", "custom", "-k", 1, "-m", 2, "--yes")
    await it.dds(it.home, "key revoke laptop --since", "3 days ago", *backup, "--yes")
    await it.dds(it.home, "get", published["address"], "--out", out := it.users.write({}, "out"))
    assert (out / "index.html").read_bytes() == data(1)


def test_a_site_in_a_custom_class_outlasts_a_revocation_from_before_it(tmp_path):
    play(a_site_has_a_custom_class, tmp_path)


async def a_home_with_a_former_key_erases(world):
    it, me = await begin(world)
    await me.put("photo", data(1), "--term", "1y")
    former = it.home
    it.home = await it.users.restore(it.users.all[0])
    backup = await protect(it)
    for remedy in "dds key protect", "dds key use":
        for words in [], ["--erase"]:
            answer = await world.dds(former, "rm", "photo", *words, "--yes")
            assert answer.error == "nothing was removed" and remedy in answer.stderr, answer
        former = it.home
        it.home = world.new_host(f"laptop-{len(world.network.machines)}")
        await it.dds(it.home, "key revoke laptop --unused", *backup, "--yes")


def test_a_home_with_a_former_key_does_not_claim_a_removal(tmp_path):
    play(a_home_with_a_former_key_erases, tmp_path)


async def a_new_home_was_used_before_the_revocation(world):
    it, me = await begin(world)
    await me.put("photo", data(1), "--term", "1y")
    backup = await protect(it)
    it.home = me.home = world.new_host("new-laptop")
    await say(it, "key revoke labtop --unused", *backup, "--yes", status=3)
    assert "has no key yet" in await say(it, "list", status=2)
    await it.dds(it.home, "network join", (await it.dds(world.founder, "network invite"))["invitation"])
    assert await me.names() == []
    unused = it.home.home.identity().seed
    assert (await it.dds(it.home, "key revoke laptop --unused", *backup, "--yes"))["is_installed"]
    assert await me.get("photo") == data(1)
    assert [each.name for each in files_with(unused, it.home.home.root)] == ["identity.key.replaced-1"]

    world.connect(funded := world.new_host("friend"))
    own = funded.home.identity().public
    await it.dds(it.home, "wallet send", account_text(own), 1, "--yes")
    it.home = funded
    assert "dds key restore FILE --name laptop" in await say(it, "key revoke laptop --unused", *backup, "--yes")
    assert funded.home.identity().public == own


def test_a_revocation_replaces_a_homes_identity_only_if_that_is_unused(tmp_path):
    play(a_new_home_was_used_before_the_revocation, tmp_path)


async def the_first_revocation_names_too_late_a_time(world):
    it, me = await begin(world)
    backup = await protect(it)
    await me.put("photo", data(1), "--term", "1y")
    safe = await now(world)
    await me.rm("photo", "--erase")
    await it.dds(it.home, "catalog sync")
    it.home = me.home = world.new_host("new-laptop")
    assert "as at the restore point of" in await say(it, "key revoke laptop --since", await now(world), *backup, "--yes")
    assert "dds restore --at TIME --erased" in await say(it, "key revoke laptop --since", safe, *backup, "--yes")
    assert await me.names() == []
    await it.dds(it.home, "restore --at", safe, "--erased", "--yes")
    assert await me.get("photo") == data(1)


def test_a_second_revocation_says_how_to_go_further_back(tmp_path):
    play(the_first_revocation_names_too_late_a_time, tmp_path)


async def protecting_is_interrupted(world):
    it, _ = await begin(world)
    backup = await back_up(it)
    with patch.object(objects, "inherit_catalog", side_effect=UnavailableError("offline")):
        await say(it, "key protect", *backup, "--yes", status=4)
    refused = await world.dds(it.home, "put", it.users.write({"": data(1)}, "late"), "--yes")
    assert not refused.ok and "dds key protect --backup FILE" in refused.stderr, refused


def test_a_put_after_an_unfinished_protect_names_the_remedy(tmp_path):
    play(protecting_is_interrupted, tmp_path)


async def servers_stop_on_their_first_day(world):
    async def refuse():
        raise UnavailableError("no nodes")

    it, me = await begin(world)
    it.uploads = it.reading._uploads
    backup = await protect(it)
    store, call = await start(it)
    await call(store._upkeep.round())
    await call(store.create_bucket("media"))
    await call(write(store, FILES))
    store._checkpoints.make = refuse
    await it.buckets.stop()
    assert "may lack a restore point: no nodes" in it.buckets.server.program.process.stderr.getvalue()
    counts = []
    for _ in range(3):
        store, call = await start(it)
        counts.append(len(await call(store.points.read())))
        await it.buckets.stop()
    assert counts == [1, 2, 2]
    await it.uploads._start(it.home)
    await asyncio.sleep(60)  # past its first point
    for blob in BLOBS:
        await it.uploads.upload_blob(KEYS[0], blob)
    await it.uploads.stop()
    since = await now(world)
    await world.embed(it.home, "thief").call(attack(it.home.home))
    it.home = me.home = world.new_host("new-server")
    await it.dds(it.home, "key revoke laptop --since", since, *backup, "--erased", "--yes")
    assert FILES.items() <= (await served(it)).items()
    await check_uploads(it, me)


def test_a_stopping_server_writes_a_restore_point(tmp_path):
    play(servers_stop_on_their_first_day, tmp_path)


async def money_comes_back(world):
    it, me = await begin(world)
    await protect(it)
    await me.put("photo", data(1), "--term", "1y")
    began_ms = world.now_ms()
    assert "returns to your account" in await say(it, "rm photo --erase -y")
    assert world.now_ms() - began_ms < 2000
    for command in "stake unbond 1", "stake release", "stake drain 0 1", "wallet withdraw", "contract withdraw hot all":
        await say(it, command, "-y", "--help")


def test_an_erasure_is_prompt_and_refunds_the_key_and_withdrawals_accept_yes(tmp_path):
    play(money_comes_back, tmp_path)


async def a_revocation_from_before_the_key_is_repeated_elsewhere(world):
    it, me = await begin(world)
    early = await now(world)
    await world.leap(2 * HOUR_S)
    backup = await protect(it)
    words = "key revoke laptop --since", early, *backup, "--yes"
    first = await it.dds(it.home, *words)
    await me.put("photo", data(1))
    again = await it.dds(world.new_host("new-laptop"), *words)
    assert (again["is_repeated"], again["account"]) == (True, first["account"])


def test_a_time_before_the_key_was_made_is_recognized_as_the_same(tmp_path):
    play(a_revocation_from_before_the_key_is_repeated_elsewhere, tmp_path)


async def an_image_with_an_unsent_put_outlasts_the_tombstone(world):
    it, me = await begin(world, 3)
    await me.put("diary", data(2), "--term", "5y")
    with patch.object(CatalogSync, "sync", side_effect=UnavailableError("offline")):
        secret = await me.put("secret", data(1), "--term", "2y")
    image = world.snapshot(it.home)
    await it.dds(it.home, "catalog sync")
    await me.rm("secret", "--erase")
    await wait_days(world, 400)
    await me.rm((await me.put("other", data(3)))["content"])  # which prunes the tombstones
    world.restore(it.home, image)
    await it.dds(it.home, "catalog sync")
    assert {each["name"]: each["health"] for each in await me.rows()} == {"diary": "healthy"}
    assert not (await world.dds(it.home, "get", secret["content"], "-o", it.users.write({}, "out"))).ok
    assert await me.names(await it.users.restore(it.owner)) == ["diary"]


def test_a_very_old_image_undoes_no_erasure(tmp_path):
    play(an_image_with_an_unsent_put_outlasts_the_tombstone, tmp_path)
