"""Contents come in as CAR files and leave as them: stored under their own roots, and written as other software writes them."""

from __future__ import annotations

import gzip
import io
import json
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import dag_cbor
import multiformats
import pytest
import zstandard

from dds.client.discovery.network import Network
from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.exporting import export_car
from dds.client.read.get import Reading
from dds.client.read.handles import ContentHandles
from dds.client.results import PutOptions
from dds.client.session import ClientSession
from dds.client.write.importing import kept_source, read_car
from dds.content.block import Ref
from dds.content.car import car_header, car_section
from dds.content.dag_links import block_links
from dds.content.unixfs import DIRECTORY_DATA, DataType, UnixFSData, encode_unixfs
from dds.primitives.cid import CID, DAG_CBOR, DAG_PB, RAW, cid_of, digest_of
from dds.primitives.errors import FormatError, InputError, NotFoundError, SourceChangedError, UnavailableError
from dds.primitives.foreign_cid import as_dag_json, cid_in_text, kept_cid
from dds.primitives.units import MIB
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.home import ClientConfig, Home, write_client_config
from dds.storage.trees.car_file import OPEN_FILES_MAX, PLACEHOLDER_ROOT, CarFile
from tests.integration.content.test_foreign_content import link, node
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.node_sites import PUBLISHER, put, reader, sites

OPTIONS = PutOptions(class_name="custom", k=2, m=3)


class Made:
    """A CAR in the making. Blocks are added from the leaves up, and written from the root down, as others do."""

    def __init__(self) -> None:
        self.blocks: dict[bytes, bytes] = {}

    def add(self, data: bytes, codec: int = RAW, *, old: bool = False) -> bytes:
        """Its CID; with `old` of version 0."""
        cid = cid_of(data, codec)
        named = cid[2:] if old else bytes(cid)
        self.blocks[named] = data
        return named

    def json(self, value: object) -> bytes:
        data = json.dumps(value).encode()
        named = as_dag_json(cid_of(data, DAG_CBOR))
        self.blocks[named] = data
        return named

    def file(self, parts: list[bytes]) -> bytes:
        """With leaves as old software makes them, and a node above."""
        sizes = tuple(map(len, parts))
        leaves = [
            self.add(node(encode_unixfs(UnixFSData(DataType.FILE, data=each, filesize=len(each))), []), DAG_PB, old=True)
            for each in parts
        ]
        data = encode_unixfs(UnixFSData(DataType.FILE, filesize=sum(sizes), blocksizes=sizes))
        links = [link(leaf, b"", len(self.blocks[leaf])) for leaf in leaves]
        return self.add(node(data, links), DAG_PB, old=True)

    def car(self, *roots: bytes) -> bytes:
        """Depth first, each block once."""
        written: dict[bytes, bytes] = {}
        line = list(reversed(roots))
        while line:
            cid = line.pop()
            if cid not in written and cid in self.blocks:
                written[cid] = self.blocks[cid]
                line += reversed(block_links(cid, self.blocks[cid]))
        return car_header(roots) + b"".join(car_section(*each) for each in written.items())


def cbor_with(links: list[bytes]) -> bytes:
    """A list of links."""
    return bytes((0x80 | len(links),)) + b"".join(b"\xd8\x2a\x58" + bytes((len(each) + 1, 0)) + each for each in links)


PARTS = [bytes([number]) * 90_000 for number in range(3)]


def of_old_software(made: Made) -> bytes:
    """A directory of version 0 throughout: a file twice, a block that it shares with another, data with links."""
    file, again = made.file([*PARTS, PARTS[0]]), made.file(PARTS[:2])
    data = made.add(cbor_with([file, made.add(b"raw")]), DAG_CBOR)
    links = [link(file, b"a", 360_000), link(again, b"b", 1), link(data, b"data", 1), link(file, b"same", 360_000)]
    return made.add(node(DIRECTORY_DATA, links), DAG_PB, old=True)


def of_json(made: Made) -> bytes:
    below = made.json({"deep": [{"/": cid_in_text(made.add(b"first"))}, {"/": {"bytes": "AAAA"}}]})
    return made.json({"z": {"/": cid_in_text(below)}, "a": {"/": cid_in_text(made.file(PARTS))}})


