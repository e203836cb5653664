"""A get onto real disks that are small, or cannot hold everything."""

import os
import random
import shutil
import subprocess
from dataclasses import replace

import pytest

from dds.client.links import parse_link
from dds.content.events import CLOSE, Data, OpenDirectory, OpenFile
from dds.primitives.errors import DDSError, DiskFullError, InputError, StorageError
from dds.primitives.units import GIB, KIB, MIB
from dds.storage.trees.restoring import NO_MODES
from dds.storage.trees.sink import TreeWriter
from tests.integration.client.test_get_merging import FILM, PRESERVING
from tests.integration.client.test_get_output import OPTIONS, REF, client, work
from tests.integration.client.test_get_resuming import damage, staged
from tests.integration.storage.test_sink import fetch, snapshot, write
from tests.support.photo_archives import files_in, photos, write_files
from tests.support.storage.mounts import exfat, mount, sshfs

__all__ = ["client", "exfat", "mount", "sshfs", "work"]

BACKUP = replace(PRESERVING, private=True)
PLAIN_AND_BACKUP = pytest.mark.parametrize("options", [OPTIONS, BACKUP], ids=["plain", "backup"])
FITTING = {**photos(20, 3000), "A.jpg": b"upper", "Album/x": b"x", "empty": b"", "é": b"composed", "film.mp4": FILM}
REFUSED = {
    "12:30.jpg": "does not allow ':'",
    "a.JPG": "cannot tell its name from 'A.jpg'",
    "album": "cannot tell its name from 'Album'",
    "latest": "has no symbolic links",
    "sub/why?": "does not allow '?'",
    "sub/\udcff.txt": "not UTF-8",
}


async def getter(client, source, options):
    put = await client.put(source, options)

    async def get(out, **how):
        return await client.get(put.content, out, key=parse_link(put.link).key, **how)

    get.content, get.key = put.content, parse_link(put.link).key
    return get


def identities(directory):
    return {path: (path.stat().st_ino, path.stat().st_mtime_ns) for path in directory.rglob("*") if path.is_file()}


@pytest.fixture
def written(monkeypatch):
    """The sizes of all writes to files, except for the nodes' own."""
    sizes = []
    pwritev = os.pwritev

    def counting(fd, parts, at):
        if "/sites/" not in os.readlink(f"/proc/self/fd/{fd}"):
            sizes.append(sum(map(len, parts)))
        return pwritev(fd, parts, at)

    monkeypatch.setattr(os, "pwritev", counting)
    return sizes


@PLAIN_AND_BACKUP
async def test_exfat_gets_all_that_it_can_hold_and_the_rest_is_named(client, exfat, tmp_path, options):
    unfit = {"12:30.jpg": b"1", "a.JPG": b"lower", "album/y": b"y", "sub/why?/film": FILM[::-1], "sub/\udcff.txt": b"2"}
    source = write_files(tmp_path / "in", FITTING | unfit)
    (source / "latest").symlink_to("film.mp4")
    get = await getter(client, source, options)
    with pytest.raises(StorageError) as refused:
        await get(exfat / "out")
    assert "--keep-going" in refused.value.hint and "-o OTHER" in refused.value.hint
    assert [each["path"] for each in refused.value.fields["unwritable"]] == list(REFUSED) and not (exfat / "out").exists()
    for overwrite in False, False, True:  # a fresh get, a merge, and a forced one
        result = await get(exfat / "out", keep_going=True, overwrite=overwrite)
        assert [each.path for each in result.unwritable] == list(REFUSED) and not result.missing
        assert all(REFUSED[each.path] in each.what for each in result.unwritable), result.unwritable
        assert files_in(exfat / "out") == FITTING and os.listdir(exfat) == ["out"]
        assert (result.files, result.symlinks, result.content_bytes) == (len(FITTING), 0, sum(map(len, FITTING.values())))
    with pytest.raises(StorageError, match="cannot take 6 of the entries"):
        result.require_complete()
    with pytest.raises(StorageError, match="does not allow ':'"):
        await get(exfat, path="12:30.jpg")
    with pytest.raises(StorageError, match="latest: this file system has no symbolic links"):
        await get(exfat, path="latest")
    await get(exfat / "12.30.jpg", path="12:30.jpg")
    assert (exfat / "12.30.jpg").read_bytes() == b"1"


async def test_force_replaces_no_file_whose_name_differs_in_case(client, exfat, tmp_path):
    get = await getter(client, write_files(tmp_path / "in", {"A.jpg": b"upper", "a.jpg": b"lower"}), OPTIONS)
    write_files(exfat, {"a.jpg": b"edited"})
    for path in "", "A.jpg":
        with pytest.raises(InputError, match=r"A\.jpg would replace 'a\.jpg'"):
            await get(exfat, path=path, overwrite=True)
    assert [each.path for each in (await get(exfat, overwrite=True, keep_going=True)).unwritable] == ["A.jpg"]
    assert files_in(exfat) == {"a.jpg": b"lower"}


