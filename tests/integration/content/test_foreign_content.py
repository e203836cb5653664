"""Content whose blocks other software has made, stored on real nodes: what is valid is read, and what lacks is named."""

from __future__ import annotations

import io
from collections.abc import Callable, Sequence
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from dds.client.discovery.network import Network
from dds.client.read.get import Reading
from dds.client.results import LeftOut, PutOptions
from dds.client.write import put_source
from dds.client.write.put import Put
from dds.content.block import Block, Built
from dds.content.builder import Sink
from dds.content.unixfs import DIRECTORY_DATA, DataType, UnixFSData, encode_unixfs
from dds.primitives.cid import CID, DAG_CBOR, DAG_PB, RAW, cid_of, digest_of
from dds.primitives.errors import InputError
from dds.primitives.varint import encode_varint
from dds.storage.trees.source_types import BuiltTree, SourceOptions
from tests.support.network.node_sites import put, reader, sites

OPTIONS = PutOptions(class_name="custom", k=2, m=3)
TEXT = bytes(range(256)) * 1000
DAG_CBOR_CID = cid_of(b"\xa0", DAG_CBOR)


def link(cid: bytes, name: bytes, tsize: int) -> bytes:
    body = b"\x0a" + encode_varint(len(cid)) + cid + b"\x12" + encode_varint(len(name)) + name + b"\x18" + encode_varint(tsize)
    return b"\x12" + encode_varint(len(body)) + body


def node(data: bytes, links: Sequence[bytes]) -> bytes:
    """Data in front, as old writers have it."""
    return b"\x0a" + encode_varint(len(data)) + data + b"".join(links)


class Blocks:
    """Hands its blocks to whoever puts them."""

    def __init__(self, sink: Sink) -> None:
        self._sink, self.size = sink, 0

    def add(self, data: bytes, codec: int = DAG_PB) -> CID:
        cid = cid_of(data, codec)
        self._sink(Block(cid, data), self.size)
        self.size += len(data)
        return cid

    def file(self) -> CID:
        """TEXT twice, and nothing in between; every Tsize is wrong, and links are of version 0 where they can be."""
        leaf = self.add(TEXT, RAW)
        sizes = (len(TEXT), 0, len(TEXT))
        data = encode_unixfs(UnixFSData(DataType.FILE, filesize=2 * len(TEXT), blocksizes=sizes))
        return self.add(node(data, [link(leaf, b"", 1), link(cid_of(b""), b"", 7), link(leaf, b"", 1 << 62)]))


async def put_made(
    network: Network, home: Path, monkeypatch: pytest.MonkeyPatch, make: Callable[[Blocks], CID], size: int
) -> CID:
    def build(path: Path, options: SourceOptions, sink: Sink, cache) -> BuiltTree:
        blocks = Blocks(sink)
        root = make(blocks)
        return BuiltTree(Built(root, blocks.size, 0), 1, 1, 0, size)

    with monkeypatch.context() as patched:
        patched.setattr(put_source, "build_dag", build)
        patched.setattr(Put, "_require_complete", AsyncMock())  # another program may publish a DAG with gaps
        return (await put(network, home, home, OPTIONS)).content


def mixed(blocks: Blocks) -> CID:
    """sub/{cbor, file}, inline, leaf."""
    old_name = b"\x12\x20" + digest_of(blocks.file())
    below = blocks.add(node(DIRECTORY_DATA, [link(DAG_CBOR_CID, b"cbor", 1), link(old_name, b"file", 0)]))
    leaf = blocks.add(TEXT, RAW)
    links = [link(b"\x01\x55\x00\x05hello", b"inline", 5), link(leaf, b"leaf", 3), link(below, b"sub", 2)]
    return blocks.add(node(DIRECTORY_DATA, links))


async def test_what_others_made_is_written_but_for_what_is_no_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with sites(tmp_path / "sites", 5) as nodes, reader(nodes) as network:
        content = await put_made(network, tmp_path, monkeypatch, mixed, 3 * len(TEXT) + 5)
        out = tmp_path / "out"
        result = await Reading(network, content).to_path(out, "", None, overwrite=False)
        assert result.left_out == [LeftOut("sub/cbor", "a dag-cbor block, not a file or directory")]
        found = {str(path.relative_to(out)): path.read_bytes() for path in out.rglob("*") if path.is_file()}
        assert found == {"inline": b"hello", "leaf": TEXT, "sub/file": TEXT * 2}
        rows = {entry.name: (entry.kind, entry.size) for entry in await Reading(network, content).entries("sub")}
        assert rows == {"cbor": ("dag-cbor", 1), "file": ("file", 2 * len(TEXT))}
        with pytest.raises(InputError, match="dag-cbor"):
            await Reading(network, content).to_path(tmp_path / "cbor", "sub/cbor", None, overwrite=False)


async def test_a_listing_names_what_is_missing_and_shows_the_others(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def gappy(blocks: Blocks) -> CID:
        names = [link(cid_of(b"gone", DAG_PB), b"gone", 4), link(blocks.file(), b"here", 9)]
        return blocks.add(node(DIRECTORY_DATA, names))

    async with sites(tmp_path / "sites", 5) as nodes, reader(nodes) as network:
        content = await put_made(network, tmp_path, monkeypatch, gappy, 2 * len(TEXT))
        gone, here = await Reading(network, content).entries("")
        assert (gone.name, gone.kind, here.name, here.kind) == ("gone", "missing", "here", "file")
        assert "has no location for block" in str(gone.problem)


async def test_a_content_id_that_holds_its_content_needs_no_node(tmp_path: Path) -> None:
    async with reader([]) as network:
        stream = io.BytesIO()
        await Reading(network, CID(b"\x01\x55\x00\x05hello")).to_stream(stream, "", None)
        assert stream.getvalue() == b"hello"


async def test_a_range_counts_from_the_end_too_and_has_to_begin_in_the_file(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(TEXT)
    async with sites(tmp_path / "sites", 5) as nodes, reader(nodes) as network:
        content = (await put(network, tmp_path, tmp_path / "file", OPTIONS)).content
        for last in (1, 500, len(TEXT) + 1):
            stream = io.BytesIO()
            await Reading(network, content).to_stream(stream, "", (-last, None))
            assert stream.getvalue() == TEXT[-last:]
        for start in (len(TEXT), len(TEXT) + 5):
            with pytest.raises(InputError, match=r"starts at byte 256,00\d, but the file has only 256,000"):
                await Reading(network, content).to_path(tmp_path / "out", "", (start, None), overwrite=False)
        assert not (tmp_path / "out").exists()
