"""Exactly what was promised is kept: the same bytes in several roles, homes and copies, on real nodes with a real ledger."""

import asyncio
import shutil
import sqlite3
from contextlib import asynccontextmanager, closing, suppress
from contextvars import Context
from random import Random

import pytest

from dds.client import removing
from dds.client.buckets.store import open_store
from dds.client.catalog_check import check_catalog
from dds.client.keys.build_keys import create_build_key
from dds.client.payment.executor import Executor
from dds.client.payment.put_payment import PutPayment
from dds.client.replicated.log.writer import Log
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.client.sites import sites
from dds.client.sites.sites import publish, rollback, site_contents
from dds.client.uploads.store import Received, open_uploads
from dds.client.write.earlier_copy import Replacement
from dds.ledger.records import Course
from dds.primitives.cid import cid_text, parse_cid
from dds.primitives.errors import InputError, UnavailableError
from dds.primitives.hashing import sha256
from dds.primitives.ipns_names import ed25519_key
from dds.primitives.keys import SigningKey
from dds.protocol.buckets.errors import Fenced
from dds.protocol.listings import converted_references
from dds.protocol.uploads import Policy
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.keeping_records import RESUMABLE_MS
from dds.storage.client_state.sync_state import SyncState
from dds.storage.client_state.term_records import DAY_MS
from dds.storage.homes.catalog_mode import CatalogMode, set_catalog_mode
from dds.storage.homes.home import Home
from dds.wire.ipns import open_record, sign_record
from dds.wire.ledger import Unsponsor
from tests.integration.client.test_catalog_sync import album, home_on
from tests.support.ledger.ledger_desk import BEGAN_MS
from tests.support.network.paid_network import paid_network
from tests.support.storage.version_1 import rewrite_as_version_1

LONG, SHORT = PutOptions(term="400d"), PutOptions(term="10d")
OTHER_COPY = PutOptions("custom", 1, 3, term="10d")


@asynccontextmanager
async def two_homes(tmp_path, mode=CatalogMode.OFF, **network):
    async with paid_network(tmp_path, 4, **network) as paid:
        homes = [home_on(paid, name) for name in "ab"]
        for home in homes:
            set_catalog_mode(home, mode)
        async with open_client(homes[0]) as a, open_client(homes[1]) as b:
            yield paid, a, b


def segment_of(client, content):
    (segment,) = client.catalog.terms.needs()[content]
    return segment


def is_paid(paid, segment):
    return any(each.course != Course.LEAVING for each in paid.segment(segment).sponsors)


