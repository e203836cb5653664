"""A put outlasts sleep, weeks and a changing source, on the real programs in virtual time."""

import asyncio
import io
import shutil
import signal
import sys
from random import Random

import pytest

import dds
from benchmarks.home_line import KILLS, PHOTO_BYTES, Laptop, story
from dds.apps.cli.admin.daemon import with_daemon
from dds.apps.cli.common import exits
from dds.apps.cli.content import put as put_command
from dds.client.payment.put_payment import PutPayment
from dds.client.write.job_keys import JobKeys
from dds.client.write.private import PrivateSource
from dds.client.write.put_segments import SEGMENTS_IN_FLIGHT_MAX
from dds.content.private import Encrypting
from dds.primitives.cid import cid_of
from dds.storage.trees import recording
from dds.storage.trees.source import compute_cid
from dds.transport import presence
from harness.sim.tester.users import Users, require
from harness.sim.tester.world import DAY_S, HOUR_S
from harness.sim.virtual.system import patch
from tests.support.virtual_time import play


class Owner(Laptop):
    @classmethod
    async def create(cls, world, photos=20):
        await (self := cls(world)).begin(photos, nodes=4)
        return self

    async def dds(self, *words):
        return require(await self.world.dds(self.host, *words)).results[0]

    async def put(self, *options):
        return await self.dds("put", self.folder, "--yes", *options)

    async def key(self, *options):
        return (await self.put("--private", *options))["link"].partition("#")[2]

    async def running(self, part, *options):
        await self.reach(put := self.world.launch(self.host, "put", self.folder, "--yes", *options), part)
        assert put.is_alive
        return put

    async def result(self, put):
        return require(await self.world.finish(put, None)).results[0]

    async def read_back(self, result):
        await self.dds("get", result["link"], "-o", self.world.root / "back")
        assert compute_cid(self.world.root / "back") == compute_cid(self.folder)

    @property
    def resent_photos(self):
        return self.moved["laptop"] / PHOTO_BYTES - self.photos


async def an_archive_goes_up_and_comes_back(world):
    found = await story(world, 50, 1)
    assert found.sent_twice * found.segments <= SEGMENTS_IN_FLIGHT_MAX * (len(KILLS) + 1) and not found.failed_puts, found
    assert found.fetched_twice * found.segments <= 5 * (len(KILLS) + 1) and not found.failed_gets, found  # window and table


async def sleep_at_any_moment_of_an_epoch_fails_nothing(world):
    owner = await Owner.create(world)
    put = await owner.running(0.1)
    for step in range(3):
        await owner.reach(put, 0.15 * (step + 1))
        await owner.sleep(put, 0.2 * HOUR_S if step else HOUR_S)
    await owner.read_back(await owner.result(put))
    assert not [line for line in world.history.lines if "too old" in line or "resumes" in line]


async def weeks_other_commands_and_a_wider_default_cost_no_upload(world):
    owner = await Owner.create(world)
    (await owner.running(0.7, "--private")).process.end()
    for number in range(2):
        (other := world.root / f"other-{number}").write_bytes(bytes([number]))
        await owner.dds("put", other, "--yes")
        await world.dds(owner.host, "catalog check", "--repair", "--yes")
        await world.leap(9 * DAY_S * (not number))
    await owner.add_node()
    owner.add_photo(0)
    result = await owner.put("--private")
    assert owner.resent_photos < 4 and any("stays at 1+2" in note for note in result["notes"])
    await owner.read_back(result)
    assert (await owner.put("--private"))["link"] == result["link"]
    assert (await owner.dds("job list"))["jobs"] == []


async def a_file_changes_after_its_segment_was_committed(world):
    async def dying(*_):
        world.kernel.call_soon(world.scheduler.current.end)
        await asyncio.Event().wait()

    owner = await Owner.create(world, 1)
    register = PutPayment.register
    patch(PutPayment, register=dying)
    assert not (await world.dds(owner.host, "put", owner.folder, "--yes")).ok
    patch(PutPayment, register=register)
    (photo,) = (each for each in owner.folder.rglob("*") if each.is_file())
    photo.write_bytes(photo.read_bytes()[:100:-1])
    await owner.read_back(await owner.put())


