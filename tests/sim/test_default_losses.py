"""Ways in which default settings could lose data or money, on the real programs in virtual time."""

import asyncio
from random import Random

import pytest

from dds.api.client import Client
from dds.apps.cli.common.ledger_session import LedgerSession
from dds.client.alerts.notices import read_notices
from dds.client.buckets.store import open_store
from dds.client.objects.renewal import Renewal
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.client.stores.posts.posts import Posts
from dds.primitives.errors import NotEnoughNodes, NotFoundError, UnavailableError
from dds.primitives.ids import id_text
from harness.sim.tester.faults import ROLLBACK_NOTICED_S, ROLLBACK_REPORTED_S
from harness.sim.tester.objects import Objects
from harness.sim.tester.users import require
from harness.sim.tester.world import DAY_S
from tests.sim.test_setup import Laptop, saying
from tests.sim.test_small_networks import node_id, village
from tests.sim.test_working_keys import protect
from tests.support.virtual_time import play


async def put(it, name, size=200_000, *options, like=""):
    (source := it.world.root / name).write_bytes(Random(like or name).randbytes(size))
    return await it.dds(it.home, "put", source, *options, "--yes")


async def reached(point, command):
    await asyncio.wait([asyncio.create_task(point.wait()), command], return_when=asyncio.FIRST_COMPLETED)
    assert not command.done(), command.result()


async def ledger_forgets_a_put(world):
    it = await village(world, 4, with_content=False)
    await put(it, "earlier")
    snapshot = world.snapshot(world.ledger)
    photo = await put(it, "photo")
    await roll_back(world, snapshot)
    return it, photo


async def roll_back(world, snapshot):
    await world.pass_epochs(1)
    world.restore_ledger(world.ledger, snapshot)
    await world.leap(3600)
    await world.start(world.ledger).started()
    await world.leap(ROLLBACK_NOTICED_S)
    await asyncio.sleep(ROLLBACK_REPORTED_S)


async def the_daily_check_registers_it_again(world, user):
    async def program():
        async with Client(it.home.home.root):
            pass

    it, photo = await ledger_forgets_a_put(world)
    await world.leap(2 * DAY_S)
    if user == "daemon":
        assert await Objects(it.users).start_daemon(it.home)
        await asyncio.sleep(200)
    elif user == "python":
        await world.embed(it.home, "program").call(program())
    else:
        await it.dds(it.home, "stat", "earlier")
    found = await it.dds(world.founder, "stat", photo["content"])
    assert found["term"] == "paid" and found["paid_until_ms"] >= photo["payment"]["until_ms"] - 2 * 3_600_000


@pytest.mark.parametrize("user", ["daemon", "command", "python"])
def test_what_a_restored_ledger_forgot_is_registered_again_unasked(tmp_path, user):
    play(the_daily_check_registers_it_again, tmp_path, user)


async def ledger_forgets_a_built_version(world):
    it, builder = await village(world, 4, with_content=False), world.new_host("builder")
    await it.dds(it.home, "publish", it.users.write({"a": b"one"}, "v1"), "--name", "blog", "--yes")
    await it.dds(it.home, "site key", "blog", "--out", builder.home.root, "--budget", 5)
    snapshot = world.snapshot(world.ledger)
    live = await it.dds(builder, "publish", it.users.write({"a": Random(1).randbytes(200_000)}, "v2"), "--name", "blog")
    await roll_back(world, snapshot)
    await world.leap(2 * DAY_S)
    await it.dds(it.home, "list")
    assert (await it.dds(world.founder, "stat", live["content"]))["term"] == "paid"


def test_the_live_version_of_a_build_key_is_registered_again_unasked(tmp_path):
    play(ledger_forgets_a_built_version, tmp_path)


async def ledger_forgets_a_working_key(world, has_put):
    it = await village(world, 4, with_content=False)
    await put(it, "earlier")
    snapshot = world.snapshot(world.ledger)
    backup = await protect(it)
    stored = await put(it, "photo") if has_put else None
    await it.dds(it.home, "stat", "earlier")  # the first check is due a day after the first command
    await roll_back(world, snapshot)
    await world.leap(2 * DAY_S)
    await world.dds(it.home, "stat", "earlier")
    (notice,) = [each for each in read_notices(it.home.home, world.now_ms()) if each.code == "key-forgotten"]
    assert "forgotten this key" in notice.found and "dds key protect --backup FILE" in notice.todo
    await it.dds(it.home, "key protect", *backup, "--yes")
    await world.leap(2 * DAY_S)
    await it.dds(it.home, "stat", "earlier")
    assert "key-forgotten" not in [each.code for each in read_notices(it.home.home, world.now_ms())]
    assert stored is None or (await it.dds(world.founder, "stat", stored["content"]))["term"] == "paid"


