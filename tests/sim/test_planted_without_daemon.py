"""Bugs that would lose data, in five areas. The owner runs no daemon, only a put every few days, and follows its warnings.

Each bug stays planted throughout. test_planted_releases.py has more, for an owner who runs `dds doctor`.
"""

import inspect
import re
import textwrap
from contextlib import suppress

import pytest

from dds.client.buckets.bodies import Bodies
from dds.client.buckets.store import open_store
from dds.client.sites import sites
from dds.client.stores.posts import post_log
from dds.client.write.put import Put
from dds.primitives.errors import DDSError
from dds.protocol import listings
from harness.sim.tester.world import DAY_S
from tests.sim.test_complete_copies import Photographer
from tests.support.virtual_time import play

HINT = re.compile(r"^(?:warning|note): .*(?:run|with): dds ([^;\n]+)$", re.MULTILINE)


def plant(function, old, new):
    """Change one piece of a function's source, for the rest of the story's process."""
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(old) == 1, f"{function.__qualname__} has changed"
    made = {}
    exec("from __future__ import annotations\n" + source.replace(old, new), function.__globals__, made)
    function.__code__ = made[function.__name__].__code__


async def live_on(it):
    for days in 4, 5:
        await it.world.leap(days * DAY_S)
        await it.typed("put", it.users.write({"": it.random.randbytes(70_000)}, "diary"), "--yes")
        for hint in HINT.findall("".join(it.told)):
            await it.world.dds(it.home, *hint.split(), "--yes")
        it.told.clear()
    await it.world.leap(30 * DAY_S)


async def a_put_does_not_pay_for_what_it_reuses(world):
    plant(Put._publish, "run.segment not in self.packed.paid", "run.segment in self.packed.paid")
    it = await Photographer().begin(world)
    it.files["a"] = it.random.randbytes(400_000)
    await it.dds("put", it.users.write(it.files, "photos"), "--term", "30d", "--yes")
    content = await it.add(b=100_000)
    await live_on(it)
    assert await it.reads_later(content)


async def the_log_of_posts_is_read_without_its_first_record(world):
    it = await Photographer().begin(world)
    await it.dds("renew", "--auto", "1", "--yes")
    notes = [{"text": b"note %d" % at, "tags": b"%d" % at} for at in range(3)]
    posts = [(await it.dds("put", it.users.write(each, "note"), "--append-log", "--yes"))["content"] for each in notes]
    plant(post_log.posts_in, "for record, note in notes:", "for record, note in notes[1:]:")
    await it.typed("compact", "--yes")
    await live_on(it)
    assert await it.reads_later(posts[0], notes[0])


async def a_site_drops_the_versions_that_it_keeps(world):
    plant(sites._switch, "cid not in kept and (", "cid not in kept or (")
    it = await Photographer().begin(world)
    it.files["index.html"] = it.random.randbytes(100_000)
    content = (await it.dds("publish", it.users.write(it.files, "site"), "--name", "blog", "--term", "2y", "--yes"))["content"]
    await it.publish()
    await live_on(it)
    assert await it.reads_later(content)


async def a_buckets_compaction_shifts_its_pieces_by_one(world):
    it = await Photographer().begin(world)
    await it.dds("renew", "--auto", "1", "--yes")
    values = {f"key-{at}": it.random.randbytes(20_000) for at in range(6)}

    async def chunks(data):
        yield data

    async def fill(client):
        async with open_store(client) as store:
            await store.create_bucket("photos")
            for key, data in values.items():
                await store.put("photos", key, await store.receive(chunks(data)))
            await store.maintain()
            plant(Bodies.pack, "draft.places[1:]", "draft.places[:-1]")
            await store.delete("photos", [*values][:4])
            for _ in range(2):
                with suppress(DDSError):
                    await store.maintain()

    async def read(client):
        async with open_store(client, read_only=True) as store:
            return {key: b"".join([each async for each in store.read(store.head("photos", key))]) for key in [*values][4:]}

    await it.script(fill)
    await live_on(it)
    assert await it.script(read) == dict([*values.items()][4:])


async def a_merge_takes_another_homes_renewal_for_a_removal(world):
    it = await Photographer().begin(world, is_backed_up=True)
    content = await it.add(a=400_000)
    other = await it.users.restore(it.user)
    await it.dds("renew", content, "--term", "1y", "--yes", home=other)
    plant(listings.merge, "was = base.keep_term if base else None", "return None")
    await live_on(it)
    assert await it.reads_later(content)


@pytest.mark.parametrize(
    "story",
    [
        a_put_does_not_pay_for_what_it_reuses,
        the_log_of_posts_is_read_without_its_first_record,
        a_site_drops_the_versions_that_it_keeps,
        a_buckets_compaction_shifts_its_pieces_by_one,
        a_merge_takes_another_homes_renewal_for_a_removal,
    ],
)
def test_nothing_is_lost(story, tmp_path):
    play(story, tmp_path)
