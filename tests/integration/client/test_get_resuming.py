"""What a get takes from the files that are already on disk, and what it must not."""

import asyncio
import os
import random
import shutil
from contextlib import aclosing
from dataclasses import replace

import pytest

from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.sources import Sources
from dds.content.block import Ref
from dds.content.events import CLOSE, Data, KeptFile, Missing, OpenDirectory, OpenFile, Symlink
from dds.content.reader import EMPTY_BLOCK
from dds.primitives.cid import cid_of
from dds.primitives.errors import DiskFullError, FormatError, InputError, NotFoundError, UnavailableError
from dds.primitives.units import KIB, MIB
from dds.storage.trees.sink import Room, TreeWriter
from dds.storage.trees.staging import open_staging
from tests.integration.client.test_get_output import OPTIONS, REF, client, work
from tests.support.photo_archives import files_in, photos, write_files

__all__ = ["client", "work"]

FILES = {**photos(100, 10_000), "empty": b"", "film": random.Random(1).randbytes(4 * MIB + 5)}


async def stored(client, tmp_path, options=OPTIONS):
    (write_files(tmp_path / "in", FILES) / "link").symlink_to("nowhere")
    return (await client.put(tmp_path / "in", options)).content


async def staged(client, content, out, **options):
    """Fail a get at its last step, by taking its name. Returns what it kept."""
    with pytest.raises(InputError) as raised:
        await client.get(content, out, progress=lambda progress: out.touch(), **options)
    out.unlink()
    (part,) = out.parent.iterdir()
    assert str(part) in raised.value.hint
    return part / "data"


def damage(path, offset):
    before = path.stat()
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(bytes(100))
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


async def test_nothing_that_an_earlier_run_left_is_trusted(client, work, tmp_path):
    content = await stored(client, tmp_path)
    data = await staged(client, content, work / "out")
    outside = write_files(tmp_path / "outside", mine := {"00020.jpg": b"mine", "hard": b"mine"})
    damage(data / "film", MIB + 7)
    damage(data / "000/00000.jpg", 0)
    os.truncate(data / "000/00001.jpg", 5)
    os.truncate(data / "000/00002.jpg", 20_000)
    for name in "000/00003.jpg", "000/00004.jpg":
        (data / name).unlink()
    (data / "000/00003.jpg").hardlink_to(outside / "hard")
    (data / "000/00004.jpg").symlink_to(outside / "00020.jpg")
    shutil.rmtree(data / "001")
    (data / "001").symlink_to(outside)
    write_files(data, {"stray/file": b"x", "empty": b"x"})
    result = await client.get(content, work / "out")
    assert files_in(work / "out") == FILES and files_in(outside) == mine and os.listdir(work) == ["out"]
    assert result.resumed_bytes == result.content_bytes - MIB - 25 * 10_000


@pytest.mark.parametrize(("byte_range", "resumed_mib"), [(None, 2), ((MIB - 9, 4 * MIB), 2), ((-4 * MIB, None), 1)])
async def test_a_file_resumes_after_its_last_whole_block(client, work, tmp_path, byte_range, resumed_mib):
    content = await stored(client, tmp_path)
    options = {"path": "film", "byte_range": byte_range}
    os.truncate(await staged(client, content, work / "out", **options), 2 * MIB + 500)
    assert (await client.get(content, work / "out", **options)).resumed_bytes == resumed_mib * MIB
    assert (work / "out").read_bytes() == FILES["film"][slice(*byte_range or (None,))]


@pytest.mark.parametrize("chunker", ["fixed", "fastcdc"])
async def test_only_the_files_that_differ_are_fetched_and_need_space(client, work, tmp_path, monkeypatch, chunker):
    content = await stored(client, tmp_path, replace(OPTIONS, chunker=chunker))
    out = tmp_path / "in"
    inode = (out / "film").stat().st_ino
    monkeypatch.setattr(TreeWriter, "room", lambda self: Room(100 * KIB, None))
    with pytest.raises(DiskFullError):
        await client.get(content, write_files(work, {"other": FILES["film"]}))
    (out / "002/00045.jpg").unlink()
    assert (await client.get(content, out)).moved_bytes < 50 * KIB
    damage(out / "000/00001.jpg", 5)
    damage(out / "004/00099.jpg", 5)
    with pytest.raises(InputError, match=r"00001\.jpg already exists"):
        await client.get(content, out)
    result = await client.get(content, out, overwrite=True)
    assert result.moved_bytes < 60 * KIB and result.present_bytes == result.content_bytes - 20_000
    assert files_in(out) == FILES and (out / "film").stat().st_ino == inode


@pytest.mark.parametrize("name", ["film", "001"])
async def test_a_link_to_the_right_data_does_not_stand_for_it(client, work, tmp_path, name):
    content = await stored(client, tmp_path)
    (work / name).symlink_to(tmp_path / "in" / name)
    with pytest.raises(InputError, match="is a symbolic link"):
        await client.get(content, work, overwrite=True)


def test_earlier_output_below_a_lost_directory_is_neither_deleted_nor_committed(work):
    staging = open_staging(work, b"key/out")
    write_files(staging.path, {"data/lost/photo": b"the last copy"})
    staging.close(keep=True)
    with TreeWriter(work / "out", resume_key=b"key") as writer:
        for event in OpenDirectory(b"", REF), Missing((b"lost",), "", is_part=False), CLOSE:
            writer.write(event)
        writer.commit()
    assert not os.listdir(work / "out") and list(files_in(staging.path).values()) == [b"the last copy"]


