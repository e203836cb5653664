"""A history follows its folder to other paths and homes, and no other folder joins it: the real programs in virtual time."""

import shlex
import shutil
from random import Random

import pytest

from dds.api.client import Client
from dds.primitives.cid import cid_text
from dds.primitives.errors import InputError
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.histories import Histories
from harness.sim.virtual.system import patch
from tests.sim.test_carrying_over import begin, say
from tests.sim.test_put_jobs import Owner as Laptop
from tests.sim.test_restore import now, wait_days
from tests.sim.test_working_keys import protect
from tests.support.virtual_time import play

IN_ENTRY, WRITE = Histories.in_entry, Histories.write


def photos(path, seed=1, count=6, size=20_000):
    for number in range(count):
        (file := path / f"{number % 2}" / f"{number}.jpg").parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(Random(f"{seed}/{number}").randbytes(size))
    return path


def key(result):
    return result["link"].partition("#")[2]


def histories(home, name="photos"):
    with Catalog(home.home.catalog_file) as catalog:
        return catalog.histories.named(name)


def counts(home, name="photos"):
    return sorted(len(each.versions) for each in histories(home, name))


async def night(it, folder, caption, *options, home=None):
    (folder / "captions.txt").write_text(caption)
    return await it.dds(home or it.home, "put", folder, *options, "--yes")


def as_an_older_release(home):
    with Catalog(home.home.catalog_file) as catalog:
        catalog.database.execute("DELETE FROM versions")


async def a_new_laptop_is_quoted_and_sends_only_the_change(world):
    async def put(home):
        async with Client(home.home.root) as client:
            return await client.put(folder, private=True, max_cost=first["payment"]["rent"])

    it, me = await begin(world)
    folder = photos(world.root / "old" / "photos", count=20, size=600_000)
    first = await night(it, folder, "one", "--keep-key")
    home = await it.users.restore(it.owner)
    folder = folder.rename(world.root / "photos")
    (folder / "captions.txt").write_text("two")
    second = await world.embed(home, "put").call(put(home))
    assert second.link.endswith(key(first)) and second.sent_bytes * 3 < first["sent_bytes"]
    assert "by another home" in " ".join(second.notes)
    assert await me.get("photos/captions.txt", home) == await me.get("photos/captions.txt") == b"two"
    assert counts(home) == counts(it.home) == [2]


def test_a_new_laptop_continues_a_history(tmp_path):
    play(a_new_laptop_is_quoted_and_sends_only_the_change, tmp_path)


async def a_moved_folder_continues_and_its_copy_or_namesake_does_not(world):
    it, _ = await begin(world)
    folder = photos(world.root / "a" / "photos")
    first = await night(it, folder, "one", "--keep-key")
    (world.root / "b").mkdir()
    moved = folder.rename(world.root / "b" / "photos")
    folder.mkdir()  # its former mount point
    assert key(await night(it, moved, "two", "--private")) == key(first)
    await say(it, "put", folder, "--private", "--yes", status=2)
    copy = shutil.copytree(moved, world.root / "c" / "photos")
    doubted = await night(it, copy, "three", "--private")
    assert key(doubted) != key(first) and "--name photos@" in " ".join(doubted["notes"])
    shutil.rmtree(copy)
    assert key(await night(it, photos(folder, seed=2), "other", "--private")) not in (key(first), key(doubted))
    assert counts(it.home) == [1, 1, 2]
    label = next(each.label for each in histories(it.home) if len(each.versions) == 2)
    assert "--name " + label in await say(
        it, "put", photos(world.root / "d", 3), "--name", "photos", "--private", "-y", status=2
    )
    assert key(await night(it, world.root / "d", "four", "--name", label, "--private")) == key(first)
    assert key(await night(it, world.root / "d", "five", "--private")) == key(first)
    assert counts(it.home) == [1, 1, 4] and not histories(it.home, "d")


async def two_machines_have_other_folders_at_one_path(world):
    it, _ = await begin(world)
    folder = photos(world.root / "photos")
    first = await night(it, folder, "one", "--keep-key")
    home = await it.users.restore(it.owner)
    assert key(await night(it, photos(folder, seed=2), "server", "--keep-key", home=home)) != key(first)
    assert key(await night(it, photos(folder), "two", "--private")) == key(first)
    assert counts(it.home) == [1, 2]


