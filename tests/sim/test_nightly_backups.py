"""More than a year of backups with default options, on the real programs in virtual time: what they keep, ask and cost."""

import os
import shutil
from dataclasses import dataclass
from datetime import datetime
from random import Random
from statistics import mean, median

import pytest

from dds.client.alerts import channels
from dds.ledger.records import Course
from dds.ledger.rent import shapes
from dds.runtime.dates import iso_text
from harness.sim.tester.world import DAY_S
from tests.sim.test_folder_versions import count_requests
from tests.sim.test_restore import now, wait_days
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

POLICY = {"%c": 3, "%F": 7, "%G-%V": 5, "%Y-%m": 12}  # the manual's default: the last run of so many such periods
WITHIN_DAYS = 60
UNNOTICED_DAYS = 66
PAID_FACTOR_MAX = 1.3
REQUESTS_FACTOR_MAX = 2


@dataclass(frozen=True, eq=False)
class Night:
    at_ms: int
    content: str
    key: str
    files: dict
    machine: str


def retained(nights):
    kept = set()
    for machine in {each.machine for each in nights}:
        own = [each for each in nights if each.machine == machine]
        kept.update(each for each in own if own[-1].at_ms - each.at_ms < WITHIN_DAYS * DAY_S * 1000)
        for period, count in POLICY.items():
            last = {datetime.fromtimestamp(each.at_ms / 1000).astimezone().strftime(period): each for each in own}
            kept.update([own[0], *last.values()][-count:])  # the oldest, while a count is not used up
    return kept


