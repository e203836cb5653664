"""The daily check and the owner's alerts, on the real programs in virtual time. test_planted_releases.py plants real bugs."""

import asyncio
from random import Random

import pytest

from dds.api.client import Client
from dds.client.alerts import channels
from dds.client.objects.planner import Planner
from dds.client.session import open_client
from dds.client.stores.catalog import sync
from dds.client.stores.catalog.sync import CatalogSync
from dds.client.undo import daily_check
from dds.ledger.records import SEGMENTS, Course
from dds.primitives.cid import parse_cid
from dds.primitives.errors import UnavailableError
from dds.storage.homes.keyfile import load_key
from dds.wire.ledger import Unsponsor
from harness.sim.tester.buckets import Buckets
from harness.sim.tester.objects import Objects
from harness.sim.tester.payments import CANCELLED, Payments
from harness.sim.tester.users import Users, require
from harness.sim.tester.world import DAY_S
from tests.support.virtual_time import play


class Owner:
    async def begin(self, world, *, is_backed_up=True):
        self.world = world
        self.users = Users(world)
        self.random = Random(1)
        world.network.distance_s = 0.001
        await world.found(4)
        self.home = world.new_host("owner")
        world.connect(self.home)
        self.user = await self.users.add("owner", self.home, is_backed_up=is_backed_up)
        await asyncio.sleep(1)
        require(await world.pay(self.user.account))
        return self

    async def dds(self, *words, home=None):
        return require(await self.world.dds(home or self.home, *words)).results[0]

    async def put(self, size=100_000, term="2y"):
        source = self.users.write({"": self.random.randbytes(size)}, "photo")
        return (await self.dds("put", source, "--term", term, "--yes"))["content"]

    async def publish(self):
        source = self.users.write({"index.html": self.random.randbytes(100_000)}, "site")
        return (await self.dds("publish", source, "--name", "blog", "--term", "2y", "--yes"))["content"]

    async def doctor(self, home=None, name="releases"):
        checks = (await self.world.dds(home or self.home, "doctor")).results[0]["checks"]
        return next((each for each in checks if each["name"] == name), None)

    async def script(self, work):
        async def run():
            async with open_client(self.home.home) as client:
                return await work(client)

        return await self.world.embed(self.home, "script").call(run())

    async def segments(self, *contents):
        async def look(client):
            needs = client.catalog.terms.needs([*map(parse_cid, contents)] or None)
            return sorted({at for each in needs.values() for at in each})

        return await self.script(look)

    async def sponsors(self, segments):
        entries = await self.script(lambda client: client.ledger().find_many([(SEGMENTS, at) for at in segments]))
        return [each.sponsors[0] for each in entries]

    async def courses(self, segments):
        return {each.course for each in await self.sponsors(segments)}

    async def release(self, segments):
        """As a buggy client would."""
        bodies = [Unsponsor(each.contract, [at]) for at, each in zip(segments, await self.sponsors(segments), strict=True)]
        await self.script(lambda client: client.ledger().submit_many(client.network.key, bodies))
        assert await self.courses(segments) == {Course.LEAVING}

    async def listen(self):
        told = []
        channels.call_webhook = lambda url, alert: told.append(alert)
        await self.dds("node alerts", "--url", "http://127.0.0.1:1/")
        return told

    async def minutes(self, count):
        for _ in range(count):
            await self.world.leap(60)
            await asyncio.sleep(3)

    async def serve(self, command):
        if command == "daemon":
            assert await Objects(self.users).start_daemon(self.home)
            return self.home.daemon
        program = self.world.launch(self.home, command)
        await asyncio.sleep(5)
        assert program.is_alive, program.process.stderr.getvalue()
        return program


async def a_new_machine_cancels_the_release_of_everything_for_free(world):
    it = await Owner().begin(world)
    sync.NOTE_BYTES_MAX = 0  # every change of the catalog makes a pack
    await it.put()
    await it.put(500)
    await it.publish()
    buckets = Buckets(it.users, it.user, "2y")
    await buckets.put((600_000,))
    await buckets.maintain()
    await buckets.stop()
    await it.dds("catalog sync")
    check = await it.doctor()
    assert (check["grade"], check["detail"]["sites"], check["detail"]["stores"]) == ("ok", 1, 1), check
    segments = await it.segments()
    ends = [each.end_epoch for each in await it.sponsors(segments)]
    await it.release(segments)
    check = await it.doctor(home := await it.users.restore(it.user))
    assert (check["grade"], check["detail"]["cancelled"]) == ("warn", len(segments)), check
    assert [(each.course, each.end_epoch) for each in await it.sponsors(segments)] == [(Course.PAID, end) for end in ends]
    assert (await it.doctor(home, "alert"))["detail"] == {"code": "release-cancelled"}
    assert (await it.doctor())["grade"] == "ok"


