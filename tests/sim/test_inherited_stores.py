"""Buckets and uploads pass from key to key, also after a theft: on the real programs in virtual time."""

import asyncio
from random import Random
from unittest.mock import patch

import pytest

from dds.client.checks.identity import examine_identity
from dds.client.keys import forgotten, stores
from dds.client.keys.registration import IS_UNFINISHED
from dds.client.objects import recovery
from dds.client.session import open_client
from dds.client.stores.catalog.sync import CatalogSync
from dds.client.stores.packs import anchor_ends_ms
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, InputError, NotEnoughNodes, UnavailableError
from dds.primitives.hashing import sha256
from dds.protocol.store_logs import DEFAULT_STORE, ROOM_BYTES
from dds.runtime.dates import iso_text
from dds.s3.keys import Keys
from dds.wire.buckets import LABEL_ENDING
from harness.sim.tester.leaps import delete_expired_in_leaps
from harness.sim.tester.theft import stores as thief
from harness.sim.tester.uploads import KEYS
from harness.sim.tester.world import HOUR_S
from tests.sim.test_bucket_undo import FILES, LATE, PACKED, RESTORE, served, write
from tests.sim.test_carrying_over import begin, publish
from tests.sim.test_default_losses import roll_back
from tests.sim.test_inherited_manifests import with_client
from tests.sim.test_restore import now, page_of, wait_days
from tests.sim.test_working_keys import back_up, protect
from tests.support.network.bucket_kit import everything, noise
from tests.support.virtual_time import play

BLOBS = [noise("post", 900), noise("photo", 100_000)]


async def start(it):
    server = await it.buckets.start(it.home)
    return server.hosted.store, server.program.call


async def attack(home):
    async with open_client(home) as client:
        await thief.attack(client)


async def grades(world, host):
    return [each.grade for each in await world.embed(host, "doctor").call(examine_identity(host.home))]


async def check_uploads(it, me):
    gateway = await it.uploads._start(it.home)
    uploads = await gateway.program.call(gateway.hosted.keeper.writer())
    assert await gateway.program.call(uploads.sweep()) == 0
    assert not uploads.owners.refused()
    for data in BLOBS:
        found = await gateway.program.call(uploads.find(KEYS[0], sha256(data).hex()))
        assert await me.get(cid_text(CID(found.blob.content))) == data
    await it.uploads.stop()


async def stores_outlast_two_keys(world):
    async def interrupted(*_):
        raise UnavailableError("interrupted")

    it, me = await begin(world)
    it.uploads = it.reading._uploads
    it.buckets.term = "1y"
    store, call = await start(it)
    await call(store.create_bucket("media", {"acl": b"public-read"}))
    await call(write(store, PACKED))
    await call(store.maintain())
    await call(write(store, LATE))
    objects = store.list("media").items
    await call(store.delete("media", ["logged", "large"]))
    await call(store._upkeep.round())
    for data in BLOBS:
        await it.uploads.upload_blob(KEYS[0], data)
    pack = store.piece(store.head("media", "packed/0").extents[0].piece).pack
    owner = it.buckets.server.hosted.server._owner
    keys = Keys(it.home.home).active()
    left_behind = me.other_home("forgotten")
    assert (await grades(world, it.home), await grades(world, left_behind)) == (["warn"], [])
    backup = await back_up(it)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(stores._Store, "_list", interrupted)
        assert "interrupted" in (await world.dds(it.home, "key protect", *backup, "--name", "laptop", "--yes")).stderr
    with pytest.raises(DDSError):
        await call(write(store, {"missed": b"missed"}))
    assert "moved to a working key" in (await world.dds(left_behind, "s3 run")).stderr
    await it.dds(it.home, "key protect", *backup, "--name", "laptop", "--yes")

    store, call = await start(it)
    assert Keys(it.home.home).active() == keys and not await grades(world, it.home)
    await call(write(store, {"second": b"second"}))
    assert not store.piece(store.head("media", "second").extents[0].piece).secret
    await it.buckets.stop()
    assert stores.NEW_CREDENTIALS in (await it.dds(it.home, "key revoke laptop --unused", *backup, "--yes"))["notes"]
    await it.dds(it.home, *RESTORE)
    store, call = await start(it)
    assert store.list("media").items[:-1] == objects and store.pack(pack).live
    assert store.bucket("media").settings == {"acl": b"public-read"}
    assert it.buckets.server.hosted.server._owner == owner
    assert Keys(it.home.home).active() and not Keys(it.home.home).find(keys[0].id)
    assert await call(store._terms.log_end_ms()) >= it.buckets._bucket.until_ms
    await call(store.delete("media", [*PACKED][:4]))
    await call(store.maintain())
    assert store.pack(pack) is None  # it was compacted
    await it.buckets.stop()
    await wait_days(world, 16)
    assert await served(it) == dict([*FILES.items()][4:]) | {"second": b"second"}
    await check_uploads(it, me)
    await it.dds(it.home, "catalog check")


