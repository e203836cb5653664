"""A bucket that a script has ruined comes back on day 13, on a machine that has only the key backup."""

import asyncio
import re

import pytest

from dds.client.alerts.notices import read_notices
from dds.ledger import machine
from dds.ledger.machine import EPOCH_STEPS
from dds.ledger.records import RENT
from dds.runtime.dates import iso_text
from dds.s3.core.dates import iso_date
from dds.storage.fragments.fragment_store import FragmentStore
from harness.sim.tester.uploads import KEYS
from harness.sim.tester.world import DAY_S, HOUR_S
from tests.integration.client.test_bucket_restore import overwrite_log
from tests.sim.test_carrying_over import say
from tests.sim.test_small_networks import village
from tests.support.network.bucket_kit import everything, noise, put
from tests.support.virtual_time import play

PACKED = {f"packed/{number}": noise(number) for number in range(6)}
LATE = {"logged": noise("logged"), "large": noise("large", 1_200_000)}
FILES = PACKED | LATE
RESTORE = ("restore", "--bucket", "media", "--yes")


async def write(store, files):
    for key, data in files.items():
        await put(store, key, data)


async def ruined(world, term):
    """Returns the village, with its server running, and the time before the accident."""
    it = await village(world, 4, with_content=False)
    it.buckets.term = term
    server = await it.buckets.start(it.home)
    store = server.hosted.store
    call = server.program.call
    await call(store.create_bucket("media"))
    await call(write(store, PACKED))
    await call(store.maintain())
    await call(write(store, LATE))
    await asyncio.sleep(2)
    before = iso_text(world.now_ms())
    await call(write(store, dict.fromkeys([*FILES][::2], b"ruined")))
    first_pack = store.piece(store.head("media", "packed/1").extents[0].piece).pack
    await call(store.maintain())
    assert store.pack(first_pack) is None  # it was compacted
    await call(store.delete("media", [*FILES]))
    await call(write(store, {"newer": b"newer", "large": b"later"}))
    await asyncio.sleep(11)
    assert "bucket media within a day: 8 objects" in str(read_notices(it.home.home, world.now_ms()))
    await call(store._upkeep.round())
    return it, before


async def served(it):
    server = await it.buckets.start(it.home)
    await server.program.call(server.hosted.store.maintain())
    found = await server.program.call(everything(server.hosted.store))
    await it.buckets.stop()
    return found


async def day_13(world):
    it, before = await ruined(world, "1y")
    assert "stop 'dds s3 run'" in (await world.dds(it.home, *RESTORE)).stderr
    assert (await it.dds(it.home, *RESTORE, "--dry-run"))["objects"] == 7
    server = it.buckets.server
    for days in 1, 12:  # one checkpoint for the changes in the log, and none while it is idle
        await world.leap(days * DAY_S)
        await server.program.call(server.hosted.store._upkeep.round())
        assert len(await server.program.call(server.hosted.store.points.read())) == 3
    new = await it.users.restore(it.owner)
    (row,) = (await it.dds(new, "list", "--removed"))["buckets"]
    assert (row["bucket"], row["deleted"], row["overwritten"]) == ("media", 7, 1)
    paused_s = (it.ledger._replica.epoch - 1 - it.ledger._replica.find(RENT).clock) * HOUR_S  # around each leap
    assert 0 < row["restorable_until_ms"] - world.now_ms() - 1000 * paused_s < 1000 * DAY_S
    assert not (await world.dds(new, "restore", "--at", before)).ok  # without --yes
    await asyncio.sleep(1)
    ruin = iso_text(world.now_ms())
    assert (await it.dds(new, "restore", "--at", before, "--yes"))["buckets"]["objects"] == len(FILES)
    await server.program.exited
    await it.dds(new, "restore", "--bucket", "media/lar", "--at", ruin, "--yes")
    assert await served(it) == FILES | {"newer": b"newer", "large": b"later"}
    await it.dds(it.home, *RESTORE, "--at", before)
    await world.leap(40 * DAY_S)
    assert await served(it) == FILES | {"newer": b"newer"}
    assert not (await it.dds(new, "list", "--removed", "--bucket", "media"))["objects"]
    assert "can no longer be restored" in str(await it.dds(new, *RESTORE, "--at", ruin))


def test_a_bucket_comes_back_on_day_13_and_stays(tmp_path):
    play(day_13, tmp_path)


