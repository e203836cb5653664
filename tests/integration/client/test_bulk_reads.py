"""Reads and repairs on a fast link ask a node for several fragments at once. A bad answer costs only time."""

from __future__ import annotations

import asyncio
import gc
import io
import random
from collections import Counter
from functools import partial
from pathlib import Path

import pytest

from dds.client.maintenance.repair.rebuilder import run_length
from dds.client.maintenance.repair.segment import repair_segment
from dds.client.read import dag_host
from dds.client.read.fetcher import BATCH_ENDS_KEPT
from dds.client.read.get import Reading
from dds.client.results import PutOptions
from dds.client.transfer import fragment
from dds.client.transfer.stripe import Piece
from dds.content.reader import Window
from dds.devnet.hostile import LyingStore
from dds.node.keep.service import NodeService
from dds.primitives.units import MIB
from dds.transport.routes import Request, Response, Route, refusal
from dds.wire.api import REPAIR_READ_PATH, ReadRequest, encode_frames
from dds.wire.codec import decode
from tests.integration.client.test_mend import holders, lose, record_of, stored
from tests.support.network.node_sites import Site, put, reader, sites
from tests.support.patience import HANG_S

BYTES = 18 * MIB  # six stripes of 3 + 3
READ = ("POST", "/v1/read")
STAGED_TOGETHER = ("POST /v1/uploads/{upload}", 200)


@pytest.fixture(autouse=True)
def in_bulk(monkeypatch: pytest.MonkeyPatch) -> None:
    """From the first byte, at any speed, and in several batches."""
    monkeypatch.setattr(fragment, "BULK_BYTES_MIN", 0)
    monkeypatch.setattr(fragment, "BULK_BYTES_PER_S_MIN", 0)
    monkeypatch.setattr(dag_host, "BULK_BATCH_BYTES", 6 * MIB)
    monkeypatch.setattr(dag_host, "BULK_WINDOW", Window(13 * MIB))


def lengths(request: Request) -> list[int]:
    return [item.length for item in decode(request.body, ReadRequest).items]


def pieces_in_memory() -> dict[int, Piece]:
    return {id(each): each for each in gc.get_objects() if type(each) is Piece}


def served_together(nodes: list[Site]) -> int:
    return sum(node._server.counters.requests.get(("POST /v1/read", 200), 0) for node in nodes)


async def test_whatever_a_node_makes_of_a_request_for_several_fragments_the_read_is_right(tmp_path: Path) -> None:
    asked = Counter[str]()

    async def answer(request: Request) -> Response:
        asked[how] += 1
        if how == "hangs":
            await asyncio.Event().wait()
        return {
            "refuses": refusal(404, "not-found", "no such route"),
            "garbles": Response(200, b"\xff" * 8),
            "shortens": Response(200, encode_frames([b"x" for _ in lengths(request)])),
            "lacks": Response(200, encode_frames([None for _ in lengths(request)])),
            "lies": Response(200, encode_frames([bytes(length) for length in lengths(request)])),
        }[how]

    async def read(nodes: list[Site]):
        out = io.BytesIO()
        async with reader(nodes) as network, asyncio.timeout(HANG_S):
            result = await Reading(network, content).to_stream(out, "", None)
        assert out.getvalue() == (tmp_path / "file").read_bytes()
        return result

    async with sites(tmp_path, 6) as nodes:
        async with reader(nodes) as network:
            content, segment = await stored(network, nodes, tmp_path, BYTES)
        await read(nodes)
        assert served_together(nodes)
        (odd,) = holders(nodes, segment)[1]
        odd.lies[READ] = answer
        for how in ("refuses", "garbles", "shortens", "lacks", "hangs", "lies"):
            while not asked[how]:  # an overloaded machine may make the reader avoid it
                result = await read(nodes)
            assert [culprit.node for culprit in result.culprits] in ([], [odd.node_id] if how == "lies" else [])
        del odd.lies[READ]
        stripe_count = sum(shape.k > 1 for shape in record_of(nodes, segment).stripes)
        assert (await read(await lose(nodes, segment, 0, 1, 2))).decoded_stripes == stripe_count


@pytest.mark.parametrize(("stripe_mib", "batch_mib"), [(0, 30), (3, 30), (10, 30), (18, 54), (30, 90), (64, 90)])
def test_a_bulk_batch_spans_three_stripes_within_its_memory(
    monkeypatch: pytest.MonkeyPatch, stripe_mib: int, batch_mib: int
) -> None:
    monkeypatch.undo()
    batch_bytes, window = dag_host.bulk_sizes(stripe_mib * MIB)
    assert (batch_bytes, window.bytes_max) == (batch_mib * MIB, 2 * batch_mib * MIB)


