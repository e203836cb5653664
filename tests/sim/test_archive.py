"""The archive with default settings: price, geometry, and moves there and back, on the real programs in virtual time."""

import asyncio
from dataclasses import replace
from random import Random

import pytest

from dds.primitives.ids import id_text
from dds.primitives.units import MIB
from dds.storage.homes.home import load_node_config, write_client_config
from harness.sim.tester.changes import Changes
from harness.sim.tester.users import require
from harness.sim.tester.world import HOUR_S
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

FOLDER = {f"{year}/photo.jpg": Random(year).randbytes(700_000) for year in (2019, 2020, 2021)}
MOVE_EPOCHS_MAX = 8  # the wait, the votes and the move
DELETION_EPOCHS = 7  # an audit of the new holders, the release, and the trash
WORK_S = 3


async def network(world, storage, archive):
    world.archives = archive
    return await village(world, storage + archive, with_content=False)


async def join_archive(world):
    member, host = world.new_node(), world.nodes[-1]
    world.configure_node(host, replace(member, roles=("asn",)))
    await world.pay(id_text(host.home.identity().public))
    await world.start(host).started()
    require(await world.dds(host, "node join", "--yes"))


async def put(it, *options, files=FOLDER):
    return (await it.dds(it.home, "put", it.users.write(files, "photos"), "--term", "1y", "--yes", *options))["content"]


async def rent(it):
    return sum(each["rent_per_epoch"] for each in (await it.dds(it.home, "contract list"))["contracts"])


async def stored(it, content):
    """Its class and geometry, and its nines."""
    found = await it.dds(it.home, "stat", content)
    (segment,) = found["segments"]
    return f"{segment['class_name']} {segment['k']}+{segment['n'] - segment['k']}", found["nines"]


async def status(it, content):
    return next(each for each in (await it.dds(it.home, "tier status"))["contents"] if each["content"] == content)


async def moves_within(it, epochs):
    """Whether the holders move a segment while its owner's machine is off."""
    counts = it.world.history.counts
    before = counts["ledger: segment-moved"]
    for _ in range(epochs):
        await it.world.leap(HOUR_S)
        await asyncio.sleep(WORK_S)
        if counts["ledger: segment-moved"] > before:
            return True
    return False


async def read_back(it, content):
    await it.dds(it.home, "get", content, "-o", out := it.users.write({}, "out"))
    assert {name: (out / name).read_bytes() for name in FOLDER} == FOLDER


async def seven_and_seven(world, waits_for_deletion):
    it = await network(world, 7, 7)
    content = await put(it)
    rent_before, (name, nines) = await rent(it), await stored(it, content)
    assert name == "small 2+4"
    assert (await it.dds(it.home, "tier auto", "--budget", 1, "--after", 1, "--yes"))["allowed"] == [content]
    assert await moves_within(it, MOVE_EPOCHS_MAX)
    assert await stored(it, content) == ("archive 2+4", nines)
    assert nines < 7, "archive nodes are no spares for storage nodes"
    assert 3 * await rent(it) <= 2 * rent_before

    for host in world.nodes[7:]:
        assert load_node_config(host.home.node.config_file).free_read_bytes_per_day == 256 * MIB
    if waits_for_deletion:
        for host in world.nodes[:7]:
            await host.daemon.stop()
            world.reconfigure(host, trash_window_s=1)
            await world.start(host).started()
        await world.pass_epochs(DELETION_EPOCHS)
    else:  # or the former holders would serve the reads
        for host in world.nodes[:7]:
            world.power_off(host)
    for _ in range(4):
        await read_back(it, content)
    for host in world.nodes:
        await world.start(host).started()
    assert await moves_within(it, MOVE_EPOCHS_MAX)
    assert await stored(it, content) == (name, nines)
    await read_back(it, content)


@pytest.mark.parametrize("waits_for_deletion", [False, pytest.param(True, marks=pytest.mark.full)])
def test_an_unread_folder_costs_a_third_less_with_the_same_nines_and_returns_when_it_is_read(tmp_path, waits_for_deletion):
    play(seven_and_seven, tmp_path, waits_for_deletion)


