"""Reading as a stream, over real servers and stores in one process: what comes, what it moves, and how much is held."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from dds.client.discovery.network import Network
from dds.client.read import handles as held
from dds.client.read.handles import ContentHandles
from dds.client.read.memory_cache import MemoryCache
from dds.client.read.opened import open_content
from dds.client.read.single_blocks import SingleBlocks
from dds.client.results import PutOptions
from dds.content.block import Ref
from dds.content.dagpb import decode_node
from dds.primitives.cid import CID, DAG_PB, cid_of
from dds.primitives.errors import InputError, NoEntryError, NotFoundError, UnavailableError
from dds.primitives.units import MIB
from dds.storage.homes.home import ClientConfig
from dds.storage.trees.source import compute_cid
from dds.transport.client import PeerClient
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.node_sites import PUBLISHER, put, reader, sites
from tests.support.patience import HANG_S

OPTIONS = PutOptions(class_name="custom", k=2, m=3)


@asynccontextmanager
async def opened(network: Network) -> AsyncIterator[ContentHandles]:
    contents = ContentHandles(network, lambda content: ())
    try:
        yield contents
    finally:
        await contents.close()


async def settled(contents: ContentHandles) -> None:
    """Nothing is under way for streams any more."""
    while contents.under_way:
        await asyncio.wait(contents.under_way, timeout=HANG_S)


async def test_a_reader_gets_what_it_asks_for_and_little_more_is_moved(tmp_path: Path) -> None:
    data = random.Random(1).randbytes(14 * MIB + 5)
    (tmp_path / "tree").mkdir()
    (tmp_path / "tree" / "film").write_bytes(data)
    async with sites(tmp_path, 5) as nodes, reader(nodes) as network:
        content = (await put(network, tmp_path / "home", tmp_path / "tree", OPTIONS)).content
        async with opened(network) as contents:
            before = network.received_bytes()
            film = await open_content(contents.of(content), "film")
            assert (film.kind, film.size) == ("file", len(data))
            assert await film.read(5, 10) == data[5:10]
            assert network.received_bytes() - before < 1.5 * MIB
            assert await film.read(MIB - 1, MIB + 1) == data[MIB - 1 : MIB + 1]
            assert await film.read(-7) == data[-7:]
            assert await film.read(len(data) - 2, len(data) + 9) == data[-2:]
            assert await film.read(len(data) + 9) == b""

            # A reader that stops taking: what is on its way for it comes to an end, and is little.
            before = network.received_bytes()
            pieces = film.read_range(6 * MIB)
            assert await anext(pieces) == data[6 * MIB : 7 * MIB]
            await settled(contents)
            assert network.received_bytes() - before < 4 * MIB
            rest = b"".join([piece async for piece in pieces])
            assert rest == data[7 * MIB :]

            # What others have read lately is not fetched again.
            before = network.received_bytes()
            assert await (await open_content(contents.of(content), "film")).read(9 * MIB) == data[9 * MIB :]
            assert network.received_bytes() - before < MIB

            with pytest.raises(NoEntryError, match="no entry 'none'"):
                await open_content(contents.of(content), "none")
            with pytest.raises(InputError, match="is a directory, not a file"):
                await (await open_content(contents.of(content), "")).read()


async def test_a_stream_survives_lost_nodes_and_blocks_thrown_away(tmp_path: Path) -> None:
    data = random.Random(2).randbytes(12 * MIB)
    (tmp_path / "film").write_bytes(data)
    async with sites(tmp_path, 5) as nodes, reader(nodes) as network:
        content = (await put(network, tmp_path / "home", tmp_path / "film", OPTIONS)).content
        async with opened(network) as contents:
            contents.shelf = MemoryCache(9 * MIB)
            film = await open_content(contents.of(content), "")
            pieces = film.read_range()
            got = [await anext(pieces), await anext(pieces)]
            for node in nodes[:3]:
                await node.stop()
            others = await film.read(8 * MIB), await film.read(4 * MIB, 8 * MIB)  # throws away what was read ahead
            beside = film.read_range(MIB)
            assert await anext(beside) is got[1]  # what somebody has in hand is there for all
            await beside.aclose()
            got += [piece async for piece in pieces]
            assert not contents.under_way and not contents.shelf.streams and not contents.shelf._pinned
            assert b"".join(got) == data and others == (data[8 * MIB :], data[4 * MIB : 8 * MIB])
        with pytest.raises(InputError, match="closed"):
            await film.read(5 * MIB, 6 * MIB)


async def test_a_content_is_found_as_soon_as_it_is_there_and_again_where_it_has_moved(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = random.Random(4).randbytes(3 * MIB)
    (tmp_path / "film").write_bytes(data)
    async with sites(tmp_path, 10) as nodes, reader(nodes) as network, opened(network) as contents:
        old, new = nodes[:5], nodes[5:]
        content = contents.of(compute_cid(tmp_path / "film"))
        with pytest.raises(NotFoundError):
            await open_content(content, "")
        async with reader(old) as first:
            await put(first, tmp_path / "home", tmp_path / "film", OPTIONS)
        film = await open_content(content, "")
        assert await film.read(0, 5) == data[:5]
        for node in old:
            await node.stop()
        with pytest.raises(UnavailableError):
            await film.read(MIB)
        async with reader(new) as second:
            await put(second, tmp_path / "other", tmp_path / "film", OPTIONS)
        monkeypatch.setattr(held, "SEARCH_AGAIN_S", 0.0)  # long ago
        assert await film.read(MIB) == data[MIB:]


async def test_blocks_are_had_by_their_cids(tmp_path: Path) -> None:
    data = random.Random(3).randbytes(3 * MIB)
    (tmp_path / "tree").mkdir()
    (tmp_path / "tree" / "film").write_bytes(data)
    async with sites(tmp_path, 5) as nodes, reader(nodes) as network:
        content = CID((await put(network, tmp_path / "home", tmp_path / "tree", OPTIONS)).content)
        chunk = cid_of(data[MIB : 2 * MIB])
        async with opened(network) as contents:
            blocks = SingleBlocks(contents)
            with pytest.raises(UnavailableError):
                await blocks.block(chunk, None)  # nobody knows of which content it is
            assert await blocks.block(chunk, content) == data[MIB : 2 * MIB]
            with pytest.raises(NotFoundError):
                await blocks.block(cid_of(b"of something else"), content)
        async with opened(network) as contents:
            blocks = SingleBlocks(contents)  # as a program that walks from the root down
            root = await blocks.block(content, None)
            (film,) = decode_node(root).links
            parts = [await blocks.block(link.cid, None) for link in decode_node(await blocks.block(film.cid, None)).links]
            assert cid_of(root, DAG_PB) == content and b"".join(parts) == data


async def test_who_is_there_is_asked_again_in_a_session_that_lasts(monkeypatch: pytest.MonkeyPatch) -> None:
    now_ms, asked = [0], list[int]()

    async def refresh(network: Network) -> None:
        asked.append(now_ms[0])
        raise UnavailableError("nobody answers now")

    monkeypatch.setattr(Network, "refresh", refresh)
    async with PeerClient(PUBLISHER, network=NETWORK) as client:
        network = Network(PUBLISHER, ClientConfig(NETWORK), client, clock_ms=lambda: now_ms[0])
        for minute in (1, 4, 6, 10, 12):
            now_ms[0] = minute * 60_000
            await network.keep_current()
    assert asked == [6 * 60_000, 12 * 60_000]


async def test_a_large_directory_is_listed_as_it_comes(tmp_path: Path) -> None:
    (tmp_path / "tree").mkdir()
    names = [f"{'name' * 30}-{number}" for number in range(2500)]  # more than one block of names has room for
    for number, name in enumerate(names):
        (tmp_path / "tree" / name).write_bytes(b"%d" % number)
    async with sites(tmp_path, 5) as nodes, reader(nodes) as network:
        content = (await put(network, tmp_path / "home", tmp_path / "tree", OPTIONS)).content
        async with opened(network) as contents:
            tree = await open_content(contents.of(content), "")
            before = network.received_bytes()
            entries = tree.entries()
            first = await anext(entries)
            early = network.received_bytes() - before
            rows = [first, *[entry async for entry in entries]]
            assert {row.name: row.size for row in rows} == {name: len(str(at)) for at, name in enumerate(names)}
            assert early < (network.received_bytes() - before) / 2


def refs(*blocks: bytes) -> list[Ref]:
    return [Ref(cid_of(block)) for block in blocks]


async def test_a_block_that_several_want_is_fetched_once_though_the_first_gives_up() -> None:
    shelf, asked, go = MemoryCache(), list[int](), asyncio.Event()

    async def fetch(wanted: Sequence[Ref]) -> list[bytes]:
        asked.append(len(wanted))
        await go.wait()
        return [{cid_of(block): block for block in (b"a", b"b", b"c")}[ref.cid] for ref in wanted]

    first = asyncio.create_task(shelf.fetch(refs(b"a", b"b"), fetch))
    second = asyncio.create_task(shelf.fetch(refs(b"b", b"c", b"b"), fetch))
    third = asyncio.create_task(shelf.fetch(refs(b"c", b"b"), fetch))
    while len(asked) < 2:
        await asyncio.sleep(0)
    first.cancel()
    go.set()
    assert await asyncio.wait_for(second, HANG_S) == [b"b", b"c", b"b"]
    assert await asyncio.wait_for(third, HANG_S) == [b"c", b"b"]
    assert asked == [2, 1, 1]  # b once more, as whoever asked for it has gone


async def test_the_shelf_keeps_what_was_asked_for_last() -> None:
    shelf, asked = MemoryCache(2 * MIB), list[CID]()
    blocks = {cid_of(block): block for block in (bytes([number]) * MIB for number in range(3))}

    async def fetch(wanted: Sequence[Ref]) -> list[bytes]:
        asked.extend(ref.cid for ref in wanted)
        return [blocks[ref.cid] for ref in wanted]

    one, two, three = blocks
    for cid in (one, two, one, three, one, two):
        assert await shelf.fetch([Ref(cid)], fetch) == [blocks[cid]]
    assert asked == [one, two, three, two]