async def the_bug_cannot_release_again_but_the_owner_can(world):
    it = await Owner().begin(world, is_backed_up=False)
    segments = await it.segments(photo := await it.put())

    async def bug(client):
        client.catalog.terms.set_needs(parse_cid(photo), {})
        return await Planner(client.ledger(), client.network.key, client.catalog, exclusive=segments).release(segments)

    assert await it.script(bug)
    assert (await it.doctor())["detail"]["cancelled"] == 1
    assert (await it.doctor())["grade"] == "ok"
    assert not await it.script(bug)
    await it.dds("rm", photo, "--yes")
    assert await it.courses(segments) == {Course.LEAVING}


async def deliberate_removals_and_repacks_stand(world, is_backed_up):
    it = await Owner().begin(world, is_backed_up=is_backed_up)
    photo, secret, old, live = await it.put(), await it.put(), await it.publish(), await it.publish()
    part = {"kept": it.random.randbytes(100_000)}
    whole = await it.dds("put", it.users.write(part | {"more": it.random.randbytes(900_000)}, "all"), "--yes")
    await it.dds("put", it.users.write(part, "part"), "--yes")
    segments = await it.segments(photo, secret, old, live, whole["content"])
    assert (await it.doctor(other := await it.users.restore(it.user) if is_backed_up else it.home))["grade"] == "ok"
    await it.dds("rm", photo, old, whole["content"], "--yes")
    await it.dds("rm", secret, "--erase", "--yes")
    await it.dds("rm", live, "--force", "--yes")
    await it.dds("compact", "--purge", "--yes")
    assert (check := await it.doctor(other))["grade"] == "ok", check
    assert await it.courses(segments) == {Course.LEAVING}


async def a_removal_that_is_uploaded_late_still_takes_effect(world):
    it = await Owner().begin(world)
    segments = await it.segments(photo := await it.put())
    other = await it.users.restore(it.user)
    online = CatalogSync._sync

    async def offline(self, **_):
        raise UnavailableError("offline")

    async def as_retention_does(client):  # it withdraws no manifest, so the other home takes the release for a mistake
        await client.remove([parse_cid(photo)], is_undoable=True)

    CatalogSync._sync = offline
    await it.script(as_retention_does)
    CatalogSync._sync = online
    assert (await it.doctor(other))["detail"]["cancelled"] == 1
    await it.dds("catalog sync")
    assert (await it.doctor(other))["grade"] == "ok"
    assert await it.courses(segments) == {Course.LEAVING}


async def unknown_is_not_fine(world):
    it = await Owner().begin(world, is_backed_up=False)
    source = it.users.write({"": it.random.randbytes(100_000)}, "photo")
    await it.dds("put", source, "--class", "custom", "-k", 1, "-m", 1, "--yes")

    async def holders(client):
        return client.catalog.contents()[0].holders

    silent = await it.script(holders)
    for host in world.nodes:
        if load_key(host.home.node.key_file).public in silent:
            world.power_off(host)
    check = await it.doctor()
    assert (check["grade"], check["detail"]["objects"], check["detail"]["unknown"]) == ("warn", 0, 1), check
    world.power_off(world.ledger)
    assert (await it.doctor())["found"].startswith("unknown whether")


async def a_large_home_reads_its_manifests_weekly_and_the_ledger_daily(world):
    it = await Owner().begin(world, is_backed_up=False)
    daily_check.READ_DAILY_MAX = 1
    photos = [await it.put() for _ in range(3)]
    assert (await it.doctor())["detail"]["remembered"] == 0
    await it.release(await it.segments(photos[0]))
    found = (await it.doctor())["detail"]
    assert (found["objects"], found["remembered"], found["cancelled"]) == (3, 2, 1)
    await world.leap(7 * DAY_S)
    assert (await it.doctor())["detail"]["remembered"] == 0