async def an_empty_source_follows_data_only_on_request(world):
    async def put(**options):
        async with Client(it.home.home.root) as client:
            return await client.put(folder, name="disk", max_cost="1", **options)

    it, _ = await begin(world)
    folder = photos(world.root / "photos")
    await night(it, folder, "one", "--name", "disk")
    await say(it, "put", folder, "--exclude", "*", "--yes", status=2)
    shutil.rmtree(folder)
    (folder / "lost+found").mkdir(parents=True)
    (folder / ".mounted").write_text("a hidden file is no data")
    assert "--allow-empty" in await say(it, "put", folder, "--yes", status=2)
    with pytest.raises(InputError, match="no data"):
        await world.embed(it.home, "refused").call(put())
    assert counts(it.home, "disk") == [1]
    await world.embed(it.home, "allowed").call(put(allow_empty=True))
    (folder / ".mounted").unlink()  # a put that would leave out all its files is always refused
    await it.dds(it.home, "put", folder, "--yes")
    assert counts(it.home, "disk") == [2]


async def another_home_continues_after_an_empty_version(world):
    it, _ = await begin(world)
    folder = photos(world.root / "photos")
    first = await it.dds(it.home, "backup", folder, "--yes")
    shutil.rmtree(folder)
    folder.mkdir()
    await it.dds(it.home, "backup", folder, "--allow-empty", "--yes")
    home = await it.users.restore(it.owner)
    assert (await it.dds(home, "backup", photos(folder), "--yes"))["history"] == first["history"]


async def keeping_a_key_skips_an_erased_version(world):
    it, _ = await begin(world)
    folder = photos(world.root / "photos")
    first = await night(it, folder, "one", "--private")
    second = await night(it, folder, "two", "--private")
    await it.dds(it.home, "rm", second["content"], "--erase", "--yes")
    assert key(await night(it, folder, "three", "--keep-key")) == key(first) != key(second)


async def only_a_change_adds_a_version_and_a_restore_brings_it_back(world):
    def versions(home=None):
        return [each.content for each in histories(home or it.home)[0].versions]

    it, me = await begin(world)
    folder = photos(world.root / "photos")
    made = [await night(it, folder, caption) for caption in ("one", "one", "two", "one")]
    before = versions()
    assert len(before) == 3 and before[0] == before[2] != before[1]
    await me.rm(made[2]["content"])
    assert versions() == before[::2]
    it.home = await it.users.restore(it.owner)
    await it.dds(it.home, "restore", made[2]["content"], "--yes")
    assert versions() == before


async def a_new_key_outlasts_the_version_that_chose_it(world):
    it, me = await begin(world)
    folder = photos(world.root / "photos")
    first = await night(it, folder, "one", "--keep-key", "--term", "1y")
    await me.rm((await night(it, folder, "two", "--new-key"))["content"])
    with Catalog(it.home.home.catalog_file) as catalog:
        catalog.deleted.prune(world.now_ms() + 1)
    assert key(await night(it, folder, "three", "--private")) != key(first)


async def a_revoked_key_is_not_replaced_by_an_older_one(world):
    it, me = await begin(world)
    folder = photos(world.root / "photos")
    first = await night(it, folder, "one", "--private")
    second = await night(it, folder, "two", "--private")
    await me.rm((await night(it, folder, "three", "--key-of", second["content"]))["content"], "--erase")
    assert key(await night(it, folder, "four", "--keep-key")) not in (key(first), key(second))


async def an_older_releases_versions_are_adopted_by_their_files(world):
    it, me = await begin(world)
    await it.dds(it.home, "catalog off")
    folder = photos(world.root / "photos", size=600_000)
    first = await night(it, folder, "one", "--keep-key")
    await night(it, photos(folder, count=8, size=600_000), "two", "--private")
    other = await night(it, photos(world.root / "other" / "photos", seed=2), "other", "--private")
    as_an_older_release(it.home)
    await it.dds(it.home, "catalog sync")
    home = await it.users.restore(it.owner)
    third = await night(it, folder, "three", "--keep-key", home=home)
    assert key(third) == key(first) and third["sent_bytes"] * 2 < first["sent_bytes"]
    assert counts(home) == [3]
    await me.rm(other["content"], home=home)
    assert await me.get("photos/captions.txt", home) == b"three"
    (folder / "captions.txt").write_text("four")
    assert "no dates or modes" in await say(it, "backup", folder, "--yes")
    assert counts(it.home) == [4]


