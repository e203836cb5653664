"""The checkpoint that a restore of buckets needs is in its quote."""

import asyncio

import pytest

from dds.client.buckets.restoring import planning, select
from dds.ledger_client.spending import metered
from dds.primitives.errors import OverLimit
from tests.integration.client.test_bucket_repair import no_rounds as no_rounds
from tests.support.network.bucket_kit import ROOM_BYTES, machine, noise, put, session
from tests.support.network.paid_network import paid_network

KEYS = [*map(str, range(200))]


async def fill_the_log(store):
    while store.free_bytes > 30_000:
        await put(store, "filler", noise(0))
    while store.free_bytes > 2500:
        await store.set_setting("filler", noise(store.free_bytes, 1000))


@pytest.mark.parametrize("is_full_at_the_quote", [True, False])
async def test_a_restore_pays_for_a_checkpoint_only_within_its_quote(tmp_path, is_full_at_the_quote):
    async with (
        paid_network(tmp_path, 3) as paid,
        machine(paid, "first", upkeep=False) as (_, store),
        session(paid, "new") as client,
    ):
        keys = KEYS if is_full_at_the_quote else KEYS[:50]
        await store.create_bucket("media")
        await asyncio.gather(*(put(store, key, b"x") for key in keys))
        await store.delete("media", keys)
        paid.desk.now_ms[0] += 1
        if not is_full_at_the_quote:
            async with planning(client, select("media"), room_bytes=ROOM_BYTES) as early:
                await fill_the_log(store)
                with metered() as spent, pytest.raises(OverLimit, match="the quote"):
                    await early.run()
                assert early.planned.cost == spent.reported.total() == 0
        else:
            await fill_the_log(store)
        async with planning(client, select("media"), room_bytes=ROOM_BYTES) as restore:
            with metered() as spent:
                done = await restore.run()
        assert 0 < spent.reported.total() == done.cost <= restore.planned.cost
        async with machine(paid, "third", read_only=True) as (_, snapshot):
            assert snapshot.layers and {key for key, _ in snapshot.list("media").items} == {*keys, "filler"}