def written(name):
    return [OpenFile(name, 3, Ref(cid_of(b"new"))), Data(b"new"), CLOSE]


def write_directory(out, events):
    with TreeWriter(out, resume_key=b"key", overwrite=True) as writer:
        for event in OpenDirectory(b"", REF), *events, CLOSE:
            writer.write(event)
        writer.commit()


def test_an_earlier_part_of_a_file_with_a_lost_chunk_is_neither_deleted_nor_committed(work):
    staging = open_staging(work, b"key/out")
    write_files(staging.path, {"data/film": b"the last copy"})
    staging.close(keep=True)
    write_directory(work / "out", [OpenFile(b"film", 99, REF), Data(b"the"), Missing((b"film",), "", is_part=True), CLOSE])
    assert not os.listdir(work / "out") and list(files_in(staging.path).values()) == [b"the last copy"]


@pytest.mark.parametrize(
    "kept", [[KeptFile(b"file", 3, False)], [OpenFile(b"empty", 0, Ref(EMPTY_BLOCK)), CLOSE], [Symlink(b"link", b"nowhere")]]
)
def test_an_entry_that_the_destination_has_collides_like_any_other(work, kept):
    """One name twice stands for two that the file system cannot tell apart."""
    (write_files(work, files := {"file": b"old", "empty": b""}) / "link").symlink_to("nowhere")
    other = [Symlink(b"link", b"elsewhere")] if kept[0].name == b"link" else written(kept[0].name)
    for events in kept + other, other + kept, kept + kept:
        with pytest.raises(FormatError, match="exists twice"):
            write_directory(work, events)
    assert files_in(work) == files and os.readlink(work / "link") == "nowhere"


def test_similar_names_are_kept_where_the_file_system_tells_them_apart(work):
    files = files_in(write_files(work, {"README": b"one", "readme": b"two"}))
    write_directory(work, [KeptFile(name.encode(), 3, False) for name in files])
    assert files_in(work) == files


async def test_a_failing_second_source_leaves_the_list_of_missing_files(client, work, tmp_path, monkeypatch):
    content = (await client.put(write_files(tmp_path / "in", {"here": b"here", "lost": b"lost"}), OPTIONS)).content
    sources = Sources.all
    fetch = ContentBlocks.fetch

    async def twice(self, own):
        async with aclosing(sources(self, own)) as found:
            yield (source := await anext(found))
            yield source

    async def failing(self, refs):
        if (work / "out").exists():
            raise UnavailableError("the link is down")
        if any(ref.cid == cid_of(b"lost") for ref in refs):
            raise NotFoundError("lost")
        return await fetch(self, refs)

    monkeypatch.setattr(Sources, "all", twice)
    monkeypatch.setattr(ContentBlocks, "fetch", failing)
    result = await client.get(content, work / "out", keep_going=True)
    assert [each.path for each in result.missing] == ["lost"] and files_in(work / "out") == {"here": b"here"}


@pytest.mark.parametrize(("chunker", "has_dates"), [("fixed", True), ("fastcdc", True), ("fastcdc", False)])
async def test_files_with_dates_and_modes_match_their_restored_copies(client, work, tmp_path, chunker, has_dates):
    sizes = {0o4755: 120, 0o666: 0, 0o644: MIB, 0o6777: 2 * MIB + 5}
    source = write_files(tmp_path / "in", {oct(mode): FILES["film"][:size] for mode, size in sizes.items()})
    for mode in sizes:
        (source / oct(mode)).chmod(mode)
    options = replace(OPTIONS, chunker=chunker, preserve_mode=True, preserve_mtime=has_dates)
    content = (await client.put(source, options)).content
    await client.get(content, work)
    assert (await client.get(content, work)).present_bytes == sum(sizes.values())
    damage(work / "0o6777", MIB)
    with pytest.raises(InputError, match="0o6777 already exists"):
        await client.get(content, work)


def test_other_users_cannot_read_unfinished_output(work):
    staging = open_staging(work, b"key")
    staging.close(keep=True)
    assert not staging.path.stat().st_mode & 0o077


async def test_a_read_only_directory_is_in_the_way_only_if_it_lacks_a_file(client, tmp_path, monkeypatch):
    def owner_may(name, needed, *, dir_fd):
        return os.stat(name, dir_fd=dir_fd).st_mode >> 6 & needed == needed

    content = await stored(client, tmp_path)
    if os.geteuid() == 0:  # root may write anywhere
        monkeypatch.setattr("dds.platforms.access", owner_may)
    out = tmp_path / "in"
    (out / "001").chmod(0o555)
    (out / "002/00045.jpg").unlink()
    await client.get(content, out)
    assert files_in(out) == FILES
    (out / "002/00045.jpg").unlink()
    (out / "002").chmod(0o555)
    with pytest.raises(InputError, match="002: Permission denied"):
        await client.get(content, out)


async def test_two_gets_to_one_place_do_not_share_their_output(client, work, tmp_path):
    content = await stored(client, tmp_path)
    await asyncio.gather(*(client.get(content, work / "film", path="film", overwrite=True) for _ in range(2)))
    assert files_in(work) == {"film": FILES["film"]}


async def test_only_output_that_was_abandoned_long_ago_is_removed(client, work, tmp_path):
    old, running, recent = (open_staging(work, key) for key in (b"a", b"b", b"c"))
    for each in old, recent:
        each.close(keep=True)
    for each in old, running:
        os.utime(each.path, (0, 0))
    await client.get(await stored(client, tmp_path), work, path="empty")
    assert set(work.iterdir()) == {running.path, recent.path, work / "empty"}
    running.close(keep=False)