def test_a_resumed_put_replaces_a_reservation_that_other_bytes_have_used(tmp_path):
    play(a_file_changes_after_its_segment_was_committed, tmp_path)


async def a_put_outlasts_its_own_term(world):
    owner = await Owner.create(world, 30)
    await owner.dds("renew --auto off")
    put = await owner.running(0.1, "--term", "3d")
    for step in range(5):
        await owner.reach(put, 0.15 * (step + 1))
        await owner.sleep(put, 0.8 * DAY_S)
    result = await owner.result(put)
    assert result["payment"]["until_ms"] > world.now_ms() + DAY_S * 1000 and owner.resent_photos < 8
    assert (await owner.put("--term", "1d"))["sent_bytes"] == 0


async def a_job_is_listed_and_abandoned(world):
    async def in_python():
        async with dds.Client(owner.host.home.root) as client:
            assert [each.running for each in await client.jobs()] == [False]
            await client.abandon(owner.folder)

    owner = await Owner.create(world, 5)
    first = await owner.put()
    for _ in range(15):
        owner.add_photo(1)
    (put := await owner.running(0.7)).process.pause()
    (job,) = (await owner.dds("job list"))["jobs"]
    assert job["running"] and 0.5 < job["done_bytes"] / job["total_bytes"] < 0.8
    assert (await owner.dds("list"))["jobs"] == [job]
    assert "is running" in (await world.dds(owner.host, "job abandon", owner.folder, "--yes")).error
    put.process.end()
    assert (await world.dds(owner.host, "job abandon", owner.folder)).status == 2
    assert 6 <= (await owner.dds("job abandon", owner.folder, "--yes"))["released"] <= 10
    (await owner.running(1)).process.end()
    await world.embed(owner.host, "python").call(in_python())
    assert (await owner.dds("job list"))["jobs"] == []
    await owner.dds("renew", first["content"], "--yes")


async def abandoning_a_former_path_keeps_what_the_new_one_reuses(world):
    owner = await Owner.create(world)
    (await owner.running(0.5)).process.end()
    former = owner.folder
    owner.folder = shutil.copytree(former, world.root / "copy")
    (await owner.running(0.8)).process.end()
    assert (await owner.dds("job abandon", former, "--yes"))["released"] == 0
    assert (await owner.dds("job abandon", owner.folder, "--yes"))["released"] >= 10


async def versions_share_a_key_after_one_choice(world):
    owner = await Owner.create(world, 2)
    keys = []
    for options in (), (), ("--keep-key",), (), ("--new-key",), ():
        owner.add_photo(0)
        keys.append(await owner.key(*options))
    assert [keys.index(each) for each in keys] == [0, 1, 1, 1, 4, 5]


async def a_kept_key_needs_no_first_reading_even_if_the_source_outgrows_its_measurements(world):
    owner = await Owner.create(world, 2)
    key = await owner.key("--keep-key")
    choose_shared = JobKeys.choose_shared
    growth = [lambda: [owner.add_photo(0) for _ in range(3)]]
    patch(JobKeys, choose_shared=lambda *given: (growth and growth.pop()(), choose_shared(*given))[1])
    patch(PrivateSource, _count=None)
    result = await owner.put("--private")
    assert result["link"].endswith(key) and result["files"] == 5
    await owner.read_back(result)


def watch_walks(after_first=lambda: None):
    trees = []
    walk = PrivateSource._walk

    def watched(*given):
        trees.append(walk(*given))
        if len(trees) == 1:
            after_first()
        return trees[-1]

    patch(PrivateSource, _walk=watched)
    return trees


async def a_version_is_uploaded_as_its_survey_found_it(world):
    owner = await Owner.create(world, 9)
    await owner.put("--keep-key")
    (notes := owner.folder / "notes").write_bytes(b"before")
    surveyed = compute_cid(owner.folder)
    walks = watch_walks(lambda: notes.write_bytes(b"afterwards"))
    await owner.dds("get", (await owner.put("--private"))["link"], "-o", world.root / "surveyed")
    assert len(walks) == 1
    assert compute_cid(world.root / "surveyed") == surveyed
    patch(recording, RECORDED_BYTES_MAX=1000)
    await owner.read_back(await owner.put("--private"))
    assert len(walks) == 3, "a reading that takes too much memory is not kept"


