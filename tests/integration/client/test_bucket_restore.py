"""Restoring buckets and uploads on real nodes: from the log, after its loss, and without money."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from hashlib import md5, sha256

import pytest

from dds.client.alerts.notices import read_notices
from dds.client.buckets.restoring import planning, select
from dds.client.buckets.store import open_store
from dds.client.uploads.restoring import find_lost, restore_owners
from dds.client.uploads.store import Received, open_uploads, read_owners
from dds.ledger.records import ACCOUNTS
from dds.primitives.cid import cid_of
from dds.protocol.buckets.errors import Damaged, OutOfMoney
from dds.protocol.uploads import Policy
from dds.wire.buckets import Root, ShortCommit, seal
from dds.wire.ledger import Transfer
from tests.integration.client.test_bucket_repair import logs_of, lose, repair
from tests.integration.client.test_bucket_repair import no_rounds as no_rounds
from tests.support.ledger.ledger_desk import CREATOR
from tests.support.network.bucket_kit import OPTIONS, ROOM_BYTES, everything, get, machine, noise, put, session
from tests.support.network.paid_network import WITNESS, paid_network

FILES = {"small": noise(1), "large": noise(2, 40_000), "empty": b""}


async def restore(paid, at_ms=None):
    async with session(paid, "new") as client, planning(client, select("media", at_ms), room_bytes=ROOM_BYTES) as planned:
        return await planned.run()


async def fill(store):
    await store.create_bucket("media")
    for key, data in FILES.items():
        await put(store, key, data)


async def contents(paid):
    async with machine(paid, "first") as (_, store):
        await store.maintain()
        assert store.status().warnings == []
        assert not await store._packs.unpaid(set(store.packs()))
        return await everything(store)


async def overwrite_log(client, store):
    """As a faulty client with the key might."""
    key = store._journal.key
    opened = await client.logs.open(key)
    await opened.truncate(opened.end, seal(key.signer.seed, bytes(16), Root(store.id, store.turn + 1)))
    await opened.close()


@pytest.mark.parametrize("is_quoted_again", [False, True])
async def test_what_a_server_packs_and_releases_after_the_quote_is_restored_and_paid(tmp_path, is_quoted_again):
    async with paid_network(tmp_path, 3) as paid:
        async with machine(paid, "first") as (_, store), session(paid, "new") as client:
            await fill(store)
            await store.delete("media", [*FILES])
            paid.desk.now_ms[0] += 1
            async with planning(client, select("media"), room_bytes=ROOM_BYTES) as planned:
                await store.maintain()
                if not is_quoted_again:
                    await planned.run()
        assert (await restore(paid)).objects == (3 if is_quoted_again else 0)
        async with machine(paid, "first", read_only=True) as (_, store):
            assert is_quoted_again or ShortCommit in map(type, (await store._finder.look()).commits)
        assert await contents(paid) == FILES


async def test_a_restore_of_thumbnails_sends_under_two_percent_of_them(tmp_path):
    files = {f"thumbs/{noise(number, 4).hex()}.jpg": noise(number) for number in range(2000)}
    keys = [*files]
    async with paid_network(tmp_path, 16) as paid:
        async with session(paid, "first") as client, open_store(client, options=replace(OPTIONS, k=10, m=6)) as store:
            await store.create_bucket("media")
            at_ms = paid.desk.now_ms[0]
            for some in files, dict.fromkeys(keys[::2], b"ruined"):
                await asyncio.gather(*(put(store, key, data) for key, data in some.items()))
                paid.desk.now_ms[0] += 1
            assert {each.entry.tier[:2] for each in store.packs().values()} == {(10, 6)}
            for half in keys[:1000], keys[1000:]:
                await store.delete("media", half)
            await store.maintain()
        paid.desk.now_ms[0] += 1
        async with session(paid, "new") as client, planning(client, select("media", at_ms)) as planned:
            await planned.run()
            assert client.network.client.total().sent_bytes < sum(map(len, files.values())) // 50
        async with session(paid, "third") as client, open_store(client, read_only=True) as store:
            assert {key: store.head("media", key).etag for key in keys} == {key: md5(files[key]).hexdigest() for key in keys}
            assert [await get(store, key) for key in keys[::99]] == [files[key] for key in keys[::99]]


async def test_a_restore_into_a_nearly_full_log_makes_no_checkpoint(tmp_path):
    keys = [*map(str, range(200))]
    async with paid_network(tmp_path, 3) as paid:
        async with machine(paid, "first", upkeep=False) as (_, store):
            await store.create_bucket("media")
            await asyncio.gather(*(put(store, key, b"x") for key in keys))
            await store.delete("media", keys)
            while store.free_bytes > 30_000:
                await put(store, "filler", noise(0))
        paid.desk.now_ms[0] += 1
        assert (await restore(paid)).objects == len(keys)
        async with machine(paid, "first", read_only=True) as (_, store):
            assert not store.layers and not store.packs()


async def test_a_repair_keeps_what_was_restored_and_what_can_be(tmp_path):
    async with paid_network(tmp_path, 3) as paid:
        async with machine(paid, "first") as (_, store):
            await fill(store)
            await store.delete("media", ["small"])
            gap = store.position
            await store.delete("media", ["large"])
        paid.desk.now_ms[0] += 1
        await restore(paid)
        async with machine(paid, "first") as (_, store):
            await put(store, "logged", b"logged")
            await store.delete("media", ["logged"])
        for db in logs_of(paid):
            db.execute("DELETE FROM batches WHERE first = ?", (gap,))
        with pytest.raises(Damaged, match="a restore has brought back"):
            await restore(paid)
        assert (await repair(paid, "first")).is_repaired
        assert await contents(paid) == FILES
        await restore(paid)
        assert await contents(paid) == FILES | {"logged": b"logged"}


async def test_a_restore_point_outlives_an_overwritten_log(tmp_path):
    async with paid_network(tmp_path, 3) as paid:
        async with machine(paid, "first") as (client, store):
            await fill(store)
            await store.set_setting("key/revoked", b"secret")
            await store.maintain()
            at_ms = paid.desk.now_ms[0]
            paid.desk.now_ms[0] += 1
            await overwrite_log(client, store)
        async with machine(paid, "first") as (_, store):
            await store.maintain()  # releases every pack
            assert not store.buckets()
        assert (await restore(paid, at_ms)).created == ["media"]
        assert await contents(paid) == FILES
        async with machine(paid, "new", read_only=True) as (_, store):
            assert not store.settings("key/")


async def test_a_restore_point_that_cannot_be_read_is_a_problem(tmp_path):
    async with paid_network(tmp_path, 3) as paid:
        async with machine(paid, "first") as (client, store):
            await fill(store)
            await store.maintain()
            at_ms, layers = paid.desk.now_ms[0], list(store.layers)
            paid.desk.now_ms[0] += 1
            await overwrite_log(client, store)
            lose(paid, client, *layers)
        async with machine(paid, "first") as (_, store):
            await store.create_bucket("media")
        assert "restore point" in (await restore(paid, at_ms)).problems[0]


async def test_a_version_whose_data_is_gone_replaces_nothing(tmp_path):
    async with paid_network(tmp_path, 3) as paid:
        async with machine(paid, "first") as (client, store):
            await fill(store)
            lose(paid, client, *store.packs())
            paid.desk.now_ms[0] += 1
            for key in FILES:
                await put(store, key, b"later")
        assert (await restore(paid, paid.desk.now_ms[0] - 1)).unavailable == ["media/large"]
        assert await contents(paid) == FILES | {"large": b"later"}


async def test_without_money_history_gives_way_to_deletions(tmp_path):
    keys = [*map(str, range(60))]
    async with paid_network(tmp_path, 3) as paid, machine(paid, "first") as (_, store):
        await store.create_bucket("media")
        await asyncio.gather(*(put(store, key, b"x", meta={"note": noise(key, 1000).hex()}) for key in keys))
        await store.maintain()
        await paid.ledger.submit(CREATOR, Transfer(WITNESS.public, (await paid.ledger.find(ACCOUNTS, CREATOR.public)).balance))
        await store.delete("media", keys[:1])
        posts = await asyncio.gather(*(put(store, f"post/{n}", noise(n)) for n in range(30)), return_exceptions=True)
        assert OutOfMoney in map(type, posts)
        await store.delete("media", keys)
        assert [*store.history.changed_keys("media", "")] == keys[:1]
        await store._upkeep.round()
        assert "deletions are not recorded" in str(store.status().warnings)


async def test_owners_come_back_but_no_deletion_or_takedown_does(tmp_path):
    names = b"kept", b"deleted", b"refused", *(b"swept %d" % number for number in range(5))
    digests = {name: sha256(name).hexdigest() for name in names}
    key = "ab" * 32
    async with paid_network(tmp_path, 3) as paid, session(paid, "gateway") as client:
        async with open_uploads(client, Policy(is_open=True)) as uploads:
            for name, digest in digests.items():
                await uploads.add(key, Received(digest, len(name), "text/plain", name))
            await uploads.add("cd" * 32, Received(digests[b"deleted"], 7, "text/plain", b"deleted"))
            kept = uploads.owners.upload(key, digests[b"kept"])
            await uploads.store.maintain()
            await uploads.delete(key, digests[b"deleted"])
            await uploads.store.maintain()
            for name in names[3:]:
                await uploads.delete(key, digests[name])
            await uploads.sweep()
            assert "5 uploads" in str(read_notices(client.home, client.network.now_ms()))
            await overwrite_log(client, uploads.store)
        async with open_uploads(client, Policy()) as uploads:
            await uploads.commit(lambda rows: rows.set_refused(cid_of(b"refused"), is_refused=True))
        await restore_owners(client, await find_lost(client, 0))
        async with read_owners(client) as owners:
            assert owners.listing(key, 10) == [kept]
            assert owners.total().objects == 2
        assert not await find_lost(client, 0)
