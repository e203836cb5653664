"""The catalog on real nodes with a real ledger: a lost laptop, two machines with one key, and what it costs."""

from __future__ import annotations

import asyncio
import io
import random
import shutil
from pathlib import Path
from typing import Any

import pytest

from dds.client.results import PutOptions
from dds.client.session import ClientSession, open_client
from dds.client.sites.reading import site_names
from dds.client.sites.sites import publish
from dds.ledger.records import Course
from dds.node.home.session import HomeSession
from dds.node.home.syncing import CatalogSyncJob
from dds.primitives.cid import CID, RAW, cid_of
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import SegmentID
from dds.protocol.listings import ID_BYTES
from dds.protocol.references import Role, stated
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.sync_state import SyncState
from dds.storage.client_state.term_records import DAY_MS, Kept, Need, unpack_needs
from dds.storage.homes import key_backup
from dds.storage.homes.catalog_mode import CatalogMode, set_catalog_mode
from dds.storage.homes.home import Home, NodeConfig
from dds.transport.bandwidth import Bandwidth
from dds.transport.dht import DHTNode
from dds.transport.routes import Request, Response
from dds.wire.heads import HEADS_PATH
from tests.support.age_files import age_file
from tests.support.ledger.ledger_desk import BEGAN_MS, CREATOR, NETWORK
from tests.support.network.node_sites import home_of, sites
from tests.support.network.paid_network import PaidNetwork, paid_network


def home_on(paid: PaidNetwork, name: str) -> Home:
    home = home_of(paid.directory / name, paid.nodes, CREATOR, paid.desk.home.client_config().ledger)
    set_catalog_mode(home, CatalogMode.ON)
    return home


def album(directory: Path, *photos: int) -> Path:
    directory.mkdir(exist_ok=True)
    for photo in photos:
        (directory / f"{photo}.jpg").write_bytes(random.Random(photo).randbytes(30_000))
    return directory


async def listed(client: ClientSession) -> dict[CID, tuple[object, ...]]:
    rows = (await client.contents()).contents
    return {row.content: (row.name, row.size_bytes, row.private, row.health, row.paid_until_ms, row.kept_term) for row in rows}


def add_rows(client: ClientSession, numbers: range) -> list[CID]:
    """Entries as large as those of real puts."""
    cids = [cid_of(str(number).encode(), RAW) for number in numbers]
    for cid in cids:
        client.catalog.add_content(ContentNote(cid, cid.hex(), 1, "small", "file", 1))
        client.catalog.terms.set_needs(cid, {SegmentID(cid[:3:-1]): Need(1, 2, 4)})
    return cids


def own(client: ClientSession) -> dict[CID, Any]:
    return SyncState(client.catalog.database).own()


async def refuse(_request: Request) -> Response:
    return Response(503)


async def test_the_key_backup_alone_brings_back_what_was_stored_after_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyrage.passphrase.encrypt", age_file)  # the same format, without seconds of scrypt
    async with paid_network(tmp_path, 4) as paid:
        laptop, backup, site = home_on(paid, "laptop"), tmp_path / "keys.age", album(tmp_path / "blog", 1)
        await asyncio.to_thread(key_backup.back_up_keys, laptop.root, backup, "a long passphrase")
        async with open_client(laptop) as client:
            diary = await client.put(album(tmp_path / "diary", 2), PutOptions(private=True, term="400d"))
            first = await publish(client, site, "blog", keep=1)
            client.catalog.care.keep([diary.content], "60d")
            assert "lacks 3 changes" in " ".join((await client.contents()).notes)  # three objects
            before = await listed(client)
        shutil.rmtree(laptop.root)

        home = Home.open(tmp_path / "new")
        await asyncio.to_thread(key_backup.restore_keys, home.root, backup, "a long passphrase")
        async with open_client(home) as client:
            for node in paid.nodes:
                node.lies["POST", HEADS_PATH] = refuse
            with pytest.raises(UnavailableError, match="cannot read the catalog"):
                await client.contents()
            anchor = client.heads.key("catalog").anchor.segment
            next(node for node in paid.nodes if node.keepers[0]._replicas.get(anchor).replica.record.raw).lies.clear()
            partial = await client.contents()  # one holder is no quorum
            assert len(partial.contents) == 3 and "may be missing" in " ".join(partial.notes)
            for node in paid.nodes:
                node.lies.clear()
            assert await listed(client) == before and len(before) == 3
            assert await site_names(client) == ["blog"] and await client.was_private("diary")
            assert await client.link(diary.content) == diary.link
            assert all(each.ends_ms > BEGAN_MS + 400 * DAY_MS for each in own(client).values()) and own(client)

            (renewed,) = (await client.renew([diary.content], "30d")).contents
            assert renewed.after_ms == renewed.before_ms + 30 * DAY_MS
            assert [row.problem for row in (await client.repair([diary.content])).contents] == [None]
            second = await publish(client, album(site, 3), "blog")
            assert second.site.address == first.site.address and second.removed == [first.stored.content]
            assert second.stored.reused_bytes >= 30_000
            assert (await client.remove([diary.content])).segments == 1


