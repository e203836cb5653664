"""`dds restore` and `dds list --removed`, on the real programs in virtual time."""

import asyncio
import re
import shlex
from contextlib import nullcontext
from random import Random
from unittest.mock import patch

import pytest

from dds import Client
from dds.client.objects.removal import Removal
from dds.client.replicated.log.logs import Logs
from dds.client.session import open_client
from dds.client.stores.posts.post_packs import PostPacks
from dds.node.keep.service import NodeService
from dds.primitives.cid import cid_of, cid_text, parse_cid
from dds.primitives.errors import InputError, UnavailableError
from dds.primitives.hashing import sha256
from dds.runtime.dates import date_text, iso_text
from dds.storage.client_state.tombstones import Tombstones
from dds.wire.catalog import SALT_BYTES, Root, seal
from harness.sim.tester.erasure import KEYS, Erased, Erasures
from harness.sim.tester.world import DAY_S
from tests.sim.test_carrying_over import begin, say
from tests.sim.test_erasure import is_readable
from tests.sim.test_names import Owner
from tests.sim.test_own_terms import balance, days, publish
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play


def data(seed, size=200_000):
    return Random(seed).randbytes(size)


async def removed(it, *words, home=None):
    return (await it.dds(home or it.home, "list", "--removed", *words))["removed"]


async def wait_days(world, count):
    await world.leap(count * DAY_S)
    await world.pass_epochs(2)


async def now(world):
    await asyncio.sleep(2)
    moment = iso_text(world.now_ms())
    await asyncio.sleep(2)
    return moment


async def page_of(it, site):
    it.world.connect(reader := it.world.new_host(it.users.write({}, "reader").name))
    await it.dds(reader, "get", site["address"], "-o", out := it.users.write({}, "out"))
    return (out / "index.html").read_bytes()


async def undo(it, removal, home=None):
    _, *words, _, _ = shlex.split(removal["undo"])  # without `dds` and `--home PATH`
    return await it.dds(home or it.home, *words, "--yes")


async def a_script_removes_everything(world, options):
    it, me = await begin(world, renews=False)
    files = {"photo": data(1), "diary": data(2), "note": data(3, 900), "brief": data(4)}
    photo = await me.put("photo", files["photo"], "--term", "10y")
    await me.put("diary", files["diary"], "--private", "--term", "1y")
    await me.put("note", files["note"], "--append-log")
    await me.put("brief", files["brief"], "--term", "3d")
    await me.put("unwanted", data(5), "--term", "1y")
    await me.rm("unwanted")
    site = await publish(it, 6, "--term", "1y")
    before = await now(world)
    for name in (*files, "blog"):
        assert (await me.rm(name, "--force", *options))["restorable_until_ms"] >= world.now_ms() + 14 * DAY_S * 1000
    newer = await me.put("photo", data(7), "--term", "1y")
    await wait_days(world, 13)
    home = it.home = me.home = await it.users.restore(it.owner)
    assert {row["name"] for row in await removed(it)} == {*files, "unwanted", "site/blog", "blog.site.head"}
    if options:
        assert not (await it.dds(home, "restore", "--at", before, "--yes"))["restored"]
        assert "--erased" in await say(it, "restore", "diary", "--yes", status=2)
        assert not await is_readable(world, it, photo["content"])
    words = "restore", "--at", before, *["--erased"] * len(options)
    money = await balance(it)
    plan = await it.dds(home, *words, "--dry-run")
    assert not (await world.dds(home, *words)).ok
    assert (await balance(it), await me.names()) == (money, ["photo"])
    done = await it.dds(home, *words, "--yes")
    assert 0 < done["cost"] <= plan["cost"] < photo["payment"]["rent"] // 50
    assert [row["name"] for row in await removed(it)] == ["unwanted"]
    await wait_days(world, 20)
    assert not await removed(it)
    assert "time to restore it is over" in await say(it, "restore", "unwanted", "--yes", status=3)
    assert await me.get(photo["content"]) == files.pop("photo")
    assert [row["content"] for row in await me.rows("photo")] == [newer["content"], photo["content"]]
    assert {name: await me.get(name) for name in files} == files
    assert await page_of(it, site) == data(6)
    assert await days(it, photo) > 3600
    await it.dds(home, "catalog check")


