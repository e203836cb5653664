"""Any home of a key repacks, and the new segment is as safe and is paid as long as the old one."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from dds.client.maintenance.compaction import repack
from dds.client.maintenance.tiering.consent import AutoTiering
from dds.client.objects.sponsoring import endowing, locate
from dds.client.read.get import Reading
from dds.client.results import PutOptions
from dds.client.session import ClientSession, open_client
from dds.client.transfer import manifest as publishing
from dds.erasure.geometry import ARCHIVE_SMALL
from dds.ledger.records import Segment
from dds.ledger_client.spending import separately
from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.primitives.money import MILLION, TOKEN
from dds.protocol.replacement import paying
from dds.storage.homes.catalog_mode import CatalogMode, set_catalog_mode
from dds.storage.homes.home import Home
from dds.wire.ledger import ExtendSegments, SetRenewalBudget, TopUp
from tests.integration.client.test_catalog_sync import album, home_on
from tests.integration.client.test_compaction import CONTRACT, OPTIONS, collect_garbage, files
from tests.integration.client.test_small_networks import resize
from tests.integration.node.test_node_tiering import start_tiering
from tests.integration.node.test_node_widening import geometry, work
from tests.support.ledger.ledger_desk import CREATOR
from tests.support.network.node_sites import reader
from tests.support.network.paid_network import PaidNetwork, paid_network


@dataclass
class Homes:
    """Home `a` has stored an album, and a version of it without one photo. Home `b` has only the key."""

    paid: PaidNetwork
    a: ClientSession
    b: ClientSession
    kept: CID
    old: SegmentID  # has the removed photo

    async def purge(self) -> Segment:
        """Purge in `b`, check that nothing got weaker, and return the new segment."""
        await self.a.catalog_sync.sync()
        await self.b.refresh_catalog()
        before = self.paid.segment(self.old)
        result = await self.b.compact(purge=True)
        assert (result.problems, result.notes) == ([], []) and not paying(self.paid.segment(self.old))
        segments = map(self.paid.segment, self.b.catalog.terms.needs()[self.kept])
        new = max(segments, key=lambda each: each.stripes[0].slot_bytes)
        assert (new.role, new.stripes[0].k, new.loss_tolerance) == (before.role, before.stripes[0].k, before.loss_tolerance)
        for was, now in zip(paying(before), paying(new), strict=True):
            assert now.contract == was.contract and now.end_epoch >= was.end_epoch
        await self.read()
        return new

    async def read(self) -> None:
        collect_garbage(self.paid)
        async with reader(self.paid.nodes) as network:
            await Reading(network, self.kept).to_path(self.paid.directory / "copy", "", None, overwrite=False)
        assert files(self.paid.directory / "copy") == files(self.paid.directory / "album")


@asynccontextmanager
async def homes(paid: PaidNetwork, options: PutOptions = OPTIONS) -> AsyncIterator[Homes]:
    async with open_client(home_on(paid, "a")) as a, open_client(home_on(paid, "b")) as b:
        source = album(paid.directory / "album", *range(10))
        first = (await a.put(source, options)).content
        (old,) = a.catalog.terms.needs()[first]
        (source / "0.jpg").unlink()
        kept = (await a.put(source, options)).content
        await a.remove([first])
        yield Homes(paid, a, b, kept, old)


async def elsewhere(work: Awaitable[object]) -> None:
    """Outside the quote of the running compaction."""
    with separately():
        await work


async def test_a_purge_repacks_the_segments_of_one_object_for_their_own_terms(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 4) as paid, homes(paid, replace(OPTIONS, term="5y")) as it:
        short = (await it.a.put(album(tmp_path / "album", *range(100, 110)), OPTIONS)).content
        (tmp_path / "album/100.jpg").unlink()
        it.kept = (await it.a.put(tmp_path / "album", OPTIONS)).content
        await it.a.remove([short])
        result = await it.b.compact(purge=True)
        assert (result.segments_after, result.problems, result.notes) == (2, [], [])
        await it.read()


async def test_a_restored_home_purges_after_its_own_put_and_the_first_home_follows(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 4) as paid, homes(paid, replace(OPTIONS, term="1y")) as it:
        await it.b.refresh_catalog()
        assert not (await it.b.put(tmp_path / "album", OPTIONS)).sent_bytes
        await it.purge()
        await it.a.refresh_catalog()
        assert not (await it.a.put(tmp_path / "album", OPTIONS)).sent_bytes
        assert not paying(paid.segment(it.old))


async def test_a_restored_home_purges_a_pack_of_posts(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 4) as paid, open_client(home_on(paid, "a")) as a, open_client(home_on(paid, "b")) as b:
        photos = sorted(album(tmp_path / "album", 1, 2, 3, 4, 5, 6).iterdir())
        removed, *kept = [(await a.put(each, PutOptions(log=True))).content for each in photos]
        await a.pack()
        (old,) = a.catalog.terms.needs()[removed]
        await a.catalog_sync.sync()
        await b.remove([removed])
        result = await b.compact(purge=True)
        assert (result.problems, result.notes) == ([], []) and old not in collect_garbage(paid)
        for photo, content in zip(photos[1:], kept, strict=True):
            assert await (await a.open(content)).read(0, None) == photo.read_bytes()


async def test_a_widened_segment_stays_wide_and_may_be_widened_further(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 19) as paid, AsyncExitStack() as stack:
        await resize(paid, 3)
        await paid.ledger.submit(CREATOR, SetRenewalBudget(TOKEN))
        it = await stack.enter_async_context(homes(paid, PutOptions()))
        await resize(paid, 19)
        parts = start_tiering(paid, stack)[0]
        for wider in "2+4", "10+6":
            await work(paid, parts, [it.old])
            assert geometry(paid, it.old) == wider
        assert (await it.purge()).tiering.widens


async def test_a_moved_segment_stays_in_its_new_class(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 8) as paid, homes(paid) as it:
        await paid.pass_epochs(1)
        await it.a.move(it.kept, "custom", k=3, m=2)
        assert (await it.purge()).loss_tolerance == 2


@pytest.mark.parametrize("is_archived", [False, True])
async def test_an_automatically_tiered_segment_keeps_its_lane_and_contract(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, is_archived: bool
) -> None:
    async with paid_network(tmp_path, 3, 12 * is_archived) as paid, homes(paid) as it, AsyncExitStack() as stack:
        tiering = AutoTiering(it.a.network, it.a.catalog, paid.ledger, ARCHIVE_SMALL, 0)
        await tiering.allow([it.kept], 1)
        if is_archived:
            await tiering.set_budget(TOKEN, 2 * MILLION)
            await work(paid, start_tiering(paid, stack)[0], [it.old])
            assert geometry(paid, it.old) == "6+6"
        new = await it.purge()
        assert "'dds tier auto' again" not in caplog.text and new.tiering.after_epochs == 1


async def test_every_contract_of_a_segment_pays_for_the_new_one(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 4) as paid, homes(paid, PutOptions("custom", 2, 2)) as it:
        more = album(tmp_path / "more", *range(1, 10))
        (more / "blank").write_bytes(bytes(100_000))  # leaves room in the quote for whole stripes
        assert (await it.a.put(more, PutOptions("custom", 1, 1, term="1y"))).reused_bytes
        assert len(paying(await it.purge())) == 2


@pytest.mark.parametrize("is_interrupted", [False, True])
@pytest.mark.parametrize("change", ["renewal", "endowment", "put"])
async def test_the_old_segment_stays_after_a_change_that_the_repacking_home_has_not_heard_of(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, change: str, is_interrupted: bool
) -> None:
    async def interfere() -> None:
        if change == "renewal":
            await paid.ledger.submit(CREATOR, TopUp(CONTRACT, TOKEN))
            await paid.ledger.submit(CREATOR, ExtendSegments(CONTRACT, sorted(it.a.catalog.terms.needs()[it.kept]), 5000))
        elif change == "endowment":
            await paid.ledger.submit(CREATOR, await endowing(paid.network, paid.ledger, located, TOKEN))
        else:
            await it.a.put(tmp_path / "album", OPTIONS)

    async with paid_network(tmp_path, 4) as paid, homes(paid) as it:
        set_catalog_mode(Home(tmp_path / "a"), CatalogMode.OFF)
        located = await locate(paid.network, it.a.catalog, it.kept)
        if is_interrupted:
            with monkeypatch.context() as patch:
                patch.setattr(publishing, "takes_manifest", lambda *_: asyncio.sleep(0, False))
                await it.b.compact(purge=True)
            await interfere()
        else:
            monkeypatch.setattr(repack, "check_new_segment", lambda *_: elsewhere(interfere()))
        (problem,) = (await it.b.compact(purge=True)).problems
        assert ("another home" if change == "put" else "renewed") in problem
        assert paying(paid.segment(it.old))[0].contract == CONTRACT
        await it.read()


async def test_a_repack_gives_way_to_a_segment_that_another_home_stored_during_the_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with paid_network(tmp_path, 4) as paid, homes(paid) as it:
        monkeypatch.setattr(
            repack, "check_new_segment", lambda *_: elsewhere(it.a.put(album(tmp_path / "more", 0, 1, 20), OPTIONS))
        )
        (problem,) = (await it.b.compact(purge=True)).problems
        assert "this home does not know" in problem and paying(paid.segment(it.old))
