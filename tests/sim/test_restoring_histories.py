"""`dds restore` names a folder's earlier version, and does not pretend to roll it back."""

import re
import shlex

from tests.sim.test_carrying_over import begin, say
from tests.sim.test_own_terms import publish
from tests.sim.test_restore import data, now, page_of, wait_days
from tests.support.virtual_time import play

NAME = "my photos"


async def put_version(it, folder, text):
    (folder / "captions.txt").write_text(text)
    content = (await it.dds(it.home, "put", folder, "--keep-key", "--yes"))["content"]
    return content, await now(it.world)


async def follow(it, said):
    """Run the command that a restore has printed, into a new place."""
    *words, output, home_option, _ = shlex.split(re.search(r"as it was then, run: dds (.*)", said)[1])
    assert home_option == "--home"
    await it.dds(it.home, *words, out := it.users.write({}, output))
    return out


async def a_file_is_overwritten(world):
    it, _ = await begin(world)
    folder = it.users.write({"photo": data(1)}, "disk") / NAME
    folder.mkdir()
    (folder / "photo").write_bytes(data(1))
    site = await publish(it, 1)
    too_early = await now(world)
    good, before = await put_version(it, folder, "good")
    _, after = await put_version(it, folder, "ruined")
    await publish(it, 2)

    said = await say(it, "restore", NAME, "--at", before)
    assert good in said
    assert "is not rolled back" in said
    assert (await follow(it, said) / "captions.txt").read_text() == "good"
    assert (await follow(it, await say(it, "restore", f"{NAME}/captions.txt", "--at", before))).read_text() == "good"
    assert "the same now as at that time" in await say(it, "restore", NAME, "--at", after)
    assert "no version that old" in await say(it, "restore", NAME, "--at", too_early)
    assert "dds versions 'my photos/captions.txt'" in await say(it, "restore", f"{NAME}/captions.txt", status=2)

    plan = await say(it, "restore --at", before, status=2)
    assert "rolls back the site blog" in plan
    assert good in plan
    assert await page_of(it, site) == data(2)
    undo = re.search(r"to undo that: dds (.*) --home", await say(it, "restore --yes --at", before))[1]
    assert await page_of(it, site) == data(1)
    await it.dds(it.home, *shlex.split(undo), "--yes")
    assert await page_of(it, site) == data(2)


def test_a_restore_names_the_version_that_has_an_overwritten_file(tmp_path):
    play(a_file_is_overwritten, tmp_path)


async def retention_has_removed_a_version(world):
    it, _ = await begin(world)
    folder = it.users.write({"photo": data(1)}, "photos")

    async def back_up(text):
        (folder / "captions.txt").write_text(text)
        await it.dds(it.home, "backup", folder, "--keep-last", "2", "--yes")
        return await now(world)

    async def captions():
        versions = (await it.dds(it.home, "versions", folder.name))["versions"]
        for each in versions:
            await it.dds(
                it.home, "get", f"{folder.name}/captions.txt", "--at", each["time"], "-o", out := it.users.write({}, "out")
            )
            yield out.read_text()

    times = [await back_up(text) for text in "abcd"]
    assert [each async for each in captions()] == [*"dc"]
    *_, stored_on = re.findall(r"B +(\d{4}-.*?)  ", await say(it, "list --removed"))
    said = await say(it, "restore", f"{folder.name}/captions.txt", "--at", stored_on, "--yes")
    assert "retention will not remove 1 restored version" in said
    assert (await follow(it, said)).read_text() == "a"
    await back_up("e")
    assert [each async for each in captions()] == [*"eda"]

    await it.dds(it.home, "rm", folder.name, "--all-versions", "--yes")
    assert "retention will not" not in await say(it, "restore", folder.name, "--yes")
    await back_up("f")
    assert [each async for each in captions()] == [*"fea"]

    await wait_days(world, 16)
    assert "the time to restore it is over" not in await say(it, "restore", folder.name, "--at", times[0], "--yes")
    assert "the time to restore it is over" in await say(it, "restore", folder.name, "--at", times[1], "--yes", status=4)


def test_a_restored_version_outlasts_the_next_backup(tmp_path):
    play(retention_has_removed_a_version, tmp_path)