@pytest.mark.parametrize("has_put", [False, True])
def test_a_forgotten_working_key_raises_an_alert_that_names_the_one_step_for_its_owner(tmp_path, has_put):
    play(ledger_forgets_a_working_key, tmp_path, has_put)


async def ledger_forgets_the_buckets(world):
    async def start(home, name):
        async with open_client(home.home) as client, open_store(client, name, PutOptions("custom", 2, 1)) as store:
            if not store.buckets():
                await store.create_bucket(home.name)
            return [*store.buckets()], store._journal._log.holders.group.nodes

    async def switch_off(nodes):
        for host in world.nodes:
            if node_id(host) in map(id_text, nodes):
                await host.daemon.stop()

    it = await village(world, 10, with_content=False)
    await it.dds(it.home, "catalog off")
    await put(it, "earlier", 200_000)
    snapshot = world.snapshot(world.ledger)
    _, holders = await world.embed(it.home, "server").call(start(it.home, "default"))
    await put(it, "photo")
    await roll_back(world, snapshot)
    new = await it.users.restore(it.owner)
    await switch_off(holders)
    with pytest.raises(NotEnoughNodes, match="the ledger was restored"):
        await world.embed(new, "server").call(start(new, "default"))
    for host in world.nodes:
        if node_id(host) in map(id_text, holders):
            await world.start(host).started()
    await world.leap(600)
    with pytest.raises(NotFoundError, match="the ledger does not list it"):
        await world.embed(new, "server").call(start(new, "default"))
    assert (await world.embed(new, "server").call(start(new, "other")))[0] == [new.name]


def test_after_a_rollback_silent_holders_do_not_make_a_store_new(tmp_path):
    play(ledger_forgets_the_buckets, tmp_path)


async def the_limit_leaves_it_to_the_owner(world):
    it, photo = await ledger_forgets_a_put(world)
    config = it.home.home.config_file
    config.write_text('unattended_limit = "0 ECHO"\n' + config.read_text())
    await world.leap(2 * DAY_S)
    said = (await world.dds(it.home, "stat", "earlier")).stderr
    assert "unattended_limit" in said and "dds recover" in said
    assert photo["content"] in [row["content"] for row in (await it.dds(it.home, "recover", "--yes"))["contents"]]


def test_a_recovery_beyond_the_unattended_limit_raises_an_alert(tmp_path):
    play(the_limit_leaves_it_to_the_owner, tmp_path)


async def removal_stops_the_sponsorship(world):
    async def state(stored):
        return (await it.dds(it.home, "sponsor", stored["content"]))["state"]

    it = await village(world, 3, with_content=False)
    film, song = await put(it, "film"), await put(it, "song")
    await put(it, "tune", like="song")
    for each in (film, song):
        await it.dds(it.home, "sponsor", each["content"], 1, "--yes")
    said = require(await world.dds(it.home, "rm", "film", "song", "--yes")).stderr
    assert [await state(film), await state(song)] == ["stopped", "running"]  # the song has another name
    assert f"dds sponsor {film['content']} --stop" in said


def test_removing_an_object_stops_paying_for_its_reads(tmp_path):
    play(removal_stops_the_sponsorship, tmp_path)


