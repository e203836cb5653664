"""A get into a destination that has been changed since the last one."""

import os
import random
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from dds.client.links import parse_link
from dds.primitives.errors import InputError, StorageError
from dds.primitives.units import KIB, MIB
from dds.storage.trees import overlay
from dds.storage.trees.screening import CONFLICTS_MAX
from tests.integration.client.test_get_output import OPTIONS, client, work
from tests.integration.client.test_get_resuming import damage
from tests.integration.storage.test_restoring import copy, mode
from tests.support.photo_archives import files_in, write_files

__all__ = ["client", "work"]

NOBODY = 65534
FILM = random.Random(1).randbytes(4 * MIB + 5)
PRESERVING = replace(OPTIONS, preserve_mode=True, preserve_mtime=True)


@contextmanager
def read_only_copy():
    """Yields a source and its copy, as a user whom modes bind."""
    if is_root := os.geteuid() == 0:
        os.setresuid(NOBODY, NOBODY, 0)
    try:
        with TemporaryDirectory(dir="/tmp") as scratch:
            source = write_files(Path(scratch, "in"), {"ro/x": b"x", "ro/y": b"y"})
            (source / "ro").chmod(0o555)
            source.chmod(0o555)
            copy(source, out := Path(scratch, "out"))
            yield source, out
            assert (mode(out), mode(out / "ro"), os.listdir(out)) == (0o555, 0o555, ["ro"])
    finally:
        if is_root:
            os.setresuid(0, 0, 0)


@pytest.mark.parametrize("key", [b"", b"key"])
@pytest.mark.parametrize("part", ["", "ro", "ro/x"])
def test_force_repairs_read_only_directories(part, key):
    with read_only_copy() as (source, out):
        (out / "ro/x").write_bytes(b"edited")
        with pytest.raises((InputError, StorageError)) as refused:
            copy(source / part, out / part, resume_key=key)
        assert "--force" in refused.value.hint
        copy(source / part, out / part, resume_key=key, overwrite=True)
        assert files_in(out) == files_in(source)


def test_a_failed_merge_into_a_read_only_directory_is_undone(monkeypatch):
    def fail_second(name, fd):
        synced.append(name)
        if len(synced) == 2:
            raise OSError(5, "Input/output error")

    synced = []
    monkeypatch.setattr(overlay, "sync_replacement", fail_second)
    with read_only_copy() as (source, out):
        write_files(out, mine := {"ro/x": b"mine", "ro/y": b"mine"})
        with pytest.raises(StorageError, match="cannot write"):
            copy(source, out, overwrite=True)
        assert files_in(out) == mine


@pytest.mark.parametrize("chunker", ["fixed", "fastcdc"])
async def test_other_dates_and_modes_are_no_conflict_and_force_restores_them(client, work, tmp_path, chunker):
    files = {"empty": b"", "film": FILM, "gone": b"gone", "small": FILM[:200], "suid": b"suid", "sgid": b"sgid"}
    source = write_files(tmp_path / "in", files)
    (source / "suid").chmod(0o4755)
    (source / "sgid").chmod(0o755)
    content = (await client.put(source, replace(PRESERVING, chunker=chunker))).content
    await client.get(content, work)
    for name in "empty", "film", "small":
        os.utime(work / name, (5, 5))
    (work / "gone").unlink()
    (work / "suid").chmod(0o4755)
    (work / "sgid").chmod(0o2755)
    assert (await client.get(content, work)).moved_bytes < 200 * KIB
    assert files_in(work) == files and (work / "film").stat().st_mtime == 5
    damage(work / "film", 2 * MIB)
    damage(work / "small", 0)
    with pytest.raises(InputError, match=r"2 conflicts: .*film already exists; .*small already exists"):
        await client.get(content, work)
    await client.get(content, work, overwrite=True)
    assert files_in(work) == files and mode(work / "suid") == mode(work / "sgid") == 0o755
    assert all((work / name).stat().st_mtime_ns == (source / name).stat().st_mtime_ns for name in files)


@pytest.mark.parametrize(("options", "name"), [(OPTIONS, "film"), (PRESERVING, ""), (replace(OPTIONS, private=True), "film")])
async def test_only_the_differing_chunks_of_a_single_file_are_fetched(client, work, tmp_path, options, name):
    put = await client.put(write_files(tmp_path / "in", {"film": FILM}), options)

    async def present_bytes():
        result = await client.get(put.content, work / name, path="film", key=parse_link(put.link).key, overwrite=True)
        assert files_in(work) == {"film": FILM} and (result.kind, result.files) == ("file", 1)
        return result.present_bytes

    assert await present_bytes() == 0
    inode = (work / "film").stat().st_ino
    assert await present_bytes() == len(FILM) and (work / "film").stat().st_ino == inode
    damage(work / "film", MIB + 7)
    assert await present_bytes() == len(FILM) - MIB
    os.truncate(work / "film", 2 * MIB + 9)
    assert await present_bytes() == 2 * MIB


@pytest.mark.parametrize("overwrite", [False, True])
async def test_every_conflict_is_named_without_fetching_the_rest(client, work, tmp_path, monkeypatch, overwrite):
    files = {"a/in": b"1", "b/deep/film": FILM, "c/edited": b"2", "c/empty": b"", "c/link": b"3", "c/same": b"4", "d": b"5"}
    content = (await client.put(write_files(tmp_path / "in", files), OPTIONS)).content
    write_files(work, mine := {"a": b"", "c/edited": b"mine", "c/empty": b"mine", "c/same": b"4", "d/in": b""})
    (work / "c/link").symlink_to("nowhere")
    monkeypatch.setattr("dds.client.read.write_behind.GROUP_EVENTS", 1)  # the writer keeps up with the reader
    before = client.network.received_bytes()
    with pytest.raises(InputError) as refused:
        await client.get(content, work, overwrite=overwrite)
    expected = ["a", "c/link", "d"] if overwrite else ["a", "c/edited", "c/empty", "c/link", "d"]
    assert refused.value.fields["conflicts"] == [str(work / each) for each in expected]
    assert files_in(work) == mine and client.network.received_bytes() - before < MIB


def test_the_list_of_conflicts_is_bounded(tmp_path):
    files = {str(number): b"x" for number in range(2 * CONFLICTS_MAX)}
    with pytest.raises(InputError, match=f"the first {CONFLICTS_MAX} conflicts") as refused:
        copy(write_files(tmp_path / "in", files), write_files(tmp_path / "out", files))
    assert len(refused.value.fields["conflicts"]) == CONFLICTS_MAX