@pytest.mark.parametrize("options", [(), ("--erase",)])
def test_a_new_machine_restores_a_home_on_day_13(tmp_path, options):
    play(a_script_removes_everything, tmp_path, options)


async def removals_are_undone_as_printed(world):
    it = await village(world, 4, with_content=False, renews=False)
    me = Owner(world, it)
    await it.dds(it.home, "catalog off")
    stored = await me.put("it's a photo", data(1), "--term", "2y")
    await me.put("copy", data(1))
    many = [f"{number}.txt" for number in range(9)]
    for name in many:
        await me.put(name, name.encode(), "--append-log")
    names = await me.names()
    for what in (["copy"], ["it's a photo"], [stored["content"]], many):
        await asyncio.sleep(2)
        removal = await me.rm(*what)
        await world.pass_epochs(4)
        assert await me.names() != names
        await undo(it, removal)
        assert await me.names() == names
        assert not await removed(it)
    assert "is stored" in await say(it, "restore", "copy", "--yes")
    assert "list --removed" in await say(it, "restore", "cpy", "--yes", status=2)
    await wait_days(world, 20)
    assert await me.get("copy") == data(1)
    assert await me.get("8.txt") == b"8.txt"
    assert await days(it, stored) > 700


def test_rm_prints_the_command_that_undoes_it(tmp_path):
    play(removals_are_undone_as_printed, tmp_path)


async def a_build_overwrites_a_site(world):
    it, _ = await begin(world, renews=False)
    good = await publish(it, 1, "--keep", "2", "--term", "2y")
    await publish(it, 2)
    await it.dds(it.home, "site rollback", "blog", "--yes")
    before = await now(world)
    for seed in (3, 4, 5):
        await publish(it, seed, "--keep", "1")
    after = await now(world)
    await wait_days(world, 13)
    it.home = await it.users.restore(it.owner)
    for moment, seed in ((before, 1), (after, 5), (before, 1)):
        await it.dds(it.home, "restore", "blog", "--at", moment, "--yes")
        assert await page_of(it, good) == data(seed)
    await wait_days(world, 20)
    assert await page_of(it, good) == data(1)
    assert await days(it, good) > 690


def test_a_site_goes_back_beyond_its_history(tmp_path):
    play(a_build_overwrites_a_site, tmp_path)


async def printed_times_are_pasted(world):
    it, me = await begin(world)
    for seed, wait_s in ((1, 120), (2, 120), (3, 1), (4, 120)):
        await asyncio.sleep(65 - world.now_ms() % 60_000 / 1000 if seed != 4 else 1)
        site = await publish(it, seed)
        await asyncio.sleep(wait_s)
    times = dict(re.findall(r"(?m)^ +(\d)  (.*?)  ", await say(it, "site history blog")))
    assert [times[each].count(":") for each in "1234"] == [1, 1, 2, 2]
    assert "shows its version of" in await say(it, "restore blog --yes --at", times["4"])
    for seed in (2, 3, 1, 4):
        assert times[str(seed)] in await say(it, "restore blog --yes --at", times[str(seed)])
        assert await page_of(it, site) == data(seed)
    await me.put("photo", data(5))
    await me.rm("photo")
    (row,) = await removed(it)
    assert (await it.dds(it.home, "restore", "photo", "--at", date_text(row["removed_ms"]), "--yes"))["restored"]


def test_a_printed_time_selects_its_version_and_undoes_its_removal(tmp_path):
    play(printed_times_are_pasted, tmp_path)