async def a_version_is_read_again_if_a_file_that_it_must_send_changes_after_its_survey(world):
    owner = await Owner.create(world, 9)
    await owner.put("--keep-key")
    (added := owner.folder / "added").write_bytes(Random(1).randbytes(3 * PHOTO_BYTES))
    assert not (await world.dds(owner.host, "put", owner.folder, "--private")).results  # declined, but its files are known now
    begin, changes = PutPayment.begin, [lambda: added.write_bytes(b"changed")]
    patch(PutPayment, begin=lambda *given: (changes and changes.pop()(), begin(*given))[1])
    walks = watch_walks()
    await owner.read_back(await owner.put("--private"))
    assert len(walks) == 3, "one for the survey of each attempt, and one for the upload of the second"


async def files_come_change_and_vanish_while_they_are_encrypted(world):
    owner = await Owner.create(world)
    owner.add_photo(1)
    put = await owner.running(0.3, "--private")
    (owner.folder / "000" / "00015.jpg").unlink()
    (owner.folder / "000" / "00018.jpg").write_bytes(b"edited")
    for _ in range(8):  # more than the quote allows for
        owner.add_photo(1)
    (result,) = (await world.finish(put, None)).results
    await owner.read_back(result)
    assert owner.resent_photos < 1


async def the_backup_opens_a_changed_job_and_no_home_uses_its_key_again(world):
    owner = await Owner.create(world, 6)
    users = Users(world)
    user = await users.add("owner", owner.host)
    (await owner.running(0.5, "--private")).process.end()
    (added := owner.folder / "added").write_bytes(b"added")
    changed = await owner.put("--private")
    owner.host = await users.restore(user)
    await owner.dds("catalog sync")
    assert (await owner.dds("key link", changed["content"]))["link"] == changed["link"]
    added.unlink()
    assert (key := await owner.key()) not in changed["link"]
    owner.host = user.homes[0]
    await owner.dds("catalog sync")
    assert await owner.key() == key


def encrypted_blocks():
    """Each with its key."""
    seen = set()
    initialize = Encrypting.__init__
    add = Encrypting.add
    keys = {}
    patch(Encrypting, __init__=lambda self, key, *more: keys.update({self: key}) or initialize(self, key, *more))
    patch(Encrypting, add=lambda self, block, at: seen.add((keys[self], block.cid)) or add(self, block, at))
    return seen


async def a_disclosed_key_encrypts_no_changed_file(world):
    owner = await Owner.create(world, 2)
    seen = encrypted_blocks()
    first = await owner.key()
    (disclosed,) = {key for key, _ in seen}
    choose = JobKeys.choose
    patch(
        JobKeys, choose=lambda *given: (owner.folder / "new").write_bytes(b"secret") and choose(*given)
    )  # between two readings
    assert await owner.key() != first
    assert (disclosed, cid_of(b"secret")) not in seen


async def abandoning_or_erasing_ends_a_kept_key(world):
    owner = await Owner.create(world, 4)
    seen = encrypted_blocks()
    users = Users(world)
    user = await users.add("owner", owner.host)
    (put := await owner.running(0.5, "--keep-key")).process.signal(signal.SIGTERM)
    await world.finish(put, None)
    assert any("the same command resumes it" in line for line in world.history.lines)
    await owner.dds("job abandon", owner.folder, "--yes")
    for home in owner.host, await users.restore(user):
        require(await world.dds(home, "rm", (await owner.put("--private"))["content"], "--erase", "--yes"))
    await owner.dds("catalog sync")
    key = await owner.key()
    owner.add_photo(0)
    assert await owner.key() == key and len({key for key, _ in seen}) == 4