def of_many_levels(made: Made) -> bytes:
    """A chain that no call stack would follow."""
    root = made.add(b"\xa0", DAG_CBOR)
    for _ in range(sys.getrecursionlimit() + 100):
        root = made.add(cbor_with([root]), DAG_CBOR)
    return root


def of_one_block(made: Made) -> bytes:
    return made.add(b"only this")


def that_doubles(made: Made) -> bytes:
    """A few blocks that say the same more often than any number has room for."""
    root = made.add(b"much")
    for _ in range(90):
        root = made.add(cbor_with([root, root]), DAG_CBOR)
    return root


@asynccontextmanager
async def network_of(directory: Path) -> AsyncIterator[Network]:
    async with sites(directory / "sites", 5) as nodes, reader(nodes) as network:
        yield network


async def imported(network: Network, directory: Path, car: bytes) -> list[CID]:
    (directory / "x.car").write_bytes(car)
    async with read_car(directory / "x.car", directory / "spool", lambda progress: None) as dags:
        return [(await put(network, directory, kept_source(dag, OPTIONS, PUBLISHER.public), OPTIONS)).content for dag in dags]


async def exported(network: Network, content: CID, spelled: bytes = b"", path: str = "") -> bytes:
    held, out = ContentHandles(network, lambda content: ()), io.BytesIO()
    try:
        await export_car(held.of(content), out, path, spelled, lambda progress: None, overwrite=False)
    finally:
        await held.close()
    return out.getvalue()


async def test_what_came_as_a_car_leaves_as_the_same(tmp_path: Path) -> None:
    made = Made()
    roots = [make(made) for make in (of_old_software, of_json, of_many_levels, of_one_block, that_doubles)]
    async with network_of(tmp_path) as network:
        contents = await imported(network, tmp_path, made.car(*roots))
        assert contents == [kept_cid(root) for root in roots]
        for content, root in zip(contents, roots, strict=True):
            assert await exported(network, content, root) == made.car(root)
        old, _json, _chain, single, _much = contents
        assert (await exported(network, old)).startswith(car_header([old]))  # asked for as bafy..., it begins so

        out = tmp_path / "out"
        result = await Reading(network, old).to_path(out, "", None, overwrite=False)
        assert {path.name: path.read_bytes() for path in out.iterdir()} == {
            "a": b"".join([*PARTS, PARTS[0]]),
            "b": b"".join(PARTS[:2]),
            "same": b"".join([*PARTS, PARTS[0]]),
        }
        assert [each.path for each in result.left_out] == ["data"]
        stream = io.BytesIO()
        await Reading(network, old).to_stream(stream, "a", (89_999, 90_001))
        assert stream.getvalue() == b"\x00\x01"
        assert (await Reading(network, old).stat()).kind == "directory"
        assert await exported(network, old, path="b") == made.car(kept := made.file(PARTS[:2])).replace(
            car_header([kept]) + car_section(kept, made.blocks[kept]),
            car_header([kept_cid(kept)]) + car_section(kept_cid(kept), made.blocks[kept]),
        )
        assert await exported(network, single) == made.car(of_one_block(made))


async def test_data_with_links_is_read_as_its_own_bytes(tmp_path: Path) -> None:
    made = Made()
    root = made.add(cbor_with([made.add(b"below")]), DAG_CBOR)
    async with network_of(tmp_path) as network:
        (content,) = await imported(network, tmp_path, made.car(root))
        stream = io.BytesIO()
        await Reading(network, content).to_stream(stream, "", None)
        assert stream.getvalue() == made.blocks[root]
        result = await Reading(network, content).to_path(tmp_path / "out", "", None, overwrite=False)
        assert (tmp_path / "out").read_bytes() == made.blocks[root]
        assert result.content_bytes == len(made.blocks[root])
        assert (await Reading(network, content).stat()).kind == "dag-cbor"


@pytest.fixture
async def client(tmp_path: Path) -> AsyncIterator[ClientSession]:
    home = Home.open(tmp_path / "home")
    write_client_config(home.config_file, ClientConfig(NETWORK))
    async with network_of(tmp_path) as network:
        with Catalog(home.catalog_file) as catalog:
            yield (made := ClientSession(network, catalog, home))
            await made.close()


async def car_of(client: ClientSession, root: bytes, *, partial: bool = False) -> bytes:
    out = io.BytesIO()
    await client.export(kept_cid(root), out, spelled=root, partial=partial)
    return out.getvalue()