async def the_catalog_is_wiped(world):
    async def overwrite():
        async with Client(it.home.home.root) as client:
            heads = client._opened()[0].heads
            key = heads.key("catalog")
            empty = seal(key.signer.seed, bytes(SALT_BYTES), Root(b"stranger"))
            await heads.update(key, await heads.resolve(key.name), f"/ipfs/{first['content']}", note=empty)

    async def restore():
        async with Client(home.home.root) as client:
            assert {each.name for each in await client.removed()} == {"diary", "photo"}
            done = await client.restore(at="13 days", max_cost="0.01")
            assert (len(done.contents), done.problems) == (2, [])

    it, me = await begin(world)
    first = await me.put("photo", data(1), "--term", "1y")
    await me.put("diary", data(2), "--private", "--term", "1y")
    await wait_days(world, 1)
    Tombstones.add = lambda self, tombstones: None
    await me.rm("diary")
    await world.embed(it.home, "overwrite").call(overwrite())
    await wait_days(world, 12)
    home = me.home = await it.users.restore(it.owner)
    assert not await me.names()
    await world.embed(home, "restore").call(restore())
    await wait_days(world, 20)
    assert (await me.get("photo"), await me.get("diary")) == (data(1), data(2))


def test_a_restore_point_outlasts_an_overwritten_head(tmp_path):
    play(the_catalog_is_wiped, tmp_path)


async def release(it, content):
    """Remove it as retention does. It stays online, so `dds renew` can take it back."""

    async def work():
        async with open_client(it.home.home) as client:
            await client.remove([parse_cid(content)], is_undoable=True)

    await it.world.embed(it.home, "release").call(work())


async def a_neighbour_of_erased_data_is_restored(world, command):
    it, me = await begin(world)
    secret = await me.put("secret", data(1, 2000), "--append-log")
    note = await me.put("note", data(2, 2000), "--append-log")
    await it.dds(it.home, "compact", "--yes")
    await (me.rm("note") if command == "restore" else release(it, note["content"]))
    gone_by_ms = (await me.rm("secret", "--erase"))["gone_by_ms"]
    await wait_days(world, 13)
    name = "note" if command == "restore" else note["content"]
    await it.dds(it.home, command, name, "--term", "1y", "--yes")
    await wait_days(world, 2)
    assert command == "renew" or not await removed(it)
    erased = Erased(it.owner, parse_cid(secret["content"]), data(1, 2000), gone_by_ms)
    await Erasures(it.users, it.faults, it.reading._uploads)._check_disks(erased)
    assert await me.get(name) == data(2, 2000)


@pytest.mark.parametrize("command", ["restore", "renew"])
def test_an_erasure_keeps_its_date_when_its_segment_is_taken_back(tmp_path, command):
    play(a_neighbour_of_erased_data_is_restored, tmp_path, command)


async def a_renewed_neighbour_is_removed_before_its_repack(world):
    it, me = await begin(world)
    await me.put("secret", data(1, 2000), "--append-log")
    note = (await me.put("note", data(2, 2000), "--append-log"))["content"]
    await it.dds(it.home, "compact", "--yes")
    await release(it, note)
    await me.rm("secret", "--erase")
    with patch("dds.apps.cli.common.overdue_check.catch_up"):  # as if it were killed before the repack
        await it.dds(it.home, "renew", note, "--term", "1y", "--yes")
    await wait_days(world, 20)
    await me.rm(note)
    assert await Erasures(it.users, it.faults, None).start_daemon(it.home)
    await asyncio.sleep(40)
    await wait_days(world, 13)
    await it.dds(it.home, "restore", note, "--yes")
    assert await me.get(note) == data(2, 2000)


def test_an_earlier_erasure_does_not_cut_the_notice_of_a_later_removal(tmp_path):
    play(a_renewed_neighbour_is_removed_before_its_repack, tmp_path)