async def test_no_home_ends_what_another_needs(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 4) as paid:
        one = home_on(paid, "a")
        async with open_client(one) as a, open_client(home_on(paid, "b")) as b:

            async def both_put(name: str, photo: int) -> tuple[CID, CID, SegmentID]:
                """B knows A's segment, as deduplication over the network would tell it."""
                first = await a.put(album(tmp_path / name, photo))
                (segment,) = a.catalog.terms.needs()[first.content]
                known = a.catalog.segment(segment)
                b.catalog.add_segment(segment, known.holders, known.encoding_raw, known.index_raw)
                second = await b.put(album(tmp_path / name, photo + 1))
                assert segment in b.catalog.terms.needs()[second.content]
                return first.content, second.content, segment

            def course(segment: SegmentID) -> tuple[int, int]:
                (sponsor,) = paid.segment(segment).sponsors
                return sponsor.course, sponsor.end_epoch

            first, second, segment = await both_put("album", 1)
            await asyncio.gather(a.catalog_sync.sync(), b.catalog_sync.sync())  # both create it
            term = course(segment)
            async with open_client(home_of(tmp_path / "c", paid.nodes, CREATOR, one.client_config().ledger)) as copied:
                assert (await listed(copied)).keys() == {first, second}
            assert (await a.remove([first])).shared == 1 and course(segment) == term
            assert (await listed(b)).keys() == {second}

            # B has not uploaded its entry when A removes, but has pinned the segment.
            first, third, segment = await both_put("late", 3)
            term, removed = course(segment), await a.remove([first])
            assert (removed.segments, removed.elsewhere) == (0, 1) and course(segment) == term
            await b.catalog_sync.sync()
            assert (await listed(a)).keys() == (await listed(b)).keys() == {second, third}


async def test_a_put_reuses_the_version_that_another_home_stored_under_its_name(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 4) as paid, open_client(home_on(paid, "a")) as a, open_client(home_on(paid, "b")) as b:
        first = await a.put(album(tmp_path / "album [1]", 1, 2), PutOptions(dedup="home"))  # announces no hooks
        await a.catalog_sync.sync()
        await b.refresh_catalog()
        second = await b.put(album(tmp_path / "album [1]", 3))
        assert second.reused_bytes >= 60_000
        await b.remove([first.content])
        (segment,) = a.catalog.terms.needs()[first.content]
        assert [each.course for each in paid.segment(segment).sponsors] == [Course.PAID]
        await b.get(second.content, tmp_path / "copy")
        assert (tmp_path / "copy/1.jpg").read_bytes() == (tmp_path / "album [1]/1.jpg").read_bytes()