async def stores_come_back_after_a_theft(world):
    it, me = await begin(world)
    it.uploads = it.reading._uploads
    await me.put("photo", noise("own", 100_000), "--term", "1y")
    backup = await protect(it)
    it.buckets.term = "1y"
    store, call = await start(it)
    await call(store._upkeep.round())
    assert len(await call(store.points.read())) == 1
    await call(store.create_bucket("media"))
    await call(store.create_bucket("shown", {"acl": b"public-read"}))
    await call(write(store, FILES | {"dead": noise("dead", 200_000)}))
    await call(store.maintain())
    await call(store.delete("media", ["dead"]))
    await call(store.maintain())  # compacts after its checkpoint
    await it.buckets.stop()
    await wait_days(world, 3)  # so the compacted pack is gone on day 13
    for data in BLOBS:
        await it.uploads.upload_blob(KEYS[0], data)
    assert await it.uploads._request("checkpoint", lambda uploads: uploads.store.maintain())
    await it.uploads.stop()
    await world.leap(2 * HOUR_S)
    since = iso_text(world.now_ms())
    await world.embed(stolen := it.home, "thief").call(attack(stolen.home))
    await wait_days(world, 13)
    it.home = me.home = world.new_host("new-server")
    done = await it.dds(it.home, "key revoke laptop --since", since, *backup, "--erased", "--yes")
    assert await grades(world, stolen) == ["fail"]
    for words in "the buckets: restored as at the restore point of", "4 buckets: media, ", "media/planted":
        assert any(words in note for note in done["notes"]), done["notes"]
    await wait_days(world, 3)
    store, call = await start(it)
    found = await call(everything(store))
    assert found == FILES | {"planted": thief.FORGED, "dead": thief.FORGED}, ([*found], done["notes"])
    assert not store.bucket("media").settings and not store.head("media", "planted").meta
    assert not store.list("shown").items and len(store.buckets()) == 4
    assert thief.FORGED not in store.settings().values()
    await call(store.maintain())
    assert not store.status().warnings
    await check_uploads(it, me)

    last_day = {"new": b"new", "video": noise("video", 600_000)}  # only the log has these
    await call(write(store, last_day | {"logged": b"edited"}))
    await asyncio.sleep(2)
    since = iso_text(world.now_ms())
    await call(store.delete("media", ["new"]))
    before = store.buckets().keys()
    await it.dds(it.home, "key revoke laptop --since", since, *backup, "--yes")
    await it.buckets.stop()
    store, call = await start(it)
    assert await call(everything(store)) == found | last_day
    (aside,) = store.buckets().keys() - before
    assert [(key, each.size) for key, each in store.list(aside).items] == [("logged", len(b"edited"))]


def test_objects_history_and_uploads_outlast_two_keys(tmp_path):
    play(stores_outlast_two_keys, tmp_path)


def test_the_last_restore_point_comes_back_after_a_theft(tmp_path):
    play(stores_come_back_after_a_theft, tmp_path)


async def a_revocation_is_interrupted_before_it_lists_a_wide_store(world):
    def anchor_of(client):
        return client.logs.key(DEFAULT_STORE + LABEL_ENDING, ROOM_BYTES).anchor

    async def log_of(client):
        return cid_text(anchor_of(client).content)

    async def endowed_until(client):
        return (await anchor_ends_ms(client.network, anchor_of(client).segment))[1]

    it, _ = await begin(world, 5)
    backup = await protect(it)
    it.users.any_class = lambda: ("--class", "custom", "-k", 1, "-m", 4)
    store, call = await start(it)
    await call(store.create_bucket("media"))
    await call(write(store, PACKED))
    await call(store.maintain())
    await it.buckets.stop()
    await it.dds(it.home, "endow", await with_client(world, it.home, log_of), "0.05", "--yes")
    promised_ms = await with_client(world, it.home, endowed_until)
    words = "key revoke laptop --unused --yes", *backup
    with patch.object(stores._Store, "_list", side_effect=InputError("it ends here")):
        assert not (await world.dds(it.home, *words)).ok
    done = await it.dds(it.home, *words)
    assert done["quote"] / 2 < done["cost"] <= done["quote"]
    until_ms = await with_client(world, it.home, endowed_until)
    assert until_ms >= promised_ms - 24 * HOUR_S * 1000 > world.now_ms()


def test_a_repeated_revocation_quotes_the_log_in_its_own_class(tmp_path):
    play(a_revocation_is_interrupted_before_it_lists_a_wide_store, tmp_path)


async def the_buckets_have_expired(world, is_revoked):
    it, me = await begin(world, 3, renews=False)
    await me.put("kept", FILES["logged"], "--term", "1y")
    backup = await (protect(it) if is_revoked else back_up(it))
    it.buckets.term = "30d"
    store, call = await start(it)
    await call(store.create_bucket("media"))
    await call(write(store, LATE))
    await it.buckets.stop()
    delete_expired_in_leaps(world)
    await world.leap(50 * 86_400)
    notes = (await it.dds(it.home, "key revoke laptop --unused" if is_revoked else "key protect", *backup, "--yes"))["notes"]
    assert "the buckets: the log has expired, and its holders have deleted it" in notes, notes
    assert await me.get("kept") == FILES["logged"]
    store, call = await start(it)
    await call(store.create_bucket("later"))