async def days(client):
    rows = (await client.contents(health=False)).contents
    return {row.content: (row.paid_until_ms - BEGAN_MS) // DAY_MS for row in rows}


def before(monkeypatch, owner, name, action):
    """Run `action` once, as another process would, before the next call of a method."""
    real = getattr(owner, name)

    async def interrupted(*args, **named):
        monkeypatch.setattr(owner, name, real)
        await asyncio.create_task(action(), context=Context())
        return await real(*args, **named)

    monkeypatch.setattr(owner, name, interrupted)


@pytest.mark.parametrize("step", ["register", "reuse_all"])
async def test_a_removal_during_a_put_leaves_what_the_put_relies_on(tmp_path, monkeypatch, step):
    async with two_homes(tmp_path) as (paid, a, _):
        monday = (await a.put(album(tmp_path / "monday", 1), LONG)).content
        shared = segment_of(a, monday)
        before(monkeypatch, PutPayment, step, lambda: a.remove([monday]))
        tuesday = (await a.put(album(tmp_path / "tuesday", 1, 2), LONG)).content
        assert await days(a) == {tuesday: 400} and is_paid(paid, shared)
        await a.remove([tuesday])
        assert not is_paid(paid, shared) and (await check_catalog(a)).is_consistent


async def test_a_put_pays_again_if_another_home_releases_just_before_its_pin(tmp_path, monkeypatch):
    async with two_homes(tmp_path) as (_, a, b):
        content = (await a.put(album(tmp_path / "album", 1), LONG)).content
        before(monkeypatch, Executor, "pin", lambda: a.remove([content]))
        assert not (await b.put(tmp_path / "album", LONG)).sent_bytes
        assert (await days(a), await days(b)) == ({}, {content: 400})


@pytest.mark.parametrize("order", [1, -1])
async def test_homes_without_a_shared_catalog_pay_until_the_last_has_removed_it(tmp_path, order):
    async with two_homes(tmp_path) as (paid, a, b):
        for each in (a, b):
            content = (await each.put(album(tmp_path / "album", 1))).content
        segment, (first, last) = segment_of(a, content), (a, b)[::order]
        assert (await first.remove([content])).elsewhere == 1 and is_paid(paid, segment)
        assert (await check_catalog(first, repair=True)).unknown == [segment] and is_paid(paid, segment)
        assert (await last.remove([content])).segments == 1 and not is_paid(paid, segment)


async def test_a_home_restored_from_a_snapshot_releases_nothing_that_it_stored_later(tmp_path):
    async with two_homes(tmp_path) as (paid, a, _):
        monday = (await a.put(album(tmp_path / "monday", 1))).content
        shutil.copytree(a.home.root, tmp_path / "snapshot")
        await a.put(album(tmp_path / "tuesday", 1, 2))
        async with open_client(Home.open(tmp_path / "snapshot")) as restored:
            await restored.remove([monday])
            assert is_paid(paid, segment_of(a, monday)) and len((await check_catalog(restored)).unknown) == 2
            assert (await check_catalog(restored, repair=True, only_home=True)).released == 2


async def fill_store(client, **which):
    async def body():
        yield bytes(range(256)) * 100

    async with open_store(client, **which) as store:
        await store.create_bucket("media")
        await store.put("media", "a", await store.receive(body()))
        await store.maintain()


@pytest.mark.parametrize("which", [{}, {"room_bytes": 1 << 20}])
async def test_giving_up_a_lost_home_keeps_its_buckets(tmp_path, which):
    async with two_homes(tmp_path) as (paid, lost, b):
        await fill_store(lost, **which)
        assert len(packs := (await check_catalog(b)).unknown) >= 2
        assert (await check_catalog(b, repair=True, only_home=True)).released == 0
        assert all(is_paid(paid, each) for each in packs) and b.catalog.named("default.buckets.log")


@pytest.mark.parametrize("is_wanted", [True, False])
async def test_giving_up_a_lost_home_stops_at_a_store_of_unknown_name(tmp_path, is_wanted):
    async with two_homes(tmp_path) as (paid, lost, b):
        await fill_store(lost, name="archive")
        assert len(packs := (await check_catalog(b)).unknown) >= 2
        with pytest.raises(InputError, match="a log that this home does not list") as refused:
            await check_catalog(b, repair=True, only_home=True)
        if is_wanted:
            async with open_store(b, "archive") as store:
                await store.maintain()  # which replaces the index
                packs = [segment_of(b, each) for each in store.packs()]
        else:
            await b.renew([parse_cid(refused.value.hint.split()[-1])], "1d", adopt=True)
        await check_catalog(b, repair=True, only_home=True)
        assert {is_paid(paid, each) for each in packs} == {is_wanted}


async def test_giving_up_a_lost_home_keeps_its_sites_and_names_what_goes(tmp_path, caplog):
    async with two_homes(tmp_path) as (paid, lost, b):
        await publish(b, album(tmp_path / "0", 0), "blog", LONG)
        names = "blog", "blog", "shop"
        versions = [
            (await publish(lost, album(tmp_path / str(at), at), name, LONG)).stored.content for at, name in enumerate(names, 1)
        ]
        holiday = (await lost.put(album(tmp_path / "holiday", 8, 9), LONG)).content
        assert (await check_catalog(b)).unlisted == sorted([*versions, holiday])
        assert (await check_catalog(b, repair=True, only_home=True)).released == 1
        assert f"dds renew {cid_text(holiday)}" in caplog.text and not is_paid(paid, segment_of(lost, holiday))
        assert [*map((await days(b)).get, versions)] == [400] * 3 and (await check_catalog(b)).is_consistent
        await b.compact(purge=True)
        assert set(versions[:2]) < set((await publish(b, album(tmp_path / "4", 4), "blog", keep=1)).removed)


async def test_giving_up_a_lost_home_keeps_its_uploads(tmp_path):
    (body := tmp_path / "body").write_bytes(data := bytes(range(256)) * 8000)
    async with two_homes(tmp_path) as (paid, lost, b):
        set_catalog_mode(lost.home, CatalogMode.UNSET)
        async with open_uploads(lost, Policy(is_open=True)) as uploads:
            upload, _ = await uploads.add("a" * 64, Received(sha256(data).hex(), len(data), "a/b", body))
        assert (segment := segment_of(lost, upload.blob.content)) in (await check_catalog(b)).unknown
        await check_catalog(b, repair=True, only_home=True)
        assert is_paid(paid, segment) and (await check_catalog(b)).is_consistent
        content = upload.blob.content
        assert b.catalog.references(content) == tuple(each._replace(until_ms=0) for each in lost.catalog.references(content))
        assert b.catalog.wanted.promised([content]) == lost.catalog.wanted.promised([content])


async def test_giving_up_a_lost_home_keeps_labels_and_name_records_that_are_not_in_the_log(tmp_path, monkeypatch):
    (body := tmp_path / "body").write_bytes(data := bytes(range(256)) * 8000)
    key = ed25519_key((signer := SigningKey(b"a" * 32)).public)

    async def taken(*_):
        raise UnavailableError("another writer has opened this log")

    async with two_homes(tmp_path) as (paid, lost, b):
        set_catalog_mode(lost.home, CatalogMode.UNSET)
        async with open_uploads(lost, Policy(is_open=True)) as uploads:
            monkeypatch.setattr(lost.posting, "_append", taken)
            await uploads.add("a" * 64, Received(sha256(data).hex(), len(data), "a/b", body))
            await uploads.publish(key, open_record(key, sign_record(signer, "/ipfs/1", 1, ends_ms=4 * 10**12, ttl_s=1)))
        stored = {note.cid: note.name for note in lost.catalog.named("upload.*")}
        assert len(stored) == 3 and {segment_of(lost, each) for each in stored} <= set((await check_catalog(b)).unknown)
        await check_catalog(b, repair=True, only_home=True)
        assert all(is_paid(paid, segment_of(lost, each)) for each in stored) and (await check_catalog(b)).is_consistent
        assert {note.cid: note.name for note in b.catalog.named("upload.*")} == stored


async def test_a_sweep_keeps_a_newer_record_whose_publication_failed_until_the_next_one(tmp_path, monkeypatch):
    key = ed25519_key((signer := SigningKey(b"a" * 32)).public)

    def record(sequence):
        return open_record(key, sign_record(signer, f"/ipfs/{sequence}", sequence, ends_ms=4 * 10**12, ttl_s=1))

    async def cut_off(change):
        raise UnavailableError("cut off")

    async with two_homes(tmp_path, CatalogMode.UNSET) as (_, a, _), open_uploads(a, Policy(is_open=True)) as uploads:
        await uploads.publish(key, record(1))
        with monkeypatch.context() as patch:
            patch.setattr(uploads, "commit", cut_off)
            with pytest.raises(UnavailableError, match="cut off"):
                await uploads.publish(key, record(2))
        assert await uploads.sweep() == 0
        await uploads.publish(key, record(3))
        assert await uploads.sweep() == 2


@pytest.mark.parametrize("is_packed", [False, True])
@pytest.mark.parametrize("step", ["remove", "append", "erase"])
async def test_the_sweep_of_a_replaced_gateway_spares_a_small_blob_that_its_successor_has_taken_again(
    tmp_path, monkeypatch, step, is_packed
):
    data = Random(1).randbytes(5000)
    received = Received(sha256(data).hex(), len(data), "a/b", data)
    taken = []

    async def take_over():
        async with open_uploads(b, Policy(is_open=True)) as successor:
            taken.append((await successor.add("a" * 64, received))[0].blob.content)

    async with two_homes(tmp_path, CatalogMode.UNSET) as (paid, a, b):
        with suppress(Fenced):
            async with open_uploads(a, Policy(is_open=True)) as uploads:
                await uploads.add("a" * 64, received)
                if is_packed:
                    await a.posts.pack()
                await uploads.delete("a" * 64, received.digest)
                appending = (Executor, "release_pins") if is_packed else (Log, "append")
                places = {"remove": (a, "remove"), "append": appending, "erase": (uploads, "_withdraw")}
                before(monkeypatch, *places[step], take_over)
                await uploads.sweep()
        (content,) = taken
        async with open_uploads(b, Policy(is_open=True)) as successor:
            await successor.sweep()
            await b.posts.pack()
        assert b.catalog.references(content) and is_paid(paid, segment_of(b, content))
        async with open_client(home_on(paid, "c")) as stranger:
            await stranger.get(content, tmp_path / "out")
        assert (tmp_path / "out").read_bytes() == data


async def test_the_sweep_of_a_replaced_gateway_spares_a_blob_that_its_successor_has_taken_again(tmp_path, monkeypatch):
    data = bytes(range(256)) * 8000

    async def add(uploads):
        (body := tmp_path / "body").write_bytes(data)
        return (await uploads.add("a" * 64, Received(sha256(data).hex(), len(data), "a/b", body)))[0].blob.content

    async def take_over():
        async with open_uploads(b, Policy(is_open=True)) as successor:
            await b.catalog_sync.sync()
            await add(successor)
            await b.catalog_sync.sync()

    async def late(*arguments, **options):
        await asyncio.create_task(take_over(), context=Context())
        return await remove(*arguments, **options)

    async with two_homes(tmp_path, CatalogMode.UNSET) as (paid, a, b):
        with suppress(Fenced):
            async with open_uploads(a, Policy(is_open=True)) as uploads:
                segment = segment_of(a, content := await add(uploads))
                await a.catalog_sync.sync()
                await uploads.delete("a" * 64, sha256(data).hex())
                remove = a.remove
                monkeypatch.setattr(a, "remove", late)
                await uploads.sweep()
        await b.catalog_sync.sync()
        assert is_paid(paid, segment) and b.catalog.references(content)


async def test_files_of_a_pack_are_put_again_although_the_home_remembers_former_holders(tmp_path):
    photos = [tmp_path / name for name in "xyz"]
    for number, each in enumerate(photos):
        each.write_bytes(bytes([number]) * 200_000)
    async with two_homes(tmp_path) as (_, a, _):
        options = PutOptions(log=True)
        first = await asyncio.gather(*(a.put(each, options) for each in photos))
        with closing(sqlite3.connect(a.catalog.path)) as db, db:
            db.execute("UPDATE segments SET holders = randomblob(length(holders))")
        again = await asyncio.gather(*(a.put(each, options) for each in photos))
        assert [each.content for each in again] == [each.content for each in first]


async def test_any_home_of_a_shared_catalog_releases_what_another_has_pinned(tmp_path):
    async with two_homes(tmp_path, CatalogMode.ON) as (paid, a, b):
        contents = [(await a.put(album(tmp_path / "album", photo))).content for photo in (1, 2)]
        segments = a.catalog.terms.needs()[contents[1]]
        await a.catalog_sync.sync()
        await b.remove(contents)
        assert [is_paid(paid, each) for each in segments] == [False, False]


@pytest.mark.parametrize("accepts", [True, False])
async def test_a_new_copy_replaces_the_earlier_one_only_if_it_is_paid_as_long(tmp_path, accepts):
    async with two_homes(tmp_path) as (paid, a, _):
        content = (await a.put(album(tmp_path / "album", 1), LONG)).content
        earlier, offers = segment_of(a, content), []
        result = await a.put(
            tmp_path / "album", OTHER_COPY, confirm=lambda each: offers.append(each) or accepts or not each.keeps_ms
        )
        assert await days(a) == {content: 400} and result.payment.until_ms >= offers[1].keeps_ms
        assert (result.class_name, is_paid(paid, earlier)) == (("custom", False) if accepts else ("small", True))
        assert result.payment.total <= offers[1].total * accepts and (await check_catalog(a)).is_consistent


async def test_a_put_that_dies_before_it_extends_its_copy_is_finished_by_the_next_command(tmp_path, monkeypatch):
    async with two_homes(tmp_path) as (paid, a, _):
        content = (await a.put(album(tmp_path / "album", 1), LONG)).content
        earlier = segment_of(a, content)
        before(monkeypatch, Replacement, "finish", fail)
        with pytest.raises(UnavailableError):
            await a.put(tmp_path / "album", OTHER_COPY)
        assert is_paid(paid, earlier)
        await a.put(album(tmp_path / "other", 2))
        assert (await days(a))[content] == 400 and not is_paid(paid, earlier)


async def fail():
    raise UnavailableError("the link is down")


async def test_what_a_failed_put_has_stored_stays_for_a_repetition_and_no_longer(tmp_path, monkeypatch):
    async with two_homes(tmp_path) as (paid, a, _):
        await a.put(album(tmp_path / "album", 1))
        before(monkeypatch, PutPayment, "reuse_all", fail)
        with pytest.raises(UnavailableError):
            await a.put(album(tmp_path / "album", 2))
        await a.compact()
        (left,) = (await check_catalog(a)).unused
        assert list(a.catalog.keeping.due(a.network.now_ms() + RESUMABLE_MS + 1)) == [left]
        assert (await check_catalog(a, repair=True)).released == 1 and not is_paid(paid, left)


async def test_a_merge_of_two_copies_keeps_the_later_date_and_pays_for_one(tmp_path):
    async with two_homes(tmp_path, CatalogMode.ON) as (paid, a, b):
        content = (await a.put(album(tmp_path / "album", 1), LONG)).content
        await a.catalog_sync.sync()
        paid.desk.pass_epochs(1)
        await b.put(tmp_path / "album", OTHER_COPY)
        copies = [segment_of(each, content) for each in (a, b)]
        await b.catalog_sync.sync()
        assert await days(a) == await days(b) == {content: 400}
        assert sum(is_paid(paid, each) for each in copies) == 1


async def test_the_same_bytes_stay_until_the_put_and_both_sites_have_dropped_them(tmp_path):
    async with two_homes(tmp_path, CatalogMode.ON) as (paid, a, b):
        content = (await a.put(album(tmp_path / "album", 1))).content
        segment = segment_of(a, content)
        for name in ("blog", "notes"):
            await publish(a, tmp_path / "album", name, keep=1)
        await a.catalog_sync.sync()
        assert len((await removing.remove(b, [content], how_to_force="")).staying[content]) == 2
        with pytest.raises(InputError, match="live version"):
            await removing.remove(b, [content], how_to_force="")
        assert not (await publish(a, album(tmp_path / "next", 2), "blog")).removed and is_paid(paid, segment)
        assert (await publish(b, tmp_path / "next", "notes")).removed == [content] and not is_paid(paid, segment)


async def test_a_site_keeps_its_date_through_a_shorter_term_and_a_build_key(tmp_path):
    async with two_homes(tmp_path) as (_, a, _):
        await publish(a, album(tmp_path / "one", 1), "blog", LONG, keep=1)
        await publish(a, album(tmp_path / "two", 2), "blog", SHORT)
        await create_build_key(a, "blog", 10**12, a.home.client_config(), tmp_path / "ci")
        assert min((await days(a)).values()) == 400
        async with open_client(Home.open(tmp_path / "ci")) as builder:
            await publish(builder, album(tmp_path / "three", 3), "blog")
            assert min((await days(builder)).values()) == 400


async def test_a_repair_restores_a_date_that_a_listing_has_since_shown_as_earlier(tmp_path):
    async with two_homes(tmp_path) as (_, a, _):
        stored = await a.put(album(tmp_path / "album", 1), LONG)
        await a.ledger().submit(a.network.key, Unsponsor(stored.payment.contract, [segment_of(a, stored.content)]))
        assert await days(a) == {stored.content: 14}  # the notice period
        with pytest.raises(InputError, match="not accepted"):
            await check_catalog(a, repair=True, confirm=lambda offer: False)
        assert (await check_catalog(a, repair=True)).extended == 1 and await days(a) == {stored.content: 400}


async def test_a_repair_takes_over_the_date_of_a_forgotten_copy_before_it_releases_that(tmp_path):
    async with two_homes(tmp_path) as (paid, a, b):
        content = (await a.put(album(tmp_path / "album", 1), LONG)).content
        paid.desk.pass_epochs(1)
        await b.put(tmp_path / "album", OTHER_COPY)
        assert (await check_catalog(b, repair=True, only_home=True)).is_consistent
        assert await days(b) == {content: 400} and is_paid(paid, segment_of(b, content))


async def test_a_home_keeps_what_it_has_renewed_when_the_home_that_stored_it_removes_it(tmp_path):
    async with two_homes(tmp_path) as (_, a, b):
        content = (await a.put(album(tmp_path / "album", 1), SHORT)).content
        await b.renew([content], "390d", adopt=True)
        assert (await a.remove([content])).elsewhere == 1 and await days(b) == {content: 400}


async def test_a_build_server_inherits_what_the_owner_has_prepaid_since_its_last_build(tmp_path):
    async with two_homes(tmp_path) as (_, a, _):
        await publish(a, album(tmp_path / "one", 1), "blog", keep=1)
        await create_build_key(a, "blog", 10**12, a.home.client_config(), tmp_path / "ci")
        async with open_client(Home.open(tmp_path / "ci")) as builder:
            await publish(builder, album(tmp_path / "two", 2), "blog")
            await a.renew(await site_contents(a, "blog"), "400d", adopt=True)
            done = await publish(builder, album(tmp_path / "three", 3), "blog")
            assert (await days(builder))[done.stored.content] == 400


async def test_a_shorter_term_applies_only_if_the_account_cannot_afford_the_sites_date(tmp_path):
    async with two_homes(tmp_path) as (_, a, _):
        first = await publish(a, album(tmp_path / "one", 1), "blog", LONG)
        await create_build_key(a, "blog", first.stored.payment.total // 4, a.home.client_config(), tmp_path / "ci")
        async with open_client(Home.open(tmp_path / "ci")) as builder:
            with pytest.raises(InputError, match="insufficient balance"):
                await publish(builder, album(tmp_path / "two", 2), "blog")
            assert "paid only until" in (await publish(builder, tmp_path / "two", "blog", SHORT)).notes[0]


async def test_an_empty_file_is_stored_again_where_sharing_would_exceed_its_quote(tmp_path):
    async with two_homes(tmp_path) as (_, a, _):
        (empty := album(tmp_path / "album", 1) / "empty").touch()
        await a.put(tmp_path / "album", SHORT)
        assert (await a.put(empty, LONG, confirm=lambda offer: True)).payment.segments == 1


@pytest.mark.parametrize("who", [0, 1])
async def test_an_upgraded_home_keeps_the_references_that_its_older_release_did_not_record(tmp_path, who):
    async with two_homes(tmp_path, CatalogMode.ON) as (paid, a, b):
        content = (await a.put(album(tmp_path / "album", 1), LONG)).content
        await publish(a, tmp_path / "album", "blog", SHORT)
        for cid, entry in SyncState(a.catalog.database).entries(each.cid for each in a.catalog.contents()).items():
            records = converted_references(cid, entry)  # as if it had been put in version 1
            a.catalog.wanted.change(cid, lambda _, records=records: records)
        await a.catalog_sync.sync()
        await b.catalog_sync.sync()
        assert (await a.dates())[content].stored_until_ms >= BEGAN_MS + 400 * DAY_MS
        assert (await check_catalog(a)).is_consistent
        rewrite_as_version_1(b.catalog.path, with_references=False)
        Catalog(b.catalog.path).close()  # the upgraded program opens it
        await (a, b)[who].remove([content], which=lambda _, reference: reference.role == "put")
        for each in (b, a):
            await each.catalog_sync.sync()
            assert [one.name for one in each.catalog.references(content)] == ["site/blog"]
        assert is_paid(paid, segment_of(a, content))


async def test_a_renewal_is_promised_in_the_other_home_too(tmp_path):
    async with two_homes(tmp_path, CatalogMode.ON) as (_, a, b):
        content = (await a.put(album(tmp_path / "album", 1), SHORT)).content
        await a.renew([content], "400d")
        for each in (a, b):
            await each.catalog_sync.sync()
            assert [one.until_ms >= BEGAN_MS + 400 * DAY_MS for one in each.catalog.references(content)] == [True]


async def test_a_rollback_to_another_homes_version_renews_only_what_it_quotes(tmp_path):
    async with two_homes(tmp_path) as (_, a, b):
        for number, home in enumerate((a, b)):
            await publish(home, album(tmp_path / str(number), number), "blog", LONG)
        await a.put(tmp_path / "0", PutOptions(term="2000d"))
        offers, earlier = [], await days(b)
        await rollback(b, "blog", confirm=lambda offer: offers.append(offer) or True)
        renewed = {content for content, _ in (await days(b)).items() - earlier.items()}
        assert renewed == {row.content for offer in offers for row in offer.contents}


async def test_a_listed_photo_uses_the_copy_that_its_pack_has_paid_for(tmp_path):
    (photo := album(tmp_path / "album", *range(20)) / "large.jpg").write_bytes(Random(99).randbytes(100_000))
    (other := photo.with_name("other.jpg")).write_bytes(Random(98).randbytes(100_000))
    async with two_homes(tmp_path) as (_, a, _):
        whole, part = [(await a.put(each, SHORT)).content for each in (photo.parent, photo)]
        _, new = await asyncio.gather(*(a.put(each, PutOptions(log=True)) for each in (photo, other)))
        assert segment_of(a, part) == segment_of(a, new.content)
        assert (await days(a))[whole] == 10 and (await check_catalog(a)).is_consistent


async def test_a_version_whose_data_is_paid_for_longer_does_not_extend_the_address(tmp_path):
    async with two_homes(tmp_path) as (_, a, _):
        await publish(a, album(tmp_path / "first", 0), "blog", SHORT)
        _, address = await site_contents(a, "blog")
        await a.renew([address], "20d")
        await a.put(source := album(tmp_path / "second", 1), LONG)
        done = await publish(a, source, "blog", SHORT, confirm=lambda offer: True)
        assert (await days(a))[address] == 30 and done.stored.payment.rent == 0


@pytest.mark.parametrize("other_home", [False, True])
async def test_a_dropped_version_that_is_published_again_before_its_removal_stays(tmp_path, monkeypatch, other_home):
    async def late(*args, **options):
        monkeypatch.undo()
        await asyncio.create_task(publish(b if other_home else a, first, "blog", LONG, keep=2), context=Context())
        await b.catalog_sync.sync()
        return await a.remove(*args, **options)

    async with two_homes(tmp_path, CatalogMode.ON) as (paid, a, b):
        version = (await publish(a, first := album(tmp_path / "first", 0), "blog", LONG)).stored.content
        await a.catalog_sync.sync()
        monkeypatch.setattr(a, "remove", late)
        assert not (await publish(a, album(tmp_path / "second", 1), "blog", LONG, keep=1)).removed
        assert (await site_contents(a, "blog"))[0] == version and is_paid(paid, segment_of(a, version))


async def test_a_version_that_another_publication_has_just_removed_does_not_go_live(tmp_path, monkeypatch):
    async def late(*args):
        monkeypatch.undo()
        await asyncio.create_task(publish(a, album(tmp_path / "second", 1), "blog", LONG, keep=1), context=Context())
        return await sites.change_site(*args)

    async with two_homes(tmp_path) as (paid, a, _):
        version = (await publish(a, first := album(tmp_path / "first", 0), "blog", LONG)).stored.content
        monkeypatch.setattr(sites, "change_site", late)
        with pytest.raises(UnavailableError, match="removed or stored again meanwhile"):
            await publish(a, first, "blog", LONG, keep=2)
        assert (live := (await site_contents(a, "blog"))[0]) != version and is_paid(paid, segment_of(a, live))
        await publish(a, first, "blog", LONG)
        assert (await site_contents(a, "blog"))[0] == version and is_paid(paid, segment_of(a, version))


async def test_a_site_whose_live_version_was_removed_is_published_again_with_some_of_its_files(tmp_path):
    async with two_homes(tmp_path) as (paid, a, _):
        await a.remove([(await publish(a, album(tmp_path / "first", 0), "blog", SHORT)).stored.content])
        version = (await publish(a, album(tmp_path / "second", 0, 1), "blog", SHORT)).stored.content
        assert all(is_paid(paid, each) for each in a.catalog.terms.needs()[version])
