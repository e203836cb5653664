"""A revocation without a thief loses nothing of the buckets and uploads, whatever time its owner names."""

import asyncio
from contextlib import aclosing
from unittest.mock import patch

import pytest

from dds.client.buckets.reader import read_store, whole
from dds.client.buckets.store import open_store
from dds.client.keys.store_index import UNVERIFIED_MARK
from dds.client.session import open_client
from dds.client.uploads.store import Received
from dds.gateway.blobs import Blobs
from dds.gateway.errors import Refusal
from dds.gateway.interfaces import nothing_refused
from dds.primitives.cid import CID, RAW, cid_from_digest, cid_text
from dds.primitives.errors import NotEnoughNodes
from dds.primitives.hashing import sha256
from dds.primitives.units import CHUNK_BYTES
from dds.protocol.uploads import Access, charged_bytes
from dds.runtime.dates import iso_text
from dds.s3.hosting import Stores
from harness.sim.tester.uploads import KEYS
from harness.sim.tester.world import HOUR_S
from tests.sim.test_bucket_undo import LATE, PACKED, RESTORE, write
from tests.sim.test_carrying_over import begin
from tests.sim.test_inherited_stores import start
from tests.sim.test_restore import wait_days
from tests.sim.test_working_keys import protect
from tests.support.network.bucket_kit import noise
from tests.support.virtual_time import play

PUBLIC = {"acl": b"public-read"}
KEPT, DELETED, TAKEN_DOWN, NEW, NEW_POST = (noise(name, size) for name, size in enumerate([90_000, 91_000, 900, 92_000, 901]))


async def revoke(it, since, backup, *, with_erased=True):
    """Returns the plan's texts by name, and the whole result."""
    done = await it.dds(
        it.home, "key revoke laptop --since", since, *backup, "--erased" if with_erased else "--no-erased", "--yes"
    )
    assert done["cost"] <= done["quote"]
    texts = {}
    for each in done["differences"]:
        texts[each["name"]] = texts.get(each["name"], "") + f"{each['aspect']}: {each['text']}\n"
    return texts, done


async def put(store, bucket, key, data, meta=None):
    async def body():
        yield data

    await store.put(bucket, key, await store.receive(body()), meta or {})


async def contents(store):
    """By bucket and key. All buckets for unverified objects count as one."""
    return {
        f"{'aside' if UNVERIFIED_MARK in bucket else bucket}/{key}": b"".join([chunk async for chunk in store.read(found)])
        for bucket in store.buckets()
        for key, found in store.list(bucket).items
    }


async def moment(world):
    await world.leap(2 * HOUR_S)
    since = iso_text(world.now_ms())
    await world.leap(2 * HOUR_S)
    return since


async def owner_works_on(world):
    it, _ = await begin(world)
    backup = await protect(it)
    it.buckets.term = "1y"
    store, call = await start(it)
    await call(store.create_bucket("media"))
    for name in "shown", "hidden":
        await call(store.create_bucket(name, PUBLIC | {"policy": b"{}"}))
    await call(write(store, PACKED | LATE | {"edited": b"first", "deleted": b"deleted"}))
    await call(put(store, "media", "shared", b"shared", {"acl": "public-read"}))
    await call(store.maintain())
    await call(store.delete("media", [*LATE]))
    await it.buckets.stop()
    since = await moment(world)

    await it.dds(it.home, *RESTORE)
    store, call = await start(it)
    await call(store.configure_bucket("hidden", {"acl": b"private", "policy": None}))
    await call(store.set_meta("media", "shared", {"acl": None}))
    await call(write(store, {"edited": b"second", "brief": b"brief"}))
    await call(store.delete("media", ["deleted", "brief"]))
    for name, settings in ("opened", PUBLIC), ("empty", {}), ("Not_For_S3", {}):
        await call(store.create_bucket(name, settings))
    for name in "shown", "hidden", "opened", "Not_For_S3":
        await call(put(store, name, f"in-{name}", name.encode()))
    log_end_ms = await call(store._terms.log_end_ms())
    plan, _ = await revoke(it, since, backup)  # the server still runs, and only its log has these changes
    await it.buckets.stop()

    await wait_days(world, 16)
    store, call = await start(it)
    media = PACKED | LATE | {"edited": b"first", "deleted": b"deleted", "shared": b"shared"}
    aside = {"edited": b"second", "brief": b"brief", "in-shown": b"shown", "in-Not_For_S3": b"Not_For_S3"}
    assert await call(contents(store)) == {
        **{f"media/{key}": data for key, data in media.items()},
        **{f"aside/{key}": data for key, data in aside.items()},
        "hidden/in-hidden": b"hidden",
        "opened/in-opened": b"opened",
    }
    settings = {name: each.settings for name, each in store.buckets().items() if each.settings or name == "empty"}
    assert settings == {"shown": PUBLIC | {"policy": b"{}"}, "hidden": {"acl": b"private"}, "empty": {}}
    assert not store.head("media", "shared").meta
    assert await call(store._terms.log_end_ms()) >= log_end_ms
    for name in "hidden", "opened", "media/shared":
        assert "visibility: " in plan[name]
    for name in "media/edited", "media/deleted", "media/brief", "media/large", "media/logged", "shown/in-shown", "empty":
        assert "content: " in plan[name]
    assert not plan.keys() & {"shown", *(f"media/{key}" for key in PACKED)}


