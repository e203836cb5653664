"""The append log on real nodes: order, fencing, truncation, hung, lying and replaced holders, and what a node refuses."""

from __future__ import annotations

import asyncio
import io
import random
from collections.abc import Sequence
from pathlib import Path

import pytest

from dds.client.maintenance.repair.segment import repair_segment
from dds.client.replicated.heads.holders import ledger_group
from dds.client.replicated.log.keys import LogKey, derive_log_key
from dds.client.replicated.log.writer import Log
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.content.anchors import anchor_bytes
from dds.ledger_client.client import LedgerClient
from dds.node.anchored import SYNC_EVERY_MS
from dds.node.keep.service import own_encoding
from dds.primitives.errors import LogFenced, LogFull, LogIncomplete, NotEnoughNodes, NotFoundError, PeerRefused
from dds.primitives.keys import SigningKey
from dds.primitives.units import KIB
from dds.transport.routes import Request, Response, message_response
from dds.wire.log import (
    LOG_PATH,
    BatchID,
    Fence,
    FullLogReply,
    LogReply,
    LogRequest,
    Point,
    Record,
    pack_ids,
    sign_batch,
    signed,
)
from dds.wire.standing import Query
from tests.support.ledger.ledger_desk import CREATOR
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.node_sites import Site, home_of, sites
from tests.support.network.paid_network import paid_network

ROOM = 256 * KIB
THREE = PutOptions(class_name="custom", k=2, m=1)  # two copies, and two holders are a quorum
ROUTE = ("POST", LOG_PATH)
STRANGER = SigningKey(b"\x07" * 32)


def holders(nodes: Sequence[Site], key: LogKey) -> list[Site]:
    return [node for node in nodes if node.store.holding([key.anchor.segment])[0]]


def with_batches(nodes: Sequence[Site], key: LogKey) -> list[Site]:
    return [node for node in nodes if node.logs.listing(key.anchor.segment)]


async def data_of(log: Log) -> list[bytes]:
    return [record.data for record in await log.replay()]


