"""Bytes, streams and dicts with one name are versions of one history: on the real programs in virtual time."""

import asyncio
import io
import sys
from unittest.mock import patch

import pytest

from dds import Client
from dds.client.stores.posts import posting
from dds.primitives.errors import InputError
from tests.sim.test_names import begin
from tests.sim.test_restore import data
from tests.support.virtual_time import play


async def in_client(me, home, work):
    async def run():
        async with Client(home.home.root) as client:
            return await work(client)

    return await me.world.embed(home, "app").call(run())


async def texts(client, name):
    return [await client.read(name, at=each.at) for each in await client.versions(name)]


async def an_article_is_edited(world):
    me = await begin(world)
    await me.dds(me.home, "catalog sync")
    await me.dds(laptop := me.other_home("laptop"), "catalog sync")
    edits = [b"first", data(1), b"third", b"first"]

    async def write(client):
        for source in (b"first", io.BytesIO(data(1)), b"third", b"third", b"first"):
            await client.put(source, name="essay", segment=False, max_cost="1")
        assert await texts(client, "essay") == edits[::-1]
        with pytest.raises(InputError):
            await client.resolve("essay")
        for text in "ab":
            await client.put({"index.md": text}, name="folder", max_cost="1")
        assert await texts(client, "folder/index.md") == [b"b", b"a"]
        return [each.at for each in await client.versions("essay")]

    async def go_on(client):
        await client.put(b"fifth", name="essay", segment=False, max_cost="1")
        await client.compact(max_cost="1")
        assert (await texts(client, "essay"))[:4] == [b"fifth", *edits[:0:-1]]

    async def remove(client):
        assert await client.read("essay", at=times[1]) == b"third"
        await client.remove("essay", at=times[1])
        assert (await texts(client, "essay"))[:4] == [b"sixth", b"fifth", b"first", data(1)]
        await client.remove("essay", all_versions=True, erase=True)
        assert not await client.list("essay")

    times = await in_client(me, me.home, write)
    await in_client(me, laptop, go_on)
    with patch.object(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"sixth"))):
        await me.dds(me.home, "put", "-", "--name", "essay", "--yes")
    await in_client(me, me.home, remove)


async def names_are_shared(world):
    me = await begin(world)
    file = me.users.write({"notes": b"from a file"}, "disk") / "notes"

    async def work(client):
        await client.put(file, max_cost="1")
        await client.put(b"from memory", name="notes", max_cost="1")
        await client.put(file, max_cost="1")
        assert await texts(client, "notes") == [b"from a file", b"from memory", b"from a file"]

        await client.put(file, name="diary", private=True, max_cost="1")
        with pytest.raises(InputError, match="diary was private"):
            await client.put(b"secret", name="diary", max_cost="1")

        photos = await asyncio.gather(*(client.put(b"%d" % n, name="image.jpg", segment=False, max_cost="1") for n in range(5)))
        await client.backup(file, name="image.jpg", keep_last=1, max_cost="1")
        versions = await client.versions("image.jpg")
        assert {each.content for each in versions[1:]} == {each.content for each in photos}
        await client.remove("image.jpg", at=versions[2].at)
        assert len(await client.versions("image.jpg")) == 5

        with patch.object(posting, "history_to_continue", return_value=b""):  # as an earlier release
            for text in (b"x", b"y", b"z"):
                await client.put(text, name="old", segment=False, max_cost="1")
                await client.put(text * 2, max_cost="1")
        await client.compact(max_cost="1")
        assert await texts(client, "old") == [b"z", b"y", b"x"]
        with pytest.raises(InputError, match="3 objects are named bytes"):
            await client.versions("bytes")
        await client.put(b"new", name="old", max_cost="1")
        await client.remove("old", at=(await client.versions("old"))[2].at, erase=True)
        assert await texts(client, "old") == [b"new", b"z", b"x"]

    await in_client(me, me.home, work)


@pytest.mark.parametrize("story", [an_article_is_edited, names_are_shared])
def test_named_bytes_are_versions(story, tmp_path):
    play(story, tmp_path)