def test_what_an_owner_has_done_to_buckets_since_is_kept_and_named(tmp_path):
    play(owner_works_on, tmp_path)


async def time_is_far_too_early(world, has_store):
    it, _ = await begin(world)
    backup = await protect(it)
    it.buckets.term = "1y"
    since = None if has_store else await moment(world)
    store, call = await start(it)
    await call(store.create_bucket("media"))
    await call(write(store, PACKED))
    await it.buckets.stop()
    since = since or await moment(world)
    store, call = await start(it)
    await call(store.delete("media", [*PACKED][:4]))
    await call(store.maintain())  # compacts, and replaces the layer of the point
    await call(write(store, {"packed/4": b"edited"}))
    await call(store.maintain())
    await call(write(store, LATE))
    before = await call(contents(store))
    await it.buckets.stop()
    await wait_days(world, 25)  # without a new point, so the ledger keeps those whose layers are gone
    _, done = await revoke(it, since, backup)
    assert "the buckets: no restore point that still exists is old enough to be trusted" in done["notes"], done
    await wait_days(world, 16)
    store, call = await start(it)
    after = await call(contents(store))
    assert {name: data for name, data in after.items() if name.startswith("media/")} == before
    await call(store.maintain())
    assert not store.status().warnings


@pytest.mark.parametrize("has_store", [True, pytest.param(False, marks=pytest.mark.full)])
def test_a_time_before_the_oldest_readable_point_loses_no_object(tmp_path, has_store):
    play(time_is_far_too_early, tmp_path, has_store)


async def nodes_are_offline(world):
    async def create():
        async with open_client(it.home.home) as client, open_store(client, "other") as store:
            await store.create_bucket("media")
            await write(store, LATE)

    async def read():
        async with open_client(it.home.home) as client, read_store(client, "other") as state:
            index = whole(state)
            return {key: b"".join([chunk async for chunk in index.read(found)]) for _, key, found in index.objects()}

    it, _ = await begin(world)
    backup = await protect(it)
    since = await moment(world)
    await world.embed(it.home, "writer").call(create())
    await it.dds(it.home, "catalog sync")
    offline = world.nodes[1:]
    for node in offline:
        world.power_off(node)
    failed = await world.dds(it.home, "key revoke laptop --since", since, *backup, "--yes")
    assert not failed.ok and "too few" in failed.error, failed
    for node in offline:
        world.start(node)
    await world.all_started()
    await revoke(it, since, backup)
    await wait_days(world, 16)
    assert await world.embed(it.home, "reader").call(read()) == LATE


def test_a_named_store_without_a_restore_point_outlasts_an_outage_during_the_revocation(tmp_path):
    play(nodes_are_offline, tmp_path)


async def users_go_on(world, with_erased):
    it, me = await begin(world)
    gateway = it.reading._uploads
    backup = await protect(it)
    for data in KEPT, DELETED, TAKEN_DOWN:
        await gateway.upload_blob(KEYS[0], data)
    await gateway.maintain()
    await gateway.stop()
    since = await moment(world)
    for data in NEW, NEW_POST, KEPT:
        await gateway.upload_blob(KEYS[1], data)
    await gateway.publish()
    await gateway.delete_blob(KEYS[0], sha256(DELETED).hex())
    refused = cid_from_digest(sha256(TAKEN_DOWN), RAW)
    assert await gateway._request("takedown", lambda uploads: uploads.take_down(refused))
    assert await gateway._request("block", lambda it: it.commit(lambda rows: rows.set_access("c" * 64, Access.BLOCKED, None)))
    await gateway.sweep()
    await asyncio.sleep(2)
    it.home = me.home = world.new_host("new-server")
    plan, done = await revoke(it, since, backup, with_erased=with_erased)
    await gateway.stop()
    assert all(any(sha256(data).hex() in each for each in done["erased"]) for data in (DELETED, TAKEN_DOWN))
    assert f"the upload {sha256(NEW).hex()} of {KEYS[1]}" in plan and f"the gateway's user {'c' * 64}" in plan

    started = await gateway._start(it.home)
    uploads = await started.program.call(started.hosted.keeper.writer())
    await started.program.call(uploads.sweep())
    owned = {(key, each.digest): CID(each.blob.content) for key, each in uploads.owners.all_uploads()}
    expected = {KEYS[0]: [KEPT, *[DELETED, TAKEN_DOWN] * with_erased], KEYS[1]: [KEPT, NEW, NEW_POST]}
    assert owned.keys() == {(key, sha256(data).hex()) for key, blobs in expected.items() for data in blobs}
    assert uploads.owners.user(KEYS[1]).objects == 3 and uploads.owners.user("c" * 64).access is Access.BLOCKED
    assert uploads.owners.refused() == [refused] * (not with_erased) and len([*uploads.owners.records()]) == 1
    await gateway.stop()
    await wait_days(world, 16)
    for (_, digest), content in owned.items():
        assert sha256(await me.get(cid_text(content))).hex() == digest
    for data in () if with_erased else (DELETED, TAKEN_DOWN):
        assert not (await world.dds(it.home, "ls", cid_text(cid_from_digest(sha256(data), RAW)))).ok


