"""What a backup of a home directory stores and leaves out, on the real programs in virtual time."""

import shutil

import pytest
from msgspec import structs

from dds import platforms
from dds.primitives.units import MIB
from dds.storage.client_state.catalog import Catalog
from dds.storage.trees import walk
from dds.storage.trees.rereading import ROTATION_DAYS
from harness.sim.tester.world import DAY_S
from tests.integration.storage.test_backup_walk import CACHE_TAG, KEY, break_call, write
from tests.integration.storage.test_file_cache import overwrite
from tests.sim.test_backups import Owner
from tests.support.virtual_time import play


async def restored(it, done):
    await it.dds(it.home, "get", done["link"], "-o", out := it.users.write({}, "out"))
    return {path.relative_to(out).as_posix(): path.read_bytes() for path in out.rglob("*") if path.is_file()}


def said(done, words):
    return any(words in each for each in done["notes"])


async def patterns(world):
    it = await Owner().begin(world, files=1)
    kept = {"0.jpg", "talk.key", "session.key", "blog/.ddsignore", "blog/drafts/a", "cache/CACHEDIR.TAG"}
    write(it.folder, ["talk.key", "blog/drafts/a", "cache/a", "a.tmp"])
    write(it.folder, {"blog/.ddsignore": "/drafts", "cache/CACHEDIR.TAG": CACHE_TAG})
    await it.dds(it.home, "put", it.folder, "--exclude", "talk.key", "--yes")
    write(it.folder, {"session.key": KEY})
    shutil.copytree(it.home.home.root, it.folder / ".dds", ignore=shutil.ignore_patterns("*.sock"))
    file = write(it.folder.parent, {"excludes": "*.tmp\n"}) / "excludes"
    first = await it.backup("--exclude-file", file, "--exclude-caches", "-x")
    assert set(await restored(it, first)) == kept
    assert said(first, "1 DDS home (.dds/)") and said(first, "blog/.ddsignore") and said(first, "--exclude talk.key")
    assert not said(first, "dds key backup")
    (it.folder / ".dds/backed-up").unlink()
    assert said(await it.backup(), "the key in .dds/ has no backup")

    plan = await it.dds(it.home, "backup", it.folder, "--dry-run")
    assert (plan["exclude_files"], plan["exclude_caches"], plan["one_file_system"]) == ([str(file)], True, True)
    file.write_text("*.tmp\n*.jpg\n")
    edited = await it.backup()
    assert set(await restored(it, edited)) == kept - {"0.jpg"} and not said(edited, ".ddsignore")
    file.unlink()
    without = await it.backup()
    assert without["content"] == edited["content"] and said(without, "its patterns from the last backup apply")
    assert "no such file" in (await world.dds(it.home, "backup", it.folder, "--exclude-file", "typo", "--yes")).error
    cleared = await it.backup("--exclude-file", "", "--no-exclude-caches", "--exclude", "*.key*")
    assert set(await restored(it, cleared)) == kept - {"talk.key", "session.key"} | {"cache/a", "a.tmp"}
    assert said(cleared, "Keynote") and (await it.backup())["content"] == cleared["content"]

    content, note = it.history().newest
    with Catalog(it.home.home.catalog_file) as catalog:  # as release 0.4 leaves it
        old = structs.replace(note, settings=structs.replace(note.settings, reads_ignore_files=True))
        catalog.database.batch("writing", lambda: catalog.histories.write(content, old))
    upgraded = await it.backup()
    assert "talk.key" in await restored(it, upgraded) and said(upgraded, "no longer excludes '*.key*'")
    assert "already backed up" in (await world.dds(it.home, "backup", it.home.home.root, "--yes")).stderr


async def failing_disk(world):
    it = await Owner().begin(world, files=3)
    readable = {path.name: path.read_bytes() for path in it.folder.iterdir()}
    walk.LARGE_FILE_BYTES_MIN = MIB
    for name in "a-film", "sub/film":
        write(it.folder, [name])
        (it.folder / name).write_bytes(it.random.randbytes(3 * MIB + 1))
    closed = [f"closed/{n:0250}" for n in range(1000)]
    write(it.folder, closed)
    break_call(faults := pytest.MonkeyPatch(), "pread", [it.folder / "a-film", it.folder / "sub/film"], from_offset=3 * MIB)
    break_call(faults, "pread", [it.folder / each for each in closed])
    for _ in range(2):
        answer = await world.dds(it.home, "backup", it.folder, "--yes")
        assert answer.status == 1 and answer.results, answer.stderr[-1000:]
        assert sorted(answer.results[0]["unreadable"]) == ["a-film", *closed, "sub/film"]
        assert answer.results[0]["reasons"]["sub/film"] == "input/output error"
    assert await restored(it, answer.results[0]) == readable


async def hidden_changes(world):
    it = await Owner().begin(world)
    platforms.changed_ns = lambda fd, status: 1  # as through a memory map
    await it.backup()
    overwrite(it.folder / "1.jpg")
    assert (await it.backup())["is_new"]
    await it.backup()
    overwrite(it.folder / "2.jpg")
    assert (await it.backup())["unread_files"] == 8
    await world.leap(ROTATION_DAYS * DAY_S)
    found = await it.backup()
    assert await restored(it, found) == {path.name: path.read_bytes() for path in it.folder.iterdir()}
    again = await it.backup()
    assert (again["unread_files"], again["is_new"], again["sent_bytes"]) == (7, False, 0)
    assert not any(again["payment"][each] for each in ("rent", "fee", "reserve")), again["payment"]


@pytest.mark.parametrize("story", [patterns, failing_disk, hidden_changes])
def test_whole_home(story, tmp_path):
    play(story, tmp_path)
