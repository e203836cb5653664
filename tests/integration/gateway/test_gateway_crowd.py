"""More readers of long files than have room in memory."""

from __future__ import annotations

import random
import tempfile
from collections.abc import Sequence
from pathlib import Path

import pytest

from dds.client.read.memory_cache import MemoryCache
from dds.client.read.opened import open_ref
from dds.content.block import Ref
from dds.gateway import server
from dds.primitives.cid import cid_of, cid_text
from dds.primitives.units import MIB
from dds.runtime import file_streams
from dds.runtime.file_streams import PIECE_BYTES, FileStreams, Span
from tests.support.content.content_dags import stored
from tests.support.network.gateway_kit import ContentsHere, HeldHere, browsing


async def test_a_further_reader_holds_no_block_and_moves_up_when_there_is_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_streams, "IN_MEMORY_MAX", 1)
    data = random.Random(1).randbytes(3 * MIB)
    store, root = stored(data, chunk_bytes=MIB)
    contents, streams = ContentsHere(store.blocks, MemoryCache(0)), FileStreams()
    read = (await open_ref(HeldHere(contents, root.cid), root, "")).read_range
    first, further = streams.pieces(Span(read, 0, MIB)), streams.pieces(Span(read, MIB + 7, 3 * MIB))
    assert await anext(first) == data[:MIB]
    pieces, second = [await anext(further)], cid_of(data[MIB : 2 * MIB])
    assert len(pieces[0]) == PIECE_BYTES and not contents.shelf.has(second)
    await first.aclose()
    pieces += [piece async for piece in further]
    assert b"".join(pieces) == data[MIB + 7 :] and len(pieces[-1]) == MIB
    assert contents.asked.count(second) == 1 and not streams.is_crowded


async def test_in_a_crowd_a_file_comes_whole_or_a_failing_disk_is_told(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(file_streams, "IN_MEMORY_MAX", 0)
    data = random.Random(2).randbytes(4 * MIB + 3)
    store, root = stored(data, chunk_bytes=300_000)
    address = f"/ipfs/{cid_text(root.cid)}"
    async with browsing(ContentsHere(store.blocks)) as browser:
        assert (await browser.get(address)).body == data
        assert (await browser.get(address, Range=f"bytes={MIB - 1}-{3 * MIB}")).body == data[MIB - 1 : 3 * MIB + 1]
        monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "none"))
        assert (await browser.get(address)).status == 503


@pytest.mark.parametrize("form", ["car", "tar"])
async def test_in_a_crowd_an_archive_is_the_same_and_fetched_block_by_block(monkeypatch: pytest.MonkeyPatch, form: str) -> None:
    class Singly(ContentsHere):
        async def take(self, refs: Sequence[Ref]) -> list[bytes]:
            assert len(refs) == 1
            return await super().take(refs)

    store, root = stored(random.Random(3).randbytes(3 * MIB), chunk_bytes=MIB)
    address = f"/ipfs/{cid_text(root.cid)}?format={form}"
    async with browsing(ContentsHere(store.blocks)) as alone, browsing(Singly(store.blocks)) as crowded:
        usual = (await alone.get(address)).body
        monkeypatch.setattr(server, "CROWD", 0)
        assert (await crowded.get(address)).body == usual


async def test_a_reader_who_is_turned_away_holds_nothing() -> None:
    store, root = stored(bytes(2 * MIB), chunk_bytes=MIB)
    contents = ContentsHere(store.blocks)
    async with browsing(contents, streams_max=0) as browser:
        assert (await browser.get(f"/ipfs/{cid_text(root.cid)}")).status == 503
        assert not contents.shelf._pinned