@pytest.mark.parametrize("is_revoked", [False, True])
def test_buckets_that_have_expired_block_no_succession(tmp_path, is_revoked):
    play(the_buckets_have_expired, tmp_path, is_revoked)


async def the_ledger_forgets_what_a_stolen_key_has_stored(world):
    it, me = await begin(world, 3)
    it.uploads = it.reading._uploads
    backup = await protect(it)
    await me.put("earlier", FILES["logged"], "--term", "1y")
    await world.leap(2 * HOUR_S)
    snapshot = world.snapshot(world.ledger)
    photo = await me.put("photo", data := noise("own", 100_000), "--term", "2y")
    await it.dds(it.home, "put", it.users.write({"note": b"posted"}, "notes") / "note", "--yes")
    site = await publish(it, 1)
    it.buckets.term = "1y"
    store, call = await start(it)
    await call(store.create_bucket("media"))
    await call(write(store, PACKED))
    await call(store.maintain())
    await call(write(store, LATE))
    await it.buckets.stop()
    for blob in BLOBS:
        await it.uploads.upload_blob(KEYS[0], blob)
    await it.uploads.stop()
    await roll_back(world, snapshot)
    revocation = "key revoke laptop --since", await now(world), *backup, "--yes"
    stolen = it.home
    it.home = me.home = world.new_host("new-server")
    with pytest.MonkeyPatch.context() as before_the_reports:
        for module in forgotten, recovery:
            before_the_reports.setattr(module, "is_recovery_open", lambda until, epoch: False)
        unnoticed = await world.dds(it.home, *revocation)
    assert "too few nodes have reported" in unnoticed.error and await grades(world, stolen) == ["fail"]
    done = await it.dds(it.home, *revocation)
    assert forgotten.RECOVERED in done["notes"] and forgotten.SHORTENED not in done["notes"]
    assert done["cost"] <= done["quote"]
    assert not (await it.dds(it.home, "recover --yes"))["contents"]
    assert (await me.get("photo"), await me.get("note")) == (data, b"posted")
    assert (await it.dds(it.home, "stat photo"))["paid_until_ms"] >= photo["payment"]["until_ms"] - 2 * HOUR_S * 1000
    assert await page_of(it, site) == Random(1).randbytes(200_000)
    store, call = await start(it)
    assert await call(everything(store)) == FILES
    assert await call(store._terms.log_end_ms()) > world.now_ms() + 360 * 24 * HOUR_S * 1000
    await check_uploads(it, me)


def test_a_revocation_registers_what_the_ledger_has_forgotten(tmp_path):
    play(the_ledger_forgets_what_a_stolen_key_has_stored, tmp_path)


async def the_ledger_forgets_an_unfinished_succession(world, is_revoked):
    it, _ = await begin(world, 3)
    snapshot = world.snapshot(world.ledger)
    backup = await (protect(it) if is_revoked else back_up(it))
    await it.buckets.put_small()
    await it.buckets.stop()
    words = "key revoke laptop --unused" if is_revoked else "key protect", *backup, "--yes"
    with patch.object(stores._Store, "_publish" if is_revoked else "_list", side_effect=UnavailableError("the nodes are full")):
        assert not (await world.dds(it.home, *words)).ok
    await roll_back(world, snapshot)
    with patch.object(CatalogSync, "pull", side_effect=NotEnoughNodes("its holders are offline")):
        assert "whose catalog cannot be read" in (await world.dds(it.home, *words)).error
    repeated = await world.dds(it.home, *words)
    assert repeated.ok and "was unfinished" in repeated.stderr, repeated.error
    assert not await it.buckets.check(await it.buckets.start(it.home))
    assert not (await it.dds(it.home, "recover --yes"))["contents"]


@pytest.mark.parametrize("is_revoked", [False, True])
def test_an_unfinished_revocation_is_repeated_after_a_rollback(tmp_path, is_revoked):
    play(the_ledger_forgets_an_unfinished_succession, tmp_path, is_revoked)


async def a_thief_marks_a_finished_succession_as_unfinished(world):
    async def forge(client):
        client.catalog.secrets.put({IS_UNFINISHED: b"1"})
        await client.catalog_sync.sync()

    it, _ = await begin(world, 3)
    snapshot = world.snapshot(world.ledger)
    backup = await protect(it)
    await it.dds(it.home, "key revoke laptop --unused", *backup, "--yes")
    await with_client(world, it.home, forge)
    await roll_back(world, snapshot)
    world.connect(trusted := world.new_host("trusted"))
    done = await world.dds(trusted, "key fund laptop 0.1", *backup)
    assert "knows them again" in done.stderr and "was unfinished" not in done.stderr


def test_a_forged_mark_does_not_bring_a_revoked_key_back(tmp_path):
    play(a_thief_marks_a_finished_succession_as_unfinished, tmp_path)
