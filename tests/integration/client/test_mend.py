"""Segments that lost fragments, over real servers and stores in one process: whole again, and just what is missing moves."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence
from pathlib import Path

import pytest

from dds.client.discovery.network import Network
from dds.client.discovery.segments import open_segment
from dds.client.maintenance.repair.new_share import NewShare
from dds.client.maintenance.repair.segment import check_segment, repair_segment
from dds.client.read.get import Reading
from dds.client.results import PutOptions
from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.protocol.repair.policy import Urgency
from dds.transport.routes import Request, Response
from dds.wire.segment import EncodingRecord, FragmentRecord
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.node_sites import Site, put, reader, sites

K, M = 3, 3
OPTIONS = PutOptions(class_name="custom", k=K, m=M)
BYTES = 4_000_000  # two stripes of 3 MiB, the second one smaller


async def stored(network: Network, nodes: Sequence[Site], directory: Path, size: int = BYTES) -> tuple[CID, SegmentID]:
    source = directory / "file"
    source.write_bytes(random.Random(size).randbytes(size))
    content = (await put(network, directory / "home", source, OPTIONS)).content
    (segment,) = {segment for node in nodes for segment, _ in node.store.segments_after(b"", 100)}
    return content, segment


def record_of(nodes: Sequence[Site], segment: SegmentID) -> EncodingRecord:
    (raw, _), *_ = [each for node in nodes for each in node.store.segment(segment)]
    opened = open_segment(raw, segment, NETWORK)
    assert opened is not None
    return opened.record


def holders(nodes: Sequence[Site], segment: SegmentID) -> dict[int, list[Site]]:
    """By index, who of these has it."""
    found: dict[int, list[Site]] = {}
    for node in nodes:
        for index in node.store.holding([segment])[0]:
            found.setdefault(index, []).append(node)
    return found


async def lose(nodes: list[Site], segment: SegmentID, *indices: int) -> list[Site]:
    """These nodes are gone for good; those that are left."""
    gone = [node for index, found in holders(nodes, segment).items() if index in indices for node in found]
    for node in gone:
        await node.stop()
    return [node for node in nodes if node not in gone]


async def read(network: Network, content: CID, out: Path) -> bytes:
    out.unlink(missing_ok=True)  # or its bytes would not be fetched
    await Reading(network, content).to_path(out, "", None, overwrite=True)
    return out.read_bytes()


async def test_what_is_missing_is_rebuilt_from_k_fragments_and_nothing_else_moves(tmp_path: Path) -> None:
    async with sites(tmp_path, 12) as nodes, reader(nodes) as network:
        content, segment = await stored(network, nodes, tmp_path)
        left = await lose(nodes, segment, 0, 4, 5)
        left.sort(key=lambda node: not node.store.manifests(content))
        async with reader(left) as other:
            before = other.client.total()
            (manifest,) = left[0].store.manifests(content)
            result = await repair_segment(other, None, segment, manifest=manifest)
            record = record_of(left, segment)
            assert (result.before, result.there, result.width) == (3, 6, 6) and result.is_whole and not result.problem
            assert result.read_bytes == sum(shape.k * shape.slot_bytes for shape in record.stripes)
            assert result.written_bytes == sum(3 * shape.slot_bytes for shape in record.stripes)
            assert set(result.made) == {0, 4, 5} and len(set(result.made.values())) == 3
            moved = other.client.total()
            assert moved.received_bytes - before.received_bytes < result.read_bytes + 200_000
            assert {index: len(found) for index, found in holders(left, segment).items()} == dict.fromkeys(range(6), 1)
            again = await repair_segment(other, None, segment, [node for node in result.holders if node is not None])
            assert (again.urgency, again.read_bytes, again.written_bytes) == (Urgency.WHOLE, 0, 0)
            survivors = await lose(left, segment, 1, 2, 3)  # all that held it at first are gone
            async with reader(survivors) as last:
                assert await read(last, content, tmp_path / "out") == (tmp_path / "file").read_bytes()


async def test_who_sends_wrong_bytes_counts_as_one_that_has_nothing(tmp_path: Path) -> None:
    async def altered(_request: Request) -> Response:
        return Response(206, bytes(record_of(nodes, segment).stripes[0].slot_bytes))

    async with sites(tmp_path, 12) as nodes, reader(nodes) as network:
        _, segment = await stored(network, nodes, tmp_path, 3_000_000)
        left = await lose(nodes, segment, 5)
        (liar,) = holders(left, segment)[0]
        liar.lies["GET", "/v1/fragments/{root}"] = altered
        async with reader(left) as other:
            result = await repair_segment(other, None, segment)
            assert other.ranking.is_liar(liar.node_id)
        assert result.is_whole and set(result.made) == {0, 5} and liar.node_id not in result.made.values()
        honest = [node for node in left if node is not liar]
        assert set(holders(honest, segment)) == set(range(6))


async def test_a_repair_that_was_cut_off_goes_on_with_what_its_nodes_had_staged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with sites(tmp_path, 12) as nodes, reader(nodes) as network:
        _, segment = await stored(network, nodes, tmp_path)
        left = await lose(nodes, segment, 1, 2)

        async def killed(*_values: object) -> bool:
            raise asyncio.CancelledError

        async with reader(left) as other:
            with monkeypatch.context() as cut:
                cut.setattr(NewShare, "commit", killed)
                with pytest.raises(asyncio.CancelledError):
                    await repair_segment(other, None, segment)
            result = await repair_segment(other, None, segment)
        assert result.is_whole and (result.read_bytes, result.written_bytes) == (0, 0)
        assert {index: len(found) for index, found in holders(left, segment).items()} == dict.fromkeys(range(6), 1)


async def test_a_small_network_looks_announcements_up_only_for_a_loss_that_its_answers_do_not_explain(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    looked_up: list[SegmentID] = []

    async def segment_holders(segment_id: SegmentID, real=Network.segment_holders):
        looked_up.append(segment_id)
        return await real(other, segment_id)

    async with sites(tmp_path, 6) as nodes, reader(nodes) as network:
        _, segment = await stored(network, nodes, tmp_path, 100_000)
        named = [found[0].node_id for _, found in sorted(holders(nodes, segment).items())]
        left = await lose(nodes, segment, 1)
        async with reader(left) as other:
            monkeypatch.setattr(other, "segment_holders", segment_holders)
            monkeypatch.setattr(other, "known_nodes", lambda: [node.node_id for node in left])
            assert (await check_segment(other, None, segment, named)).there == 5 and not looked_up
            assert (await check_segment(other, None, segment)).there == 5 and looked_up == [segment]
            await lose(left, segment, 0, 2, 3)
            assert (await check_segment(other, None, segment, named)).is_hopeless and looked_up == [segment] * 2


async def test_too_few_fragments_are_hopeless_until_a_holder_returns(tmp_path: Path) -> None:
    async with sites(tmp_path, 12) as nodes, reader(nodes) as network:
        _, segment = await stored(network, nodes, tmp_path)
        found = holders(nodes, segment)
        left = await lose(nodes, segment, 0, 1, 2, 3)
        async with reader(left) as other:
            result = await repair_segment(other, None, segment)
            assert (
                result.is_hopeless
                and result.problem == "3 fragments are needed but only 2 are available"
                and not result.read_bytes
            )
        (back,) = found[3]
        await back.start(nodes)
        async with reader([*left, back]) as other:
            result = await repair_segment(other, None, segment)
            assert result.is_whole and set(result.made) == {0, 1, 2}


async def test_new_holders_that_refuse_are_replaced_and_too_few_nodes_take_what_they_can(tmp_path: Path) -> None:
    async def full(_request: Request) -> Response:
        return Response(507)

    async with sites(tmp_path, 10) as nodes, reader(nodes) as network:
        _, segment = await stored(network, nodes, tmp_path)
        left = await lose(nodes, segment, 0, 5)
        others = [node for node in left if not node.store.holding([segment])[0]]
        assert len(others) == 4
        for node in others[:3]:
            node.lies["PUT", "/v1/uploads/{upload}/{root}"] = full
        async with reader(left) as network_now:
            result = await repair_segment(network_now, None, segment)
        assert result.there == 5 and list(result.made.values()) == [others[3].node_id]
        assert result.problem


async def test_a_lost_fragment_that_somebody_else_has_is_copied_and_not_computed(tmp_path: Path) -> None:
    """Two homes put the same, so every fragment lies twice; what is at hand is not read from anybody."""
    async with sites(tmp_path, 12) as nodes, reader(nodes) as network:
        _, segment = await stored(network, nodes, tmp_path)
        (own,) = holders(nodes, segment)[0]

        async def at_hand(record: FragmentRecord) -> bytes | None:
            return own.store.read(record.root, 0, record.size) if own.store.find(record.root) else None

        left = await lose(nodes, segment, 3)
        async with reader(left) as other:
            result = await repair_segment(other, None, segment, at_hand=at_hand)
        record = record_of(left, segment)
        assert result.is_whole and result.read_bytes == sum((K - 1) * shape.slot_bytes for shape in record.stripes)


async def test_small_content_of_whole_copies_is_copied_once_for_each_missing_one(tmp_path: Path) -> None:
    async with sites(tmp_path, 12) as nodes, reader(nodes) as network:
        content, segment = await stored(network, nodes, tmp_path, 500)
        left = await lose(nodes, segment, 0, 2)
        async with reader(left) as other:
            result = await repair_segment(other, None, segment)
            size = record_of(left, segment).stripes[0].slot_bytes
            assert result.is_whole and (result.read_bytes, result.written_bytes) == (size, 2 * size)
            assert await read(other, content, tmp_path / "out") == (tmp_path / "file").read_bytes()
