"""`dds backup` on the real programs in virtual time: retention, payment, suspicious versions and alerts."""

import asyncio
import shutil
from random import Random

import pytest

from dds.client.alerts import channels
from dds.primitives.cid import cid_text
from dds.primitives.money import format_tokens
from dds.storage.client_state.catalog import Catalog
from harness.sim.tester.objects import Objects
from harness.sim.tester.world import DAY_S, HOUR_S
from tests.sim.test_carrying_over import say
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play


class Owner:
    async def begin(self, world, files=8):
        self.world, self.random = world, Random(1)
        self.village = await village(world, 4, with_content=False)
        self.home, self.users, self.dds = self.village.home, self.village.users, self.village.dds
        self.folder = self.users.write({f"photos/{n}.jpg": self.random.randbytes(900) for n in range(files)}, "disk") / "photos"
        return self

    async def backup(self, *words, home=None, folder=None):
        return await self.dds(home or self.home, "backup", folder or self.folder, "--yes", *words)

    async def night(self, *words, days=1, **where):
        """Add a photo, and back up."""
        await self.world.leap(days * DAY_S)
        (where.get("folder", self.folder) / f"{self.world.now_ms()}.jpg").write_bytes(self.random.randbytes(900))
        return await self.backup(*words, **where)

    def history(self, home=None):
        with Catalog((home or self.home).home.catalog_file) as catalog:
            (found,) = catalog.histories.backups()
            return found

    def kept(self, home=None):
        """Oldest first."""
        return [cid_text(each.content) for each in reversed(self.history(home).versions)]

    async def read(self, link):
        await self.dds(self.home, "get", link, "-o", out := self.users.write({}, "out"))
        return files_in(out)

    async def laptop(self):
        self.world.connect(other := self.world.new_host("laptop"))
        shutil.copy(self.home.home.identity_file, other.home.identity_file)
        return other, shutil.copytree(self.folder, self.users.write({}, "laptop") / "photos", copy_function=shutil.copy)

    async def listen(self, home=None):
        told = []
        channels.call_webhook = lambda url, alert: told.append((alert.code, alert.state))
        await self.dds(home or self.home, "node alerts", "--url", "http://127.0.0.1:1/")
        return told

    async def doctor(self, home=None):
        answer = await self.world.dds(home or self.home, "doctor")
        return [each["detail"]["code"] for each in answer.results[0]["checks"] if each["name"] == "alert"]


