"""Nodes that refuse or do not answer make nobody give up data, and what is really lost can be given up."""

import io

import pytest

from dds.client.buckets.repair import repair_store
from dds.client.catalog_check import check_catalog
from dds.client.discovery.survival import WRITTEN_OFF_MS, by_audits
from dds.client.objects.renewal_loop import Keeper
from dds.client.objects.revival import Reviver
from dds.client.objects.withdrawing import Withdrawal
from dds.client.session import open_client
from dds.gateway.errors import refusal_of
from dds.ledger.records import Absence, Run, Standing
from dds.primitives.errors import LimitError, PaymentRequired, StorageError, UnavailableError
from dds.protocol.lookup import Presence
from dds.storage.client_state.sync_state import SyncState
from dds.wire.log import LOG_PATH
from tests.integration.client.test_bucket_repair import PHOTO, logs_of, lose, no_rounds
from tests.integration.client.test_catalog_sync import add_rows, home_on
from tests.integration.client.test_heads import THREE, holders
from tests.support.network.bucket_kit import OPTIONS, ROOM_BYTES, everything, machine, put, session
from tests.support.network.node_sites import home_of, sites
from tests.support.network.paid_network import genesis, paid_network

__all__ = ["no_rounds"]  # the fixture

MANIFESTS = [("GET", "/v1/content/{cid}")]
FRAGMENTS = [*MANIFESTS, ("GET", "/v1/fragments/{root}"), ("POST", "/v1/read")]
HOLDINGS = [*FRAGMENTS, ("GET", "/v1/segments/{segment}"), ("POST", "/v1/segments")]


def refuse(nodes, routes, kind=UnavailableError):
    async def handle(_request):
        raise kind("not now")

    for node in nodes:
        node.lies = dict.fromkeys(routes, handle)


async def repair(paid, home="writer", **how):
    async with session(paid, home) as client:
        return await repair_store(client, options=OPTIONS, room_bytes=ROOM_BYTES, **how)


@pytest.mark.parametrize("has_layer", [False, True])
async def test_a_repair_gives_up_only_what_is_lost_or_what_the_owner_writes_off(tmp_path, has_layer):
    async with paid_network(tmp_path, 3) as paid:
        async with machine(paid, "writer") as (_, store):
            await store.create_bucket("media")
            await put(store, "photo", PHOTO)
            if has_layer:
                await store.maintain()
        for kind in UnavailableError, LimitError, PaymentRequired, StorageError:
            refuse(paid.nodes, FRAGMENTS, kind)
            with pytest.raises(UnavailableError, match="its holders have it"):
                await repair(paid, give_up_unreachable=True)
        refuse(paid.nodes, HOLDINGS)
        for home in "writer", "new":
            with pytest.raises(UnavailableError, match="may still exist"):
                await repair(paid, home)
        assert (await repair(paid, give_up_unreachable=True, confirm=lambda _: False)).objects == 0
        refuse(paid.nodes, [])
        async with machine(paid, "reader", read_only=True) as (_, store):
            assert await everything(store) == {"photo": PHOTO}


async def test_a_gap_in_a_log_stays_open_while_a_holder_refuses(tmp_path):
    async with paid_network(tmp_path, 3) as paid:
        async with machine(paid, "writer") as (_, store):
            await store.create_bucket("media")
            gap = store._journal.end
            for key in "first", "second":
                await put(store, key, b"post")
        for db in logs_of(paid):
            db.execute("DELETE FROM batches WHERE first = ?", (gap,))
        refuse(paid.nodes[:1], [("POST", LOG_PATH)])
        with pytest.raises(UnavailableError, match="a part of the log"):
            await repair(paid)
        assert (await repair(paid, give_up_unreachable=True)).is_repaired


async def test_a_rebuild_of_the_catalog_skips_only_a_lost_pack(tmp_path):
    async with paid_network(tmp_path, 4) as paid, open_client(home_on(paid, "first")) as first:
        add_rows(first, range(200))
        await first.catalog_sync.sync()
        (pack,) = SyncState(first.catalog.database).root().packs
        async with open_client(home_on(paid, "second")) as second:
            refuse(paid.nodes, FRAGMENTS)
            with pytest.raises(UnavailableError, match="its holders have it"):
                await second.catalog_sync.sync(rebuild=True)
            refuse(paid.nodes, [])
            lose(paid, first, pack.content, range(4))
            await second.catalog_sync.sync(rebuild=True)
            assert not SyncState(second.catalog.database).root().packs


async def test_refusing_holders_among_many_nodes_are_no_404_no_finished_erasure_and_no_reason_to_release(tmp_path):
    async with paid_network(tmp_path, 7) as paid, session(paid, "owner") as owner, session(paid, "new") as new:
        content = (await owner.put(io.BytesIO(PHOTO), OPTIONS)).content
        segments = list(owner.catalog.terms.needs()[content])
        refuse([node for node in paid.nodes if any(node.store.holding(segments))], HOLDINGS)
        with pytest.raises(UnavailableError) as failure:
            await new.stat(content)
        assert refusal_of(failure.value).status == 502
        with pytest.raises(UnavailableError, match="cannot locate"):
            await Withdrawal(new.network, new.catalog, content, new.network.now_ms()).run()
        with pytest.raises(UnavailableError, match="cannot locate"):
            await Reviver(new.network, new.catalog, new.ledger()).ended([content])
        result = await check_catalog(new, repair=True, only_home=True)
        assert (result.released, result.unknown) == (0, segments)


async def test_content_that_its_holders_deny_is_not_renewed(tmp_path):
    async with paid_network(tmp_path, 3) as paid, session(paid, "owner") as owner:
        content = (await owner.put(io.BytesIO(PHOTO), OPTIONS)).content
        owner.catalog.care.keep([content], "50")
        lose(paid, owner, content, shares=(0, 1))
        await owner.contents()
        almost_over_ms = owner.catalog.terms.end(content).ends_ms - 1
        assert not await Keeper(owner.network, owner.catalog, owner.ledger()).renew([content], almost_over_ms)
        assert "1 of its 3 holders answer" in owner.catalog.care.kept()[content].problem


def test_audits_speak_for_a_holder_that_does_not_answer():
    def judged(epoch=12, is_audited=True, **standing):
        return by_audits(Standing(runs=(Run(0, 10, 0),), **standing), params, epoch, is_audited=is_audited)

    params = genesis(3).params
    long = WRITTEN_OFF_MS // params.epoch_ms
    assert judged() is Presence.PRESENT
    assert judged(epoch=100) is judged(is_audited=False) is judged(missed_in_row=long - 1) is Presence.UNKNOWN
    assert judged(missed_in_row=long, absence=Absence(10, 2 * long, 0)) is Presence.UNKNOWN
    assert judged(missed_in_row=long) is Presence.ABSENT


@pytest.mark.parametrize("kind", ["heads", "logs"])
async def test_without_a_ledger_no_anchor_is_stored_in_place_of_one_on_silent_nodes(tmp_path, kind):
    async with sites(tmp_path, 7) as nodes, open_client(home_of(tmp_path / "home", nodes)) as client:
        key = client.heads.key("notes") if kind == "heads" else client.logs.key("notes", ROOM_BYTES)
        await getattr(client, kind).keep(key, THREE)
        for node in holders(nodes, key):
            await node.stop()
        with pytest.raises(UnavailableError, match="may already hold"):
            await getattr(client, kind).keep(key, THREE)
