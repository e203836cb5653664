"""A store of buckets whose log is not as its writer left it. Nothing is released or created because an answer was missing."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from dds.client.buckets import journal
from dds.client.buckets.finding import Finder
from dds.client.buckets.upkeep import Upkeep
from dds.client.replicated.log.holders import Holders
from dds.client.replicated.log.keys import LogKey
from dds.client.replicated.log.logs import Logs
from dds.primitives.errors import NotEnoughNodes, NotFoundError, UnavailableError
from dds.protocol.buckets.errors import Damaged
from dds.storage.homes.catalog_mode import CatalogMode, set_catalog_mode
from dds.storage.homes.home import Home
from dds.transport.routes import Request, Response
from dds.wire.heads import HEADS_PATH
from dds.wire.log import LOG_PATH
from tests.support.network.bucket_kit import (
    ROOM_BYTES,
    chunks,
    everything,
    log_holders,
    machine,
    noise,
    put,
    saved_logs,
    session,
)
from tests.support.network.paid_network import paid_network

PHOTO = noise("photo", 40_000)  # a pack of its own


@pytest.fixture(autouse=True)
def no_rounds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Upkeep, "run", lambda _: asyncio.sleep(0))
    monkeypatch.setattr(journal, "YIELD_S", 0)


async def down(_request: Request) -> Response:
    return Response(503)


async def test_a_writer_goes_on_when_whoever_opened_its_log_does_not_take_over(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 3) as paid, machine(paid, "writer") as (_, store), session(paid, "other") as other:
        key = other.logs.key("default.buckets", ROOM_BYTES)
        await store.create_bucket("media")
        await other.logs.open(key)
        await put(store, "post", b"post")
        cut = await store._journal.cut()
        await other.logs.open(key)
        await store._journal.truncate(cut._replace(position=store._journal.start, stamp=0), cut.root)
        async with machine(paid, "reader", read_only=True) as (_, snapshot):
            assert await everything(snapshot) == {"post": b"post"} and snapshot.turn == 1


async def test_no_write_is_acknowledged_that_only_names_unpaid_data(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 3) as paid, machine(paid, "writer") as (client, store):
        await store.create_bucket("media")
        photo, upload = await put(store, "photo", PHOTO), await store.create_upload("media", "film")
        part = await store.put_part("media", "film", upload.id, 1, await store.receive(chunks(PHOTO)))
        await paid.stop_rent(client.catalog, store.packs())
        for write in (
            lambda: store.copy(photo, "media", "copy", {}),
            lambda: store.copy_part(photo, "media", "film", upload.id, 2),
            lambda: store.complete_upload("media", "film", upload.id, [(1, part.etag)]),
        ):
            with pytest.raises(UnavailableError, match="no longer paid for"):
                await write()
        await store.copy(await put(store, "photo", PHOTO), "media", "copy", {})
        assert await everything(store) == {"photo": PHOTO, "copy": PHOTO}


async def test_a_writer_stores_again_what_all_holders_have_lost(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 3) as paid:
        async with machine(paid, "writer") as (_, store):
            await store.create_bucket("media")
            restore = saved_logs(paid)
            await put(store, "photo", PHOTO)
            await store.maintain()
            await put(store, "post", b"post")
            restore()
            await store._journal._log.close()
            await put(store, "late", b"late")
            await store.maintain()
            assert store.status().warnings == []
        for home in "writer", "new":
            async with machine(paid, home) as (_, store):
                assert await everything(store) == {"photo": PHOTO, "post": b"post", "late": b"late"}


async def test_a_home_does_not_write_on_a_log_that_lacks_what_it_wrote(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 3) as paid:
        async with machine(paid, "writer") as (_, store):
            await store.create_bucket("media")
            await put(store, "post", b"post")
            go_back = saved_logs(paid)
            await put(store, "photo", PHOTO)
        come_back = saved_logs(paid)
        go_back()
        with pytest.raises(Damaged, match="the last 1 record that this home wrote"):
            await machine(paid, "writer").__aenter__()
        async with machine(paid, "writer", read_only=True, partial=True) as (_, snapshot):
            assert await everything(snapshot) == {"post": b"post"}
            with pytest.raises(Damaged):  # not NoSuchKey
                snapshot.head("media", "photo")
        come_back()
        async with machine(paid, "writer") as (_, store):
            assert await everything(store) == {"post": b"post", "photo": PHOTO}


async def test_a_layer_is_kept_while_a_truncation_that_one_holder_carried_out_may_still_name_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with paid_network(tmp_path, 3) as paid:
        async with machine(paid, "writer") as (_, store):
            await store.create_bucket("media")
            await put(store, "post", b"post")
            (witness, *others), truncate = log_holders(paid, store), store._journal.truncate

            async def on_one_holder(*arguments: object) -> None:
                for node in others:
                    node.lies["POST", LOG_PATH] = down
                await truncate(*arguments)

            monkeypatch.setattr(store._journal, "truncate", on_one_holder)
            with pytest.raises(NotEnoughNodes):
                await store._checkpoints.make()
        witness.lies, others[0].lies, others[1].lies = others[0].lies, {}, {}
        async with machine(paid, "writer") as (_, store):
            await store._upkeep.round()
            assert store.status().warnings == []
        witness.lies = {}
        async with machine(paid, "writer", read_only=True) as (_, snapshot):
            layers = {layer.content for layer in snapshot._journal.root.layers}
            assert layers and layers <= {note.cid for note in await snapshot._packs.notes()}
            assert await everything(snapshot) == {"post": b"post"} and snapshot.turn == 2


async def test_a_new_home_does_not_create_a_store_whose_log_only_the_ledger_has_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def unregistered(*_: object) -> None:
        """As after the ledger was replaced."""

    async with paid_network(tmp_path, 3) as paid:
        async with machine(paid, "writer") as (_, store):
            await store.create_bucket("media")
            await put(store, "post", b"post")
        monkeypatch.setattr(Logs, "_find", unregistered)
        with pytest.raises(NotFoundError, match="the ledger does not list it"):
            await machine(paid, "new").__aenter__()
        async with machine(paid, "new", read_only=True, partial=True) as (_, snapshot):
            assert await everything(snapshot) == {"post": b"post"}


async def test_a_new_home_asks_the_catalog_before_it_creates_a_store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def find(logs: Logs, key: LogKey) -> Holders | None:
        """As after a rollback that no node has reported yet."""
        return None if key.label.endswith(".buckets") else await real(logs, key)

    async def nobody(_: object) -> None:
        """Its holders are silent."""

    real = Logs._find
    async with paid_network(tmp_path, 3) as paid:
        async with machine(paid, "writer") as (client, store):
            await store.create_bucket("media")
            set_catalog_mode(client.home, CatalogMode.ON)
            await client.catalog_sync.sync()
        monkeypatch.setattr(Logs, "_find", find)
        monkeypatch.setattr(Finder, "_is_still_held", nobody)
        with pytest.raises(NotFoundError, match="which the catalog lists"):
            await machine(paid, "new").__aenter__()


async def test_a_first_start_does_not_wait_for_silent_nodes(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 9) as paid:
        for node in paid.nodes[:3]:
            node.lies["POST", HEADS_PATH] = down
        async with machine(paid, "writer") as (_, store):
            await store.create_bucket("media")


async def test_a_pack_that_another_home_has_released_is_no_failure(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 3) as paid:
        async with machine(paid, "first") as (first, store):
            await store.create_bucket("media")
            await put(store, "photo", PHOTO)
            set_catalog_mode(Home(tmp_path / "first"), CatalogMode.ON)
            await first.catalog_sync.sync()
        async with machine(paid, "second") as (_, store):
            await store.delete("media", ["photo"])
            await store.maintain()
        async with machine(paid, "first") as (_, store):
            await store.maintain()
            assert store.status().warnings == []