class Owner:
    """Does what the guide says, and remembers what the folder had each night."""

    async def begin(self, world, files, file_bytes):
        self.world = world
        self.village = await village(world, 4, with_content=False, renews=False)
        self.home = self.village.home
        self.random = Random(1)
        self.file_bytes = file_bytes
        self.folder = world.root / "disk/photos"
        self.files = {}
        self.nights = []
        self.held = set()
        self.counter = count_requests(world)
        self.requests = []
        self.alerts = []
        channels.call_webhook = lambda url, alert: self.alerts.append(alert.code)
        for _ in range(files):
            self.add()
        await self.set_alerts()
        return self

    async def dds(self, *words):
        return await self.village.dds(self.home, *words)

    async def set_alerts(self):
        await self.dds("node alerts", "--url", "http://127.0.0.1:1/")

    def write(self, name, size_bytes=0):
        self.files[name] = self.random.randbytes(
            size_bytes or self.random.randint(self.file_bytes // 2, self.file_bytes * 3 // 2)
        )
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).write_bytes(self.files[name])
        for path in self.folder / name, (self.folder / name).parent, self.folder:  # real dates would make each play differ
            os.utime(path, (self.world.now_ms() // 1000,) * 2)

    def add(self):
        self.write(f"{len(self.files) // 50:02}/{len(self.files):04}.jpg")

    def rewrite(self):
        """Most work is on a few recent files."""
        names = sorted(self.files)
        self.write(self.random.choice(names[-10:] if self.random.random() < 3 / 4 else names))

    def encrypt_all(self):
        for name, data in [*self.files.items()]:
            self.write(name, len(data) + 16)

    async def try_backup(self):
        return await self.world.dds(self.home, "backup", self.folder, "--max-cost", 1)

    async def backup(self):
        self.counter.clear()
        answer = await self.try_backup()
        assert answer.ok, answer
        self.requests.append(self.counter[self.home.name])
        (done,) = answer.results
        before = self.kept()
        key = done["link"].partition("#")[2]
        self.nights.append(Night(self.world.now_ms(), done["content"], key, dict(self.files), self.home.name))
        assert {each["content"] for each in done["removed"]} >= {each.content for each in before - self.kept()}, done
        assert done["versions"] == len(self.kept()), done
        return done

    def kept(self):
        return retained(self.nights) | self.held

    async def read_back(self):
        """Every kept version, on a machine that has only the key backup."""
        home = await self.village.users.restore(self.village.owner)
        for each in sorted(self.kept(), key=lambda each: each.at_ms):
            out = self.world.root / "out"
            await self.village.dds(home, "get", "photos", "--at", iso_text(each.at_ms + 1000), "-o", out, "--yes")
            assert files_in(out) == each.files, iso_text(each.at_ms)
            shutil.rmtree(out)
        listed = (await self.village.dds(home, "list", "--no-health"))["contents"]
        assert {row["content"] for row in listed if row["name"] == "photos"} == {each.content for each in self.kept()}

    def paid_factor(self):
        """The ledger's bytes without parity, the catalog included, over those of the distinct files under each key."""
        paid_bytes = 0
        for segment in self.village.ledger.segments():
            stripes = [each.stripes for each in segment.sponsors if each.course != Course.LEAVING and segment.room is None]
            paid_bytes += sum(
                run.k * run.slot_bytes for at, run in shapes(segment.stripes) if any(b >> at & 1 for b in stripes)
            )
        distinct = {(each.key, data) for each in self.kept() for data in each.files.values()}
        return paid_bytes / sum(len(data) for _, data in distinct)

    def check_targets(self):
        tenth = self.requests[9]
        last = self.requests[-30:]  # one night in about 15 also repacks
        figures = (
            f"{len(self.kept())} versions pay for {self.paid_factor():.2f} times their distinct bytes; night 10 took {tenth} "
            f"requests, night {len(self.nights)} {self.requests[-1]}, "
            f"and the last 30 {mean(last):.0f} on average, at most {max(last)}"
        )
        self.world.history.note(figures)
        assert 1 <= self.paid_factor() <= PAID_FACTOR_MAX, figures
        assert max(median(last), mean(last)) <= REQUESTS_FACTOR_MAX * tenth, figures


def files_in(folder):
    return {path.relative_to(folder).as_posix(): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


async def the_disk_is_not_mounted(me):
    away = me.folder.rename(me.folder.with_name("away"))
    me.folder.mkdir()
    assert "--allow-empty" in (await me.try_backup()).stderr
    assert me.alerts == ["backup-failed"]
    away.replace(me.folder)


async def a_new_laptop_takes_over(me):
    me.world.power_off(me.home)
    shutil.rmtree(me.folder)
    me.home = await me.village.users.restore(me.village.owner)
    me.folder = me.world.root / "laptop-disk/photos"
    me.folder.parent.mkdir()
    await me.dds("get", "photos", "-o", me.folder, "--yes")
    await me.set_alerts()
    me.add()
    done = await me.backup()
    assert done["stored_bytes"] < done["content_bytes"] / 10 and not done["doubt"], done


async def the_key_is_revoked(me):
    await me.dds("key revoke", "laptop", "--since", await now(me.world), *me.village.owner.root_options, "--yes")
    done = await me.backup()
    assert me.nights[-1].key != me.nights[-2].key and not done["doubt"], done


async def ransomware_strikes(me):
    me.held = {me.nights[-1]}
    me.alerts.clear()
    me.encrypt_all()
    assert "rewritten" in (await me.backup())["doubt"]
    assert me.alerts == ["backup-suspicious"]


async def the_owner_notices(me):
    (good,) = me.held
    assert good not in retained(me.nights) and me.world.now_ms() - good.at_ms > UNNOTICED_DAYS * DAY_S * 1000
    await me.read_back()
    shutil.rmtree(me.folder)
    await me.dds("get", "photos", "--at", iso_text(good.at_ms + 1000), "-o", me.folder, "--yes")
    me.files = dict(good.files)
    me.held.add(me.nights[-1])  # the recovery rewrites everything too
    await me.backup()
    await me.dds("backup", me.folder, "--accept")
    me.held = set()


async def a_troubled_year(world, nights, days_apart, files):
    me = await Owner().begin(world, files, 50_000)
    me.village.owner.root_options = me.village.users.backup_options(me.village.owner)
    await me.dds("key protect", "--name", "laptop", *me.village.owner.root_options, "--yes")
    noticed = nights - 8
    events = {
        nights // 8: the_disk_is_not_mounted,
        nights * 3 // 8: a_new_laptop_takes_over,
        nights * 4 // 8: the_key_is_revoked,
        noticed - UNNOTICED_DAYS // days_apart: ransomware_strikes,
        noticed: the_owner_notices,
    }
    for night in range(1, nights + 1):
        await world.leap(days_apart * DAY_S)
        if night in events:
            await events[night](me)
        else:
            me.add()
            assert not (await me.backup())["doubt"]
    me.check_targets()
    await wait_days(world, 390)  # nodes delete all that the last backup has not kept paid
    await me.read_back()


async def a_working_folder(world, nights, days_apart, files=400):
    me = await Owner().begin(world, files, 50_000)
    for _ in range(nights):
        await world.leap(days_apart * DAY_S)
        for _ in range(2 * days_apart):
            me.rewrite()
        await me.backup()
    me.check_targets()


@pytest.mark.parametrize(("nights", "days_apart", "files"), [(44, 6, 200), pytest.param(400, 1, 200, marks=pytest.mark.full)])
def test_every_promised_version_and_the_last_good_one_outlast_a_troubled_year(tmp_path, nights, days_apart, files):
    play(a_troubled_year, tmp_path, nights, days_apart, files)


@pytest.mark.parametrize(("nights", "days_apart"), [(36, 3), pytest.param(400, 1, marks=pytest.mark.full)])
def test_the_versions_of_a_working_folder_pay_for_little_more_than_their_files(tmp_path, nights, days_apart):
    play(a_working_folder, tmp_path, nights, days_apart)
