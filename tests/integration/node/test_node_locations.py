"""A witness dials real nodes on several loopback subnets. Users are told what it finds, and repair spreads their segments."""

from __future__ import annotations

import io
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random

import pytest

from dds.apps.cli.content.stat import describe
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.ledger.records import ACCOUNTS, NODES, SEGMENTS, number_key
from dds.node.audit.locating import Locator
from dds.node.repair.own_client import RepairContext
from dds.node.repair.service import NodeRepair
from dds.node.repair.spreading import Spreader
from dds.placement.subnet import UNOBSERVED
from dds.primitives.ids import SegmentID
from dds.protocol.locating import PERIOD_EPOCHS
from dds.runtime.metrics import Registry
from dds.storage.homes.home import NodeConfig
from dds.storage.node_state.address_database import AddressDatabase
from dds.transport.bandwidth import Bandwidth
from dds.wire.discovery import parse_address
from dds.wire.ledger import Heartbeat
from tests.integration.node.test_sealed_content import connect
from tests.support.ledger.ledger_desk import NETWORK
from tests.support.network.node_sites import Site
from tests.support.network.paid_network import WITNESS, PaidNetwork, paid_network

LAN, CODED = "127.0.0.0-24", PutOptions(class_name="custom", k=2, m=2)


class Watched:
    def __init__(self, paid: PaidNetwork) -> None:
        self.paid, self.database = paid, AddressDatabase(paid.directory)
        sites = {site.node_id: site for site in paid.nodes}
        self._locator = Locator(
            WITNESS, paid.ledger, lambda node: None, lambda node: [parse_address(sites[node].address)], self.database
        )

    async def epoch(self) -> int:
        """An epoch begins, and the witness does its work. Returns how many transactions that took."""
        await self.paid.pass_epochs(1)
        await self.paid.ledger.submit(WITNESS, Heartbeat())
        replica = self.paid.desk.replica
        before = replica.find(ACCOUNTS, WITNESS.public).nonce
        await self._locator.observe(replica.epoch)
        return int(replica.find(ACCOUNTS, WITNESS.public).nonce - before)

    async def move(self, site: Site) -> None:
        await site.stop()
        site.host = f"127.0.{site.number + 1}.1"
        await site.start(self.paid.nodes)

    def seen(self, label: str = "subnet") -> list[str]:
        return [getattr(self.paid.desk.replica.find(NODES, number_key(site.number)), label) for site in self.paid.nodes]


async def test_a_witness_reports_only_changes(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 3) as paid:
        watched = Watched(paid)
        await paid.nodes[2].stop()
        paid.nodes[2].address = paid.nodes[1].address  # where another key answers
        assert [await watched.epoch(), await watched.epoch()] == [1, 0] and watched.seen() == [LAN, LAN, UNOBSERVED]
        await watched.move(paid.nodes[1])
        await watched.move(paid.nodes[2])
        assert await watched.epoch() == 1 and watched.seen() == [LAN, "127.0.2.0-24", "127.0.3.0-24"]
        watched.database.path.write_text("127.0.2.0,127.0.3.255,DE\n")
        await paid.nodes[2].stop()  # yet it passes its audits
        assert sum([await watched.epoch() for _ in range(PERIOD_EPOCHS + 1)]) == 4
        assert watched.seen("region") == ["unlisted", "DE", "region-2"] and watched.seen()[2] == UNOBSERVED


async def spread_by_nodes(paid: PaidNetwork, segment_id: SegmentID) -> None:
    async with AsyncExitStack() as stack:
        pool, records = stack.enter_context(ThreadPoolExecutor(1)), [site.record() for site in paid.nodes]
        for site in paid.nodes:
            config, file = NodeConfig("node", NETWORK), paid.directory / f"node-{site.number}" / "repairs.json"
            parts = RepairContext(config, site.key, site.store, pool, Registry(), Bandwidth(), None, None, records.copy, file)
            repair = NodeRepair(parts, paid.ledger)
            stack.push_async_callback(repair.stop)
            repair.holders.heard_of(segment_id, await paid.ledger.find(SEGMENTS, segment_id))
            await Spreader(repair).spread(paid.desk.replica.epoch)


@pytest.mark.parametrize("repairer", ["user", "nodes"])
async def test_a_segment_on_one_lan_is_reported_and_spread_once_there_are_other_subnets(tmp_path: Path, repairer: str) -> None:
    async with paid_network(tmp_path, 7) as paid:
        watched, data = Watched(paid), Random(1).randbytes(100_000)
        connect(paid)
        await watched.epoch()
        async with open_client(paid.desk.home) as client:
            put = await client.put(io.BytesIO(data), CODED)
            stat = await client.stat(put.content)
            assert "too few subnets: 4 fragments share one (rule: at most 1); its loss alone loses data" in put.notes
            assert "1, as witnesses observe them; one holds 4 fragments of a segment" in str(describe(stat, verbose=False))
            again = await client.put(io.BytesIO(data), CODED)
            assert "subnet" in put.fatal_losses and (again.fatal_losses, again.nines) == (put.fatal_losses, put.nines)
            assert put.nines == stat.nines and (stat.nines or 9) <= 2 and not stat.is_crowded
            assert "the loss of one subnet would destroy" in str((await client.contents()).notes)
            if repairer == "user":
                post = await client.put(io.BytesIO(b"a post"), PutOptions(log=True))
                assert post.class_name == "log" and post.nines == (await client.stat(post.content)).nines <= 2
        (segment,) = stat.segments
        for site in [each for each in paid.nodes if each.node_id not in {holder.node for holder in segment.holders}]:
            await watched.move(site)
        await watched.epoch()
        await watched.epoch()
        connect(paid)
        async with open_client(paid.desk.home) as client:
            assert (await client.stat(put.content)).is_crowded
            await (client.repair([put.content]) if repairer == "user" else spread_by_nodes(paid, segment.segment))
            subnets = Counter(watched.seen()[each.node] for each in paid.segment(segment.segment).assignments)
            assert len(subnets) == 4
            after = await client.stat(put.content)
            assert (after.subnets, after.losses_after_subnet, after.is_crowded) == (4, 1, False)
            assert (after.nines or 0) > (stat.nines or 0)