async def a_segment_from_before_a_repack_is_restored(world):
    it, me = await begin(world)
    secret = await me.put("secret", data(1, 2000), "--append-log")
    await me.put("note", data(2, 2000), "--append-log")
    await it.dds(it.home, "compact", "--yes")
    await me.rm("note")
    await it.dds(it.home, "compact", "--purge", "--yes")
    gone_by_ms = (await me.rm("secret", "--erase"))["gone_by_ms"]
    me.home = await it.users.restore(it.owner)
    await it.dds(me.home, "restore", "note", "--term", "1y", "--yes")
    await wait_days(world, 15)
    erased = Erased(it.owner, parse_cid(secret["content"]), data(1, 2000), gone_by_ms)
    await Erasures(it.users, it.faults, it.reading._uploads)._check_disks(erased)
    assert await me.get("note") == data(2, 2000)


def test_a_restore_does_not_keep_an_earlier_copy_of_erased_data(tmp_path):
    play(a_segment_from_before_a_repack_is_restored, tmp_path)


async def a_neighbour_of_an_erased_upload_is_restored(world):
    it, me = await begin(world)
    uploads = it.reading._uploads
    secret = data(1, 2000)
    await uploads.upload_blob(KEYS[0], secret)
    note = await me.put("note", data(2, 2000), "--append-log")
    await it.dds(it.home, "compact", "--yes")
    found = [await it.dds(it.home, "stat", each) for each in (note["content"], cid_text(cid_of(secret)))]
    assert len({each["segments"][0]["segment"] for each in found}) == 1
    await me.rm("note")
    assert await uploads.delete_blob(KEYS[0], sha256(secret).hex()) and await uploads.sweep_fully()
    erased = Erased(it.owner, cid_of(secret), secret, world.now_ms() + 33 * 1000 * DAY_S)
    await wait_days(world, 1)
    assert await uploads.purge_fully()
    await wait_days(world, 11)
    await it.dds(it.home, "restore", "note", "--term", "1y", "--yes")
    await Erasures(it.users, it.faults, uploads)._check_disks(erased)
    assert await me.get("note") == data(2, 2000)


def test_a_restore_does_not_keep_an_erased_upload(tmp_path):
    play(a_neighbour_of_an_erased_upload_is_restored, tmp_path)


async def old_versions_are_removed(world):
    it, me = await begin(world)
    old = await publish(it, 1)
    await publish(it, 2)
    for what in (old["content"], old["address"]):
        await undo(it, await me.rm(what, "--force"))
        assert not await removed(it)
        assert await page_of(it, old) == data(2)
    assert "use --at" in await say(it, "restore", "blog")


def test_undoing_a_removal_does_not_publish_an_old_version(tmp_path):
    play(old_versions_are_removed, tmp_path)


async def an_old_post_is_removed(world):
    it, me = await begin(world)
    old = await me.put("note", b"old", "--append-log")
    await me.put("note", data(1))
    await undo(it, await me.rm(old["content"]))
    assert await me.get("note") == data(1)


def test_a_restored_post_does_not_become_the_newest_version(tmp_path):
    play(an_old_post_is_removed, tmp_path)


async def names_are_mistaken(world):
    async def pass_a_list():
        async with Client(it.home.home.root) as client:
            with pytest.raises(InputError, match="as a string"):
                await client.restore(["a1"])

    it, me = await begin(world)
    await me.put("a1", data(1))
    await me.put("a[1]", data(2))
    await me.rm("a1", "--erase")
    removal = await me.rm("a[1]", "--erase")
    assert "removed before that time" in await say(it, "restore", "a1", "--erased", "--at", await now(world))
    assert "as a whole" in await say(it, "restore", "a1/part", status=2)
    await world.embed(it.home, "restore").call(pass_a_list())
    for _ in range(2):
        await undo(it, removal)
        assert await me.names() == ["a[1]"]
    await wait_days(world, 15)
    await me.rm("a[1]")
    assert "left out: 1 object; a1 was removed" in await say(it, "restore", "a*", "--dry-run")