def files_in(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


async def options_are_repeated_in_any_home_and_only_the_backups_own_versions_go(world):
    it = await Owner().begin(world)
    told = await it.listen()
    (it.folder / ".hidden").write_text("kept")
    (it.folder / "scratch.tmp").write_text("left out")
    by_hand = await it.dds(it.home, "put", it.folder, "--private", "--term", "3y", "--yes")
    first = await it.backup("--keep-last", 2, "--exclude", "*.tmp")
    assert first["payment"]["until_ms"] >= by_hand["payment"]["until_ms"] - 1000 * HOUR_S
    assert {".hidden", "scratch.tmp"} & (await it.read(first["link"])).keys() == {".hidden"}
    await it.dds(it.home, "put", it.folder, "--name", "wedding", "--key-of", first["content"], "--yes", *AS_BACKUP)
    from_here = [await it.night("--name", "photos"), await it.night()]
    other, copy = await it.laptop()
    second = await it.night(home=other, folder=copy)
    third = await it.night(home=other, folder=copy)
    assert third["link"].partition("#")[2] == first["link"].partition("#")[2] and not third["alerts"]
    assert it.kept(other) == [each["content"] for each in (by_hand, *from_here, second, third)]
    assert "dds key backup" in third["notes"][-1] and "dds key backup" not in str(first["notes"])
    assert "scratch.tmp" not in await it.read(third["link"])
    await world.leap(20 * DAY_S)
    listed = {row["content"]: row["name"] for row in (await it.dds(other, "list", "--no-health"))["contents"]}
    assert listed[first["content"]] == "wedding" and len(await it.read(first["link"])) == 9
    planned = await it.backup("--dry-run", home=other, folder=copy)
    assert [each["content"] for each in planned["removed"]] == [second["content"]] and len(it.kept(other)) == 5
    unchanged = await it.backup(home=other, folder=copy)
    assert not unchanged["is_new"] and unchanged["removed"] == planned["removed"]
    await it.dds(other, "restore", second["content"], "--yes")
    assert "scratch.tmp" in await it.read((await it.backup("--exclude", "", home=other, folder=copy))["link"])
    assert second["content"] in it.kept(other) and not told


AS_BACKUP = "--hidden", "--preserve-mode", "--preserve-mtime", "--exclude", "*.tmp"


async def a_bad_night_removes_nothing_and_is_told_without_a_daemon(world):
    it = await Owner().begin(world)
    told = await it.listen()
    good, photos = await it.backup("--keep-last", 1), files_in(it.folder)
    moved = it.folder.rename(it.folder.with_name("unmounted"))
    it.folder.mkdir()
    assert (await world.dds(it.home, "backup", it.folder, "--yes")).status == 2
    assert told == [("backup-failed", "problem")] and await it.doctor() == ["backup-failed"]
    moved.replace(it.folder)
    for path in list(it.folder.iterdir()):
        path.with_suffix(".locked").write_bytes(it.random.randbytes(900))
        path.unlink()
    assert "100 % of its files were rewritten" in (await it.night())["doubt"]
    await it.night()
    last = await it.night()
    assert it.kept() == [good["content"], last["content"]] and last["doubt"] is None
    assert [each["code"] for each in last["alerts"]] == await it.doctor() == ["backup-suspicious"]
    assert told[1:] == [("backup-suspicious", "problem")] and await it.read(good["link"]) == photos
    assert (await it.dds(it.home, "backup", "photos", "--accept"))["released"] == 1
    last = await it.night()
    assert it.kept() == [last["content"]] and told[2:] == [("backup-suspicious", "resolved")]
    assert await it.doctor() == []


async def kept_versions_stay_paid_for_a_year_after_the_last_backup(world):
    it = await Owner().begin(world)
    await it.dds(it.home, "renew --auto off")
    (it.folder / "draft.jpg").write_bytes(it.random.randbytes(50_000))
    first, photos = await it.backup("--keep-monthly", 12), files_in(it.folder)
    (it.folder / "draft.jpg").unlink()
    assert not (await it.night(days=40))["extended"]
    await world.leap(100 * DAY_S)
    refused = await world.dds(it.home, "backup", it.folder, "--max-cost", "0.000000000001")
    assert refused.status == 2 and "--max-cost" in refused.stderr
    (it.folder / "new.jpg").write_text("new")
    assert (await it.dds(it.home, "backup", it.folder, "--max-cost", 1))["extended"] == 2
    assert not (await it.night())["extended"]
    await world.leap(390 * DAY_S)
    rows = (await it.dds(it.home, "list"))["contents"]
    assert all(row["paid_until_ms"] > world.now_ms() for row in rows) and len(rows) == len(it.kept()) >= 3
    assert await it.read(first["link"]) == photos


async def a_night_is_quoted_for_its_change_and_expired_versions_are_revived(world):
    it = await Owner().begin(world)
    await it.dds(it.home, "renew --auto off")
    (it.folder / "film").write_bytes(it.random.randbytes(6_000_000))
    first = await it.backup("--term", "30d")
    await world.leap(DAY_S)
    (it.folder / "0.jpg").write_text("edited")
    limit = format_tokens(first["payment"]["rent"] // 2).split()[0]
    await it.dds(it.home, "backup", it.folder, "--max-cost", limit)
    last = await it.night(days=40)
    assert last["extended"] == 2 and not last["problems"]
    assert {row["term"] for row in (await it.dds(it.home, "list"))["contents"]} == {"paid"}


async def content_that_returns_stays_until_its_last_version_goes(world):
    it = await Owner().begin(world)

    async def night(text, *words):
        await world.leap(DAY_S)
        (it.folder / "0.jpg").write_text(text)
        return await it.backup(*words)

    a = await night("a", "--keep-last", 2, "--no-preserve-mtime")
    b = await night("b")
    assert [each["content"] for each in (await night("a"))["removed"]] == [a["content"]]
    assert it.kept() == [b["content"], a["content"]] and (await it.read(a["link"]))["0.jpg"] == b"a"
    c = await night("c", "--new-key")
    d = await night("d")
    assert a["link"].partition("#")[2] != c["link"].partition("#")[2] == d["link"].partition("#")[2] and not d["alerts"]
    assert {row["content"] for row in (await it.dds(it.home, "list"))["contents"]} == {c["content"], d["content"]}


async def another_homes_daemon_tells_that_the_backup_has_stopped(world):
    it = await Owner().begin(world)
    for _ in range(3):
        await it.night()
    other, _ = await it.laptop()
    await it.dds(other, "catalog sync")
    told = await it.listen(other)
    assert await Objects(it.users).start_daemon(other)

    async def after(days):
        await world.leap(days * DAY_S)
        await asyncio.sleep(130)
        return [each for each in told if each[0].startswith("backup")]

    await other.daemon.stop()
    for _ in range(4):
        await it.night()
    assert await Objects(it.users).start_daemon(other)
    assert await after(2) == [], "its catalog was out of date"
    assert await after(1) == [("backup-stopped", "problem")] and await it.doctor() == ["backup-stopped"]
    await it.dds(it.home, "backup", it.folder, "--ended")
    assert (await after(1))[1:] == [("backup-stopped", "resolved")]


async def neither_a_wrong_clock_nor_a_new_policy_does_harm(world):
    it = await Owner().begin(world)
    made = [(await it.night("--keep-within", "30d"))["content"] for _ in range(6)]
    for error_s in (400 * DAY_S, -400 * DAY_S):
        it.home.machine.clock_error_s = error_s
        assert "clock is" in (await world.dds(it.home, "backup", it.folder, "--yes")).error
        assert it.kept() == made
    it.home.machine.clock_error_s = 0
    assert not (await it.night())["removed"]
    assert len((await it.night("--keep-last", 1))["removed"]) == 7
    assert await it.doctor() == [], "retention is no large removal"


async def a_weak_geometry_is_repeated_only_with_a_warning(world):
    it = await Owner().begin(world)
    # Versions must share chunks: the photos alone may fit in one, and real dates would move the cuts from run to run.
    (it.folder / "film").write_bytes(it.random.randbytes(200_000))

    async def warnings(*words):
        (it.folder / "new.jpg").write_bytes(it.random.randbytes(900))
        return await say(it.village, "backup", it.folder, "--yes", "--no-preserve-mtime", *words)

    assert "--class auto" not in await warnings("--class", "custom", "-k", 1, "-m", 1)
    repeated = await warnings()
    assert "survives the loss of 1 node where the default survives 2" in repeated and "already on the network" in repeated
    stronger = await warnings("--class", "auto")
    assert "less redundancy than 1+2: its blocks are sent again" in stronger and "already on the network" not in stronger
    assert "--class auto" not in await warnings()


def test_a_bad_night(tmp_path):
    play(a_bad_night_removes_nothing_and_is_told_without_a_daemon, tmp_path)


@pytest.mark.parametrize(
    "story",
    [
        options_are_repeated_in_any_home_and_only_the_backups_own_versions_go,
        kept_versions_stay_paid_for_a_year_after_the_last_backup,
        a_night_is_quoted_for_its_change_and_expired_versions_are_revived,
        content_that_returns_stays_until_its_last_version_goes,
        another_homes_daemon_tells_that_the_backup_has_stopped,
        neither_a_wrong_clock_nor_a_new_policy_does_harm,
        a_weak_geometry_is_repeated_only_with_a_warning,
    ],
)
def test_backups(story, tmp_path):
    play(story, tmp_path)
