"""What a home does before it has heard of another home's change neither loses data nor undoes a removal."""

import asyncio
from unittest.mock import patch

import pytest

from dds.client.replicated.heads.heads import Heads
from dds.ledger.records import Course
from harness.sim.tester.world import DAY_S
from tests.sim.test_complete_copies import Photographer
from tests.support.virtual_time import play


async def a_removal_beats_a_repack(world, is_erased, is_repack_late):
    it = await Photographer().begin(world, is_backed_up=True)
    older = await it.add(a=400_000, b=20_000)
    del it.files["b"]
    content = await it.add()
    await it.dds("rm", older, "--yes")
    before = await it.segments(content)
    other = await it.users.restore(it.user)
    late, early = (it.home, other) if is_repack_late else (other, it.home)
    await it.dds("catalog off", home=late)  # as if its machine went off before it had synchronized
    assert (await it.dds("compact", "--purge", "--yes"))["segments_after"]
    repacked = sorted({*await it.segments(content)} - {*before})
    await it.typed("rm", content, *["--erase"] * is_erased, "--yes", home=other)
    for home in late, early:
        await it.dds("catalog sync", home=home)
        assert not (await it.dds("list", "--no-health", home=home))["contents"]
    assert await it.courses(repacked) == {Course.LEAVING}
    if is_erased:
        assert all(each.erased_by for each in await it.sponsors(repacked))
        assert not await it.reads(content)
    await it.dds("restore", content, *["--erased"] * is_erased, "--yes", home=early)
    assert await it.reads_later(content)


@pytest.mark.parametrize(
    ("is_erased", "is_repack_late"),
    [(True, True), (False, False), *(pytest.param(each, not each, marks=pytest.mark.full) for each in (True, False))],
)
def test_a_removal_beats_a_repack(is_erased, is_repack_late, tmp_path):
    play(a_removal_beats_a_repack, tmp_path, is_erased, is_repack_late)


async def a_move_with_a_short_term(world):
    it = await Photographer().begin(world, is_backed_up=True)
    first = await it.add(a=1_500_000)
    other = await it.users.restore(it.user)
    await it.dds("catalog off")
    second = await it.add(b=100_000, home=other)
    await world.leap(DAY_S / 12)
    await it.dds("tier move", first, "--to", "custom", "-k", 1, "-m", 1, "--term", "5d", "--yes")
    assert await it.reads_later(second)


def test_a_move_does_not_shorten_what_another_home_has_come_to_share(tmp_path):
    play(a_move_with_a_short_term, tmp_path)


async def a_renewal_races_a_removal(world, is_renewal_first):
    async def end_ms(home):
        (row,) = (await it.dds("list", "--no-health", home=home))["contents"]
        return row["paid_until_ms"]

    async def renew():
        await it.dds("renew", content, "--term", "3y", "--yes", home=other)
        promised.append(await end_ms(other))
        await it.dds("catalog sync", home=other)

    async def update_after_the_renewal(*arguments, **named):
        racing.stop()
        await others.put(None)
        await others.join()
        return await Heads.update(*arguments, **named)

    it, promised, others = await Photographer().begin(world, is_backed_up=True), [], asyncio.Queue()
    content = await it.add(a=400_000)
    other = await it.users.restore(it.user)
    await end_ms(other)
    await it.dds("catalog off", home=other)  # as if it had read the catalog just before the removal
    if is_renewal_first:
        (racing := patch.object(Heads, "update", update_after_the_renewal)).start()
        removing = asyncio.ensure_future(it.dds("rm", content, "--yes"))
        await others.get()
        await renew()
        others.task_done()
        await removing
    else:
        await it.dds("rm", content, "--yes")
        await renew()
    await it.dds("restore", content, "--yes")
    assert await end_ms(it.home) >= promised[0]


@pytest.mark.parametrize("is_renewal_first", [True, False])
def test_a_restore_gives_the_date_of_a_renewal_that_the_removal_did_not_know(is_renewal_first, tmp_path):
    play(a_renewal_races_a_removal, tmp_path, is_renewal_first)
