"""A name means its history, in commands and Python: on the real programs in virtual time."""

import json
import re
import shlex
from unittest.mock import patch

import pytest

from dds import Client
from dds.client.reader import Reader
from dds.primitives.cid import cid_text
from dds.primitives.errors import InputError, NoEntryError, NotFoundError, PrivateError
from harness.sim.tester.world import DAY_S
from tests.sim.test_carrying_over import begin, say
from tests.sim.test_restore import data
from tests.support.virtual_time import play

NIGHTS = (
    {"captions.txt": b"good", "2026/gone.jpg": data(1), "2026/kept.jpg": data(2)},
    {"captions.txt": b"ruined", "2026/gone.jpg": data(1), "2026/kept.jpg": data(2), "new.jpg": data(3)},
    {"captions.txt": b"ruined", "2026/kept.jpg": data(2), "new.jpg": data(3)},
)


async def put(it, files, *options, place="disk"):
    folder = it.world.root / place / "photos"
    for old in [each for each in folder.rglob("*") if each.is_file()]:
        old.unlink()
    for path, content in files.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_bytes(content)
    return (await it.dds(it.home, "put", folder, *options, "--yes"))["content"]


async def nights(it, *options):
    contents = []
    for files in NIGHTS:
        contents.insert(0, await put(it, files, *options))
        await it.world.leap(DAY_S)
    return contents


async def fetched(it, *words):
    await it.dds(it.home, "get", *words, "-o", out := it.users.write({}, "out"))
    return out.read_bytes()


async def versions(it, name="photos"):
    return (await it.dds(it.home, "versions", name))["versions"]


async def a_file_is_overwritten_and_another_deleted(world):
    it, _ = await begin(world)
    contents = await nights(it, "--keep-key")
    rows = await versions(it)
    assert [row["content"] for row in rows] == contents
    counts = [row["changes"] and [row["changes"][each] for each in ("added", "changed", "removed")] for row in rows]
    assert counts == [[0, 0, 1], [1, 1, 0], None]
    assert re.search(r"1 removed.*\n.*1 added, 1 changed.*\n.*oldest", await say(it, "versions", "photos"))
    assert [await fetched(it, "photos/captions.txt", "--at", row["time"]) for row in rows] == [b"ruined", b"ruined", b"good"]
    for command in ("ls", "stat", "audit", "key link"):
        assert (await it.dds(it.home, command, "photos", "--at", rows[1]["time"]))["content"] == contents[1]
    assert (await it.dds(it.home, "stat", "photos"))["content"] == contents[0]

    assert (
        "dds versions photos/2026/gone.jpg"
        in (await world.dds(it.home, "get", "photos/2026/gone.jpg", "-o", it.users.write({}, "out"))).stderr
    )
    gone = await it.dds(it.home, "versions", "photos/2026/gone.jpg")
    assert [(row["change"], row["size_bytes"]) for row in gone["versions"]] == [("removed", None), ("oldest", 200_000)]
    assert await fetched(it, *shlex.split(gone["restore"])[2:]) == data(1)
    assert "to bring it back, run: dds get photos/2026/gone.jpg --at" in await say(it, "versions", "photos/2026/gone.jpg")
    assert [row["content"] for row in await versions(it, "photos/2026")] == [contents[0], contents[2]]
    paths = await say(it, "versions", "photos", "--since", rows[2]["time"])
    assert re.findall(r"(?m)^(\S) .*B  (\S+)", paths) == [("-", "2026/gone.jpg"), ("M", "captions.txt"), ("+", "new.jpg")]

    assert f"the oldest is from {rows[2]['time']}" in await say(it, "ls", "photos", "--at", "30 days ago", status=2)
    assert "no version of photos has 'never'" in await say(it, "versions", "photos/never", status=2)
    assert "a ContentID is one version" in await say(it, "ls", contents[0], "--at", "yesterday", status=2)
    assert "nothing in this home is named phots" in await say(it, "versions", "phots", status=2)

    really_open = Reader.open

    async def without_the_second(self, content, *more, **options):
        if cid_text(content) == contents[1]:
            raise NotFoundError("no node has it")
        return await really_open(self, content, *more, **options)

    with patch.object(Reader, "open", without_the_second):
        answer = await world.dds(it.home, "versions", "photos/2026/gone.jpg")
    assert answer.status == 4
    assert [row["change"] for row in answer.results[0]["versions"]] == ["unknown", "unknown", "oldest"]


