"""Deduplication and reads by a part's own CID, over real nodes with a provider index and no DHT."""

import io
import json
import random
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial

import pytest

from dds.apps.cli.common import exits
from dds.apps.cli.main import run
from dds.client.discovery.annotations import annotate
from dds.client.discovery.pointers import is_indexed
from dds.client.read.indexed_part import segments_of_part
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.content.leaves import leaf_block
from dds.content.unixfs import NO_METADATA
from dds.erasure import segment_builder
from dds.gateway.served import ServedContents
from dds.node.keep.manifest_exchange import file_all
from dds.node.keep.manifest_keeper import ManifestKeeper
from dds.primitives.cid import DAG_PB, cid_of, cid_text
from dds.primitives.errors import ContentRefused, NotFoundError
from dds.primitives.ids import id_text
from dds.primitives.units import MIB
from dds.protocol.providers import REFRESH_EVERY_MS
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.fragments.pointers import pointed_to
from dds.storage.node_state.denylist import DenylistFile
from dds.storage.trees.source import compute_cid
from dds.wire.annotations import Annotation, Purpose, pointer_key
from tests.integration.node.test_provider_index import add_index, announce, patient  # noqa: F401 - a fixture
from tests.support.network.in_thread import in_thread
from tests.support.network.node_sites import home_of, sites
from tests.support.patience import HANG_S

OPTIONS = PutOptions(class_name="custom", k=1, m=1)
FILM = random.Random(1).randbytes(MIB + 5000)
HEAD, TAIL = cid_of(FILM[:MIB]), cid_of(FILM[MIB:])


@pytest.fixture(autouse=True)
def never_gives_up(monkeypatch):
    for name in ("FIND_PATIENCE_S", "VET_PATIENCE_S", "LEARN_TIMEOUT_S"):
        monkeypatch.setattr(f"dds.client.write.dedup.{name}", HANG_S)


@asynccontextmanager
async def indexed_sites(directory, count):
    async with sites(directory, count) as nodes, AsyncExitStack() as stack:
        for node in nodes:
            await add_index(node, nodes, stack)
        yield nodes


async def send_lists(nodes, days_ahead):
    """The nodes' daily round."""
    for node in nodes:
        node.index._clock_ms = node.sender._clock_ms = lambda: wall_clock_ms() + days_ahead * REFRESH_EVERY_MS
        await file_all(node.store)
    await announce(nodes, nodes)


async def read(home, cid):
    async with open_client(home) as client:
        await client.get(cid, out := io.BytesIO())
        return out.getvalue()


def listers(nodes, purpose, block):
    return [node for node in nodes if pointed_to(node.store, pointer_key(purpose, block), 1)]


async def test_another_publisher_reuses_content_after_twelve_days_and_pointers_move_and_end_with_it(tmp_path):
    async with indexed_sites(tmp_path, 5) as nodes:
        first, second = home_of(tmp_path / "first", nodes), home_of(tmp_path / "second", nodes, None)
        async with open_client(first) as client:
            content = (await client.put(io.BytesIO(FILM), OPTIONS)).content
            (segment,) = client.catalog.segment_ids()
        for day in (0, 6, 12):
            await send_lists(nodes, day)
        before = listers(nodes, Purpose.HOOKS, HEAD)
        with pytest.raises(NotFoundError):
            await read(second, HEAD)
        async with open_client(second) as client:
            result = await client.put(io.BytesIO(FILM[:MIB] + b"another ending"), OPTIONS)
        assert result.reused_from_others_bytes == MIB and result.sent_bytes < 50_000
        assert await read(second, result.content) == FILM[:MIB] + b"another ending"

        async with open_client(first) as client:
            await client.index(content)
            await client.move(content, "custom", k=1, m=2)
        for node in before:
            for share in node.store.holds([segment]):
                node.store.release(segment, share.place)
            keeper = ManifestKeeper(node.store, None)
            await keeper.look_through()
        await send_lists(nodes, 14)
        moved = [node for node in nodes if node not in before]
        assert listers(nodes, Purpose.HOOKS, HEAD) == listers(nodes, Purpose.BLOCKS, TAIL) == moved
        assert await read(second, TAIL) == FILM[MIB:]