async def test_stripes_wider_than_the_usual_batch_are_still_read_three_at_a_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def counted(service: NodeService, message: ReadRequest) -> object:
        ranges.append(len(message.items))
        return read_many(service, message)

    ranges, read_many = list[int](), NodeService.read_many
    monkeypatch.setattr(NodeService, "read_many", counted)
    monkeypatch.setattr(dag_host, "BATCH_BYTES", MIB)  # a third of a stripe, as at 30+20
    monkeypatch.setattr(dag_host, "BULK_BATCH_BYTES", 3 * MIB)
    monkeypatch.setattr(dag_host, "BULK_WINDOW", Window(6 * MIB))
    async with sites(tmp_path, 6) as nodes, reader(nodes) as network:
        content, _ = await stored(network, nodes, tmp_path, BYTES)
        await Reading(network, content).to_stream(out := io.BytesIO(), "", None)
    assert out.getvalue() == (tmp_path / "file").read_bytes()
    assert max(ranges, default=0) >= 3


async def test_a_read_outlasts_as_many_liars_as_there_are_parity_fragments(tmp_path: Path) -> None:
    data, out = random.Random(1).randbytes(600_000), io.BytesIO()
    (tmp_path / "file").write_bytes(data)
    async with sites(tmp_path, 18) as nodes:
        async with reader(nodes) as network:
            done = await put(network, tmp_path / "home", tmp_path / "file", PutOptions(class_name="custom", k=2, m=16))
        ((segment, _),) = nodes[0].store.segments_after(b"", 2)
        liars = [node for index, (node,) in holders(nodes, segment).items() if index < 16]
        for node in liars:
            node.store.__class__ = LyingStore
        async with reader(nodes) as network:
            result = await Reading(network, done.content).to_stream(out, "", None)
    assert out.getvalue() == data
    assert set() < {culprit.node for culprit in result.culprits} <= {node.node_id for node in liars}


@pytest.mark.parametrize("batch_bytes", [2 * BYTES, 4 * MIB])
async def test_a_bulk_read_past_a_hung_node_does_not_keep_the_stripes_that_it_has_passed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, batch_bytes: int
) -> None:
    async def hang(request: Request) -> Response:
        await asyncio.Event().wait()

    monkeypatch.setattr(dag_host, "BULK_BATCH_BYTES", batch_bytes)
    monkeypatch.setattr(dag_host, "BULK_WINDOW", Window(2 * batch_bytes))
    async with sites(tmp_path, 6) as nodes:
        async with reader(nodes) as network:
            content, segment = await stored(network, nodes, tmp_path, BYTES)
        (hung,) = holders(nodes, segment)[1]
        hung.lies[READ] = hung.lies["GET", "/v1/fragments/{root}"] = hang
        gc.collect()
        earlier = pieces_in_memory()
        gc.disable()  # a command collects rarely, so what only a reference cycle holds counts too
        try:
            async with reader(nodes) as network:
                reading = Reading(network, content)
                assert (await reading.to_stream(io.BytesIO(), "", None)).decoded_stripes >= 6
                cached = reading.fetcher.pieces._stripes.values()
                assert len(cached) <= BATCH_ENDS_KEPT
                assert pieces_in_memory().keys() - earlier.keys() <= {id(each) for stripe in cached for each in stripe.values()}
        finally:
            gc.enable()


@pytest.mark.parametrize(
    ("stripes", "stripe_mib", "runs"), [(13, 11, [4, 3, 3, 3]), (5, 4, [3, 2]), (5, 16, [2, 2, 1]), (2, 65, [1, 1])]
)
def test_a_repair_takes_runs_of_equal_length_within_its_memory(stripes: int, stripe_mib: int, runs: list[int]) -> None:
    assert [run_length(stripes - sum(runs[:at]), stripe_mib * MIB) for at in range(len(runs))] == runs


async def test_a_repair_reads_several_stripes_at_a_time_from_old_new_and_lying_nodes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    behaviour: dict[Site, str] = {}
    asked = Counter[str]()

    async def answer(node: Site, request: Request) -> Response:
        asked[how := behaviour.get(node, "new")] += 1
        frames = node.service.read_many(decode(request.body, ReadRequest))
        if how == "old":
            return refusal(404, "not-found", "no such route")
        return Response(200, encode_frames([bytes(len(frame)) if how == "lies" else frame for frame in frames]))

    async def start(node: Site, nodes: list[Site], start=Site.start) -> None:
        node.more_routes = [Route("POST", REPAIR_READ_PATH, partial(answer, node), MIB)]
        await start(node, nodes)

    monkeypatch.setattr(Site, "start", start)
    async with sites(tmp_path, 9) as nodes:
        async with reader(nodes) as network:
            _, segment = await stored(network, nodes, tmp_path, BYTES // 2)
        left = await lose(nodes, segment, 4, 5)
        held = holders(left, segment)
        staged_before = sum(node._server.counters.requests.get(STAGED_TOGETHER, 0) for node in left)
        behaviour |= {held[0][0]: "old", held[1][0]: "old", held[2][0]: "lies"}
        async with reader(left) as network:
            monkeypatch.setattr(network.ranking, "expected_s", lambda node: 0.0)  # holders are asked by index
            assert (await repair_segment(network, None, segment)).is_whole
        assert asked["old"] and asked["lies"]
        assert sum(node._server.counters.requests.get(STAGED_TOGETHER, 0) for node in left) > staged_before
        assert set(holders([node for node in left if node is not held[2][0]], segment)) >= {0, 1, 3, 4, 5}