def test_the_versions_of_a_folder_and_of_a_deleted_file_are_found(tmp_path):
    play(a_file_is_overwritten_and_another_deleted, tmp_path)


async def a_history_is_listed_and_kept(world):
    it, _ = await begin(world)
    contents = await nights(it)
    listed = await it.dds(it.home, "list")
    rows = [row for row in listed["contents"] if row["name"] == "photos"]
    (history,) = listed["histories"]
    assert {row["content"] for row in rows} == set(contents) and history["summary"]["content"] == contents[0]
    assert history["summary"]["rent_month"] == sum(row["rent_month"] for row in rows)
    assert history["summary"]["paid_until_ms"] == min(row["paid_until_ms"] for row in rows)
    for objects_min in (1000, 1):
        with patch("dds.client.streamed_list.OBJECTS_MIN", objects_min):
            assert re.findall(r"(?m)^photos.*?  ", await say(it, "list")) == ["photos/ (3 versions)  "]
    assert re.findall(r"(?m)^photos/.* (\w+)$", await say(it, "list", "photos")) == contents
    assert {row["content"] for row in (await it.dds(it.home, "renew", "photos", "--yes"))["contents"]} == set(contents)
    assert [row["content"] for row in (await it.dds(it.home, "repair", "photos"))["contents"]] == contents
    assert [each["content"] for each in (await world.dds(it.home, "audit", "photos")).results] == contents
    await it.dds(it.home, "renew", "photos", "--keep")
    later = await put(it, {"later": data(4)})
    assert (await it.dds(it.home, "list", later))["contents"][0]["kept_term"]
    assert later in await say(it, "endow", "photos", "0.0002", "--yes")


def test_a_history_has_one_row_and_is_renewed_as_a_whole(tmp_path):
    play(a_history_is_listed_and_kept, tmp_path)


async def versions_are_removed(world):
    it, _ = await begin(world)
    first, second, again, last = [await put(it, NIGHTS[each]) for each in (0, 1, 0, 2)]
    rows = await versions(it)
    assert first == again and len({row["time"] for row in rows}) == 4
    for erasing in ((), ("--erase",)):
        assert "has 4 versions, so nothing was removed" in await say(it, "rm", "photos", *erasing, "--yes", status=2)
    assert "the same content" in await say(it, "rm", "photos", "--at", rows[3]["time"], "--erase", "--yes", status=2)
    assert "has no history" in await say(it, "rm", last, "--at", rows[0]["time"], "--yes", status=2)
    assert "nothing was removed" in await say(it, "rm", "photos", "--at", rows[3]["time"], status=2)
    assert (await it.dds(it.home, "rm", "photos", "--at", rows[3]["time"], "--yes"))["removed"] == []
    assert (await it.dds(it.home, "rm", "photos", "--at", rows[2]["time"], "--yes"))["removed"] == [second]
    assert [row["put_ms"] for row in await versions(it)] == [row["put_ms"] for row in rows[:2]]

    other = await put(it, {"other": data(5)}, place="laptop")
    refusal = await say(it, "get", "photos", status=2)
    theirs, ours = re.findall(r"photos@\w+", refusal)
    assert "3 objects are named photos, from 2 sources" in refusal and "laptop/photos" in refusal
    assert "from 2 sources" in await say(it, "rm", "photos", "--all-versions", "--erase", "--yes", status=2)
    assert await fetched(it, f"{theirs}/other") == data(5)
    assert [row["content"] for row in (await it.dds(it.home, "list", ours))["contents"]] == [last, first]
    assert f"{ours}/ (2 versions)" in await say(it, "list")
    removal = await it.dds(it.home, "rm", ours, "--all-versions", "--yes")
    assert sorted(removal["removed"]) == sorted([last, first])
    assert [row["content"] for row in await versions(it)] == [other]
    await it.dds(it.home, *shlex.split(removal["undo"])[1:2], *shlex.split(removal["undo"])[2:-2], "--yes")
    assert [row["content"] for row in await versions(it, ours)] == [last, first]
    erasure = await it.dds(it.home, "rm", ours, "--all-versions", "--erase", "--yes")
    assert sorted(erasure["erased"]) == sorted([last, second, first])


