"""What leads to a content outlives its first holders too, on a paid network whose nodes repair while no home is awake."""

from __future__ import annotations

import asyncio
import random
from pathlib import Path

import pytest

from dds.client.discovery.network import Network
from dds.client.maintenance.repair.contents import Repair
from dds.client.payment.offers import accept
from dds.client.payment.put_payment import open_payment
from dds.client.payment.put_quoting import SharedByPuts
from dds.client.results import PutOptions
from dds.client.write import dedup
from dds.client.write.put import Put
from dds.client.write.put_source import KeptPack, KeptSource
from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.primitives.units import MIB
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.home import ClientConfig
from dds.storage.node_state.block_file import BlockFileWriter
from dds.storage.trees.source import build_dag
from dds.storage.trees.source_types import SourceOptions
from tests.integration.client.test_mend import read
from tests.integration.node.test_node_healing import AWAY, EXPIRES, OPTIONS, healing, mended, stored
from tests.support.ledger.ledger_desk import CREATOR, NETWORK
from tests.support.network.dht_network import dht_network
from tests.support.network.node_sites import Site, holders_of, put, reader, sites
from tests.support.network.paid_network import PaidNetwork, paid_network
from tests.support.patience import HANG_S


def holding(paid: PaidNetwork, segment: SegmentID) -> list[Site]:
    return [paid.nodes[each.node] for each in paid.segment(segment).assignments]


async def replace_all(paid: PaidNetwork, segment: SegmentID) -> list[Site]:
    """Its holders go for good, two at a time; who holds it then. One new holder is off just when the manifests come."""
    first = holding(paid, segment)
    async with healing(paid, paid.nodes) as everybody:
        for gone in (first[:2], first):
            for site in gone:
                await site.stop()
            parts = {site: part for site, part in everybody.items() if site not in gone}
            await paid.pass_epochs(AWAY + 2, without=gone)
            assert await mended(paid, parts, gone)
            late = holding(paid, segment)[len(gone) - 1]
            await late.stop()
            await asyncio.gather(*(part.hand_on_manifests() for part in parts.values()))
            await late.start(paid.nodes)
            await asyncio.gather(*(part.hand_on_manifests() for part in parts.values()))
    return sorted(holding(paid, segment), key=lambda site: site.number)


async def pack(paid: PaidNetwork, posts: list[bytes]) -> tuple[SegmentID, list[CID]]:
    """As the home's daemon does: their blocks in one segment, then a manifest for each."""
    copies = []
    for number, post in enumerate(posts):
        (paid.directory / "post").write_bytes(post)
        writer = BlockFileWriter(paid.directory / f"copy-{number}", MIB)
        copies.append(writer.seal(build_dag(paid.directory / "post", SourceOptions.of(OPTIONS), writer.add)))
    with Catalog(paid.directory / "catalog.sqlite") as catalog:

        def put(**more: object) -> Put:
            desk = open_payment(paid.ledger, CREATOR, OPTIONS, accept, SharedByPuts())
            return Put(paid.network, catalog, paid.directory / "spool", OPTIONS, lambda _: None, serve=False, desk=desk, **more)

        packed = await put().run_pack(KeptPack(copies, bytes(32)), MIB)
        done = [await put(packed=packed).run(KeptSource(copy, "post", bytes([1 + n]) * 32)) for n, copy in enumerate(copies)]
    for copy in copies:
        copy.close()
    (segment,) = packed.segments
    await paid.pass_epochs(2)
    return segment, [each.content for each in done]


async def test_every_post_of_a_pack_has_its_manifest_at_every_new_holder(tmp_path: Path) -> None:
    posts = [random.Random(number).randbytes(40_000) for number in range(3)]
    async with paid_network(tmp_path, 8, down_epochs=AWAY, reservation_epochs=EXPIRES) as paid:
        segment, contents = await pack(paid, posts)
        left = await replace_all(paid, segment)
        async with reader(left) as other:
            for number, content in enumerate(contents):
                assert holders_of(left, content) == left
                assert await read(other, content, tmp_path / f"out-{number}") == posts[number]


async def test_a_hook_leads_to_its_segment_when_all_whom_it_names_are_gone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for patience in ("FIND_PATIENCE_S", "VET_PATIENCE_S", "LEARN_TIMEOUT_S"):
        monkeypatch.setattr(dedup, patience, HANG_S)
    async with paid_network(tmp_path, 8, down_epochs=AWAY, reservation_epochs=EXPIRES) as paid, dht_network(3, NETWORK) as dht:
        paid.network = Network(CREATOR, ClientConfig(NETWORK), paid.network.client, dht[1])
        paid.network.learn([site.record() for site in paid.nodes])
        _, segment = await stored(paid, 2 * MIB)
        await paid.network.stop()  # waits for the announcements
        left = await replace_all(paid, segment)
        paid.network.learn([site.record() for site in left])
        paid.directory = tmp_path / "without-a-catalog"
        again = await paid.put(tmp_path / "file", OPTIONS)
        await paid.network.stop()
        assert again.reused_bytes >= 2 * MIB and (again.encoded_bytes, again.sent_bytes) == (0, 0)


@pytest.mark.parametrize("mode", ["network", "home", "off"])
async def test_a_repair_announces_hooks_only_where_the_put_did(tmp_path, mode) -> None:
    (tmp_path / "file").write_bytes(random.Random(1).randbytes(2 * MIB))
    async with sites(tmp_path, 5) as nodes, reader(nodes) as network:
        content = (
            await put(network, tmp_path, tmp_path / "file", PutOptions(class_name="custom", k=2, m=2, dedup=mode))
        ).content
        await holders_of(nodes, content)[0].stop()
        with Catalog(tmp_path / "catalog.sqlite") as catalog:
            repair = Repair(network, catalog, None)
            assert (await repair.run([content])).contents[0].made == 1
        assert bool(repair._hooks) == (mode == "network")
