"""The plan needs no hints to keep a promise, and releases nothing without evidence. On the real programs in virtual time."""

import shutil

import pytest

from dds.client.alerts.notices import read_notices
from dds.ledger.records import ACCOUNTS, Course
from dds.primitives.cid import parse_cid
from dds.storage.client_state.term_records import DAY_MS
from dds.storage.homes.home import UNATTENDED_LIMIT
from tests.integration.client.test_unattended import set_limit
from tests.sim.test_daily_check import Owner
from tests.support.virtual_time import play

DAY_EPOCHS = 24


class Keeper(Owner):
    async def begin(self, world):
        return await super().begin(world, is_backed_up=False)

    def second_home(self):
        """With the same key, and an empty catalog."""
        other = self.world.new_host("laptop")
        self.world.connect(other)
        shutil.copy(self.home.home.identity_file, other.home.identity_file)
        return other

    async def empty(self, table):
        """Returns how many rows it had."""

        async def delete(client):
            database = client.catalog.database
            return database.write("losing rows", lambda: database.execute(f"DELETE FROM {table}").rowcount)

        return await self.script(delete)

    async def end(self, segments):
        return min(each.end_epoch for each in await self.sponsors(segments))

    async def balance(self):
        return (await self.script(lambda client: client.ledger().find(ACCOUNTS, client.network.key.public))).balance

    async def notices(self):
        async def look(client):
            return [each.code for each in read_notices(client.home, client.network.now_ms())]

        return await self.script(look)

    async def short_photo(self):
        """Returns its segments, and the epoch until which it is promised."""
        photo = await self.put(term="30d")
        content = parse_cid(photo)

        async def promise(client):
            wanted = client.catalog.wanted
            wanted.promise({content: wanted.stated()[content] + 300 * DAY_MS})

        await self.script(promise)
        await self.empty("unchecked")
        segments = await self.segments(photo)
        return segments, await self.end(segments) + 300 * DAY_EPOCHS

    async def short_replacement(self):
        """Returns the segments of a long copy, and of the short one that has won a merge in a home that may not extend it.
        That home is this one from then on.
        """
        other = self.second_home()
        for each in self.home, other:
            await self.dds("catalog sync", home=each)
        source = self.users.write({"": self.random.randbytes(100_000)}, "photo")
        photo = (await self.dds("put", source, "--term", "2y", "--yes"))["content"]
        earlier = await self.segments(photo)
        self.home = other
        set_limit(other.home, 0)
        await self.dds("catalog off")  # or its put would find the first copy
        await self.dds("put", source, "--term", "7d", "--class", "custom", "-k", 1, "-m", 1, "--yes")
        await self.dds("catalog sync")
        new = await self.segments(photo)
        assert set(new).isdisjoint(earlier)
        return earlier, new


async def the_daily_check_extends_a_short_term_once(world):
    it = await Keeper().begin(world)
    segments, promised = await it.short_photo()
    await it.doctor()
    assert abs(await it.end(segments) - promised) <= 1
    assert not await it.notices()
    before = await it.balance(), await it.sponsors(segments)
    await it.doctor()
    assert (await it.balance(), await it.sponsors(segments)) == before


async def beyond_the_limit_it_only_leaves_a_notice(world):
    it = await Keeper().begin(world)
    segments, _ = await it.short_photo()
    set_limit(it.home.home, 0)
    before = await it.balance(), await it.sponsors(segments)
    await it.doctor()
    assert (await it.balance(), await it.sponsors(segments)) == before
    assert await it.notices() == ["term-short"]


async def an_earlier_copy_stays_until_its_replacement_is_paid(world):
    it = await Keeper().begin(world)
    earlier, new = await it.short_replacement()
    short_end = await it.end(new)
    long_end = await it.end(earlier)
    for command in "catalog sync", "doctor":
        await it.empty("unchecked")
        await world.dds(it.home, command)
        assert await it.courses(earlier) == {Course.PAID}
        assert await it.end(new) == short_end
    await it.empty("unchecked")
    set_limit(it.home.home, UNATTENDED_LIMIT)
    await it.dds("catalog sync")
    assert await it.end(new) >= long_end - 1
    assert await it.courses(earlier) == {Course.LEAVING}


async def nothing_is_released_without_a_vacated_row(world):
    it = await Keeper().begin(world)
    earlier, new = await it.short_replacement()
    assert await it.empty("vacated")
    set_limit(it.home.home, UNATTENDED_LIMIT)
    await it.dds("catalog sync")
    await it.doctor()
    assert await it.end(new) >= await it.end(earlier) - 1
    assert await it.courses(earlier) == {Course.PAID}


async def an_erasure_by_a_copy_of_the_home_stands(world):
    it = await Keeper().begin(world)
    photo = await it.put()
    segments = await it.segments(photo)
    other = it.second_home()
    for path in it.home.home.root.glob("catalog.sqlite*"):
        shutil.copy(path, other.home.root)
    await it.dds("rm", photo, "--erase", "--yes", home=other)
    erased = await it.sponsors(segments)
    assert all(each.erased_by and each.course == Course.LEAVING for each in erased)
    assert await it.segments() == segments, "this home has not heard of it"
    await it.doctor()
    assert await it.sponsors(segments) == erased


@pytest.mark.parametrize(
    "story",
    [
        the_daily_check_extends_a_short_term_once,
        beyond_the_limit_it_only_leaves_a_notice,
        an_earlier_copy_stays_until_its_replacement_is_paid,
        nothing_is_released_without_a_vacated_row,
        an_erasure_by_a_copy_of_the_home_stands,
    ],
)
def test_story(story, tmp_path):
    play(story, tmp_path)