def test_a_removal_takes_only_the_versions_that_it_names(tmp_path):
    play(versions_are_removed, tmp_path)


async def a_site_has_versions(world):
    it, _ = await begin(world)
    for page in (b"first", b"second"):
        site = await it.dds(it.home, "publish", it.users.write({"index.html": page}, "blog"), "--name", "blog", "--yes")
    for name in ("blog", "site/blog", site["address"]):
        rows = await versions(it, f"{name}/index.html")
        assert [await fetched(it, f"{name}/index.html", "--at", row["time"]) for row in rows] == [b"second", b"first"]


def test_a_site_takes_a_time_by_its_name_or_address(tmp_path):
    play(a_site_has_versions, tmp_path)


async def a_program_uses_names(world):
    async def program():
        async with Client(it.home.home.root) as client:
            found = await client.versions("photos")
            assert [each.content for each in found] == contents
            assert [await client.read("photos/captions.txt", at=each.at) for each in found] == [b"ruined", b"ruined", b"good"]
            assert [each.name async for each in client.ls("photos/2026", at=found[1].at)] == ["gone.jpg", "kept.jpg"]
            assert [(each.path, each.change) for each in await client.changes("photos")] == [("2026/gone.jpg", "removed")]
            assert await client.resolve("photos", at=found[2].at) == await client.link("photos", at=found[2].at)
            out = await client.get("photos", it.users.write({}, "out"), at="now")
            assert (out / "new.jpg").read_bytes() == data(3)
            with pytest.raises(PrivateError, match="a name alone"):
                await client.resolve("photos/captions.txt")
            with pytest.raises(NoEntryError):
                await client.versions("photos/never")
            assert await client.read("open/a", at="now") == await client.read(await client.resolve("open/a")) == b"public"
            await client.put(b"a user's post", name="post", max_cost="1")
            with pytest.raises(InputError):
                await client.resolve("post")
            assert {each.content for each in await client.renew("photos", max_cost="1")} == set(contents)
            with pytest.raises(InputError, match="all_versions=True"):
                await client.remove("photos")
            await client.remove("photos", at=found[0].at)
            assert (await client.stat("photos", at="now")).content == contents[1]
            await client.remove("photos", all_versions=True)
            assert await client.list("photos") == []

    it, _ = await begin(world)
    contents = await nights(it, "--private")
    await it.dds(it.home, "put", it.users.write({"open/a": b"public"}, "disk") / "open", "--yes")
    await world.embed(it.home, "program").call(program())


def test_python_takes_names_and_uses_a_key_only_with_a_time(tmp_path):
    play(a_program_uses_names, tmp_path)


async def damage_outlasts_the_suspicious_version(world):
    it, _ = await begin(world)
    folder = it.users.write({f"photos/{each}": data(each, 5000) for each in range(8)}, "disk") / "photos"
    good = (await it.dds(it.home, "backup", folder, "--keep-last", 1, "--yes"))["content"]
    for each in range(8):
        (folder / str(each)).write_bytes(data(100 + each, 5000))
    for night, verdict in enumerate(("is suspicious", "follows a suspicious change")):
        await world.leap(DAY_S)
        (folder / "ransom note").write_text(str(night))
        await it.dds(it.home, "backup", folder, "--yes")
        assert "(2 versions, SUSPICIOUS)" in await say(it, "list")
        assert "oldest version (held)" in await say(it, "versions", "photos")
        warning = await say(it, "stat", "photos")
        assert f"{verdict}: about 100 % of its files were rewritten" in warning
        assert (await it.dds(it.home, "ls", "photos", *shlex.split(re.search("--at '.*'", warning)[0])))["content"] == good
    await it.dds(it.home, "get", "--all", out := it.users.write({}, "all"))
    index = json.loads((out / "index.json").read_text())["files"]
    assert {each["path"].partition("-good-")[0]: bool(each["versions"][0]["held"]) for each in index} == {
        "objects/photos": False,
        "objects/photos~last": True,
    }
    await it.dds(it.home, "backup", "photos", "--accept")
    assert "suspicious" not in (await say(it, "list") + await say(it, "stat", "photos")).lower()


def test_a_name_warns_of_damage_and_gives_the_last_good_version(tmp_path):
    play(damage_outlasts_the_suspicious_version, tmp_path)
