"""Which versions `dds get --all` writes, and what they cost: on the real programs in virtual time."""

import asyncio
import os
import re
import shutil
from collections import Counter
from random import Random

import pytest

from dds import platforms
from dds.client.read import fetch_once
from dds.primitives.units import MIB
from harness.sim.tester.world import DAY_S
from harness.sim.virtual.network import Connection
from tests.sim.test_carrying_over import begin, say
from tests.sim.test_get_all import get_all
from tests.sim.test_restore import data
from tests.support.virtual_time import play

# The key decides where encrypted chunks end, so the limits follow from the largest chunk.
LOOKUP_BYTES = 600_000  # for a version's manifest, and the small chunks with its directory and table
LARGE_LOOKUP_BYTES = MIB + 200_000  # the same beside large files
BLOCK_COST_BYTES = 3 * MIB  # a block of 1 MiB, and the rest of the chunks at both its ends


def count_received():
    """The bytes that each machine receives. From now on memory has room for few blocks, as with a large folder."""
    counts, arrived = Counter(), Connection._arrived

    def counting(self, packet):
        counts[self._process.machine.name] += len(packet)
        arrived(self, packet)

    Connection._arrived = counting
    fetch_once.RECENT_BYTES_MAX = 2 * MIB
    return counts


async def night(it, folder, files, *words, home=None):
    """Unchanged files keep their dates."""
    folder.mkdir(parents=True, exist_ok=True)
    for name, raw in files.items():
        if not (folder / name).exists() or (folder / name).read_bytes() != raw:
            (folder / name).write_bytes(raw)
    for each in {*os.listdir(folder)} - files.keys():
        (folder / each).unlink()
    await it.world.leap(DAY_S)
    await it.dds(home or it.home, "backup", folder, "--yes", *words)
    return files


def trees(files):
    """By the paths of their items, which sort by date."""
    found = {}
    for path, raw in sorted(files.items()):
        item, _, name = path.rpartition("/")
        found.setdefault(item, {})[name] = raw
    return found


async def older_versions_come_on_request_from_the_files_on_disk(world):
    it, _ = await begin(world)
    folder, out = world.root / "disk/photos", world.root / "rescue/out"
    film, photo = Random(1).randbytes(9 * MIB), Random(2).randbytes(3 * MIB)
    first = await night(it, folder, {"film": film, "photo": photo, "note": b"1"})
    second = await night(it, folder, first | {"film": film[:-9] + b"the end!!"})
    third = await night(it, folder, {"film": second["film"], "renamed": photo, "note": b"1", "more": b"2"})
    await it.dds(it.home, "backup", shutil.copytree(folder, folder.with_name("copy")), "--yes")

    received = count_received()
    text = await say(it, "get --all", out)
    assert text.index("writing 24.0 MiB for 2 items") < text.index("2 older versions, 24.0 MiB; to add them")
    assert 12 * MIB < received[it.home.name] < 12 * MIB + 2 * LARGE_LOOKUP_BYTES
    assert {each.name for each in out.glob("*/*") if each.parent.name[0] != "."} == {"photos", "copy"}

    for each in out.glob("objects/*/renamed"):  # an edit that only the hash reveals
        before = each.stat()
        with each.open("r+b") as file:
            file.write(b"edited")
        os.utime(each, ns=(before.st_atime_ns, before.st_mtime_ns))
    received.clear()
    result, _, files = await get_all(it, "--all-versions")
    edited = third | {"renamed": b"edited" + photo[6:]}
    assert [*trees(files).values()] == [edited, edited, first, second] and not result["older_versions"]
    assert 2 * MIB < received[it.home.name] < 2 * (BLOCK_COST_BYTES + LARGE_LOOKUP_BYTES), received  # of 24 MiB
    assert all(each.stat().st_nlink == 1 for each in out.rglob("*") if each.is_file())

    result, rows, again = await get_all(it)
    assert again == files and {each["state"] for each in rows.values()} == {"current"} and not result["older_versions"]


def test_older_versions_come_on_request_from_the_files_on_disk(tmp_path):
    play(older_versions_come_on_request_from_the_files_on_disk, tmp_path)


