"""Unchanged data is paid for once after a pause, on the real programs in virtual time."""

from random import Random

import pytest

from dds.client.write import repeated_put
from harness.sim.tester.world import DAY_S
from tests.sim.test_backups import files_in
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

FILES = 8


class Edited:
    """A folder with three versions, so that the newest one leaves a quarter of its first segment unused."""

    async def begin(self, world, words, *, renews=False, file_bytes=150_000):
        self.world, self.words = world, words
        self.village = await village(world, 4, with_content=False, renews=renews)
        self.home = self.village.home
        self.folder = self.village.users.write({f"{at}.jpg": Random(at).randbytes(file_bytes) for at in range(FILES)}, "photos")
        self.first_files = files_in(self.folder)
        self.first = await self.store()
        for at in range(2):
            (self.folder / f"{at}.jpg").write_bytes(Random(f"edit {at}").randbytes(file_bytes))
            await self.store()
        return self

    async def store(self):
        done = await self.village.dds(self.home, self.words[0], self.folder, *self.words[1:], "--yes")
        return done.get("stored", done)

    async def check_stores_nothing_after(self, days):
        for _ in range(2):  # in a single leap of over 60 days, nodes delete what has expired
            await self.world.leap(days * DAY_S / 2)
        done = await self.store()
        assert done["stored_bytes"] == 0 and not done.get("problems"), done
        await self.village.dds(self.home, "get", self.first["link"], "-o", out := self.world.root / "out")
        assert files_in(out) == self.first_files
        return done


async def a_pause(world, words, days, renews):
    it = await Edited().begin(world, words, renews=renews)
    await it.check_stores_nothing_after(days)


@pytest.mark.parametrize(
    ("words", "days", "renews"),
    [
        (("backup", "--term", "30d"), 29, False),
        (("backup", "--term", "30d"), 75, False),  # its catalog has expired too
        (("backup",), 5 * 365, True),
        (("put", "--term", "30d"), 29, False),
        (("put",), 90, True),
        (("publish", "--name", "blog"), 90, True),
    ],
)
def test_a_put_after_a_pause_stores_nothing_again(tmp_path, words, days, renews):
    play(a_pause, tmp_path, words, days, renews)


async def a_small_folder(world):
    it = await Edited().begin(world, ("backup", "--term", "30d"), renews=True, file_bytes=25_000)
    await it.check_stores_nothing_after(90)


async def a_disk_without_change_times(world):
    it = await Edited().begin(world, ("backup", "--term", "30d", "--reread"), renews=True)
    repeated_put.PROBE_BYTES_MAX = 0  # the folder counts as too large to read twice
    await it.check_stores_nothing_after(90)


async def a_new_machine_in_the_grace_period(world):
    await a_new_machine(world, 40, renews=False)


async def a_new_machine(world, days=90, *, renews=True):
    it = await Edited().begin(world, ("backup", "--term", "30d"), renews=renews)
    world.power_off(it.home)
    await world.leap(days * DAY_S)
    it.home = await it.village.users.restore(it.village.owner)
    await it.check_stores_nothing_after(0)


async def lost_versions_are_reported_once(world):
    it = await Edited().begin(world, ("backup", "--term", "30d"))
    await world.leap(200 * DAY_S)
    first = await world.dds(it.home, "backup", it.folder, "--yes")
    assert first.status == 1 and len(first.results[0]["problems"]) == 2, first
    await it.village.dds(it.home, "get", first.results[0]["link"], "-o", out := world.root / "out")
    assert files_in(out) == files_in(it.folder)
    await world.leap(DAY_S)
    assert (await it.store())["stored_bytes"] == 0


async def an_expired_catalog(world, is_new_machine):
    """Nodes have deleted its anchor and its pack, but keep the head for up to a day. A new anchor brings that back."""
    it = await Edited().begin(world, ("backup", "--term", "45d"), file_bytes=25_000)
    await world.leap(2 * DAY_S)
    (it.folder / "caption.txt").write_text("for a restore point, which makes a pack")
    await it.store()
    world.power_off(it.home)
    await world.leap(108 * DAY_S)
    if is_new_machine:
        it.home = await it.village.users.restore(it.village.owner)
    done = await world.dds(it.home, "backup", it.folder, "--yes")
    assert done.results and "catalog on the network may lack" not in done.stderr, done
    new = await it.village.users.restore(it.village.owner)
    await it.village.dds(new, "get", f"{it.folder.name}@", "-o", out := world.root / "out")
    assert files_in(out) == files_in(it.folder)


@pytest.mark.parametrize("is_new_machine", [False, True])
def test_a_backup_replaces_an_expired_catalog(tmp_path, is_new_machine):
    play(an_expired_catalog, tmp_path, is_new_machine)


async def a_remnant_of_a_large_version_is_still_copied(world):
    it = await Edited().begin(world, ("put",), renews=True, file_bytes=600_000)
    for at in range(FILES - 1):
        (it.folder / f"{at}.jpg").unlink()
    it.words = "put", "--term", "5y"
    assert (await it.store())["stored_bytes"] >= 600_000


@pytest.mark.parametrize(
    "story",
    [
        a_small_folder,
        a_disk_without_change_times,
        a_new_machine,
        a_new_machine_in_the_grace_period,
        lost_versions_are_reported_once,
        a_remnant_of_a_large_version_is_still_copied,
    ],
)
def test_other_pauses(tmp_path, story):
    play(story, tmp_path)
