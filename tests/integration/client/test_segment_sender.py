"""A segment's sender over real servers: what is left when it is stopped, and what it does not take for a receipt."""

from __future__ import annotations

import asyncio
import gc
import os
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest

from dds.client.discovery.network import Network
from dds.client.write import segment_sender
from dds.client.write.segment_sender import SegmentSender
from dds.erasure.segment_builder import ClosedSegment, SegmentBuilder
from dds.erasure.stripes import EncodedStripe
from dds.placement.selection import Draw
from dds.primitives.cid import cid_of
from dds.primitives.errors import NotEnoughNodes, UnavailableError
from dds.primitives.ids import UploadID
from dds.primitives.units import MIB
from dds.protocol.upload import Failure, SegmentUpload, stripes_in_window, stripes_per_batch
from dds.transport.routes import Request, Response, message_response
from dds.wire.api import CommitReply, CommitRequest, StageManyReply
from dds.wire.codec import decode
from dds.wire.receipts import Receipt, sign_receipt
from dds.wire.segment import ENCODING_TAG, decode_encoding
from dds.wire.signed import open_signed, sign
from tests.integration.storage.test_source import open_files_at_most
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.node_sites import PUBLISHER, Site, reader, sites
from tests.support.patience import HANG_S

K, M = 2, 2
UPLOAD = UploadID(b"u" * 16)
STAGE_MANY = ("POST", "/v1/uploads/{upload}")


async def hang(request: Request) -> Response:
    await asyncio.Event().wait()
    raise AssertionError("unreachable")


def closed_segment() -> ClosedSegment:
    builder, data = SegmentBuilder(K, M, "custom"), random.Random(2).randbytes(200_000)
    assert not builder.add(cid_of(data), data)
    return builder.close()


@asynccontextmanager
async def sending(nodes: list[Site], network: Network, directory: Path, spares: int = 0) -> AsyncIterator[SegmentSender]:
    ids = [node.node_id for node in nodes]
    draw = Draw(tuple(ids[: K + M]), tuple(ids[K + M : K + M + spares]), ())
    sender = SegmentSender(network, draw, UPLOAD, directory / "spool")
    try:
        yield sender
    finally:
        await sender.cancel()


async def finish(sender: SegmentSender, closed: ClosedSegment) -> None:
    await sender.finish(closed.record, sign(PUBLISHER, ENCODING_TAG, NETWORK, closed.record.encode()), None)


async def test_a_sender_whose_finish_was_cancelled_is_ended_in_order(tmp_path: Path) -> None:
    closed = closed_segment()
    async with sites(tmp_path, K + M) as nodes, reader(nodes) as network:
        for node in nodes:
            node.lies["POST", "/v1/commit"] = hang
        async with sending(nodes, network, tmp_path) as sender:
            await sender.add(closed.stripes[0])
            finishing = asyncio.create_task(finish(sender, closed))
            await asyncio.sleep(0.1)
            finishing.cancel()
            assert (await asyncio.gather(finishing, return_exceptions=True))[0].__class__ is asyncio.CancelledError
            await sender.cancel()  # raised CancelledError itself once, and left the spool open
            with pytest.raises(UnavailableError, match="stopped"):
                await sender.add(closed.stripes[0])
            assert not sender._tasks.get((0, nodes[0].node_id)), "nothing is sent any more"


async def test_a_fault_of_ours_ends_a_segment_instead_of_hanging_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    closed = closed_segment()

    async def broken(sender: SegmentSender, *_: object) -> bytes:
        raise ZeroDivisionError("a bug")

    monkeypatch.setattr(SegmentSender, "_fragment", broken)
    async with sites(tmp_path, K + M) as nodes, reader(nodes) as network, sending(nodes, network, tmp_path) as sender:
        await sender.add(closed.stripes[0])
        with pytest.raises(ZeroDivisionError):
            await asyncio.wait_for(finish(sender, closed), HANG_S)


async def test_a_put_without_descriptors_for_its_connections_is_told_so(tmp_path: Path) -> None:
    closed = closed_segment()
    async with sites(tmp_path, K + M) as nodes, reader(nodes) as network, sending(nodes, network, tmp_path) as sender:
        gc.collect()  # or it may free lower descriptors later, of files that earlier tests left open
        lowest = os.dup(0)
        os.close(lowest)
        with open_files_at_most(lowest + 1):  # the spool has the last one
            await sender.add(closed.stripes[0])
            with pytest.raises(NotEnoughNodes, match="unreachable") as short:
                await asyncio.wait_for(finish(sender, closed), HANG_S)
        assert "ulimit -n" in str(short.value.hint)


