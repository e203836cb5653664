"""Each name is its own reference, and a file may have any name: on the real programs in virtual time."""

import shutil
from random import Random

import pytest

from dds.content.anchors import anchor_bytes
from dds.wire.heads import ANCHOR_BYTES
from harness.sim.tester.world import DAY_S
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

PHOTO = Random(1).randbytes(300_000)


class Owner:
    def __init__(self, world, it):
        self.world = world
        self.users = it.users
        self.home = it.home
        self.dds = it.dds
        self.folder = it.users.write({"unused": b""}, "files")

    async def put(self, name, data, *options, home=None):
        (self.folder / name).write_bytes(data)
        return await self.dds(home or self.home, "put", self.folder / name, *options, "--yes")

    async def rm(self, *words, home=None):
        return await self.dds(home or self.home, "rm", *words, "--yes")

    async def rows(self, *words, home=None):
        return (await self.dds(home or self.home, "list", *words))["contents"]

    async def names(self, home=None):
        return sorted(name for row in await self.rows(home=home) for name in row["names"])

    async def get(self, what, home=None):
        await self.dds(home or self.home, "get", what, "-o", out := self.users.write({}, "out"))
        return out.read_bytes()

    def other_home(self, name):
        self.world.connect(host := self.world.new_host(name))
        shutil.copy(self.home.home.root / "identity.key", host.home.root / "identity.key")
        return host


async def begin(world, *, renews=True):
    return Owner(world, await village(world, 4, with_content=False, renews=renews))


async def a_copy_in_another_home_is_removed(world):
    me = await begin(world, renews=False)
    content = (await me.put("wedding", PHOTO, "--term", "10y"))["content"]
    laptop = me.other_home("laptop")
    await me.put("copy", PHOTO, "--term", "7d", home=laptop)
    for home in (me.home, laptop, restored := me.other_home("restored")):
        await me.dds(home, "catalog", "sync")
    assert await me.names(restored) == ["copy", "wedding"]
    for words in (["wedding"], ["--pattern", "w*"]):
        assert [row["name"] for row in await me.rows(*words)] == ["wedding"]
    assert not (await world.dds(me.home, "rm", content)).ok
    assert "is not stored as other" in (await world.dds(me.home, "rm", content, "--name", "other", "--yes")).error
    removed = await me.rm("copy", "--force", home=restored)
    assert (removed["kept_for"], removed["warnings"], removed["segments"]) == ({content: ["wedding"]}, [], 0)
    await world.leap(90 * DAY_S)
    assert await me.names(laptop) == ["wedding"] and await me.get("wedding", laptop) == PHOTO
    await me.put("third", PHOTO)
    removed = await me.rm(content)
    assert "2 names" in removed["warnings"][0] and removed["removed_names"] == {content: ["third", "wedding"]}
    assert removed["segments"] == 1 and not await me.names(laptop)


async def a_copy_of_an_old_version_does_not_make_it_the_newest(world):
    me = await begin(world)
    old, new = [(await me.put("report", data))["content"] for data in (PHOTO, PHOTO[1:])]
    await me.put("backup", PHOTO)
    assert await me.get("report") == PHOTO[1:]
    await me.rm(old, "--name", "backup")
    assert await me.get("report") == PHOTO[1:]
    assert [row["content"] for row in await me.rows("report", "--limit", "1")] == [new]
    assert (await me.rm(old))["warnings"] == []
    await me.dds(me.home, "put", me.users.write({"report": b"another"}, "elsewhere") / "report", "--yes")
    assert (await me.put("report", PHOTO[1:]))["content"] == new
    assert (await me.rm(new))["warnings"] == [f"this is the last stored version of {me.folder / 'report'}"]
    assert (await me.rm("report"))["warnings"] == ["this is the last stored version of report"]


async def posts_keep_each_name(world):
    me = await begin(world)
    laptop = me.other_home("laptop")
    await me.put("first", b"hello", "--append-log")
    for name in "abcd":
        assert (await me.put(name, b"hello", "--append-log", home=laptop))["class_name"] == "log"
    await me.rm("first")  # this home does not know the other names yet
    await me.rm("d", home=laptop)
    assert await me.names() == ["a", "b", "c"] and await me.get("a") == b"hello"
    await me.dds(me.home, "compact", "--yes")
    await me.rm("c")
    await world.leap(20 * DAY_S)
    assert await me.names() == ["a", "b"] and await me.get("a") == b"hello"


async def a_post_is_put_again_for_less(world):
    me = await begin(world, renews=False)
    first = await me.put("post", b"hello", "--append-log")
    again = await me.put("copy", b"hello", "--term", "2d")
    (row,) = await me.rows(first["content"])
    assert row["paid_until_ms"] >= again["payment"]["until_ms"] >= first["payment"]["until_ms"]
    assert (row["name"], row["names"]) == ("copy", ["copy", "post"])
    await me.rm("copy")
    await world.leap(25 * DAY_S)
    assert await me.get("post") == b"hello"


async def identical_files_are_put_together(world):
    me = await begin(world)
    folder = me.users.write(dict.fromkeys("abc", PHOTO) | dict.fromkeys("xyz", b"small"), "batch")
    await me.dds(me.home, "put", *sorted(folder.iterdir()), "--yes")
    assert await me.names() == [*"abcxyz"]
    await me.rm(*"acxz")
    assert await me.names() == [*"by"]


async def a_weaker_copy_leaves_the_originals_redundancy(world):
    me = await begin(world, renews=False)
    await me.put("wedding", PHOTO, "--class", "custom", "-k", "1", "-m", "3", "--term", "1y")
    await me.put("copy", PHOTO, "--class", "custom", "-k", "1", "-m", "1", "--term", "7d", "--dedup", "off")
    assert [(row["fragments"], row["names"]) for row in await me.rows()] == [(4, ["copy", "wedding"])]


async def files_are_named_like_the_products_own_objects(world):
    me = await begin(world, renews=False)
    laptop = me.other_home("laptop")
    await me.dds(laptop, "catalog off")  # so only its pins protect its copies
    sizes = dict.fromkeys(("access.log", "a.head", "blog.site.head", "upload.0123456789abcdef.txt"), ANCHOR_BYTES)
    sizes |= dict.fromkeys(("posts.log", "s3.buckets.log"), anchor_bytes(1 << 20))
    files = {name: Random(name).randbytes(size) for name, size in sizes.items()}
    for name, data in files.items():
        await me.put(name, data, "--segment")
        await me.put(name, data, "--term", "1y", home=laptop)
    assert {row["name"]: row["size_bytes"] for row in await me.rows() if row["role"] == "put"} == sizes
    assert not (await world.dds(me.home, "rm", "blog", "--force", "--yes")).ok
    await me.put(post := "upload.0123456789abcdef.post", b"hello", "--append-log")
    await me.rm(post, *(row["content"] for row in await me.rows() if row["role"] == "put" and row["name"] in files))
    await world.leap(60 * DAY_S)
    for name, data in files.items():
        assert await me.get(name, laptop) == data


@pytest.mark.parametrize(
    "story",
    [
        a_copy_in_another_home_is_removed,
        a_copy_of_an_old_version_does_not_make_it_the_newest,
        posts_keep_each_name,
        a_post_is_put_again_for_less,
        identical_files_are_put_together,
        a_weaker_copy_leaves_the_originals_redundancy,
        files_are_named_like_the_products_own_objects,
    ],
)
def test_a_name_keeps_its_object_until_that_name_is_removed(story, tmp_path):
    play(story, tmp_path)
