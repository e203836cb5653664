"""What a small post costs, counted and not timed: requests, lookups, connections, and no walk through what is stored."""

import asyncio
import random
import re
import sqlite3
from contextlib import closing

from dds.client.discovery import manifest_search
from dds.client.payment.offers import accept
from dds.client.payment.put_payment import open_payment
from dds.client.payment.put_quoting import SharedByPuts
from dds.client.read import sources
from dds.client.results import PutOptions
from dds.primitives.units import MIB
from dds.protocol.scheduling import FLOWS_MAX, Scheduler
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import ends_soon
from dds.transport.link import Link
from tests.integration.client.test_mend import read
from tests.integration.transport.kit import DATA, SERVER, client_of, serving
from tests.support.ledger.ledger_desk import CREATOR
from tests.support.network.node_sites import put, reader, sites
from tests.support.network.paid_network import paid_network
from tests.support.patience import HANG_S

OPTIONS = PutOptions(class_name="custom", k=2, m=2)


def post(directory, number):
    path = directory / f"post-{number}"
    path.write_bytes(random.Random(number).randbytes(2048))
    return path


async def test_a_small_network_gives_a_post_in_one_answer_without_the_dht(tmp_path, monkeypatch):
    for module in (manifest_search, sources):
        monkeypatch.setattr(module, "HEAD_START_S", HANG_S)
    async with sites(tmp_path, 6) as nodes, reader(nodes) as network, reader(nodes) as stranger:
        content = (await put(network, tmp_path / "home", post(tmp_path, 1), OPTIONS)).content
        assert await read(stranger, content, tmp_path / "out") == post(tmp_path, 1).read_bytes()
        traffic = stranger.client.total()
        assert traffic.requests - traffic.failures == 1 and stranger._guest._task is None
        for _ in range(50):
            await read(stranger, content, tmp_path / "out")
        assert sum(each.requests > each.failures for each in stranger.client.counters.values()) == 3  # all of its copies


async def test_a_sessions_put_asks_the_ledger_no_more_often_beside_another(tmp_path):
    async with paid_network(tmp_path, 4) as paid:
        claims = SharedByPuts()
        other, *desks = [open_payment(paid.ledger, CREATOR, OPTIONS, accept, claims) for _ in range(4)]

        async def requests(number):
            before = paid.ledger._peers.total().requests
            await put(paid.network, tmp_path / "home", post(tmp_path, number), OPTIONS, desk=desks[number])
            return paid.ledger._peers.total().requests - before

        first, alone = await requests(0), await requests(1)
        await other.begin(2048)
        await other.reserve(4, 2, 4096)
        assert await requests(2) <= alone < first


async def test_neither_home_nor_node_nor_ledger_goes_through_a_table_for_a_post(tmp_path, monkeypatch):
    said, connect = [], sqlite3.connect

    def traced(path, **options):
        db = connect(path, **options)
        db.set_trace_callback(lambda statement: said.append((str(path), statement)))
        return db

    monkeypatch.setattr(sqlite3, "connect", traced)
    async with paid_network(tmp_path, 4) as paid:
        await paid.put(post(tmp_path, 0), OPTIONS)
        said.clear()
        content = (await paid.put(post(tmp_path, 1), OPTIONS)).content
        await read(paid.network, content, tmp_path / "out")
        with Catalog(tmp_path / "creator" / "catalog.sqlite") as catalog:
            catalog.namesakes(content)
        ends_soon(catalog.path, 0)
        queries = {each for each in said if each[1].startswith(("SELECT", "INSERT", "UPDATE", "DELETE"))}
    scans = set()
    for path, statement in queries:
        with closing(connect(path, uri=True)) as db:
            plan = [row[3] for row in db.execute(f"EXPLAIN QUERY PLAN {statement}")]
        scans |= {(step, statement[:150]) for step in plan if re.match("SCAN (?!sqlite_master|CONSTANT|[0-9]+)", step)}
    assert len({path for path, _ in queries}) >= 5 and not scans


async def test_further_connections_are_made_only_to_a_node_that_much_is_read_from(monkeypatch):
    """Counts concurrent requests, because a dial may finish rounds after its request took a freed connection."""
    monkeypatch.setattr(Link, "measured", lambda *_: None)  # the node is nearby, however busy the machine is
    monkeypatch.setattr(Scheduler, "flows_max", FLOWS_MAX)  # and the link is fast
    async with serving() as served, client_of(served.port) as client:
        running, counts = set(), []

        async def read(flow):
            running.add(flow)
            counts[-1] = max(counts[-1], len(running))
            try:
                return await client.get(SERVER, "/data", range=(0, MIB), max_bytes=MIB, timeout_s=HANG_S, flow=flow)
            finally:
                running.remove(flow)

        for _ in range(33):
            counts.append(0)
            reads = [client.link.run(client.download(SERVER, MIB), read) for _ in range(4)]
            assert await asyncio.gather(*reads) == [DATA] * 4
            assert served.server.counters.connections_accepted <= counts[-1]
        assert counts == 3 * [1] + 13 * [2] + 16 * [3] + [4]