async def test_a_backup_on_exfat_warns_once_resumes_and_rewrites_only_what_differs(client, exfat, tmp_path, written):
    get = await getter(client, write_files(tmp_path / "in", FITTING), BACKUP)
    out = exfat / "out"
    os.truncate(await staged(client, get.content, out, key=get.key) / "film.mp4", 2 * MIB)
    warnings = []
    assert (await get(out, warn=warnings.append)).resumed_bytes >= 2 * MIB and warnings == [NO_MODES]
    assert abs((out / "A.jpg").stat().st_mtime - (tmp_path / "in/A.jpg").stat().st_mtime) < 2
    before = identities(out)
    written.clear()
    await get(out, warn=warnings.append)
    await get(out, overwrite=True, warn=warnings.append)
    assert not written and identities(out) == before and warnings == [NO_MODES] * 2
    damage(out / "000/00003.jpg", 5)
    await get(out, overwrite=True)
    assert sum(written) == 3000 and files_in(out) == FITTING


@PLAIN_AND_BACKUP
async def test_intact_files_stay_whatever_their_dates_and_twins(client, work, tmp_path, written, options):
    files = {"a": FILM[:5000], "empty": b"", "film": FILM, "small": b"small", "twin": FILM[:5000]}
    source = write_files(tmp_path / "in", files)
    for name in files:
        os.utime(source / name, (9, 9))
    get = await getter(client, source, options)
    await get(work)
    (work / "twin").unlink()
    for name in "empty", "film", "small":
        os.utime(work / name, (5, 5))
    inodes = {path: inode for path, (inode, _) in identities(work).items()}
    written.clear()
    for name in "empty", "small", "":
        await get(work / name, path=name, overwrite=True)
    assert sum(written) == 5000 and files_in(work) == files
    assert all(path.stat().st_ino == inode for path, inode in inodes.items())
    assert {(work / name).stat().st_mtime for name in ("empty", "film", "small")} == {9 if options is BACKUP else 5}


@PLAIN_AND_BACKUP
@pytest.mark.parametrize("path", ["", "film"])
async def test_a_nearly_full_disk_is_repaired(client, mount, tmp_path, written, options, path):
    files = {"film": FILM, "other": FILM[::-1], **photos(40, 20_000)}
    get = await getter(client, write_files(tmp_path / "in", files), options)
    disk = mount(tmp_path / "disk", "mount", "-ttmpfs", "-osize=10m", "none")
    await get(disk)
    assert shutil.disk_usage(disk).free < 1.3 * MIB
    damage(disk / "film", MIB + 7)
    with (disk / "film").open("ab") as film:
        film.write(b"more")
    if not path:
        damage(disk / "000/00001.jpg", 0)
        os.truncate(disk / "other", len(FILM) - 1000)
    written.clear()
    await get(disk / path, path=path, overwrite=True)
    assert files_in(disk) == files and sum(written) < 128 * KIB and len(os.listdir(disk)) == 4
    (disk / "snapshot").hardlink_to(disk / "film")
    damage(disk / "film", 0)
    with pytest.raises(DiskFullError):
        await get(disk / path, path=path, overwrite=True)


async def test_a_file_that_is_refused_needs_no_room(client, mount, tmp_path):
    get = await getter(client, write_files(tmp_path / "in", {"film": FILM, "note": b"note"}), OPTIONS)
    disk = write_files(mount(tmp_path / "disk", "mount", "-ttmpfs", "-osize=5m", "none"), {"film": FILM[::-1]})
    assert [each.path for each in (await get(disk, keep_going=True)).unwritable] == ["film"]
    assert files_in(disk) == {"film": FILM[::-1], "note": b"note"}


@PLAIN_AND_BACKUP
async def test_excluded_entries_are_not_fetched_quoted_or_counted(client, mount, tmp_path, options):
    raw = random.Random(2).randbytes(12 * MIB)
    wanted = {"2024/a.jpg": b"a", "2024/cache": b"a file", "2024/keep.raw": b"k", "sub/top": b"t", "z.jpg": raw[:999]}
    others = {"2024/b.raw": raw, "2024/c.raw": raw[:999], "sub/cache/film": raw[::-1], "top": b"t"}
    get = await getter(client, write_files(tmp_path / "in", wanted | others), options)
    disk = mount(tmp_path / "disk", "mount", "-ttmpfs", "-osize=1m", "none")
    quoter = client.read_quoter([get.content], None)
    quoted, warnings = [], []

    async def expect(size_bytes, *rest):
        quoted.append(size_bytes)

    quoter.expect = expect
    patterns = ["*.raw", "!keep.raw", "cache/", "./top", "typo"]
    result = await get(disk, exclude=patterns, quoter=quoter, size_max=2000, warn=warnings.append)
    assert files_in(disk) == wanted and result.excluded == 4 and warnings == ["the pattern 'typo' excludes nothing"]
    assert max(result.moved_bytes, *quoted) < (5 * MIB if options is BACKUP else 100 * KIB)
    with pytest.raises(InputError, match="not a pattern"):
        await get(disk, exclude=["[a"])