@pytest.mark.parametrize("with_erased", [True, False])
def test_later_uploads_keep_their_owners_and_erased_ones_return_only_by_choice(tmp_path, with_erased):
    play(users_go_on, tmp_path, with_erased)


async def a_thief_lists_other_bytes(world):
    async def served(data):
        async def read():
            async with (
                open_client(it.home.home) as client,
                aclosing(Blobs(client.network, client, nothing_refused, uploads.owners.blob)) as blobs,
            ):
                answer = await blobs.answer(sha256(data).hex(), "", {}, is_head=False)
                return sha256(b"".join([piece async for piece in answer.body]))

        return await started.program.call(read())

    it, _ = await begin(world)
    gateway = it.reading._uploads
    backup = await protect(it)
    await gateway.upload_blob(KEYS[0], KEPT)
    await gateway.maintain()
    await gateway.stop()
    since = await moment(world)
    honest, wanted, false = (noise(name, CHUNK_BYTES + size) for name, size in [("honest", 1), ("wanted", 1), ("false", 9000)])
    await gateway.upload_blob(KEYS[0], honest)
    (body := world.root / "false").write_bytes(false)
    forged = Received(sha256(wanted).hex(), len(false), "a/b", body)
    assert await gateway._request("forgery", lambda uploads: uploads.add(KEYS[0], forged))
    await asyncio.sleep(2)
    it.home = world.new_host("new-server")
    await revoke(it, since, backup)
    await gateway.stop()

    started = gateway._gateway = await gateway._start(it.home)
    uploads = await started.program.call(started.hosted.keeper.writer())
    assert await served(honest) == sha256(honest)
    with pytest.raises(Refusal, match="no node has a blob"):
        await served(wanted)
    await gateway.upload_blob(KEYS[1], wanted)
    assert await served(wanted) == sha256(wanted)
    gateway._promised.owners.clear()
    gateway._check_owners(uploads.owners, 0)
    assert uploads.owners.total().used_bytes == sum(charged_bytes(len(each)) for each in (KEPT, honest, wanted))


def test_a_later_upload_is_served_only_under_its_own_sha256(tmp_path):
    play(a_thief_lists_other_bytes, tmp_path)


async def a_replica_outlives_its_key(world):
    it, _ = await begin(world, 3)
    backup = await protect(it)
    store, call = await start(it)
    await call(store.create_bucket("media"))
    await it.buckets.stop()
    replica = await it.buckets.start(stolen := it.home, "--read-only")
    await asyncio.sleep(60)
    assert replica.program.is_alive
    await it.dds(world.new_host("new-laptop"), "key revoke laptop --unused --yes", *backup)
    await asyncio.sleep(30)
    assert not replica.program.is_alive and "is revoked" in world.answer_of(replica.program).stderr
    assert await it.buckets.start(stolen, "--read-only") is None


def test_a_replica_stops_serving_when_its_key_is_revoked(tmp_path):
    play(a_replica_outlives_its_key, tmp_path)


async def a_server_that_cannot_write_outlives_its_key(world):
    it, _ = await begin(world, 3)
    store, call = await start(it)
    await call(store.create_bucket("media"))
    await it.buckets.stop()
    other = await it.users.restore(it.owner)
    with patch.object(Stores, "writer", side_effect=NotEnoughNodes("a holder of the log is away")):
        waiting = await it.buckets.start(other)
        await asyncio.sleep(60)
        assert waiting.program.is_alive and not waiting.hosted.store.is_writer
        await protect(it)
        await asyncio.sleep(60)
        assert not waiting.program.is_alive and "has moved" in world.answer_of(waiting.program).stderr
        assert await it.buckets.start(other) is None


def test_a_server_that_waits_to_write_does_not_serve_a_former_keys_buckets(tmp_path):
    play(a_server_that_cannot_write_outlives_its_key, tmp_path)
