"""Gets that are killed, put to sleep, cut off, or meet lost segments, on the real programs in virtual time."""

import asyncio
import os
from random import Random

import pytest

from dds import Client, UnavailableError
from harness.sim.tester.world import HOUR_S
from tests.support.photo_archives import Traffic, archive_network, files_in, photos
from tests.support.virtual_time import play


async def a_get_over_a_home_line(world, *options):
    it = await archive_network(world, 4, segment_bytes=100_000_000)
    files = {"film": Random(1).randbytes(16_000_000), **photos(40, 200_000)}
    whole_bytes = sum(map(len, files.values()))
    link = await it.put(files, *options)
    traffic = Traffic(world, down_bytes_per_s=2_500_000)
    (parent := world.root / "disk").mkdir()
    words = "get", link, "-o", parent / "out"

    async def until(get, share):
        while traffic.received_bytes < share * whole_bytes:
            assert get.is_alive, world.answer_of(get)
            await asyncio.sleep(0.1)

    get = world.launch(traffic.reader, *words)
    await until(get, 0.2)
    traffic.reader.machine.is_connected = False
    await asyncio.sleep(10)
    world.network.reconnect(traffic.reader.machine)
    await until(get, 0.4)
    get.process.pause()
    await asyncio.sleep(5)
    await world.leap(8 * HOUR_S)
    get.process.resume()
    await until(get, 0.9)
    world.power_off(traffic.reader)
    await asyncio.sleep(5)
    kept_bytes = sum(map(len, files_in(parent).values()))
    assert 0.6 * whole_bytes < kept_bytes < whole_bytes and not (parent / "out").exists(), kept_bytes
    assert sum(map(len, files_in(traffic.reader.home.root).values())) < 1_000_000, "there is no second copy"

    traffic.reset(down_bytes_per_s=None)
    got = await it.dds(traffic.reader, *words)
    assert files_in(parent / "out") == files and os.listdir(parent) == ["out"]
    assert got["resumed_bytes"] == kept_bytes
    assert traffic.received_bytes < whole_bytes - kept_bytes + (3_000_000 if options else 300_000), traffic.received_bytes


@pytest.mark.parametrize("options", [(), ("--private",)])
def test_a_get_outlasts_an_outage_and_a_night_and_resumes_after_a_kill(tmp_path, options):
    play(a_get_over_a_home_line, tmp_path, *options)


async def large_private_photos_are_read(world):
    it = await archive_network(world, 7, segment_bytes=100_000_000)
    files = photos(20, 3_000_000)
    link = await it.put(files, "--private")
    traffic = Traffic(world)
    for host in world.nodes:
        host.machine.up_bytes_per_s = 1_250_000
    for dead in (0, 1):
        for host in sorted(world.nodes, key=lambda host: -host.machine.sent_bytes)[:dead]:  # it holds a data slot
            world.power_off(host)
        got = await it.dds(traffic.new_reader(), "get", link, "-o", out := world.root / f"out-{dead}")
        assert files_in(out) == files and bool(got["decoded_stripes"]) == bool(dead), (dead, got)
        assert traffic.received_bytes < 1.05 * sum(map(len, files.values())), (dead, traffic.received_bytes)


def test_a_private_archive_is_fetched_once_also_when_a_holder_is_dead(tmp_path):
    play(large_private_photos_are_read, tmp_path)


async def a_segment_is_lost(world):
    it = await archive_network(world, 4, segment_bytes=1_200_000)
    files = {"0-film": Random(1).randbytes(3_000_000), **photos(19, 150_000)}
    link = await it.put(files)
    segments = [each["segment"] for each in (await it.dds(it.home, "stat", link))["segments"]]
    traffic = Traffic(world)
    traffic.lost = {segments[1], segments[3]}
    words = "get", link, "-o", (out := world.root / "out")
    failed = await world.dds(traffic.reader, *words)
    assert not failed.ok and "--keep-going" in failed.stderr and not out.exists(), failed

    traffic.reset()
    answer = await world.dds(traffic.reader, *words, "--keep-going")
    missing = [each["path"] for each in answer.results[0]["missing"]]
    assert answer.status == 4 and "0-film" in missing and len(missing) in (8, 9), answer
    assert files_in(out) == {path: data for path, data in files.items() if path not in missing}
    assert answer.results[0]["files"] == len(files) - len(missing) and len(traffic.requests) < 80, traffic.requests

    async def in_python():
        async with Client(traffic.reader.home.root) as client:
            with pytest.raises(UnavailableError) as raised:
                await client.get(link, out, keep_going=True)
        assert raised.value.fields["missing"] == missing

    await world.embed(traffic.reader, "program").call(in_python())
    traffic.lost = set()
    got = await it.dds(traffic.reader, *words)
    assert files_in(out) == files and got["moved_bytes"] < 1.05 * sum(len(files[path]) for path in missing)


def test_a_get_that_keeps_going_writes_all_that_is_left_and_lists_the_rest(tmp_path):
    play(a_segment_is_lost, tmp_path)
