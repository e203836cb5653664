"""A check that succeeds says what it has covered."""

import asyncio

from dds.apps.cli.admin.doctor import check_contents
from dds.apps.cli.content.catalog_check import _check_lines
from dds.apps.cli.nodes.node_fsck import describe
from dds.client.buckets.repair import repair_store
from dds.client.catalog_check import check_catalog
from dds.storage.fragments.fsck import fsck
from tests.integration.client.test_posts import world
from tests.support.network.bucket_kit import ROOM_BYTES, machine, noise, put
from tests.support.storage.store_kit import open_store


async def test_doctor_and_catalog_check_count_what_they_left_out(tmp_path, monkeypatch):
    async with world(tmp_path) as here:
        monkeypatch.setattr("dds.storage.disk.clock.wall_clock_ms", here.client.network.now_ms)
        monkeypatch.setattr("dds.apps.cli.admin.doctor.run_async", asyncio.run)  # a thread cannot handle signals

        async def doctor():
            return (await asyncio.to_thread(list, check_contents(here.client.home)))[-1]

        assert (await doctor()).found == "there are no objects to check"
        await here.put("post")
        assert (await doctor()).found.startswith("0 of 2 objects had a health check; ")
        await here.client.contents()
        assert (await doctor()).detail == {"objects": 2, "checked": 2}
        result = await check_catalog(here.client)
        assert result.is_consistent and "not compared: 1 small object " in "".join(_check_lines(result, ""))


async def test_a_check_of_buckets_counts_their_packs(tmp_path):
    async with world(tmp_path) as here, machine(here.paid, "writer") as (client, store):
        await store.create_bucket("media")
        await put(store, "key", noise(1, ROOM_BYTES))
        report = await repair_store(client, room_bytes=ROOM_BYTES)
        assert not report.is_damaged and report.checked_packs == 1 and report.checked_commits >= 2


def test_fsck_says_that_a_store_is_empty(tmp_path):
    open_store(tmp_path / "store").close()
    assert describe(fsck(tmp_path / "store"))[-2:] == ["checked    no data: the index lists no fragments", "clean"]