async def on_full_nodes(world):
    it, before = await ruined(world, "1y")
    await it.buckets.stop()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(FragmentStore, "device_free_bytes", lambda store: store.config.capacity_bytes // 25)
        await world.leap(13 * DAY_S)
        await world.pass_epochs(6)  # for the nodes to collect garbage
        new = await it.users.restore(it.owner)
        assert (await it.dds(new, *RESTORE, "--at", before))["objects"] == len(FILES)
        await world.leap(3 * DAY_S)
        await world.pass_epochs(6)
        assert await served(it) == FILES | {"newer": b"newer"}


def test_a_bucket_comes_back_on_day_13_from_nodes_that_are_96_percent_full(tmp_path):
    play(on_full_nodes, tmp_path)


async def lost_owners(world):
    async def lose_records(uploads):
        await uploads.store.maintain()
        await overwrite_log(uploads.store._client, uploads.store)

    it = await village(world, 4, with_content=False)
    gateway = it.reading._uploads
    await gateway.upload_blob(KEYS[0], b"a blob")
    command = "restore", "--uploads", "--at", iso_text(world.now_ms())
    assert await gateway._request("overwrite", lose_records)
    await gateway._gateway.program.stop()
    new = await it.users.restore(it.owner)
    assert "--uploads needs --at" in (await world.dds(new, "restore", "--uploads")).stderr
    assert "pass --yes" in (await world.dds(new, *command)).stderr
    for option, count in ("--dry-run", 1), ("--yes", 1), ("--yes", 0):
        assert (await it.dds(new, *command, option))["uploads"] == count
    await it.reading.check(it.owner, must_succeed=True)
    assert world.history.counts["blobs read back"]


def test_the_restore_command_gives_uploads_back_to_their_owners(tmp_path):
    play(lost_owners, tmp_path)


async def killed(world, term, days):
    it, before = await ruined(world, term)
    await it.buckets.stop()
    await it.dds(it.home, "renew", "--all", "--term", "1y", "--yes")  # only what is not released
    await world.leap(days * DAY_S)
    new = await it.users.restore(it.owner)
    kill_after_s = 0.05
    while (answer := await world.dds(new, *RESTORE, "--at", before, kill_after_s=kill_after_s)).status is None:
        kill_after_s *= 1.25
    assert answer.ok and kill_after_s > 0.1, answer
    await world.leap(20 * DAY_S)
    assert await served(it) == FILES | {"newer": b"newer"}


@pytest.mark.parametrize(("term", "days"), [("1y", 0), ("5d", 13)])
def test_a_killed_restore_is_repeated_also_if_the_packs_ended_during_their_notice(tmp_path, term, days):
    play(killed, tmp_path, term, days)


async def the_rent_clock_stands(world):
    it, before = await ruined(world, "1y")
    await it.buckets.stop()
    assert "did not exist at that time" in await say(it, *RESTORE, "--at", "1 hour ago")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(machine, "EPOCH_STEPS", EPOCH_STEPS)  # the tester's own steps count skipped epochs as judged
        await world.leap(10 * DAY_S)
    await world.pass_epochs(3)
    await world.leap(10 * DAY_S)
    await served(it)  # prunes the history
    (row,) = (await it.dds(it.home, "list", "--removed"))["buckets"]
    assert round((row["restorable_until_ms"] - world.now_ms()) / 1000 / DAY_S) == 4
    await it.dds(it.home, *RESTORE, "--at", before)
    assert await served(it) == FILES | {"newer": b"newer"}


def test_a_history_does_not_age_while_the_rent_clock_stands(tmp_path):
    play(the_rent_clock_stands, tmp_path)


async def printed_times_are_pasted(world):
    it = await village(world, 4, with_content=False)
    server = await it.buckets.start(it.home)
    store = server.hosted.store
    call = server.program.call
    await call(store.create_bucket("media"))
    listed = []
    for data in b"first", b"second", b"third":
        await asyncio.sleep(2.3 - world.now_ms() % 1000 / 1000)
        await call(write(store, {"key": data, "brief": data}))
        await call(store.delete("media", ["brief"]))
        listed.append(iso_date(store.head("media", "key").modified_ms))
    await it.buckets.stop()
    await asyncio.sleep(2)
    overwritten = re.search(r"overwritten +(\S+)", await say(it, "list --removed --bucket media"))[1]
    await it.dds(it.home, *RESTORE, "--at", overwritten)
    assert (await served(it))["key"] == b"second"
    said = await say(it, *RESTORE, "--at", listed[2])
    assert await served(it) == {"key": b"third", "brief": b"third"}
    await it.dds(it.home, *RESTORE, "--at", re.search(r"to undo that too, use --at (\S+)", said)[1])
    assert (await served(it))["key"] == b"second"
    await it.dds(it.home, *RESTORE, "--at", listed[0])
    assert await served(it) == {"key": b"first", "brief": b"first"}


def test_the_times_of_s3_and_of_the_list_of_removals_select_their_versions(tmp_path):
    play(printed_times_are_pasted, tmp_path)