async def test_a_dag_that_is_split_over_several_cars_is_joined(client: ClientSession, tmp_path: Path) -> None:
    """Splitters repeat the root in each part, write a placeholder, or name no root at all."""
    made = Made()
    root = made.file([b"%d" % number for number in range(2 * OPEN_FILES_MAX)])
    made.add(b"below no root")
    headers = [b"\x11\xa2\x65roots\x80\x67version\x01", car_header([PLACEHOLDER_ROOT]), car_header([root])]
    parts = []
    for number, section in enumerate(made.blocks.items()):
        parts.append(tmp_path / f"{number}.car")
        parts[-1].write_bytes(headers[number % 3] + car_section(*section))
    with pytest.raises(InputError, match="lacks blocks"):
        await anext(client.import_car(parts[1:], OPTIONS))
    assert (await client.contents()).contents == []
    (joined,) = [each async for each in client.import_car(parts, OPTIONS)]
    assert (joined.source, joined.result.notes[0]) == (2, "blocks that were skipped because no root leads to them: 1")
    assert await car_of(client, root) == made.car(root)


def bluesky_repository(made: Made) -> tuple[bytes, bytes, bytes]:
    """The commit, a post, and the post's picture. The previous commit is absent."""

    def add(value: object) -> multiformats.CID:
        return multiformats.CID.decode(made.add(dag_cbor.encode(value), DAG_CBOR))

    picture, previous = (multiformats.CID.decode(cid) for cid in (made.add(b"jpeg"), cid_of(b"\xa0", DAG_CBOR)))
    blob = {"$type": "blob", "ref": picture, "mimeType": "image/jpeg", "size": 4}
    post = add({"$type": "app.bsky.feed.post", "text": "hello", "embed": {"images": [{"image": blob}]}})
    tree = add({"l": None, "e": [{"k": b"app.bsky.feed.post/3jzfcijpj2z2a", "p": 0, "t": None, "v": post}]})
    commit = add({"did": "did:plc:a", "version": 3, "data": tree, "rev": "3jzf", "prev": previous, "sig": bytes(64)})
    return bytes(commit), bytes(post), bytes(picture)


async def test_a_bluesky_repository_is_complete_without_its_blobs_and_never_loses_them(client: ClientSession) -> None:
    made = Made()
    root, post, picture = bluesky_repository(made)
    with_picture = made.car(root)
    del made.blocks[picture]
    for car, expected in ((made.car(root), made.car(root)), (with_picture, with_picture), (made.car(root), with_picture)):
        assert len([each async for each in client.import_car(io.BytesIO(car), OPTIONS)]) == 1
        assert await car_of(client, root) == expected
        assert not (await client.stat(CID(root))).partial
        assert [row.health for row in (await client.contents()).contents] == ["healthy"]
    del made.blocks[post]
    with pytest.raises(InputError, match="lacks blocks"):
        await anext(client.import_car(io.BytesIO(made.car(root)), OPTIONS))


