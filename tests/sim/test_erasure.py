"""Erasure with production parameters, on the real programs in virtual time. The fault tester has the random cases."""

import asyncio
from random import Random
from unittest.mock import patch

import pytest

from dds.api.client import Client
from dds.api.connection import OVERDUE_EVERY_S
from dds.client.payment.put_payment import PutPayment
from dds.node.keep.service import NodeService
from dds.primitives.cid import cid_of, cid_text, parse_cid
from dds.primitives.errors import UnavailableError
from dds.primitives.hashing import sha256
from harness.sim.tester.erasure import Erasures
from harness.sim.tester.uploads import KEYS
from harness.sim.tester.world import DAY_S, HOUR_S
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play


async def put(it, seed, *options, home=None, size=2000):
    return (
        await it.dds(home or it.home, "put", it.users.write({"": Random(seed).randbytes(size)}, "post"), *options, "--yes")
    )["content"]


async def is_readable(world, it, content):
    return (await world.dds(world.founder, "get", content, "-o", it.users.write({}, "out"))).ok


async def erased_everywhere(world):
    it = await village(world, 4, with_content=False)
    erasures = Erasures(it.users, it.faults, it.reading._uploads)
    for story in erasures.erase_file, erasures.erase_packed, erasures.erase_upload, erasures.erase_post:
        await story()
        await it.faults.end()
    await it.reading.check(it.owner, must_succeed=True)
    await erasures.check()
    counts = world.history.counts
    assert counts["served by an edge before an erasure"] == counts["served by a gateway before an erasure"] == 4, counts
    assert counts["erasures checked"] == 4 and counts["disks searched for erased bytes"], counts


def test_erased_bytes_leave_nodes_edges_and_gateways(tmp_path):
    play(erased_everywhere, tmp_path)


async def absent_holder(world):
    it = await village(world, 5, with_content=False)
    content = await put(it, 1, "--class", "custom", "-k", 1, "-m", 4)
    world.power_off(world.nodes[4])
    await it.dds(it.home, "rm", content, "--erase", "--yes")
    await world.start(world.nodes[4]).started()
    await asyncio.sleep(10)
    assert await is_readable(world, it, content)
    await world.leap(HOUR_S / 4)
    await asyncio.sleep(10)
    assert not await is_readable(world, it, content)


def test_a_holder_that_was_off_gets_the_withdrawal_from_the_others(tmp_path):
    play(absent_holder, tmp_path)


async def others_keep_it(world):
    it = await village(world, 4, with_content=False)
    copied, endowed, own = [await put(it, seed, "--term", "1y") for seed in range(3)]
    await put(it, 0, home=world.founder)
    await it.dds(world.founder, "endow", endowed, "0.001", "--yes")
    assert not (await it.dds(world.founder, "rm", own, "--erase", "--yes"))["gone_by_ms"]
    for content, why in (copied, "another publisher"), (endowed, "endowment"):
        told = await it.dds(it.home, "rm", content, "--erase", "--yes")
        assert told["gone_by_ms"] is None and why in told["staying"][0], told
    assert all([await is_readable(world, it, each) for each in (copied, endowed, own)])


def test_what_others_pay_for_stays_and_the_output_says_so(tmp_path):
    play(others_keep_it, tmp_path)


async def put_with_an_earlier_clock(world):
    it = await village(world, 4, with_content=False)
    it.home.machine.clock_error_s = 100
    content = await put(it, 1, size=300_000)
    it.home.machine.clock_error_s = 0
    await it.dds(it.home, "rm", content, "--erase", "--yes")
    assert not await is_readable(world, it, content)
    assert await put(it, 1, size=300_000) == content and await is_readable(world, it, content)


def test_a_withdrawal_spares_a_later_put_with_an_earlier_date(tmp_path):
    play(put_with_an_earlier_clock, tmp_path)


async def purged_unasked(world, by):
    async def program():
        async with Client(it.home.home.root):
            pass

    async def segment():
        return (await it.dds(it.home, "stat", posts[1]))["segments"][0]["segment"]

    it = await village(world, 4, with_content=False)
    posts = [await put(it, seed, "--append-log", size=2000 if seed else 10) for seed in range(4)]
    await it.dds(it.home, "compact", "--yes")
    pack = await segment()
    await it.dds(it.home, "rm", posts[0], "--yes")
    assert by != "daemon" or await Erasures(it.users, it.faults, None).start_daemon(it.home)
    for days, is_repacked in (6, False), (2, True):
        await world.leap(days * DAY_S)
        if by == "command":
            assert ("without removed data cost" in (await world.dds(it.home, "list")).stderr) == is_repacked
        elif by == "python":
            await world.embed(it.home, "program").call(program())
        await asyncio.sleep(40)
        assert (await segment() != pack) == is_repacked
        assert [await is_readable(world, it, post) for post in posts[:2]] == [False, True]


@pytest.mark.parametrize("by", ["daemon", "command", "python"])
def test_any_program_of_the_home_purges_a_removed_post_after_a_week(tmp_path, by):
    play(purged_unasked, tmp_path, by)