async def a_long_put_waits_a_day_for_its_link_and_its_ledger(world):
    patch(presence, OUTAGE_S_MAX=10)
    owner = await Owner.create(world)
    machine = owner.host.machine
    put = await owner.running(0.2)
    machine.is_connected = False
    await asyncio.sleep(70)
    await world.leap(10 * HOUR_S)
    await asyncio.sleep(15)
    world.network.reconnect(machine)
    await owner.reach(put, 0.6)
    world.power_off(world.ledger)
    await asyncio.sleep(40)
    world.start(world.ledger)
    await owner.reach(put, 0.8)
    assert put.is_alive
    machine.is_connected = False
    await asyncio.sleep(5)
    await world.leap(DAY_S)
    answer = await world.finish(put, None)
    assert answer.status == exits.UNAVAILABLE
    assert all(
        f"the {each} is unreachable: the upload goes on" in "".join(world.history.lines) for each in ("network", "ledger")
    )
    assert (await world.dds(owner.host, "put", owner.folder, "--yes")).status == exits.UNAVAILABLE  # it has made no progress
    world.network.reconnect(machine)
    await owner.read_back(await owner.put())
    assert owner.resent_photos < 5


async def slow_put(world, words):
    """Returns the owner, the command, and the program that uploads."""
    owner = await Owner.create(world, 14)
    await owner.dds("renew --auto off")
    patch(sys, stdin=io.TextIOWrapper(io.BytesIO(Random(0).randbytes(owner.photos * PHOTO_BYTES))))
    if "--ack" in words:
        with_daemon(owner.host.home)
        await world.start(owner.host).started()
    source = ("-", "--chunker", "fastcdc") if "-" in words else (owner.folder, *words)
    put = world.launch(owner.host, "put", *source, "--term", "10h", "--yes")
    return owner, put, owner.host.daemon or put


async def take_hours(owner, put, sender):
    for step in range(4):
        await owner.reach(put, 0.17 * (step + 1))
        sender.process.pause()
        await owner.world.leap(4 * HOUR_S)
        sender.process.resume()


async def a_put_extends_its_first_segments(world, words):
    owner, put, sender = await slow_put(world, words)
    await take_hours(owner, put, sender)
    result = await owner.result(put)
    await asyncio.sleep(5)  # the daemon's last receipts
    (row,) = (await owner.dds("list"))["contents"]
    assert row["paid_until_ms"] >= result["payment"]["until_ms"] > world.now_ms() and owner.resent_photos < 3, (row, result)
    assert sender is not put or any("need an extension" in line for line in world.history.lines)  # a daemon only logs it


async def a_put_whose_first_segments_have_ended_fails(world):
    owner, put, _ = await slow_put(world, ["-"])
    patch(put_command, quote_prompt=lambda *given, **more: lambda offer: not offer.is_extension)
    await take_hours(owner, put, put)
    assert "first segments ended during the upload" in (await world.finish(put, None)).error


@pytest.mark.parametrize("words", ["-", "--sealed", "--ack fast", "--dedup off"])
def test_every_kind_of_put_outlasts_a_short_term(words, tmp_path):
    play(a_put_extends_its_first_segments, tmp_path, words.split())


@pytest.mark.parametrize(
    "scenario",
    [
        an_archive_goes_up_and_comes_back,
        sleep_at_any_moment_of_an_epoch_fails_nothing,
        weeks_other_commands_and_a_wider_default_cost_no_upload,
        a_put_outlasts_its_own_term,
        a_job_is_listed_and_abandoned,
        abandoning_a_former_path_keeps_what_the_new_one_reuses,
        versions_share_a_key_after_one_choice,
        a_kept_key_needs_no_first_reading_even_if_the_source_outgrows_its_measurements,
        a_version_is_uploaded_as_its_survey_found_it,
        a_version_is_read_again_if_a_file_that_it_must_send_changes_after_its_survey,
        files_come_change_and_vanish_while_they_are_encrypted,
        the_backup_opens_a_changed_job_and_no_home_uses_its_key_again,
        a_disclosed_key_encrypts_no_changed_file,
        abandoning_or_erasing_ends_a_kept_key,
        a_long_put_waits_a_day_for_its_link_and_its_ledger,
        a_put_whose_first_segments_have_ended_fails,
    ],
)
def test_a_put_is_a_job(scenario, tmp_path):
    play(scenario, tmp_path)