async def a_program_checks_once_a_day_and_tells_once(world, command):
    it = await Owner().begin(world)
    segments = await it.segments(await it.put())
    await it.put(term="3d")
    told = await it.listen()
    program = await it.serve(command)
    await it.minutes(2)
    await it.release(segments)
    await program.stop()
    program = await it.serve(command)
    await it.minutes(5)
    assert await it.courses(segments) == {Course.LEAVING}, "a restart is no new day"
    await world.leap(DAY_S)
    await it.minutes(6)
    assert await it.courses(segments) == {Course.PAID}
    await program.stop()
    await it.dds("renew", "--auto", "0", "--yes")  # an S3 server turns it on
    await world.leap(14 * DAY_S)
    await it.serve(command)
    await it.minutes(3)
    alerts = [(each.code, each.state) for each in told if each.code in ("release-cancelled", "content-ended")]
    assert alerts == [("release-cancelled", "problem"), ("content-ended", "problem")], told


async def many_small_removals_elsewhere_are_one_alert(world):
    it = await Owner().begin(world)
    photos = [await it.put() for _ in range(6)]
    told = await it.listen()
    other = await it.users.restore(it.user)
    await it.dds("rm", photos[0], "--yes", home=other)
    assert await it.doctor(name="alert") is None
    await it.serve("daemon")
    for some in (photos[1:5], photos[5:]):
        for photo in some:
            await it.dds("rm", photo, "--yes", home=other)
        await world.leap(DAY_S / 12)
        await it.minutes(2)
    (alert,) = [each for each in told if each.code == "large-removal"]
    assert alert.found.startswith("5 objects") and "dds list --removed" in alert.todo
    assert "6 objects" in (await it.doctor(other, "alert"))["found"]
    assert len((await it.dds(*alert.todo.rpartition("dds ")[2].split(), "--yes"))["restored"]) == 6


@pytest.mark.parametrize(
    "story",
    [
        a_new_machine_cancels_the_release_of_everything_for_free,
        the_bug_cannot_release_again_but_the_owner_can,
        a_removal_that_is_uploaded_late_still_takes_effect,
        unknown_is_not_fine,
        many_small_removals_elsewhere_are_one_alert,
        a_large_home_reads_its_manifests_weekly_and_the_ledger_daily,
    ],
)
def test_story(story, tmp_path):
    play(story, tmp_path)


@pytest.mark.parametrize("is_backed_up", [True, False])
def test_deliberate_removals_and_repacks_stand(is_backed_up, tmp_path):
    play(deliberate_removals_and_repacks_stand, tmp_path, is_backed_up)


@pytest.mark.parametrize("command", ["daemon", "s3 run", "gateway run"])
def test_a_program_checks_once_a_day_and_tells_once(command, tmp_path):
    play(a_program_checks_once_a_day_and_tells_once, tmp_path, command)


async def a_release_is_cancelled_under_the_fault_tester(world):
    it = await Owner().begin(world)
    Payments(it.users)
    await it.release(await it.segments(await it.put()))
    await it.doctor()


def test_the_check_hides_no_bug_from_the_fault_tester(tmp_path):
    with pytest.raises(AssertionError, match=CANCELLED):
        play(a_release_is_cancelled_under_the_fault_tester, tmp_path)


async def only_python_uses_the_home(world, stays_open):
    async def program():
        async with Client(it.home.home.root):
            if stays_open:
                await asyncio.Event().wait()

    it = await Owner().begin(world)
    segments = await it.segments(await it.put())
    await it.release(segments)
    running = world.embed(it.home, "program").process.create_task(program()) if stays_open else None
    await it.minutes(1)
    await world.leap(2 * DAY_S)
    assert await it.courses(segments) == {Course.LEAVING}
    await (it.minutes(12) if stays_open else world.embed(it.home, "program").call(program()))
    assert await it.courses(segments) == {Course.PAID}
    assert running is None or not running.done()


@pytest.mark.parametrize("stays_open", [False, True])
def test_a_python_client_takes_on_an_overdue_check(tmp_path, stays_open):
    play(only_python_uses_the_home, tmp_path, stays_open)