async def erased_in_batches(world, by):
    async def segments(client):
        return {each.segment for each in (await client._core.stat(parse_cid(packed[-1]))).segments}

    async def in_log(client):
        found = await client._core.logs.read_what_is_left(client._core.posts.log.key)
        return {cid_text(each.post.content) for each in found.records if each.post}

    async def program():
        async with Client(it.home.home.root) as client:
            pack = await segments(client)
            for content in *packed[:2], *logged[:2]:
                erased = await client.remove(content, erase=True)
                assert erased.gone_by and erased.purge_by and not erased.cost
            assert await segments(client) == pack and set(logged) <= await in_log(client)
            return pack

    async def check(wait_s):
        async with Client(it.home.home.root) as client:
            await asyncio.sleep(wait_s)
            assert await segments(client) != pack and not await in_log(client)

    it = await village(world, 4, with_content=False)
    packed = [await put(it, seed, "--append-log") for seed in range(4)]
    await it.dds(it.home, "compact", "--yes")
    logged = [await put(it, seed, "--append-log") for seed in range(4, 7)]
    pack = await world.embed(it.home, "program").call(program())
    readable = [False, False, True, True, False, False, True]
    assert [await is_readable(world, it, each) for each in (*packed, *logged)] == readable
    assert by != "daemon" or await Erasures(it.users, it.faults, None).start_daemon(it.home)
    await world.leap(2 * HOUR_S)
    if by == "command":
        assert (await world.dds(it.home, "list")).stderr.count("without removed data cost") == 1
    await asyncio.sleep(40)
    await world.embed(it.home, "program").call(check(OVERDUE_EVERY_S + 10 if by == "python" else 0))
    assert [await is_readable(world, it, each) for each in (*packed, *logged)] == readable


@pytest.mark.parametrize("by", ["daemon", "command", "python"])
def test_an_erasure_returns_once_it_is_offline_and_one_purge_follows_for_all(tmp_path, by):
    play(erased_in_batches, tmp_path, by)


async def holders_ignore_the_withdrawal(world):
    it = await village(world, 4, with_content=False)
    posts = [await put(it, seed, "--append-log") for seed in range(2)]
    with patch.object(NodeService, "is_withdrawn", return_value=False):  # as earlier releases serve the log
        await it.dds(it.home, "rm", posts[0], "--yes")
        assert [await is_readable(world, it, each) for each in posts] == [False, True]
    world.power_off(world.ledger)
    failed = await world.dds(it.home, "rm", posts[1], "--yes")
    assert not failed.ok and "nothing was removed" in failed.error, failed


def test_a_post_goes_offline_at_older_holders_and_stays_without_the_ledger(tmp_path):
    play(holders_ignore_the_withdrawal, tmp_path)


async def parts_and_strangers(world):
    it, photo = await village(world, 4, with_content=False), Random(1).randbytes(300_000)
    album = (await it.dds(it.home, "put", it.users.write({"a": photo, "b": b"b"}, "album"), "--index", "--yes"))["content"]
    await asyncio.sleep(70)
    part = cid_text(cid_of(photo))
    assert not (await world.dds(it.home, "rm", part, "--erase", "--yes")).ok
    assert await put(it, 1, size=300_000) == part
    for content, why in (part, "part of album"), (cid_text(cid_of(b"never stored")), "serve nothing"):
        told = await it.dds(it.home, "rm", content, "--erase", "--yes")
        assert told["gone_by_ms"] is None and why in told["staying"][0], told
    assert await is_readable(world, it, part)
    assert (await it.dds(it.home, "rm", album, "--erase", "--yes"))["gone_by_ms"]
    await asyncio.sleep(40)
    assert not any([await is_readable(world, it, each) for each in (album, part)])

    files = {"kept": Random(2).randbytes(1_200_000), "secret": b"secret" * 50}
    old = (await it.dds(it.home, "put", it.users.write(files, "old"), "--index", "--yes"))["content"]
    await it.dds(it.home, "put", it.users.write({"kept": files["kept"]}, "new"), "--index", "--yes")
    await asyncio.sleep(70)
    assert await is_readable(world, it, secret := cid_text(cid_of(files["secret"])))
    removal = await it.dds(it.home, "rm", old, "--yes")
    assert not (removal["shared_segments"] or removal["still_readable"]), "what it has shared is repacked"
    await asyncio.sleep(40)
    assert not await is_readable(world, it, secret)


def test_an_indexed_file_goes_with_its_directory_and_not_before(tmp_path):
    play(parts_and_strangers, tmp_path)


async def failed_upload_taken_down(world):
    async def fail(*args):
        await asyncio.sleep(5)
        raise UnavailableError("the ledger is out")

    it, data = await village(world, 3, with_content=False), Random(0).randbytes(71_680)
    uploads, world.network.distance_s = it.reading._uploads, 0.25  # distant nodes get the manifest with their fragments
    await uploads.upload_blob(KEYS[0], b"first")
    register, PutPayment.register = PutPayment.register, fail
    await uploads.upload_blob(KEYS[0], data)
    PutPayment.register = register
    assert await is_readable(world, it, content := cid_text(cid_of(data)))
    assert await uploads.take_down(sha256(data).hex()) and await uploads.sweep_fully()
    assert not await is_readable(world, it, content)


def test_a_takedown_erases_what_a_failed_upload_left(tmp_path):
    play(failed_upload_taken_down, tmp_path)