async def sync(site: Site, nodes: Sequence[Site], key: LogKey, ledger: LedgerClient | None) -> None:
    """What the node does once its share has arrived."""
    for ahead_ms in (0, SYNC_EVERY_MS // 2):
        keeper = site.log_keeper(nodes, ledger, ahead_ms)
        if not ahead_ms:
            keeper.arrived(own_encoding(site.store.segment(key.anchor.segment)[0][0]))
        await keeper.sync_due()
        await keeper.stop()


async def lacks_the_route(_request: Request) -> Response:
    return Response(404)


async def test_appends_share_batches_and_outlast_six_hung_holders_and_their_writer(tmp_path: Path) -> None:
    async with sites(tmp_path, 16) as nodes, open_client(home_of(tmp_path / "one", nodes)) as client:
        key, released, hung = client.logs.key("events", ROOM), asyncio.Event(), set[Site]()
        assert await client.logs.read(key) is None
        with pytest.raises(NotFoundError, match="never stored"):
            await client.logs.open(key)
        await client.logs.keep(key)
        anchor = io.BytesIO()
        await client.get(key.anchor.content, anchor)
        assert len(anchor.getvalue()) == anchor_bytes(ROOM)
        log, records = await client.logs.open(key), [bytes([number]) * 1000 for number in range(20)]
        assert await asyncio.gather(*map(log.append, records)) == list(range(log.start, log.start + 20))
        first = with_batches(nodes, key)
        assert len(first) >= 7 and {len(node.logs.listing(key.anchor.segment)) for node in first} == {1}

        def hang(site: Site) -> None:
            async def wait(_request: Request) -> Response:
                hung.add(site)
                await released.wait()
                return Response(503)

            site.lies[ROUTE] = wait

        for site in first[:6]:
            hang(site)
        assert await log.append(b"late") == log.start + 20
        assert sum(len(node.logs.listing(key.anchor.segment)) > (node in first) for node in nodes) >= 7
        async with open_client(home_of(tmp_path / "other", nodes)) as other:
            assert await data_of(await other.logs.open(key)) == [*records, b"late"]
        assert hung
        released.set()
        with pytest.raises(LogFenced):
            await log.append(b"never")


async def test_a_full_log_takes_records_again_after_a_truncation_that_frees_the_holders(tmp_path: Path) -> None:
    async with sites(tmp_path, 3) as nodes, open_client(home_of(tmp_path / "home", nodes)) as client:
        key = client.logs.key("events", ROOM)
        await client.logs.keep(key, THREE)
        log = await client.logs.open(key)
        for turn in range(10):  # more than the holders have room for
            await asyncio.gather(log.append(bytes(100 * KIB)), log.append(bytes(100 * KIB)))
            with pytest.raises(LogFull):
                await log.append(bytes(100 * KIB))
            await log.truncate(await log.append(b"%d" % turn), b"checkpoint %d" % turn)
        await asyncio.gather(log.append(b"a"), log.append(b"b"))
        await log.truncate(log.end - 1, b"inside a batch")
        assert await client.logs.read(key) == (log.end - 1, log.end, b"inside a batch", [(log.end - 1, b"b", None)])
        await log.check()

        again = await client.logs.open(key)
        assert (again.note, again.used_bytes, await data_of(again)) == (b"inside a batch", log.used_bytes, [b"b"])
        with pytest.raises(LogFenced):
            await log.check()
        with pytest.raises(LogFenced):
            await log.append(b"never")
        await again.truncate(again.end)
        assert (again.used_bytes, await (await client.logs.open(key)).append(b"c")) == (0, log.end)


async def test_a_failed_append_is_decided_once_by_the_next_writer_and_lies_change_nothing(tmp_path: Path) -> None:
    async with sites(tmp_path, 3) as nodes, open_client(home_of(tmp_path / "home", nodes)) as client:
        key = client.logs.key("events", ROOM)
        await client.logs.keep(key, THREE)

        def only(*answering: Site) -> None:
            for node in nodes:
                node.lies = {} if node in answering else {ROUTE: lacks_the_route}

        async def fail(data: bytes) -> None:
            only(*nodes)
            log = await client.logs.open(key)
            only(nodes[0])
            with pytest.raises(NotEnoughNodes, match="1 of the 3 holders"):
                await log.append(data)
            assert not log.is_open

        await fail(b"found")
        with pytest.raises(NotEnoughNodes):
            await client.logs.open(key)
        for pair in [nodes[:2], nodes[1:]]:
            only(*pair)
            assert await data_of(await client.logs.open(key)) == [b"found"]
        await fail(b"missed")
        for pair in [nodes[1:], nodes[:2]]:
            only(*pair)
            assert await data_of(await client.logs.open(key)) == [b"found"]

        forged = sign_batch(STRANGER, NETWORK, 1 << 61, 0, Point(1), [Record(b"forged")]).raw
        for reply in [
            LogReply(2, fence=signed(STRANGER, NETWORK, Fence(1 << 61)).raw),
            LogReply(2, tail=forged.header),
            LogReply(2, listing=pack_ids([BatchID(1 << 61, 0)]), batches=(forged,)),
        ]:

            async def lie(_request: Request, reply: LogReply = reply) -> Response:
                return message_response(reply)

            nodes[2].lies[ROUTE] = lie
            assert await data_of(await client.logs.open(key)) == [b"found"]

        only(*nodes)
        for node in nodes:
            for batch in node.logs.listing(key.anchor.segment):
                node.logs.discard(key.anchor.segment, batch)
        with pytest.raises(LogIncomplete):
            await client.logs.read(key)


async def test_a_log_follows_its_anchor_to_another_class_and_outlives_all_its_holders(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 8, down_epochs=1, reservation_epochs=1) as paid:
        address, nodes = paid.desk.home.client_config().ledger, paid.nodes
        async with open_client(home_of(tmp_path / "one", nodes, CREATOR, address)) as client:
            key = client.logs.key("events", ROOM)
            await client.logs.keep(key, PutOptions(class_name="custom", k=1, m=1))
            log, height = await client.logs.open(key), paid.desk.replica.height
            for data in (b"a", b"b"):
                await log.append(data)
            assert paid.desk.replica.height == height

            before = holders(nodes, key)
            await paid.pass_epochs(2)
            await client.move(key.anchor.content, "custom", k=2, m=1)
            for site in before:
                site.lies[ROUTE] = lacks_the_route
            with pytest.raises(NotEnoughNodes, match="0 of the 3 holders"):
                await client.logs.open(key)
            for site in before:
                site.lies.clear()
            for site in set(holders(nodes, key)) - set(before):
                await sync(site, nodes, key, paid.ledger)
            for site in before:
                site.lies[ROUTE] = lacks_the_route
            log = await client.logs.open(key)
            assert await data_of(log) == [b"a", b"b"]
            for site in before:
                site.lies.clear()

            async def registered() -> list[Site]:
                group = await ledger_group(paid.ledger, key.anchor.segment)
                return [node for node in nodes if group is not None and node.node_id in group.nodes]

            gone: list[Site] = []
            for site in await registered():
                await site.stop()
                gone.append(site)
                before = await registered()
                while not set(await registered()) - set(before):
                    await paid.pass_epochs(3, without=gone)
                    await repair_segment(paid.network, paid.ledger, key.anchor.segment)
                (new,) = set(await registered()) - set(before)
                if len(gone) == 1:  # it has the share, and no vote yet
                    second = next(each for each in before if each not in gone)
                    second.lies[ROUTE] = lacks_the_route
                    with pytest.raises(NotEnoughNodes, match="1 of the 3 holders"):
                        await client.logs.read(key)
                    second.lies.clear()
                await sync(new, nodes, key, paid.ledger)
            await log.append(b"c")
            assert await data_of(await client.logs.open(key)) == [b"a", b"b", b"c"]


async def test_batches_travel_compressed(tmp_path: Path) -> None:
    async with sites(tmp_path, 2) as nodes, open_client(home_of(tmp_path / "home", nodes)) as client:
        key = client.logs.key("events", ROOM)
        await client.logs.keep(key, PutOptions(class_name="custom", k=1, m=1))
        log = await client.logs.open(key)
        traffic, records = (
            client.network.client.counters[nodes[0].node_id],
            [random.Random(at).randbytes(KIB * 8) * 2 for at in range(3)],
        )
        before = traffic.sent_bytes
        for record in records:
            await log.append(record)
        assert traffic.sent_bytes - before < 0.6 * sum(map(len, records))
        stored = [[node.logs.batch(key.anchor.segment, at) for at in node.logs.listing(key.anchor.segment)] for node in nodes]
        assert stored[0] == stored[1] and await data_of(log) == records


async def test_a_node_keeps_only_what_the_key_of_a_held_anchor_has_signed_and_the_anchor_pays_for(tmp_path: Path) -> None:
    async with sites(tmp_path, 3) as nodes, open_client(home_of(tmp_path / "home", nodes)) as client:
        key, other = client.logs.key("events", ROOM), derive_log_key(STRANGER, NETWORK, "events", ROOM)
        anchor, site = key.anchor.segment, nodes[0]
        await client.logs.keep(key, THREE)

        async def offer(to: LogKey, named: LogKey, signer: LogKey, position: int = 0) -> LogReply:
            batch = sign_batch(signer.signer, NETWORK, 1, 1, Point(position), [Record(bytes(700 * KIB))]).raw
            fence = signed(named.signer, NETWORK, Fence(1)).raw
            request = LogRequest(to.anchor.segment, named.signer.public, fence, batch=batch)
            call = client.network.client.call
            return await call(site.node_id, LOG_PATH + Query().text, request, FullLogReply, max_bytes=KIB, timeout_s=60)

        assert not (await offer(other, other, other)).copies
        for named in (other, key):
            with pytest.raises(PeerRefused, match="key"):
                await offer(key, named, other)
        assert not site.logs.first_due(1)
        await offer(key, key, key)
        with pytest.raises(PeerRefused, match="pays this node for"):
            await offer(key, key, key, 1)

        for node in nodes[1:]:  # the batch has one copy of two
            await sync(node, nodes, key, None)
        assert len(with_batches(nodes, key)) == 2
        site.logs.schedule(other.anchor.segment, 0)  # of an anchor that is gone
        await site.log_keeper(nodes).sync_due()
        assert [row.anchor for row in site.logs.first_due(2)] == [anchor]
