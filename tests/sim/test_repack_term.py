"""A repack pays only as long as an object needs its data, and lowers no date."""

from random import Random
from unittest.mock import patch

import pytest

from dds.client.maintenance.compaction.compaction import Compaction
from dds.client.maintenance.compaction.usage import plan_jobs
from dds.client.objects.renewal import keep_until
from dds.client.write.publishing import Publishing
from dds.ledger_client.spending import separately
from dds.primitives.amounts import YEAR_MS
from harness.sim.tester.world import DAY_S
from tests.sim.test_carrying_over import begin
from tests.sim.test_names import PHOTO
from tests.sim.test_own_terms import balance, days, fund
from tests.support.virtual_time import play

DRAFT = {"b": PHOTO, "c": Random(3).randbytes(300_000)}


async def trimmed_album(world):
    it, me = await begin(world, 5, renews=False)
    files = {"a": Random(2).randbytes(1_200_000), "b": PHOTO}
    old = await it.dds(it.home, "put", it.users.write(files, "album"), "--term", "10y", "--yes")
    return it, me, old, await it.dds(it.home, "put", it.users.write({"b": PHOTO}, "album"), "--yes")


async def the_long_version_is_removed(world, payer):
    it, me, old, new = await trimmed_album(world)
    if payer == "escrow":
        await fund(it)
    elif payer == "budget":
        await it.dds(it.home, "renew", "--auto", "1")
    elif payer == "another object":
        new = await it.dds(it.home, "put", it.users.write({"c": PHOTO}, "other"), "--term", "5y", "--yes")
    before = await days(it, new)
    money = await balance(it)
    repack = (await me.rm(old["content"]))["compaction"]
    assert repack["segments_before"] and not repack["problems"]
    assert await days(it, new) >= before
    assert (repack["cost"] < old["payment"]["rent"] / 100) == (payer == "nobody")
    if payer == "nobody":
        await world.leap(15 * DAY_S)  # the notice period
        assert await balance(it) - money > old["payment"]["rent"]


@pytest.mark.parametrize("payer", ["nobody", "escrow", "budget", "another object"])
def test_a_repack_ends_with_its_objects(payer, tmp_path):
    play(the_long_version_is_removed, tmp_path, payer)


async def a_short_and_a_long_segment_are_repacked(world):
    it, me, old, new = await trimmed_album(world)
    files = {"a": PHOTO[::-1], "b": PHOTO}
    nested = {f"part/{name}": data for name, data in files.items()} | {"c": Random(3).randbytes(900_000)}
    more = await it.dds(it.home, "put", it.users.write(nested, "album"), "--yes")
    await it.dds(it.home, "put", it.users.write(files, "album"), "--yes")
    with patch(f"{Compaction.__module__}.plan_jobs", lambda *args: sorted(plan_jobs(*args), key=lambda job: job.repack.saving)):
        repack = (await me.rm(old["content"], new["content"], more["content"]))["compaction"]
    assert (repack["segments_after"], repack["problems"]) == (2, [])


def test_two_repacks_of_one_object_agree_on_its_end(tmp_path):
    play(a_short_and_a_long_segment_are_repacked, tmp_path)


async def the_album_is_renewed_during_the_copy(world):
    check = Compaction._dates_to_replace

    async def renew_first(self, notes):
        with separately():
            await keep_until(self.network, self.catalog, self.ledger, {notes[0].cid: self.network.now_ms() + YEAR_MS // 6})
        return await check(self, notes)

    it, me, old, new = await trimmed_album(world)
    with patch.object(Compaction, "_dates_to_replace", renew_first):
        assert "during the compaction" in str((await me.rm(old["content"]))["compaction"]["problems"])
    assert await days(it, new) >= 60


def test_a_renewal_stops_a_shorter_repack(tmp_path):
    play(the_album_is_renewed_during_the_copy, tmp_path)


async def album_with_expired_draft(world, away_days):
    it, me, old, new = await trimmed_album(world)
    await it.dds(it.home, "renew", new["content"], "--term", "5y", "--yes")
    draft = await it.dds(it.home, "put", it.users.write(DRAFT, "draft"), "--term", "10d", "--yes")
    await world.leap(away_days * DAY_S)
    return it, me, old, new, draft


async def an_expired_draft_shares_the_erased_segment(world, away_days, is_restored):
    it, me, old, new, draft = await album_with_expired_draft(world, away_days)
    home = await it.users.restore(it.users.all[0]) if is_restored else it.home

    repack = (await me.rm(old["content"], "--erase", home=home))["compaction"]
    assert (repack["segments_before"], repack["problems"], repack["unpurged"]) == (1, [], 0)

    await world.leap(15 * DAY_S)  # the notice period
    assert await me.get(f"{new['content']}/b", home) == PHOTO
    if away_days < 60:  # nodes still have the rest of it
        await it.dds(home, "renew", draft["content"], "--term", "1y", "--yes")
        assert {name: await me.get(f"{draft['content']}/{name}", home) for name in DRAFT} == DRAFT


@pytest.mark.parametrize("is_restored", [False, True])
@pytest.mark.parametrize("away_days", [40, 200])
def test_an_expired_object_does_not_hold_up_an_erasure(away_days, is_restored, tmp_path):
    play(an_expired_draft_shares_the_erased_segment, tmp_path, away_days, is_restored)


async def the_manifest_of_the_expired_draft_is_gone(world):
    publish = Publishing.publish

    def in_sections(self, built):
        self.inline_body_bytes_max = 1
        return publish(self, built)

    with patch.object(Publishing, "publish", in_sections):  # as for a large object; they expire with it
        it, me, old, _, draft = await album_with_expired_draft(world, 200)
    (staying,) = (await me.rm(old["content"], "--erase"))["staying"]
    assert f"({draft['content']}) shares it and has expired; renew or remove" in staying

    await me.rm(draft["content"])
    assert not (await it.dds(it.home, "compact", "--purge", "--yes"))["unpurged"]


def test_an_erasure_names_the_expired_object_that_it_cannot_move(tmp_path):
    play(the_manifest_of_the_expired_draft_is_gone, tmp_path)
