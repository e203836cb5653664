"""Reads for a repair: behind the node's other readers, and owed to the other holders of the segment, up to a bound."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec import structs

from dds.ledger.records import NODES, SEGMENTS, Assignment, Holding, Segment, Standing, Table, number_key
from dds.node.node import open_node
from dds.node.reads.popularity import PopularityCounter
from dds.node.reads.repairs import BUSY_BYTES_PER_S, SHARES_PER_DAY, LedgerHolders, Owed, Repairs
from dds.node.repair.service import NodeRepair
from dds.primitives.errors import PeerRefused, PeerUnreachable
from dds.primitives.hashing import sha256
from dds.primitives.ids import NodeID, SegmentID
from dds.primitives.keys import SigningKey
from dds.primitives.units import KIB, MIB
from dds.protocol.neighbours import Neighbours, row_of
from dds.protocol.reading_account import DAY_MS
from dds.storage.homes.home import NodeConfig, NodeHome
from dds.storage.homes.keyfile import create_key
from dds.transport.bandwidth import Bandwidth
from dds.transport.client import PeerClient
from dds.transport.routes import Request, Response, Route
from dds.transport.server import PeerServer
from dds.wire.api import FOR_REPAIR, REPAIR_READ_PATH, ReadItem, ReadRequest, decode_frames
from dds.wire.codec import encode
from dds.wire.discovery import parse_address
from dds.wire.ledger import StripeRun
from tests.integration.client.test_mend import holders, record_of
from tests.integration.node.test_node_healing import stored
from tests.support.ledger.ledger_desk import NETWORK
from tests.support.network.paid_network import paid_network
from tests.support.patience import HANG_S
from tests.support.storage.store_kit import OWNER, UPLOAD, content_of, open_store, raw_of, segment_of

A, B = NodeID(b"a" * 32), NodeID(b"b" * 32)
ONE, TWO = SegmentID(b"1" * 32), SegmentID(b"2" * 32)


def test_a_holder_is_owed_a_segment_a_few_times_a_day_and_no_more() -> None:
    owed = Owed()
    assert all(owed.take(A, ONE, 100, 100, 0) for _ in range(SHARES_PER_DAY))
    assert not owed.take(A, ONE, 1, 100, DAY_MS - 1)
    assert owed.take(B, ONE, 100, 100, 0) and owed.take(A, TWO, 100, 100, 0)
    assert owed.take(A, ONE, 100, 100, DAY_MS)


@pytest.mark.parametrize(
    ("loss", "common", "free"), [("", 40, 16), ("", 400, 25), ("freed", 40, 40), ("missed", 40, 40), ("no ledger", 40, 40)]
)
async def test_without_a_loss_a_holder_reads_only_a_few_segments_for_nothing(loss: str, common: int, free: int) -> None:
    segments = [SegmentID(sha256(b"%d" % number)) for number in range(common)]
    assignments = [Assignment(number, int(Holding.ACTIVE)) for number in range(3)]
    entry = Segment(b"", b"", b"", 1, 2, (StripeRun(1, 2, 1, 100),), 0, tuple(assignments), (object(),), 0)
    neighbours = Neighbours()
    neighbours.replace(b"", b"\xff" * 32, {each: row_of(each, entry) for each in segments})
    if loss == "freed":  # since the node looked
        entry = structs.replace(entry, assignments=(*assignments[:2], Assignment()))

    def find(table: Table, key: bytes) -> object:
        if table is NODES:
            return SimpleNamespace(node_id=A if key == number_key(0) else B)
        if loss == "no ledger":
            raise PeerUnreachable("down", peer="ledger")
        return entry if table is SEGMENTS else Standing(missed_in_row=int(loss == "missed" and key == number_key(2)))

    async def find_many(keys: list) -> list:
        return [find(*key) for key in keys]

    now_ms = 0
    repairs = Repairs(None, None, int, lambda: now_ms)
    repairs.holders = LedgerHolders(neighbours, SimpleNamespace(find_many=find_many))
    assert sum([await repairs._owes(A, each, 100, 100) for each in segments]) == free
    assert await repairs._owes(A, segments[0], 100, 100), "a repair that has begun goes on"
    now_ms = DAY_MS
    assert await repairs._owes(A, segments[-1], 100, 100)


async def test_other_readers_are_served_first(tmp_path: Path) -> None:
    share = content_of(1, BUSY_BYTES_PER_S // 4)  # as much as passes at once
    with open_store(tmp_path / "store") as store, ThreadPoolExecutor(1) as pool:
        encoding = segment_of([share])
        store.stage(UPLOAD, OWNER, share)
        store.commit(UPLOAD, OWNER, encoding, raw_of(encoding), 0)
        served, at_work = list[str](), 0

        async def handler(request: Request) -> Response:
            served.append(request.address)
            return Response()

        repairs = Repairs(store, pool, lambda: at_work, lambda: 0)
        (route,) = repairs.routes([Route("GET", "/v1/fragments/{root}", handler)])
        params = {"root": encoding.records[0][0].root.hex()}

        async def read(name: str, query: str = "") -> None:
            nonlocal at_work
            at_work += 1
            await route.handler(Request(params, query, {}, None, name, b""))
            at_work -= 1

        repair = FOR_REPAIR.removeprefix("?")
        await asyncio.gather(read("first repair", repair), read("second repair", repair))
        assert served == ["first repair", "second repair"] and not repairs.others_wait()
        await read("reader")
        assert repairs.others_wait()  # it may ask again
        await asyncio.gather(read("third repair", repair), read("fourth repair", repair), read("reader"))
        assert served[2:] == ["reader", "reader", "third repair", "fourth repair"]


async def test_an_answer_to_a_repair_that_is_on_its_way_keeps_nobody_waiting() -> None:
    """Else two nodes that repair from one another would hold each other up."""

    async def repair(_request: Request) -> Response:
        return Response(body=bytes(MIB), can_wait=True)

    key, slow = SigningKey(b"\x05" * 32), Bandwidth.capped(up_bytes_per_s=64 * KIB)
    server = PeerServer(key, network=NETWORK, routes=[Route("GET", "/repair", repair)], bandwidth=slow)
    counters = server.counters
    async with asyncio.timeout(HANG_S), PeerClient(key, network=NETWORK) as client:
        client.learn(server.node_id, [("127.0.0.1", await server.start())])
        reading = asyncio.create_task(client.get(server.node_id, "/repair", max_bytes=MIB, timeout_s=HANG_S))
        while not counters.can_wait_now:
            await asyncio.sleep(0.01)
        assert counters.requests_now == counters.can_wait_now == 1
        reading.cancel()
        while counters.requests_now:
            await asyncio.sleep(0.01)
        assert not counters.can_wait_now
        await server.stop(0.0)


async def test_a_node_owes_the_other_holders_what_they_repair_and_strangers_nothing(tmp_path: Path) -> None:
    """A running node that gives nothing for nothing, among the holders of a segment that a real ledger pays for."""
    async with paid_network(tmp_path, 5) as paid:
        _, segment = await stored(paid)
        site, other, *_ = (found[0] for _, found in sorted(holders(paid.nodes, segment).items()))
        await site.stop()
        site.close()
        files = NodeHome(tmp_path / "daemon")
        files.root.mkdir(mode=0o700)
        (tmp_path / f"node-{site.number}").rename(files.store_dir)
        create_key(files.key_file, site.key.seed)
        address = paid.desk.home.client_config().ledger
        config = NodeConfig("daemon", NETWORK, ledger=address, free_read_bytes_per_day=0, read_debt_bytes_max=0)
        async with open_node(config, files) as node:
            (part,) = (each for each in node._parts if isinstance(each, NodeRepair))
            while part.neighbours.get(segment) is None:
                await asyncio.sleep(0.02)
            ((_, (index,)),) = node.store.segment(segment)
            ((_, fragment),) = record_of([other], segment).fragments_of(index)

            async def read(key: SigningKey, query: str) -> int:
                async with PeerClient(key, network=NETWORK) as client:
                    client.learn(node.node_id, [parse_address(node.addresses[0])])
                    path = f"/v1/fragments/{fragment.root.hex()}{query}"
                    return len(await client.get(node.node_id, path, max_bytes=fragment.size, timeout_s=HANG_S))

            async def read_ranges(key: SigningKey, count: int) -> list[int]:
                async with PeerClient(key, network=NETWORK) as client:
                    client.learn(node.node_id, [parse_address(node.addresses[0])])
                    body = encode(ReadRequest([ReadItem(fragment.root, 0, fragment.size)] * count))
                    raw = await client.post(node.node_id, REPAIR_READ_PATH, body, max_bytes=4 * MIB, timeout_s=HANG_S)
                    return [len(frame) for frame in decode_frames(raw)]

            assert await read_ranges(other.key, 2) == [fragment.size] * 2
            for _ in range(SHARES_PER_DAY - 2):
                assert await read(other.key, FOR_REPAIR) == fragment.size
            popularity = next(each for each in node._parts if isinstance(each, PopularityCounter))
            assert await popularity.reads([segment]) == [0]
            stranger = SigningKey(b"\x77" * 32)
            for key, query in ((other.key, ""), (other.key, FOR_REPAIR), (stranger, FOR_REPAIR)):
                with pytest.raises(PeerRefused, match="reading from this node costs"):
                    await read(key, query)
                with pytest.raises(PeerRefused, match="reading from this node costs"):
                    await read_ranges(key, 1)