async def the_archive_joins_later(world):
    it = await network(world, 7, 0)
    content = await put(it)
    before = await rent(it)
    assert "needs 7 archive nodes" in (await it.dds(it.home, "tier auto", "--budget", 1, "--after", 1, "--yes"))["waits_for"]
    await asyncio.gather(*(join_archive(world) for _ in range(6)))
    other = it.users.write({"": Random(1).randbytes(2 * MIB)}, "other")
    assert "needs 7 archive nodes" in (await world.dds(it.home, "put", other, "--class", "archive", "--yes")).error
    assert not await moves_within(it, 4), "six nodes hold 2+4, but none could replace another"
    assert "nines a year instead of" in (await status(it, content))["automatic"]["waits_for"]
    await join_archive(world)
    assert await moves_within(it, MOVE_EPOCHS_MAX)
    assert 3 * await rent(it) <= 2 * before

    standard, archive = [await it.dds(it.home, "market quote", "1GiB", *each) for each in ((), ("--class", "archive"))]
    assert 3 * archive["total"] <= 2 * standard["total"]
    (planned,) = [each for each in (await it.dds(it.home, "plan", *PLAN))["options"] if each["class_name"] == "archive"]
    assert (planned["k"], planned["m"]) == (2, 4)
    opened = await it.dds(it.home, "contract show", (await it.dds(it.home, "contract open", "archive"))["contract"])
    assert (opened["k"], opened["m"]) == (2, 4)
    direct = (await it.dds(it.home, "put", other, "--class", "archive", "--yes"))["content"]
    it.home.home.policy_file.write_text('[[rule]]\nclass = "archive"\n')
    ruled = await put(it, files={"": Random(2).randbytes(2 * MIB)})
    assert [(await stored(it, each))[0] for each in (direct, ruled)] == ["archive 2+4"] * 2
    assert (await it.dds(it.home, "tier auto", direct, "--after", 1))["allowed"] == [direct]
    (consent,) = [each.tiering for each in it.ledger.segments() if each.tiering and not each.former]
    assert (consent.other.class_name, consent.other.stripes[0].m) == ("small", 4), "it can return to seven storage nodes"


PLAN = "--nines", 5, "--size", "1GiB"


@pytest.mark.full
def test_archive_nodes_that_join_later_halve_the_price_and_get_content_from_the_seventh_on(tmp_path):
    play(the_archive_joins_later, tmp_path)


async def the_storage_lane_grows(world):
    it = await network(world, 5, 0)
    content = await put(it)
    await it.dds(it.home, "tier auto", "--budget", 1, "--after", "30d", "--yes")
    await Changes(it.users, it.faults).grow(2)
    await world.leap(HOUR_S)
    assert content in (await it.dds(it.home, "tier upgrade", "--yes"))["upgraded"]
    assert (await stored(it, content))[0] == "small 2+4"
    assert (await status(it, content))["automatic"]["after_epochs"] == 30 * 24


def test_content_that_waits_for_the_archive_is_still_widened(tmp_path):
    play(the_storage_lane_grows, tmp_path)


async def moves_from_home(world):
    it = await network(world, 7, 7)
    write_client_config(it.home.home.config_file, replace(it.home.home.client_config(), archive_after_days=1))
    usual = await put(it)
    strong = await put(it, "--class", "custom", "-k", 1, "-m", 5, files={"": Random(4).randbytes(200_000)})
    await world.leap(25 * HOUR_S)
    assert [each["content"] for each in (await it.dds(it.home, "tier run", "--yes"))["moved"]] == [usual]
    assert "fewer nines" in (await status(it, strong))["recommendation"]["reason"]
    await it.dds(it.home, "tier move", strong, "--to", "archive", "--yes")
    assert [(await stored(it, each))[0] for each in (usual, strong)] == ["archive 2+4"] * 2


def test_tier_run_keeps_the_nines_and_tier_move_does_what_it_is_told(tmp_path):
    play(moves_from_home, tmp_path)


async def removed_before_the_move_is_shared(world):
    it = await network(world, 7, 7)
    content = await put(it, "--class", "custom", "-k", 3, "-m", 3)
    other = await it.users.restore(it.owner)
    await world.leap(HOUR_S)
    await it.dds(it.home, "catalog off")  # as if its machine went off before it had synchronized
    await it.dds(it.home, "tier move", content, "--to", "archive", "--yes")
    assert (await stored(it, content))[0] == "archive 2+4"
    await it.dds(other, "rm", content, "--erase", "--yes")
    for home in it.home, other:
        await it.dds(home, "catalog sync")
        assert not (await it.dds(home, "list", "--no-health"))["contents"]
    await world.leap(16 * 24 * HOUR_S)  # the notice period
    assert all(each.role != "asn" or not each.sponsors for each in it.ledger.segments())
    assert not (await world.dds(other, "get", content, "-o", it.users.write({}, "out"))).ok


def test_a_move_does_not_undo_another_homes_erasure(tmp_path):
    play(removed_before_the_move_is_shared, tmp_path)