async def test_content_with_dates_is_located_without_its_chunks_and_they_are_denied_with_it(tmp_path):
    (tmp_path / "film").write_bytes(FILM)
    async with indexed_sites(tmp_path, 2) as nodes:
        async with open_client(home_of(tmp_path / "own", nodes)) as client:
            content = (await client.put(tmp_path / "film", replace(OPTIONS, preserve_mtime=True))).content
            await client.index(content)
            segments = set(client.catalog.segment_ids())
        await send_lists(nodes, 0)
        denylist = DenylistFile(tmp_path / "denied")
        denylist.add([cid_text(content)])
        async with open_client(home_of(tmp_path / "other", nodes, None)) as client:
            assert await segments_of_part(client.network, content) == segments
            assert client.network.received_bytes() < MIB // 2
            served = ServedContents(client, denylist, partial(is_indexed, client.network))
            with pytest.raises(ContentRefused):
                async with served.reading(leaf_block(FILM[MIB:], NO_METADATA).cid):
                    pass


def test_parts_of_indexed_content_are_read_by_their_own_cids_unless_they_are_denied(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(segment_builder, "SEGMENT_ENTRIES_MAX", 4)
    inner = tmp_path / "site" / "inner"
    inner.mkdir(parents=True)
    (inner / "film").write_bytes(FILM)
    (inner / "note").write_bytes(b"in a second segment")
    with in_thread(indexed_sites(tmp_path, 3)) as (nodes, wait):
        own, other = home_of(tmp_path / "own", nodes), home_of(tmp_path / "other", nodes, None)

        async def mislead():
            """A stranger's annotations: one that lies, and one with more keys than the segment has blocks."""
            async with open_client(other) as client:
                await client.put(io.BytesIO(b"something else"), PutOptions(class_name="custom", k=1, m=2))
                ((segment, holders),) = client.catalog.holders(list(client.catalog.segment_ids())).items()
                for purpose, blocks in ((Purpose.BLOCKS, [TAIL]), (Purpose.HOOKS, [TAIL, cid_of(b"one too many")])):
                    keys = [pointer_key(purpose, block) for block in blocks]
                    assert await annotate(client.network, Annotation(purpose, segment, keys), holders) == 3

        async def part_segments():
            async with open_client(other) as client:
                return await segments_of_part(client.network, compute_cid(inner))

        async def through_gateway(cid):
            async with open_client(other) as client:
                served = ServedContents(client, denylist, partial(is_indexed, client.network))
                async with served.reading(cid) as (held, ref):
                    return await held.fetch([ref])

        wait(mislead())
        put = ["--home", str(own.root), "put", str(inner.parent), "--class", "custom", "-k", "2", "-m", "1", "--dedup", "home"]
        assert run([*put, "--index", "--private"]) == exits.BAD_INPUT
        assert run([*put, "--index"]) == exits.OK
        content = capsys.readouterr().out.strip()
        wait(send_lists(nodes, 0))
        assert not listers(nodes, Purpose.HOOKS, TAIL)
        assert len(listers(nodes, Purpose.BLOCKS, HEAD)) == 2, "m + 1 of its 3 holders"
        assert wait(read(other, TAIL)) == FILM[MIB:]
        assert run(["--home", str(other.root), "get", cid_text(compute_cid(inner)), "-o", str(tmp_path / "out")]) == exits.OK
        assert compute_cid(tmp_path / "out") == compute_cid(inner)
        segments = wait(part_segments())
        assert len(segments) == 2

        capsys.readouterr()
        assert run(["--home", str(own.root), "--json", "index", content]) == exits.OK
        assert json.loads(capsys.readouterr().out)["blocks"] == 6
        assert run(["--home", str(other.root), "index", content]) == exits.BAD_INPUT

        denylist = DenylistFile(tmp_path / "denied")
        denylist.add([cid_text(cid_of(b"not stored", DAG_PB))])
        assert wait(through_gateway(TAIL)) == [FILM[MIB:]]
        denylist.add([content])
        with pytest.raises(ContentRefused):
            wait(through_gateway(TAIL))
        denylist.remove([content])
        for node in nodes:
            node.service._refused = denylist
        for entries in ([cid_text(HEAD)], [id_text(each) for each in segments]):
            denylist.add(entries)
            with pytest.raises(NotFoundError):
                wait(read(other, HEAD))
            denylist.remove(entries)