async def test_uploads_follow_the_change_and_old_packs_stop_costing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with (
        paid_network(tmp_path, 4) as paid,
        open_client(home_on(paid, "a")) as a,
        open_client(home_on(paid, "b")) as b,
    ):
        cids = add_rows(a, range(1000))
        await a.catalog_sync.sync()
        large = own(a)
        add_rows(a, range(1000, 1010))
        assert (await a.catalog_sync.sync()).spent == 0 and own(a) == large  # they fit in the head
        assert (await b.catalog_sync.sync()).received == 1010

        add_rows(a, range(1010, 1200))
        b.catalog.forget_content(cids[0])
        update = a.heads.update

        async def killed(*args: Any, **named: Any) -> None:
            await update(*args, **named)
            raise asyncio.CancelledError

        with monkeypatch.context() as patch:
            patch.setattr(a.heads, "update", killed)
            with pytest.raises(asyncio.CancelledError):
                await a.catalog_sync.sync()
        await asyncio.gather(a.catalog_sync.sync(), b.catalog_sync.sync())
        (small,) = (entry for cid, entry in own(a).items() if cid not in large)
        assert small.size_bytes * 4 < max(entry.size_bytes for entry in large.values())
        packs = [entry for entry in own(a).values() if entry.name == "catalog/pack"]

        for cid in cids[2:]:
            a.catalog.forget_content(cid)
        await a.catalog_sync.sync()
        assert len(a.catalog.deleted.since()) == 999
        a.catalog.deleted.prune(a.network.now_ms() + 1)  # as when their time is over
        a.catalog.forget_content(cids[1])
        await a.catalog_sync.sync()
        size_bytes = sum(entry.size_bytes for entry in own(a).values() if entry.name == "catalog/pack")
        assert size_bytes - len(cids) * ID_BYTES < 1.5 * small.size_bytes, "of a removed object, only an id stays"
        for segment in (segment for entry in packs for segment in unpack_needs(entry.needs)):
            assert [each.course for each in paid.segment(segment).sponsors] == [Course.LEAVING]
        await b.catalog_sync.pull()
        assert own(b).keys() == own(a).keys()  # a released pack would shorten every date that `b` lists
        await b.catalog_sync.sync()
        assert b.catalog.contents() == a.catalog.contents() and len(b.catalog.contents()) == 200
        assert own(b).keys() == own(a).keys() and await a.catalog_sync.pending() == await b.catalog_sync.pending() == 0


def test_only_another_contracts_renewals_are_matched_in_advance(tmp_path: Path) -> None:
    with Catalog(tmp_path / "catalog.sqlite") as catalog:
        ends = []
        for name, class_name, kept_ms in [("catalog/head", "standard", 900), ("a", "standard", 800), ("b", "archive", 700)]:
            cid = cid_of(name.encode(), RAW)
            catalog.add_content(ContentNote(cid, name, 1, class_name, "file", 1))
            catalog.terms.note_end(cid, 100, 1)
            catalog.terms.note_kept({cid: Kept(kept_ms)})
            ends.append(SyncState(catalog.database).last_end_ms(1000))
        assert ends == [0, 100, 700] and SyncState(catalog.database).last_end_ms(500) == 500


async def test_puts_share_one_update_and_stand_without_it(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    options = PutOptions(class_name="custom", k=2, m=1)
    async with sites(tmp_path, 3) as nodes:
        home = home_of(tmp_path / "home", nodes)
        set_catalog_mode(home, CatalogMode.ON)
        async with open_client(home) as client:
            for number in range(3):
                await client.put(io.BytesIO(bytes([number])), options)
        async with open_client(home) as client:
            assert [number for _, number in SyncState(client.catalog.database).root().writers] == [1]
            for node in nodes:
                node.lies["POST", HEADS_PATH] = refuse
            await client.put(io.BytesIO(b"late"), options)
        assert "may lack this change" in caplog.text
        for node in nodes:
            node.lies.clear()
        async with open_client(home) as client:
            first = client.catalog.contents()[-1]
            client.catalog.database.write(
                "", lambda: client.catalog.database.execute("DELETE FROM contents WHERE cid = ?", (first.cid,))
            )
            result = await client.catalog_sync.sync()
            assert (result.sent, result.received) == (1, 1) and client.catalog.content(first.cid)  # a lost row is no removal
            await client.catalog_sync.sync(rebuild=True)
            client.catalog.add_reference(first.cid, stated(Role.PUT, "by the daemon"), instead_of=first.name)
        session = HomeSession(home, NodeConfig("home", NETWORK, roles=("origin",)), Bandwidth(), DHTNode(NETWORK))
        assert await CatalogSyncJob(session).rounds.look(1)
        await session.stop()
        home.catalog_file.unlink()
        async with open_client(home) as client:
            assert sorted(row.name for row in (await client.contents()).contents) == ["-", "-", "-", "by the daemon"]