async def segment_moves_at_the_prompt(world, command):
    it = await village(world, 4, with_content=False)
    # Stripes that the segment has lost would be refused, and those that it has gained would silently go unpaid.
    before, after = (2, 1) if command == "renew" else (1, 2)
    film = (await put(it, "film", 5_000_000, "--class", "custom", "-k", before, "-m", 2))["content"]
    await world.pass_epochs(2)
    owner, name = {"renew": (Renewal, "_plan"), "sponsor": (LedgerSession, "warn_of_draining")}[command]
    before_the_prompt = getattr(owner, name)
    is_asked, has_moved = asyncio.Event(), asyncio.Event()

    async def then_wait(*arguments):
        setattr(owner, name, before_the_prompt)
        result = await before_the_prompt(*arguments)
        is_asked.set()
        await has_moved.wait()
        return result

    setattr(owner, name, then_wait)
    paying = asyncio.create_task(world.dds(world.founder, command, film, *[1] * (command == "sponsor"), "--yes"))
    await reached(is_asked, paying)
    await it.dds(it.home, "tier move", film, "--to", "custom", "-k", after, "-m", 2, "--yes")
    has_moved.set()
    answer = await paying
    if command == "sponsor":
        assert answer.ok, answer
    else:
        assert not answer.ok and "nothing was paid" in answer.stderr, answer
        (row,) = (await it.dds(world.founder, "renew", film, "--yes"))["contents"]
        assert row["problem"] is None


@pytest.mark.parametrize("command", ["renew", "sponsor"])
def test_the_former_stripes_of_a_segment_that_moves_during_a_prompt_are_not_paid_for(tmp_path, command):
    play(segment_moves_at_the_prompt, tmp_path, command)


async def removal_of_the_log_fails_halfway(world):
    async def put_meanwhile_or_fail(posts, *arguments, **options):
        Posts.pack = fail
        result = await pack(posts, *arguments, **options)
        is_asked.set()
        await has_put.wait()
        return result

    async def fail(*arguments, **options):
        raise UnavailableError("cut off")

    it = await village(world, 4, with_content=False)
    await put(it, "post-0", 500, "--append-log")
    pack, is_asked, has_put = Posts.pack, asyncio.Event(), asyncio.Event()
    Posts.pack = put_meanwhile_or_fail
    removing = asyncio.create_task(world.dds(it.home, "rm", "posts.log", "--yes"))
    await reached(is_asked, removing)
    late = await put(it, "late", 500)
    assert late["class_name"] == "log"
    has_put.set()
    assert "cut off" in (await removing).stderr
    Posts.pack = pack
    await world.leap(2 * DAY_S)
    assert "the daily check has cancelled that" in (await world.dds(it.home, "stat", "post-0")).stderr
    await world.leap(20 * DAY_S)
    await world.pass_epochs(2)
    await it.dds(world.founder, "get", late["content"], "-o", world.root / "out")
    assert (world.root / "out").read_bytes() == Random("late").randbytes(500)


def test_a_post_outlives_a_removal_of_its_log_that_fails_halfway(tmp_path):
    play(removal_of_the_log_fails_halfway, tmp_path)


async def key_backup_with_an_own_passphrase(world):
    async def data():
        return (await world.dds(laptop.host, "status")).results[0]["data"]

    it = await village(world, 4, with_content=False)
    laptop, mine = Laptop(it, "laptop"), "a passphrase of my own"
    await laptop.join(answer=saying(Its=[mine], again=[mine]))
    folder = it.users.write({"diary": Random(1).randbytes(200_000)}, "folder")
    await it.dds(laptop.host, "put", folder, "--yes")
    assert (await data())["state"] == "at-risk" and "may exist only on this machine" in (await data())["text"]
    assert "outlasts this disk" in (await world.dds(laptop.host, "backup", folder, "--yes")).stderr
    await laptop.type("dds setup", saying(copied=["y"]))
    assert "key backup" not in (await data())["text"] and (await laptop.states())["key backup"] == "done"


def test_a_key_backup_from_setup_counts_once_its_owner_has_copied_it(tmp_path):
    play(key_backup_with_an_own_passphrase, tmp_path)


async def a_new_home_recovers_what_was_renewed_beyond_its_promise(world):
    it = await village(world, 4, with_content=False)
    await put(it, "earlier", 200_000, "--term", "1y")
    snapshot = world.snapshot(world.ledger)
    photo = await put(it, "photo", 200_000, "--term", "3d")
    await world.leap(5 * DAY_S)
    assert (await it.dds(world.founder, "stat", photo["content"]))["term"] == "paid"
    await roll_back(world, snapshot)
    await it.dds(await it.users.restore(it.owner), "recover", "--yes")
    assert (await it.dds(world.founder, "stat", photo["content"]))["term"] == "paid"


def test_a_new_home_recovers_what_was_renewed_beyond_its_promise(tmp_path):
    play(a_new_home_recovers_what_was_renewed_beyond_its_promise, tmp_path)