async def notes_outlast_an_older_release_in_the_same_home_and_in_another(world):
    it, _ = await begin(world)
    folder = photos(world.root / "photos")
    (folder / "large").write_bytes(Random(0).randbytes(1_500_000))
    patch(Histories, in_entry=lambda self, content: ())  # its daemon uploads the entry, and sees no difference afterwards
    await night(it, folder, "one", "--keep-key")
    patch(Histories, in_entry=IN_ENTRY)
    with Catalog(it.home.home.catalog_file) as catalog:
        for statement in ("DELETE FROM touched", "DROP TRIGGER versions_delete", "PRAGMA user_version = 1"):
            catalog.database.execute(statement)
    await it.dds(it.home, "catalog sync")
    other = await it.users.restore(it.owner)
    await it.dds(other, "list")
    assert counts(other) == [1]
    patch(Histories, write=lambda self, content, note: None)
    await night(it, folder, "two", "--keep-key", home=other)
    patch(Histories, write=WRITE)
    await it.dds(it.home, "backup", folder, "--yes")
    assert counts(it.home) == [3]
    changes = (await it.dds(it.home, "versions", "photos", "--changes"))["changes"]
    assert {each["change"] for each in changes} == {"metadata"} and "large" in {each["path"] for each in changes}


async def a_history_outlasts_a_revocation(world):
    it, me = await begin(world)
    folder = photos(world.root / "photos")
    await night(it, folder, "one", "--keep-key", "--term", "1y")
    backup = await protect(it)
    stolen = await night(it, folder, "two", "--private", "--term", "1y")
    await wait_days(world, 2)
    since = await now(world)
    await night(it, folder, "three", "--private", "--term", "1y")
    it.home = me.home = world.new_host("new-laptop")
    await it.dds(it.home, "key revoke laptop --since", since, *backup, "--yes")
    assert counts(it.home) == [3]
    fourth, fifth = [await night(it, folder, caption, "--private") for caption in ("four", "five")]
    assert key(fourth) == key(fifth) != key(stolen)
    assert counts(it.home) == [5] and await me.get("photos/captions.txt") == b"five"


async def a_folder_is_named_by_its_path_however_that_is_written(world):
    it, me = await begin(world)
    folder = photos(world.root / "photos")
    (folder / "captions.txt").write_text("one")
    first = await it.dds(it.home, "backup", folder / "0" / "..", "--exclude", "*.tmp", "--yes")
    await it.dds(it.home, "backup", folder, "--name", "offsite", "--yes")
    (folder / "captions.txt").unlink()
    assert "matches nothing" not in await say(it, "backup", folder, "--yes")
    assert counts(it.home) == [2] and first["name"] == "photos"
    await it.dds(it.home, *shlex.split((await it.dds(it.home, "versions", "photos/captions.txt"))["restore"])[1:])
    assert await me.get(folder / "0" / "0.jpg") == (folder / "0" / "0.jpg").read_bytes()
    assert (folder / "captions.txt").read_text() == "one"
    assert (await it.dds(it.home, "stat", folder))["content"] == cid_text(histories(it.home)[0].newest.content)
    await it.dds(it.home, "backup", shutil.copytree(folder, world.root / "copy"), "--yes")
    assert counts(it.home, "copy") == [1]


async def a_moved_folder_resumes_its_job(world):
    owner = await Laptop.create(world)
    (await owner.running(0.6, "--private")).process.end()
    owner.folder = owner.folder.rename(world.root / "mounted elsewhere")
    result = await owner.put("--private")
    assert result["reused_bytes"] > 0.3 * result["content_bytes"]
    assert not (await owner.dds("job list"))["jobs"]
    await owner.read_back(result)


@pytest.mark.parametrize(
    "story",
    [
        a_moved_folder_continues_and_its_copy_or_namesake_does_not,
        two_machines_have_other_folders_at_one_path,
        an_empty_source_follows_data_only_on_request,
        another_home_continues_after_an_empty_version,
        keeping_a_key_skips_an_erased_version,
        only_a_change_adds_a_version_and_a_restore_brings_it_back,
        a_new_key_outlasts_the_version_that_chose_it,
        a_revoked_key_is_not_replaced_by_an_older_one,
        an_older_releases_versions_are_adopted_by_their_files,
        notes_outlast_an_older_release_in_the_same_home_and_in_another,
        a_history_outlasts_a_revocation,
        a_folder_is_named_by_its_path_however_that_is_written,
        a_moved_folder_resumes_its_job,
    ],
)
def test_a_history(story, tmp_path):
    play(story, tmp_path)
