"""A put that the daemon has acknowledged finishes, and spends only its quote and the home's unattended limit."""

from random import Random

import pytest

from dds.client.write import put
from dds.primitives.errors import UnavailableError
from dds.primitives.money import TOKEN
from dds.storage.trees.source import compute_cid
from harness.sim.tester.objects import Objects
from harness.sim.tester.small_segments import use_small_segments
from harness.sim.tester.world import DAY_S
from tests.integration.client.test_unattended import set_limit
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

SHARED = Random(0).randbytes(40)


async def folder_with_a_stored_file(world, own_bytes):
    """The file is paid for longer than the folder asks, so sharing it costs no rent."""
    it = await village(world, 4, with_content=False, renews=False)
    it.first = await it.dds(it.home, "put", it.users.write({"": SHARED}, "first"), "--term", "2y", "--public", "--yes")
    it.folder = it.users.write({"shared": SHARED, "own": Random(1).randbytes(own_bytes)}, "folder")
    set_limit(it.home.home, 0)
    assert await Objects(it.users).start_daemon(it.home)
    return it


async def send_and_read_back(it, content):
    await it.dds(it.home, "daemon send")
    listed = await it.dds(it.home, "list")
    assert not listed["on_this_machine_only"]
    assert [row["term"] for row in listed["contents"] if row["content"] == content] == ["paid"]
    await it.dds(it.world.founder, "get", content, "-o", out := it.users.write({}, "out"))
    assert compute_cid(out) == compute_cid(it.folder)


async def reuse_would_cause_sections(world, ack):
    use_small_segments(world.history)  # two segments then do what a few hundred do
    it = await folder_with_a_stored_file(world, 40)
    told = await it.dds(it.home, "put", it.folder, "--ack", ack, "--term", "1y", "--public", "--yes")
    await send_and_read_back(it, told["content"])


@pytest.mark.parametrize("ack", ["all", "fast", "local"])
def test_a_put_copies_blocks_rather_than_exceed_its_quote_with_manifest_sections(tmp_path, ack):
    play(reuse_would_cause_sections, tmp_path, ack)


async def interrupted_after_paying(world, ack, days):
    async def unreachable(*_):
        raise UnavailableError("the ledger cannot be reached")

    it = await folder_with_a_stored_file(world, 20_000)
    pay = put.pay_for_reused
    put.pay_for_reused = unreachable  # each play has a process of its own
    told = await it.dds(it.home, "put", it.folder, "--ack", ack, "--term", "10d", "--public", "--yes")
    assert "cannot be reached" in (await world.dds(it.home, "daemon send")).error
    await it.dds(it.home, "rm", it.first["content"], "--erase", "--yes")
    await world.leap(days * DAY_S)
    put.pay_for_reused = pay

    before = (await it.dds(it.home, "wallet show"))["balance"]
    assert "unattended_limit" in (await world.dds(it.home, "daemon send")).error
    assert (await it.dds(it.home, "wallet show"))["balance"] == before
    set_limit(it.home.home, TOKEN)
    await send_and_read_back(it, told["content"])


@pytest.mark.parametrize("days", [6, 40], ids=["aged", "expired"])
@pytest.mark.parametrize("ack", ["fast", "local"])
def test_the_unattended_limit_pays_for_what_an_interrupted_put_has_lost_meanwhile(tmp_path, ack, days):
    play(interrupted_after_paying, tmp_path, ack, days)
