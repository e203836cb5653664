"""Backups that nobody watches, in virtual time: they wait for the network, and their failure or absence is noticed."""

import asyncio
import os
import sys

import pytest

from dds.primitives.errors import UnavailableError
from dds.primitives.money import TOKEN
from dds.runtime import schedulers
from dds.storage.homes.schedules import read_schedules
from harness.sim.tester.world import DAY_S, HOUR_S
from tests.sim.test_backups import Owner
from tests.sim.test_carrying_over import say
from tests.support.virtual_time import play


class UserManager:
    """In place of `systemctl --user`, which a simulation cannot run."""

    def __init__(self):
        self.timers, self.answers = set(), True
        schedulers.run_manager, schedulers.is_lingering = self.run, lambda: False  # a story has its own process

    def run(self, words):
        if not self.answers or words[0] == "loginctl":
            raise UnavailableError("Failed to connect to bus", status=1)
        if words[2] == "enable":
            self.timers.add(words[-1])
        if words[2] == "disable":
            self.timers.discard(words[-1])
        if words[2] == "is-active" and words[-1] not in self.timers:
            raise UnavailableError("inactive", status=3)


async def schedules(it):
    return (await it.dds(it.home, "backup", "--schedules"))["schedules"]


async def status(it):
    (found,) = (await it.world.dds(it.home, "status")).results
    return found["backups"] and found["backups"]["state"], [
        each["code"] for each in found["next"] if "backup-" in str(each["code"])[:7]
    ]


async def a_backup_waits_for_the_network_and_no_longer_than_it_says(world):
    it = await Owner().begin(world)
    told = await it.listen()
    it.home.machine.is_connected = False
    began_s = world.scheduler.now_s
    first = await world.dds(it.home, "backup", it.folder, "--max-cost", 1, "--quiet", "--wait", "40s")
    assert first.status == 4 and 40 <= world.scheduler.now_s - began_s < 120
    assert told == [("backup-failed", "problem")] and await it.doctor() == ["backup-failed"], "though it has no history"

    waking = asyncio.create_task(say(it.village, "backup", it.folder, "--max-cost", 1))
    await asyncio.sleep(60)
    world.network.reconnect(it.home.machine)
    assert "waiting for the network, up to 5 min" in await waking and await it.doctor() == []

    world.power_off(world.ledger)  # as when all machines start after a power cut
    waking = asyncio.create_task(it.night(days=0))
    await asyncio.sleep(60)
    world.start(world.ledger)
    assert (await waking)["is_new"]
    await world.dds(it.home, "backup", it.folder / "typo", "--yes")
    assert await it.doctor() == []

    own, *others = world.nodes  # a machine whose own node and ledger answer while it is offline
    for each in others:
        world.power_off(each)
    began_s = world.scheduler.now_s
    assert not (await world.dds(own, "backup", it.folder, "--yes", "--wait", "40s")).ok
    assert world.scheduler.now_s - began_s >= 40


async def a_schedule_is_installed_watched_and_removed(world):
    it, manager = await Owner().begin(world), UserManager()
    assert (await world.dds(it.home, "backup", it.folder, "--every", "day")).status == 2, "nobody has accepted the quote"
    assert await schedules(it) == [] and not manager.timers
    assert "only while you are logged in" in await say(it.village, "backup", it.folder, "--yes", "--every", "day")
    assert (await schedules(it))[0]["max_cost"] == TOKEN
    await it.backup("--every", "hourly", "--at", "2:30", "--max-cost", "1000.5", "--limit-rate", "1MB/s")
    made = (await it.backup("--every", "day"))["schedule"]
    assert (made["when"], made["max_cost"], made["active"]) == ("every day at 02:30", 1000 * TOKEN + TOKEN // 2, True)
    assert len(manager.timers) == 1 and made["command"][0] == sys.executable
    nightly = made["command"][made["command"].index("backup") :]
    assert await status(it) == ("ok", [])

    await world.leap(3 * DAY_S)
    assert await status(it) == ("ok", ["backup-stopped"]), "after a single run, only the schedule knows that more are due"
    moved = it.folder.rename(it.folder.with_name("unmounted"))
    assert (await world.dds(it.home, *nightly)).status == 2
    assert await status(it) == ("warning", ["backup-failed"]) and "FAILED" in await say(it.village, "backup", "--schedules")
    moved.rename(it.folder)
    for _ in range(2):
        await world.leap(13 * HOUR_S)
        await it.dds(it.home, *nightly)
    assert await status(it) == ("ok", []) and (await schedules(it))[0]["last_run_ms"] > world.now_ms() - 60_000

    timers, manager.timers = manager.timers, set()
    assert await status(it) == ("warning", ["backup-unscheduled"])
    manager.timers = timers
    await it.dds(it.home, "backup", "photos", "--every", "off")
    assert not manager.timers and not any(map(os.path.exists, made["files"]))
    await world.leap(5 * DAY_S)
    assert await status(it) == (None, []) and len(it.kept()) == 1


async def no_success_is_reported_without_the_scheduler(world):
    it, manager = await Owner().begin(world), UserManager()
    manager.answers = False
    shown = await say(it.village, "backup", it.folder, "--yes", "--every", "week", status=1)
    assert "backed up, but not scheduled" in shown and "crontab -e" in shown and "scheduled every" not in shown
    assert await status(it) == ("warning", ["backup-unscheduled"])
    await it.backup("--quiet")  # as the cron line does
    assert await status(it) == ("ok", [])
    manager.answers = True
    await it.backup("--every", "week")
    manager.answers = False
    await say(it.village, "backup", it.folder, "--yes", "--every", "day", status=1)  # the weekly timer is still loaded
    for _ in range(2):
        assert (await world.dds(it.home, "backup", it.folder, "--every", "off")).status == 4 and read_schedules(it.home.home)
    manager.answers = True
    await it.dds(it.home, "backup", it.folder, "--every", "off")
    assert not manager.timers
    for wrong in ("--every", "month"), ("--every", ""), ("--at", "2:30"), ("--every", "day", "--at", "25:00"), ("--wait", "x"):
        assert (await world.dds(it.home, "backup", it.folder, "--yes", *wrong)).status == 2
    assert (await world.dds(it.home, "backup", it.folder, "--every", "off")).status == 3


@pytest.mark.parametrize(
    "story",
    [
        a_backup_waits_for_the_network_and_no_longer_than_it_says,
        a_schedule_is_installed_watched_and_removed,
        no_success_is_reported_without_the_scheduler,
    ],
)
def test_scheduled_backups(story, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    play(story, tmp_path)
