"""Where a read goes: into a directory, to a device, through a pipe, or nowhere, because it is more than there is room for."""

from __future__ import annotations

import asyncio
import io
import os
import random
import threading
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dds.client.discovery.network import Network
from dds.client.read.get import Reading
from dds.client.read.size_guard import SizeGuard
from dds.client.results import PutOptions
from dds.client.session import ClientSession
from dds.client.write import put_source
from dds.content.block import Built, Ref
from dds.content.builder import Output, PostOrder, Sink
from dds.content.dagpb import PBLink, PBNode, encode_node
from dds.content.events import OpenDirectory, OpenFile
from dds.content.unixfs import DataType, UnixFSData, encode_unixfs
from dds.primitives.cid import CID, DAG_PB, RAW, cid_of, cid_text
from dds.primitives.errors import ConfigError, DiskFullError, FormatError, InputError, LimitError
from dds.primitives.units import GIB, MIB
from dds.runtime.tasks import finished
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.home import ClientConfig, Home, write_client_config
from dds.storage.trees.sink import Room
from dds.storage.trees.source_types import BuiltTree, SourceOptions
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.node_sites import put, reader, sites

OPTIONS = PutOptions(class_name="custom", k=2, m=3)
TIB = 1024 * GIB
HUGE = 796 * TIB
REF = Ref(CID(b""))


@pytest.fixture
async def client(tmp_path: Path) -> AsyncIterator[ClientSession]:
    home = Home.open(tmp_path / "home")
    write_client_config(home.config_file, ClientConfig(NETWORK))
    async with sites(tmp_path / "sites", 5) as nodes, reader(nodes) as network:
        with Catalog(home.catalog_file) as catalog:
            yield ClientSession(network, catalog, home)


@pytest.fixture
def work(tmp_path: Path) -> Path:
    (tmp_path / "work").mkdir()
    return tmp_path / "work"


async def test_a_client_follows_what_it_is_given_and_what_it_writes_to(client: ClientSession, work: Path) -> None:
    data = random.Random(1).randbytes(700_000)
    (work / "file").write_bytes(data)
    (work / "link").symlink_to("file")
    os.mkfifo(work / "pipe")
    content = (await client.put(work / "link", OPTIONS)).content
    writing = asyncio.create_task(asyncio.to_thread((work / "pipe").write_bytes, data))
    assert (await client.put(work / "pipe", OPTIONS)).content == content == cid_of(data)
    await writing

    reading = asyncio.create_task(asyncio.to_thread((work / "pipe").read_bytes))
    assert (await client.get(content, work / "pipe")).content_bytes == len(data)
    assert await reading == data
    assert (work / "pipe").is_fifo()
    await client.get(content, Path("/dev/null"), overwrite=True)
    assert Path("/dev/null").is_char_device()
    await client.get(content, work)
    assert (work / cid_text(content)).read_bytes() == data
    (work / "file").write_bytes(b"old")
    await client.get(content, work / "link", overwrite=True)
    assert ((work / "file").read_bytes(), (work / "link").is_symlink()) == (data, True)


async def test_a_client_lays_a_directory_into_one_that_is_there(client: ClientSession, work: Path) -> None:
    (work / "in" / "sub").mkdir(parents=True)
    (work / "in" / "sub" / "same").write_bytes(b"new")
    content = (await client.put(work / "in", OPTIONS)).content
    (work / "out" / "sub").mkdir(parents=True)
    for name in ("mine", "sub/mine", "sub/same"):
        (work / "out" / name).write_bytes(b"old")
    with pytest.raises(InputError, match="out/sub/same already exists"):
        await client.get(content, work / "out")
    await client.get(content, work / "out", overwrite=True)
    found = {str(path.relative_to(work / "out")): path.read_bytes() for path in (work / "out").rglob("*") if path.is_file()}
    assert found == {"mine": b"old", "sub/mine": b"old", "sub/same": b"new"}
    result = await client.get(content, work / "out", path="sub/same", overwrite=True)
    assert (result.kind, (work / "out" / "same").read_bytes()) == ("file", b"new")