def test_every_long_name_is_named_and_the_rest_is_delivered(tmp_path):
    tree = {b"a": b"1", b"d" * 256: {b"in": b"2"}, b"m": {b"l" * 256: "a", b"n": b"3"}, "写".encode() * 90: b"4"}
    with pytest.raises(StorageError, match=r"3 conflicts: .* too long for this file system \(270 bytes\)"):
        fetch(tree, tmp_path / "out")
    assert not os.listdir(tmp_path)
    fetch(tree, tmp_path / "out", keep_going=True)
    assert snapshot(tmp_path) == {"out": {}, "out/a": b"1", "out/m": {}, "out/m/n": b"3"}


def test_a_path_that_is_too_long_for_a_file_server_is_left_out(sshfs):
    deep = [*[OpenDirectory(b"d" * 200, REF)] * 25, *[CLOSE] * 25]
    events = [OpenDirectory(b"", REF), *deep, OpenFile(b"z", 1, REF), Data(b"z"), CLOSE, CLOSE]
    (nas := sshfs("nas")).joinpath("mine").touch()
    with pytest.raises(StorageError, match="its path is too long"):
        write(nas, events)
    write(nas, events, keep_going=True)
    assert sorted(os.listdir(nas)) == ["d" * 200, "mine", "z"]


@pytest.mark.skipif(not shutil.which("mkfs.ext2"), reason="needs e2fsprogs")
def test_a_file_above_the_limit_of_its_file_system_is_refused_before_its_data(mount, tmp_path):
    subprocess.run(["mkfs.ext2", "-q", "-b1024", tmp_path / "image", "4M"], check=True)  # files of up to 16 GiB
    disk = mount(tmp_path / "disk", "mount", "-o", "loop", tmp_path / "image")
    small = [OpenFile(b"small", 1, REF), Data(b"x"), CLOSE]
    with TreeWriter(disk / "out", keep_going=True) as writer:
        for event in OpenDirectory(b"", REF), OpenFile(b"film", 20 * GIB, REF), Data(b"x"), CLOSE, *small, CLOSE:
            writer.write(event)
        writer.commit()
    assert files_in(disk / "out") == {"small": b"x"} and "too large" in writer.screen.refusals[0].why
    with TreeWriter(disk / "film") as writer, pytest.raises(DDSError, match="too large"):
        writer.write(OpenFile(b"", 20 * GIB, REF))


@PLAIN_AND_BACKUP
async def test_a_get_takes_the_patterns_of_a_put(client, tmp_path, options):
    www = write_files(tmp_path / "srv/www", {"index": b"good", "data/orders": b"old", "v1.2/data/deep": b"deep"})
    get = await getter(client, www, options)
    copy = tmp_path / "copy"
    spellings = [(www, each) for each in ("www/data", "./www/data/", ".\\www\\data", "srv/www/data", f"{www}/data", "/data")]
    for out, pattern in [*spellings, (copy, "copy/data"), (copy, "www/data"), (copy, f"{www}/data")]:
        write_files(out, {"index": b"broken", "data/orders": b"today"})
        await get(out, overwrite=True, exclude=[pattern])
        assert files_in(out) == {"index": b"good", "data/orders": b"today", "v1.2/data/deep": b"deep"}, pattern
    assert (await get(tmp_path / "part", path="v1.2", exclude=["www/v1.2/data"])).excluded == 1

    nested = await getter(client, write_files(tmp_path / "app", {"app/data": b"inner", "data": b"outer"}), options)
    await nested(tmp_path / "new", exclude=["app/data"])
    assert files_in(tmp_path / "new") == {"data": b"outer"}


@PLAIN_AND_BACKUP
async def test_a_pattern_that_matches_nothing_stops_a_get_before_it_overwrites(client, tmp_path, options):
    stored = {"index": b"good", "data/orders": b"old", "film": FILM, "v1.2/cache/x.tmp": b"x"}
    get = await getter(client, write_files(tmp_path / "in", stored), options)
    local = {"index": b"broken", "data/orders": b"today", "logs/new": b"only here"}
    out = write_files(tmp_path / "out", local)
    for pattern in ("dta", "Data", "other/data", "index/", "data,logs"):
        with pytest.raises(InputError, match=f"nothing matches the pattern '{pattern}', so nothing was overwritten"):
            await get(out, overwrite=True, exclude=["logs", pattern])
    with pytest.raises(InputError, match="nothing matches"):
        await get(out / "data", path="data/orders", name="orders", overwrite=True, exclude=["orders"])
    assert files_in(out) == local and sorted(os.listdir(out)) == ["data", "index", "logs"]

    warnings = []
    await get(out, overwrite=True, exclude=["logs/new", "data", "data/orders", "cache/", "*.tmp"], warn=warnings.append)
    assert files_in(out) == {**local, "index": b"good", "film": FILM} and warnings == []
