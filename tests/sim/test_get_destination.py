"""The commands and Python on exFAT and with --exclude: on the real programs in virtual time."""

import json
import os

from dds import Client
from tests.sim.test_read_quotes import FILM, archive, refusal
from tests.sim.test_small_networks import village
from tests.support.photo_archives import files_in, write_files
from tests.support.storage.mounts import exfat, mount
from tests.support.virtual_time import play

__all__ = ["exfat", "mount"]


async def a_backup_comes_back_onto_exfat(world, disk):
    it = await village(world, 4, with_content=False)
    fitting = {"A.jpg": b"upper", "b.jpg": b"b"}
    source = write_files(it.users.write({}, "photos"), {**fitting, "a.jpg": b"lower", "12:30.jpg": b"colon"})
    keeping = "--private", "--preserve-mode", "--preserve-mtime", "--yes"
    link = (await it.dds(it.home, "put", source, *keeping))["link"]
    await it.dds(it.home, "put", write_files(it.users.write({}, "notes: 2026"), {"c": b"c"}), *keeping)

    for flags, files in ((), {}), (("--keep-going",), fitting):
        answer = await world.dds(it.home, "get", link, "-o", disk / "out", *flags)
        error = json.loads(answer.stderr.splitlines()[-1])["error"]
        assert answer.status == 1 and [each["path"] for each in error["unwritable"]] == ["12:30.jpg", "a.jpg"]
        assert files_in(disk) == {f"out/{name}": data for name, data in files.items()}
    assert answer.results[0]["unwritable"] == error["unwritable"]

    inodes = set()
    for present in 0, 1:
        answer = await world.dds(it.home, "get --all", disk / "all")
        (result,) = answer.results
        assert answer.status == 4 and (result["present"], result["unwritable"], len(result["warnings"])) == (present, 2, 1)
        assert [each["what"] for each in result["missing"]] == ["objects/photos-1/12:30.jpg", "objects/photos-1/a.jpg"]
        assert files_in(disk / "all/objects/photos-1") == fitting and (disk / "all/objects/notes%3A 2026-2/c").exists()
        inodes.add(os.stat(disk / "all/objects/photos-1/b.jpg").st_ino)
    assert len(inodes) == 1


def test_a_backup_comes_back_onto_exfat(tmp_path, exfat):
    play(a_backup_comes_back_onto_exfat, tmp_path, exfat)


async def what_is_excluded_is_not_quoted(world):
    it = await archive(world)
    source = write_files(it.users.write({}, "work"), {"2026/film.mov": FILM[::-1], "2026/notes.txt": b"notes"})
    for number, flags in enumerate(((), ("--private", "--preserve-mtime"))):
        link = (await it.dds(it.home, "put", source, "--yes", *flags))["link"]
        get = "get", link, "-o", world.root / f"back{number}"
        assert "--yes" in (await refusal(world, it.home, *get))["hint"]
        result = await it.dds(it.home, *get, "--exclude", "*.mov")
        assert (result["paid"], result["excluded"], files_in(get[-1])) == (0, 1, {"2026/notes.txt": b"notes"})

    async def program():
        async with Client(it.home.home.root) as client:
            return await client.get(link, world.root / "python", exclude="*.mov")

    assert files_in(await world.embed(it.home, "program").call(program())) == {"2026/notes.txt": b"notes"}


def test_what_is_excluded_is_not_quoted(tmp_path):
    play(what_is_excluded_is_not_quoted, tmp_path)