async def test_what_is_listed_can_be_fetched_by_its_path(client: ClientSession, work: Path) -> None:
    (work / "in" / "sub" / "deep").mkdir(parents=True)
    (work / "in" / "sub" / "deep" / "b").write_bytes(b"b" * 5000)
    (work / "in" / "sub" / "a").write_bytes(b"a")
    content = (await client.put(work / "in", OPTIONS)).content
    for at in ("sub", "sub/deep", "sub/a", "/sub/"):
        for entry in await client.ls(content, at):
            await client.get(content, work / "out", path=entry.path, into=True, overwrite=True)
            assert entry.path == f"sub/{entry.name}" if at != "sub/deep" else "sub/deep/b"
    assert sorted(path.name for path in (work / "out").iterdir()) == ["a", "b"]
    (itself,) = await client.ls((await client.put(work / "in" / "sub" / "a", OPTIONS)).content)
    assert itself.path == ""


async def test_a_put_tells_what_of_its_source_is_not_stored(client: ClientSession, work: Path) -> None:
    for name in (".hidden", "left.tmp", "run"):
        (work / name).touch(0o755 if name == "run" else 0o644)
    result = await client.put(work, replace(OPTIONS, exclude=("*.tmp",)))
    assert [entry.name for entry in await client.ls(result.content)] == ["run"]
    assert [note.split(" ", 2)[:2] for note in result.notes] == [["1", "hidden"], ["1", "entry"], ["1", "file"]]


async def test_a_home_that_cannot_be_written_to_reads_and_says_why_it_puts_nothing(client: ClientSession, work: Path) -> None:
    (work / "a").write_bytes(b"a")
    content = (await client.put(work / "a", OPTIONS)).content
    with Catalog(Path("/sys/catalog.sqlite")) as unwritable:  # nobody makes a file there
        reading = ClientSession(client.network, unwritable, Home(work))
        await reading.get(content, work / "b")
        assert (work / "b").read_bytes() == b"a"
        assert [entry.size for entry in await reading.ls(content)] == [1]
        for changing in (reading.put(work / "a", OPTIONS), reading.remove([content]), reading.renew([content])):
            with pytest.raises(ConfigError, match="is not writable"):
                await changing


async def test_a_step_that_has_begun_is_ended_however_often_it_is_cancelled() -> None:
    """A tree is being moved to its place in a thread: an interrupt must not take its directories from under it."""
    go, ended = threading.Event(), threading.Event()

    def step() -> None:
        go.wait()
        ended.set()

    moving = asyncio.create_task(finished(asyncio.to_thread(step)))
    for _ in range(3):
        await asyncio.sleep(0)
        moving.cancel()
        await asyncio.sleep(0)
        assert not moving.done()
    go.set()
    with pytest.raises(asyncio.CancelledError):
        await moving
    assert ended.is_set()


def node_above(out: Output, child: Built, count: int) -> Built:
    """A file that is the same child again and again."""
    links, sizes = (PBLink(child.cid, b"", child.tsize),) * count, (child.filesize,) * count
    block = encode_node(PBNode(links, encode_unixfs(UnixFSData(DataType.FILE, filesize=sum(sizes), blocksizes=sizes))))
    return Built(out.emit(block, DAG_PB), len(block) + count * child.tsize, sum(sizes))


def huge_file(sink: Sink) -> Built:
    """796 TiB in four blocks of 1.1 MB."""
    out = PostOrder(sink)
    found = Built(out.emit(bytes(MIB), RAW), MIB, MIB)
    for count in (1024, 1024, 796):
        found = node_above(out, found, count)
    return found