def test_a_name_restores_only_itself_and_omissions_are_explained(tmp_path):
    play(names_are_mistaken, tmp_path)


async def a_name_is_lost_after_an_earlier_removal(world):
    it, me = await begin(world)
    await me.put("photo", data(1))
    await me.rm("photo")
    await me.put("photo", data(1))
    before = await now(world)
    Removal._leave_tombstones = lambda self, now_ms: None
    await me.rm("photo")
    await it.dds(it.home, "restore", "--at", before, "--yes")
    assert await me.names() == ["photo"]


def test_an_old_tombstone_does_not_hide_a_later_loss(tmp_path):
    play(a_name_is_lost_after_an_earlier_removal, tmp_path)


async def packing_misses_a_post(world):
    it, me = await begin(world)
    for seed in range(3):
        await me.put(f"post-{seed}", data(seed, 900), "--append-log")
    store = PostPacks.store
    PostPacks.store = lambda self, waiting, top_up: store(self, waiting[1:], top_up)
    assert "post-0 was not packed" in await say(it, "compact", "--yes")
    assert await me.get("post-0") == data(0, 900)
    PostPacks.store = store
    await it.dds(it.home, "compact", "--yes")
    assert [row["class_name"] == "log" for row in await me.rows("post-*")] == [False] * 3


def test_packing_empties_the_log_only_of_what_it_has_stored(tmp_path):
    play(packing_misses_a_post, tmp_path)


async def many_are_removed_before_another(world, options):
    it, me = await begin(world)
    many = [f"{number}.txt" for number in range(9)]
    for name in many:
        await me.put(name, name.encode(), "--append-log")
    secret = await me.put("secret", data(1))
    mistake = await me.rm(*many, *options)
    await me.rm("secret", *options)
    await undo(it, mistake)
    assert await me.names() == many
    assert not await is_readable(world, it, secret["content"])
    assert "dds restore secret" + " --erased" * len(options) + " --home" in await say(it, "get", "secret", status=2)


@pytest.mark.parametrize("options", [(), ("--erase",)])
def test_the_printed_undo_leaves_a_later_removal_alone(tmp_path, options):
    play(many_are_removed_before_another, tmp_path, options)


async def a_manifest_is_refused_during_a_restore(world):
    def content(service, cid):
        if cid == parse_cid(photo["content"]):
            raise UnavailableError("not now")
        return served(service, cid)

    it, me = await begin(world)
    photo = await me.put("photo", data(1))
    before = await now(world)
    await me.rm("photo")
    served = NodeService.content
    with patch.object(NodeService, "content", content):
        for words in (["photo"], ["photo"], ["--at", before]):
            assert "not readable yet" in await say(it, "restore", *words, "--yes", status=4)
    done = await it.dds(it.home, "restore", "photo", "--yes")
    assert (len(done["restored"]), done["cost"]) == (1, 0)
    assert "is stored" in await say(it, "restore", "photo", "--yes")


def test_a_repeated_restore_fails_until_the_object_is_readable(tmp_path):
    play(a_manifest_is_refused_during_a_restore, tmp_path)


async def holders_are_down_during_a_restore(world):
    it, me = await begin(world, 3)
    photo = await me.put("photo", data(1, 300_000), "--term", "1y", "--segment")
    await me.rm("photo", "--erase")
    first, second, third = world.nodes
    it.faults.blame_all()
    world.power_off(second)
    world.power_off(third)
    assert not (await world.dds(it.home, "restore", "photo", "--erased", "--yes")).ok
    world.start(second)
    await asyncio.sleep(120)
    await it.dds(it.home, "restore", "photo", "--erased", "--yes")

    # The third holder has missed the new manifest, and must get it from the others.
    world.start(third)
    await wait_days(world, 20)
    await asyncio.sleep(3600)
    world.power_off(first)
    world.power_off(second)
    world.connect(reader := world.new_host("reader"))
    await it.dds(reader, "get", photo["content"], "-o", out := it.users.write({}, "out"))
    assert out.read_bytes() == data(1, 300_000)