@pytest.mark.parametrize(("contract", "expires_ms"), [(b"another", 0), (b"", 1)])
async def test_a_receipt_for_another_contract_or_expired_is_none(tmp_path: Path, contract: bytes, expires_ms: int) -> None:
    closed = closed_segment()
    async with sites(tmp_path, K + M) as nodes, reader(nodes) as network, sending(nodes, network, tmp_path) as sender:
        cheat = nodes[1]

        async def commit(request: Request) -> Response:
            asked = decode(request.body, CommitRequest)
            record = decode_encoding(open_signed(asked.encoding, ENCODING_TAG, NETWORK, max_bytes=1 << 20).payload)
            held = [fragment for _, fragment in record.fragments_of(asked.index)]
            size, leaves = sum(each.size for each in held), sum(each.leaf_count for each in held)
            named = (record.segment_id, record.root(), asked.index, cheat.node_id, size, leaves)
            return message_response(CommitReply(sign_receipt(cheat.key, Receipt(1, NETWORK, contract, *named, expires_ms))))

        cheat.lies["POST", "/v1/commit"] = commit
        await sender.add(closed.stripes[0])
        with pytest.raises(NotEnoughNodes, match="broke the protocol"):
            await finish(sender, closed)


@pytest.mark.parametrize(
    ("width", "bytes_per_s", "stripes"),
    [
        *[(16, 0, 1), (16, 12_500_000, 1), (16, 20 * MIB, 2), (16, 10**10, 4), (3, 10**10, 4), (128, 10**10, 1)],
        *[(50, 12_500_000, 1), (50, 50 * MIB, 2), (50, 10**10, 4)],
    ],
)
def test_only_a_fast_link_sends_batches(width: int, bytes_per_s: int, stripes: int) -> None:
    assert stripes_per_batch(width, MIB, bytes_per_s) == stripes


@pytest.mark.parametrize(
    ("width", "batch", "window"),
    [(16, 1, 3), (16, 2, 4), (16, 4, 4), (6, 4, 8), (30, 2, 3), (50, 1, 3), (50, 4, 4), (128, 1, 3)],
)
def test_the_window_has_room_for_a_batch_and_little_more(width: int, batch: int, window: int) -> None:
    assert stripes_in_window(width, MIB, batch) == window


@pytest.fixture
def in_batches(monkeypatch: pytest.MonkeyPatch) -> tuple[list[EncodedStripe], ClosedSegment]:
    """Six full stripes, which are sent two at a time."""
    monkeypatch.setattr(segment_sender, "stripes_per_batch", lambda *_: 2)
    monkeypatch.setattr(segment_sender, "BATCH_S_MAX", HANG_S)
    monkeypatch.setattr(SegmentUpload, "_straggles", lambda *_: False)
    builder, source = SegmentBuilder(K, M, "custom"), random.Random(3)
    blocks = [source.randbytes(MIB) for _ in range(6 * K)]
    return [stripe for block in blocks for stripe in builder.add(cid_of(block), block)], builder.close()


async def test_a_batch_leaves_memory_unacknowledged_and_is_made_again_when_connections_break(
    tmp_path: Path, in_batches: tuple[list[EncodedStripe], ClosedSegment]
) -> None:
    stripes, closed = in_batches
    received, may_break = asyncio.Semaphore(0), asyncio.Event()

    async def swallow(node: Site, request: Request) -> Response:
        del node.lies[STAGE_MANY]
        await request.stream.read_into(memoryview(bytearray(request.stream.left_bytes)))
        received.release()
        await may_break.wait()
        raise ConnectionResetError

    async with sites(tmp_path, K + M) as nodes, reader(nodes) as network, sending(nodes, network, tmp_path) as sender:
        for node in nodes:
            node.lies[STAGE_MANY] = partial(swallow, node)
        async with asyncio.timeout(HANG_S):
            for stripe in stripes[:2]:
                await sender.add(stripe)
            for _ in nodes:
                await received.acquire()
            assert not sender._stripes
            may_break.set()
            for stripe in stripes[2:]:
                await sender.add(stripe)
            await sender.add(closed.stripes[0], last=True)
            assert not sender._stripes, "the next segment needs the room"
            await finish(sender, closed)
        assert not sender._machine.replaced
        for index, node in enumerate(nodes):
            assert all(node.store.read(each.records[index].root) == each.fragments[index] for each in stripes)


async def test_batches_reach_every_holder_and_the_spare_of_one_that_lies_late(
    tmp_path: Path, in_batches: tuple[list[EncodedStripe], ClosedSegment]
) -> None:
    stripes, closed = in_batches
    async with sites(tmp_path, K + M + 1) as nodes, reader(nodes) as network, sending(nodes, network, tmp_path, 1) as sender:
        liar, spare = nodes[K], nodes[K + M]

        async def other_roots(request: Request) -> Response:
            return message_response(StageManyReply([bytes(32)] * 2))

        for stripe in stripes:
            if stripe.number == 5:
                async with asyncio.timeout(HANG_S):
                    while 0 not in sender._machine._settled:  # the spare will have to get the first batch from the spool
                        sender._changed.clear()
                        await sender._changed.wait()
                liar.lies[STAGE_MANY] = other_roots
            await sender.add(stripe)
            assert len(sender._stripes) < 4
        await sender.add(closed.stripes[0], last=True)
        await finish(sender, closed)
        assert sender._machine.replaced == [(K, liar.node_id, Failure.BROKEN)]
        for index, node in enumerate([*nodes[:K], spare, nodes[K + 1]]):
            assert all(node.store.read(each.records[index].root) == each.fragments[index] for each in stripes)
            assert node._server.counters.requests[" ".join(STAGE_MANY), 200] == 3