async def put_huge(network: Network, home: Path, monkeypatch: pytest.MonkeyPatch, *, said_bytes: int) -> CID:
    """Nobody could read such a source: it is put by somebody who makes up its blocks, and signs a size for them."""

    def build(path: Path, options: SourceOptions, sink: Sink, cache) -> BuiltTree:
        return BuiltTree(huge_file(sink), 1, 0, 0, said_bytes)

    with monkeypatch.context() as patched:
        patched.setattr(put_source, "build_dag", build)
        return (await put(network, home, home, OPTIONS)).content


async def test_a_file_beyond_all_disks_is_refused_before_anything_is_written(
    tmp_path: Path, work: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with sites(tmp_path / "sites", 5) as nodes, reader(nodes) as network:
        content = await put_huge(network, tmp_path, monkeypatch, said_bytes=HUGE)
        with pytest.raises(DiskFullError, match=r"this content needs 796.0 TiB, but only \d") as refused:
            await Reading(network, content).to_path(work / "out", "", None, overwrite=False)
        assert "--range" in str(refused.value.hint)
        stream = io.BytesIO()
        with pytest.raises(LimitError, match=r"is 796.0 TiB, over the size limit of 2.0 GiB"):
            await Reading(network, content, size_max=2 * GIB).to_stream(stream, "", None)
        assert (stream.getvalue(), os.listdir(work)) == (b"", [])

        last = (HUGE - 10, HUGE + 5)  # honest parts of it are to be had
        await Reading(network, content, size_max=10).to_path(work / "out", "", last, overwrite=False)
        await Reading(network, content, size_max=10).to_stream(stream, "", last)
        assert stream.getvalue() == (work / "out").read_bytes() == bytes(10)


async def test_a_manifest_that_says_less_than_its_blocks_is_not_believed(
    tmp_path: Path, work: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with sites(tmp_path / "sites", 5) as nodes, reader(nodes) as network:
        content = await put_huge(network, tmp_path, monkeypatch, said_bytes=MIB)
        with pytest.raises(FormatError, match=r"manifest declares a size of 1.0 MiB, but the blocks add up to 796.0 TiB"):
            await Reading(network, content).to_path(work / "out", "", None, overwrite=False)
        assert os.listdir(work) == []


async def test_an_honest_file_of_zeros_is_written_where_there_is_room(client: ClientSession, work: Path) -> None:
    with (work / "sparse").open("wb") as file:
        file.truncate(40 * MIB)
    content = (await client.put(work / "sparse", OPTIONS)).content
    with pytest.raises(LimitError, match="is 41,943,040 bytes, over the size limit of 41,943,039 bytes"):
        await client.get(content, work / "out", size_max=40 * MIB - 1)
    await client.get(content, work / "out", size_max=40 * MIB)
    assert (work / "out").read_bytes() == bytes(40 * MIB)


def test_a_tree_is_judged_by_its_links_before_its_first_file_and_by_its_files_as_they_come() -> None:
    tree = OpenDirectory(b"", REF, 1000)
    with pytest.raises(DiskFullError, match="1000 B, but only 999 B is free"):
        SizeGuard(Room(999, None), signed_bytes=5000).see(tree)
    with pytest.raises(LimitError, match="900 B, over the size limit of 899 B"):
        SizeGuard(size_max=899, signed_bytes=900).see(tree)
    part = SizeGuard(size_max=899, signed_bytes=5000, is_whole=False)  # with so many bytes of names it may have less
    for event in (tree, OpenFile(b"a", 800, REF), OpenFile(b"b", 99, REF)):
        part.see(event)
    with pytest.raises(LimitError, match="900 B"):
        part.see(OpenFile(b"c", 1, REF))


@given(st.integers(1, 50), st.integers(1, 50))
def test_more_names_than_the_disk_has_room_for_are_refused(room: int, count: int) -> None:
    guard = SizeGuard(Room(None, room))
    guard.see(OpenDirectory(b"", REF))
    for _ in range(min(count, room) - 1):
        guard.see(OpenFile(b"x", 0, REF))
    if count > room:
        with pytest.raises(DiskFullError, match=f"more than {room} files and directories"):
            guard.see(OpenFile(b"x", 0, REF))