def test_restoring_an_erased_object_needs_two_of_three_holders(tmp_path):
    play(holders_are_down_during_a_restore, tmp_path)


async def a_restore_is_killed(world):
    it, me = await begin(world, renews=False)
    stored = await me.put("photo", data(1), "--term", "1y")
    await me.rm("photo", "--erase")
    began_s = world.scheduler.now_s
    await it.dds(it.home, "restore", "photo", "--erased", "--yes")
    whole_s = world.scheduler.now_s - began_s
    for step in range(1, 12):
        await me.rm("photo", "--erase")
        assert not await is_readable(world, it, stored["content"])
        await world.dds(it.home, "restore", "photo", "--erased", "--yes", kill_after_s=whole_s * step / 12)
        await it.dds(it.home, "restore", "photo", "--erased", "--yes")
        assert await is_readable(world, it, stored["content"])
        assert await days(it, stored) > 360


def test_a_killed_restore_is_finished_by_repeating_it(tmp_path):
    play(a_restore_is_killed, tmp_path)


async def a_post_is_removed_from_an_expired_log(world, options, can_revive):
    it, me = await begin(world, 3, renews=False)
    await me.put("kept", data(1, 900), "--append-log")
    regretted = (await me.put("regretted", data(2, 900), "--append-log"))["content"]
    laptop = await it.users.restore(it.owner)
    assert await me.names(laptop) == ["kept", "regretted"]
    await wait_days(world, 40)
    with nullcontext() if can_revive else patch.object(Logs, "revive", side_effect=UnavailableError("no receipts")):
        await world.dds(me.home, "rm", "regretted", *options, "--yes")
    await me.put("later", data(3, 900), "--append-log", home=laptop)
    assert not await is_readable(world, me, regretted)
    assert await me.names() == await me.names(laptop) == ["kept", "later"]


@pytest.mark.parametrize(("options", "can_revive"), [((), True), (("--erase",), True), ((), False)])
def test_reviving_the_log_brings_back_no_removed_post(tmp_path, options, can_revive):
    play(a_post_is_removed_from_an_expired_log, tmp_path, options, can_revive)


async def a_post_is_removed_while_nothing_can_be_stored(world):
    it, me = await begin(world, 3)
    await me.put("regretted", data(1, 900), "--append-log")
    await me.put("secret", data(2, 900), "--append-log")
    with patch.object(PostPacks, "store", side_effect=UnavailableError("the nodes are full")):
        assert "--erase" in await say(it, "rm", "regretted", "--yes", status=4)
        assert "cannot be undone" in await say(it, "rm", "secret", "--erase", "--yes", status=4)
    assert await me.names() == ["regretted"]
    await me.rm("regretted")
    await it.dds(it.home, "restore", "regretted", "--yes")
    assert await me.get("regretted") == data(1, 900)


def test_only_an_erasure_removes_a_post_that_could_not_be_restored(tmp_path):
    play(a_post_is_removed_while_nothing_can_be_stored, tmp_path)


async def an_object_is_removed_after_the_catalog_has_expired(world, options):
    it, me = await begin(world, 4, renews=False)
    await me.put("kept", data(1, 900), "--append-log")
    await me.put("regretted", data(2, 900), "--append-log")
    await it.dds(it.home, "compact", "--yes")
    await wait_days(world, 380)
    await say(it, "rm", "regretted", *options, "--yes")
    assert await me.names() == await me.names(await it.users.restore(it.owner)) == ["kept"]


@pytest.mark.parametrize("options", [(), ("--erase",)])
def test_an_expired_catalog_that_nodes_still_have_undoes_no_removal(tmp_path, options):
    play(an_object_is_removed_after_the_catalog_has_expired, tmp_path, options)
