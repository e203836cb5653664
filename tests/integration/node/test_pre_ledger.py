"""What a node stored before its network had a ledger stays until its operator decides otherwise."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.client.transfer.manifest import spread_manifest
from dds.ledger.params import Params
from dds.ledger.records import CONTRACTS, PREDECESSORS, ROLLBACKS, Contract, Course, NumberOf
from dds.node.keep.garbage_collector import GarbageCollector
from dds.node.keep.manifest_keeper import ManifestKeeper
from dds.node.keep.recovery import Recovery
from dds.node.keep.service import own_encoding
from dds.primitives.cid import CID
from dds.primitives.keys import SigningKey
from dds.protocol.garbage_collection import grace_epochs
from dds.runtime.metrics import Registry
from dds.storage.fragments.served_manifests import own_manifest
from dds.storage.node_state.pre_ledger import FILE_NAME
from dds.wire.recovery import RecoveryRequest
from dds.wire.segment import EncodingRecord
from tests.support.ledger.ledger_desk import CREATOR
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.let_go_kit import NODE, NUMBER, Books
from tests.support.network.node_sites import PUBLISHER, Site, home_of, put, reader, sites
from tests.support.network.paid_network import paid_network

REUSER, STRANGER = SigningKey(b"\x02" * 32), SigningKey(b"\x03" * 32)
GRACE = grace_epochs(Params()) + 2


class PaidBooks(Books):
    payer = STRANGER.public

    def _find(self, table: Any, identifier: bytes) -> Any:
        if table is PREDECESSORS:
            return None
        if table is ROLLBACKS:
            return NumberOf(self.epoch)  # the operator has reported
        return Contract(self.payer, "custom", 1, 1, 1, 1) if table is CONTRACTS else super()._find(table, identifier)


@dataclass
class Holder:
    """Of a segment that PUBLISHER has encoded, and that a manifest of REUSER names too."""

    site: Site
    directory: Path
    content: CID
    encoding: EncodingRecord
    books: PaidBooks

    def start(self) -> None:
        self.collector = GarbageCollector(NODE, self.site.store, self.books, self.directory, Registry())

    async def pay(self, key: SigningKey) -> None:
        self.books.payer = key.public
        self.books.assign(self.encoding, NUMBER)
        await self.collector.look_through()

    async def outlives_its_entry(self) -> bool:
        self.books.segments.clear()
        for _ in range(GRACE):
            self.books.epoch += 1
            await self.collector.look_through()
        return bool(self.site.store.holds([self.encoding.segment_id]))


@pytest.fixture
async def holder(tmp_path: Path) -> AsyncIterator[Holder]:
    (source := tmp_path / "file").write_bytes(random.Random(1).randbytes(20_000))
    async with sites(tmp_path, 2) as nodes, reader(nodes) as network, reader(nodes, REUSER) as other:
        content = (await put(network, tmp_path, source, PutOptions(class_name="custom", k=1, m=1))).content
        site = next(each for each in nodes if each.store.segments_after(b"", 1)[0][1] == [0])
        manifest = own_manifest(site.store.manifests(content)[0])
        raw = replace(manifest, publisher=REUSER.public).sign(REUSER, NETWORK)
        assert await spread_manifest(other, raw, [site.node_id], 1)
        encoding = own_encoding(site.store.segment(manifest.body.segments[0].segment_id)[0][0])
        made = Holder(site, tmp_path, content, encoding, PaidBooks())
        made.start()
        yield made
        made.collector.close()


async def test_a_share_outlives_its_encoder_for_a_late_publisher_who_has_reused_it(holder: Holder) -> None:
    """The reuser's manifest may be on other nodes, so no payment shows that nobody else needs the share."""
    assert await holder.outlives_its_entry()
    for payer in (STRANGER, PUBLISHER, REUSER):
        await holder.pay(payer)
        assert await holder.outlives_its_entry()
        holder.collector.close()
        holder.start()
    recovery = Recovery(holder.site.key, holder.site.store, holder.books, holder.collector, Registry())
    reply = await recovery._receipts(None, RecoveryRequest(bytes(32), holder.books.epoch, [holder.encoding.segment_id]))
    assert len(reply.shares) == 1

    holder.collector.close()
    (holder.directory / FILE_NAME).unlink()
    holder.start()
    assert not await holder.outlives_its_entry()


async def test_the_manifest_of_a_publisher_who_has_yet_to_pay_stays(holder: Holder) -> None:
    keeper, unaware = (ManifestKeeper(holder.site.store, holder.books) for _ in range(2))
    keeper.pre_ledger = holder.collector.fates.pre_ledger.among
    await holder.pay(PUBLISHER)
    assert [await keeper.look_through() for _ in range(2)] == [0, 0]
    assert [await unaware.look_through() for _ in range(2)] == [0, 1]


async def test_a_second_home_that_has_nothing_to_pay_still_pins_what_it_lists(tmp_path: Path) -> None:
    (source := tmp_path / "file").write_bytes(random.Random(2).randbytes(100_000))
    async with paid_network(tmp_path, 3) as paid:
        address = paid.desk.home.client_config().ledger
        homes = [home_of(tmp_path / name, paid.nodes, CREATOR, address) for name in ("first", "second")]
        async with open_client(homes[0]) as first, open_client(homes[1]) as second:
            content = (await first.put(source, PutOptions(class_name="custom", k=2, m=1))).content
            second.catalog.add_content(first.catalog.content(content), first.catalog.tier(content))  # as from an unpaid put
            assert not (await second.recover()).contents
            await first.remove([content])
            (segment,) = second.catalog.terms.needs([content])[content]
            assert Course.LEAVING not in {each.course for each in paid.segment(segment).sponsors}


async def test_a_graceful_exit_waits_until_the_segment_is_registered(holder: Holder) -> None:
    recovery = Recovery(holder.site.key, holder.site.store, holder.books, holder.collector, Registry())
    assert await recovery.count_pre_ledger() == 1
    await holder.pay(PUBLISHER)
    assert await recovery.count_pre_ledger() == 0


async def test_without_its_list_a_node_keeps_the_share_and_does_not_list_it_again(holder: Holder) -> None:
    await holder.collector.look_through()
    holder.collector.close()
    (holder.directory / FILE_NAME).unlink()
    holder.start()
    assert await holder.outlives_its_entry()
    assert not (holder.directory / FILE_NAME).exists()