async def a_killed_run_leaves_its_blocks_to_the_next(world, is_outdated):
    it, _ = await begin(world)
    folder, out = world.root / "disk/photos", world.root / "rescue/out"
    first = await night(it, folder, {str(n): data(n, 400_000) for n in range(20)})
    if not is_outdated:
        second = await night(it, folder, first | {"new": b"new"})
    for node in world.nodes:
        node.machine.up_bytes_per_s = 200_000
    program = world.launch(it.home, "get --all", out)
    while len(staged := [*out.glob(".dds-get-all/parts/*/*/data/*")]) < 10:
        await asyncio.sleep(0.1)
    program.process.end()
    assert len(staged) < len(first)
    for node in world.nodes:
        node.machine.up_bytes_per_s = 0
    if is_outdated:  # the unfinished version gets another path
        second = await night(it, folder, first | {"new": b"new"})

    received = count_received()
    _, _, files = await get_all(it, "--all-versions")
    assert [*trees(files).values()] == [second, first]
    assert 0 < received[it.home.name] < (len(first) - len(staged) + 2) * 400_000 + 2 * LOOKUP_BYTES


@pytest.mark.parametrize("is_outdated", [False, True])
def test_a_killed_run_leaves_its_blocks_to_the_next(tmp_path, is_outdated):
    play(a_killed_run_leaves_its_blocks_to_the_next, tmp_path, is_outdated)


async def only_the_version_before_all_bad_nights_is_called_good(world):
    it, _ = await begin(world)
    folder = world.root / "disk/photos"
    good, bad, worse = [await night(it, folder, {str(n): data(at + n, 10_000) for n in range(10)}) for at in (0, 100, 200)]
    found = trees((await get_all(it))[2])
    assert {re.sub(r"-\d{4}.*", "", path): tree for path, tree in found.items()} == {
        "objects/photos": worse,
        "objects/photos~held": bad,
        "objects/photos~last-good": good,
    }


def test_only_the_version_before_all_bad_nights_is_called_good(tmp_path):
    play(only_the_version_before_all_bad_nights_is_called_good, tmp_path)


async def every_source_and_last_good_version_is_written_if_it_fits(world):
    it, _ = await begin(world)
    folder = world.root / "disk/photos"
    usual = {str(n): data(n, 10_000) for n in range(10)}
    moved = await night(it, world.root / "old/photos", usual | {"only here": b"1"})
    await night(it, folder, usual, "--name", "photos")
    good = await night(it, folder, usual | {"new": b"2"})
    ruined = await night(it, folder, {name: data(100 + n, 10_000) for n, name in enumerate(usual)})

    result, rows, files = await get_all(it)
    plain, of_other, last_good = trees(files)
    assert [*trees(files).values()] == [ruined, moved, good] and result["older_versions"] == 1
    assert plain == "objects/photos" and "photos~from-" in of_other and "photos~last-good-" in last_good
    assert result["other_versions"].keys() == {of_other, last_good} and "old/photos" in result["other_versions"][of_other]
    assert rows[of_other]["versions"][0]["source"].endswith("old/photos") and rows[last_good]["versions"][0]["held"]
    (warning,) = result["warnings"]
    assert "is suspicious" in warning and warning in await say(it, "stat", "photos")

    def with_room(free_bytes):
        platforms.free_space = lambda fd: (free_bytes, None)

    small = world.root / "small"
    with_room(150_000)
    assert "needs 293.0 KiB, but only 146.5 KiB is free" in await say(it, "get --all", small, status=1)
    with_room(250_000)
    assert "leave out --all-versions" in await say(it, "get --all", small, "--all-versions", status=1)
    assert not (small / "objects").exists()
    assert "the newest versions fit" in await say(it, "get --all", small)
    with_room(150_000)
    assert "more is there already" in await say(it, "get --all", small, "--all-versions")


def test_every_source_and_last_good_version_is_written_if_it_fits(tmp_path):
    play(every_source_and_last_good_version_is_written_if_it_fits, tmp_path)


async def an_earlier_version_stands_in_for_a_lost_one(world):
    it, me = await begin(world)
    for n in 1, 2:
        await me.put("report.pdf", data(n))
    for n in 3, 4:
        await me.put("report.pdf", data(n), "--class", "custom", "-k", "3", "-m", "1")
    for n in 5, 6:
        await it.dds(it.home, "publish", it.users.write({"index.html": data(n)}, "site"), "--name", "blog", "--yes")
    for host in world.nodes[2:]:
        world.power_off(host)
    result, _, files = await get_all(it, status=4)
    (path,) = result["other_versions"]
    assert files == {path: data(2), "sites/blog/2/index.html": data(6)} and result["older_versions"] == 2
    assert path.startswith("versions/report~") and path.endswith(".pdf")
    assert "objects/report.pdf" in [each["what"] for each in result["missing"]]


def test_an_earlier_version_stands_in_for_a_lost_one(tmp_path):
    play(an_earlier_version_stands_in_for_a_lost_one, tmp_path)