async def test_a_partial_export_skips_what_was_never_stored_and_nothing_else(
    client: ClientSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = Made()
    gone, kept = made.add(b"gone"), made.add(b"kept")
    root = made.add(cbor_with([gone, b"\x01\x55\x13\x40" + bytes(64), kept]), DAG_CBOR)
    del made.blocks[gone]
    assert len([each async for each in client.import_car(io.BytesIO(made.car(root)), OPTIONS, partial=True)]) == 1
    other = made.add(cbor_with([gone]), DAG_CBOR)
    assert len([each async for each in client.import_car(io.BytesIO(made.car(other)), OPTIONS, partial=True)]) == 1
    with pytest.raises(NotFoundError) as caught:
        await car_of(client, other)
    assert "--partial" in caught.value.hint
    fetch = ContentBlocks.fetch

    async def unreachable(blocks: ContentBlocks, refs: list[Ref]) -> list[bytes]:
        if kept in [ref.cid for ref in refs]:
            raise NotFoundError("its nodes are unreachable")
        return await fetch(blocks, refs)

    with monkeypatch.context() as patch:
        patch.setattr(ContentBlocks, "fetch", unreachable)
        with pytest.raises(UnavailableError, match="unreachable"):
            await car_of(client, root, partial=True)
    assert await car_of(client, root, partial=True) == made.car(root)


class Trickle(io.BytesIO):
    """A pipe that returns one byte at a time."""

    def read(self, size: int | None = -1) -> bytes:
        return super().read(1)


@pytest.mark.parametrize(("suffix", "compress"), [(".gz", gzip.compress), (".zst", zstandard.compress)])
def test_a_compressed_car_is_read_from_a_file_or_a_pipe(suffix: str, compress: Callable, tmp_path: Path) -> None:
    made = Made()
    root = of_old_software(made)
    raw, path = made.car(root), tmp_path / f"site.car{suffix}"
    path.write_bytes(packed := compress(raw[:1000]) + compress(raw[1000:]))
    for source, name in ((path, "site"), (Trickle(packed), "-")):
        with CarFile(source, tmp_path / "spool") as car:
            assert car.dag(root).name == name
            assert all(car.read(kept_cid(cid)) == block for cid, block in made.blocks.items())
    for damaged, why in ((packed[:-30], "truncated|cut off"), (compress(b"<html>"), "not a CAR"), (packed[:5], "")):
        with pytest.raises(InputError, match=why or None):
            CarFile(io.BytesIO(damaged), tmp_path / "spool")


def test_what_a_car_lacks_is_named(tmp_path: Path) -> None:
    made = Made()
    gone = made.add(b"gone")
    strange = b"\x01\x55\x13\x40" + bytes(64)
    root = made.add(cbor_with([gone, strange]), DAG_CBOR)
    del made.blocks[gone]
    (tmp_path / "x.car").write_bytes(made.car(root))
    with CarFile(tmp_path / "x.car", tmp_path) as car, pytest.raises(InputError) as caught:
        car.dag(root)
    assert caught.value.fields["missing"] == [cid_in_text(gone), cid_in_text(strange)]
    assert cid_in_text(gone) in caught.value.message
    with CarFile(tmp_path / "x.car", tmp_path) as car:
        there = car.dag(root, partial=True)
        assert (there.blocks, there.missing) == (1, 2)
        with pytest.raises(InputError, match="lacks blocks"):
            car.dag(gone, partial=True)


def test_a_stream_is_read_too_and_a_file_that_changes_is_noticed(tmp_path: Path) -> None:
    made = Made()
    root = made.add(b"x" * MIB)
    raw = made.car(root)
    with CarFile(io.BytesIO(raw), tmp_path / "spool") as car:
        assert car.dag(root).unique_bytes == MIB
    assert not list((tmp_path / "spool").iterdir())
    (tmp_path / "x.car").write_bytes(raw)
    with CarFile(tmp_path / "x.car", tmp_path) as car:
        dag = car.dag(root)
        (tmp_path / "x.car").write_bytes(raw[:-1] + b"y")
        with pytest.raises(SourceChangedError):
            dag.replay(lambda block, position: None)


@pytest.mark.parametrize(
    ("codec", "data"),
    [
        (DAG_CBOR, b"\xd8\x2a\x41"),  # a link that ends early
        (DAG_CBOR, b"\x82\xd8\x2a\x42\x00\x01"),  # a list that does
        (DAG_CBOR, b"\xd8\x2a\x45\x00\x01\x55\x12\x20"),  # no whole CID
        (DAG_CBOR, b"\x9f\xd8\x2a\x41\x00\xff"),  # of unknown length
        (DAG_CBOR, b'{"a":' + b"[" * 100_000),
        (DAG_CBOR, b'{"/": "bafy"}'),
        (DAG_PB, b"\x12\x99"),
    ],
)
def test_blocks_that_are_not_of_their_codec_are_refused(codec: int, data: bytes) -> None:
    with pytest.raises(FormatError):
        block_links(cid_of(data, codec), data)


def test_no_bytes_with_links_are_both_json_and_cbor() -> None:
    """Which is why both may be kept under one codec."""
    target = cid_in_text(cid_of(b"x"))
    for text in (json.dumps({"/": target}), json.dumps([{"/": target}]), json.dumps({"a": {"/": target}})):
        data = text.encode()
        assert block_links(cid_of(data, DAG_CBOR), data) == [cid_of(b"x")]
    assert digest_of(cid_of(b"x", DAG_CBOR)) == digest_of(cid_of(b"x"))
