"""A damaged store of buckets serves what is left, says what is missing, releases nothing, and can be repaired."""

from __future__ import annotations

import asyncio
import json
import sqlite3
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from functools import partial
from itertools import product
from pathlib import Path

import pytest

from dds.apps.cli.main import run
from dds.client.buckets import layers
from dds.client.buckets.repair import RepairReport, repair_store
from dds.client.buckets.upkeep import Upkeep
from dds.client.session import ClientSession
from dds.ledger.records import SEGMENTS
from dds.primitives.cid import CID
from dds.primitives.errors import UnavailableError
from dds.protocol.buckets.errors import Damaged
from dds.protocol.buckets.salvage import LostObject
from dds.s3.hosting import Hosted, Settings, hosting
from dds.storage.fragments.upkeep import Upkeep as Sweeper
from tests.support.network.bucket_kit import OPTIONS, ROOM_BYTES, everything, get, machine, noise, put, saved_logs, session
from tests.support.network.in_thread import in_thread
from tests.support.network.paid_network import PaidNetwork, paid_network

PHOTO = noise("photo", 40_000)  # a pack of its own


@pytest.fixture(autouse=True)
def no_rounds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Upkeep, "run", lambda _: asyncio.sleep(0))


def lose(paid: PaidNetwork, client: ClientSession, content: bytes, shares: Iterable[int] = range(3)) -> None:
    for node, segment, share in product(paid.nodes, client.catalog.terms.needs()[CID(content)], shares):
        node.store.config = replace(node.store.config, trash_window_ms=0)
        if node.store.release(segment, share):
            node.store.drop_manifests(CID(content))
            Sweeper(node.store).sweep_step()


def logs_of(paid: PaidNetwork) -> Iterator[sqlite3.Connection]:
    for path in paid.directory.glob("node-*/logs.sqlite"):
        with closing(sqlite3.connect(path)) as db, db:
            yield db


async def repair(paid: PaidNetwork, home: str, *, agree: bool = True) -> RepairReport:
    async with session(paid, home) as client:
        return await repair_store(client, options=OPTIONS, room_bytes=ROOM_BYTES, confirm=lambda _: agree)


async def check_repaired(paid: PaidNetwork, home: str, expected: dict[str, bytes]) -> None:
    """It takes writes, pays for nothing else, and a new machine finds it healthy."""
    async with machine(paid, home) as (_, store):
        await put(store, "late", b"late")
        await store.maintain()
        assert store.status().warnings == [] and await everything(store) == expected | {"late": b"late"}
        needed = {piece.pack for _, piece in store.pieces()} | {layer.content for layer in store._journal.root.layers}
        assert await store._packs.listed() == needed
    report = await repair(paid, "checker")
    assert not report.is_damaged and not report.is_repaired and report.objects == len(expected) + 1


@asynccontextmanager
async def served_with_a_gap(directory: Path) -> AsyncIterator[tuple[PaidNetwork, Hosted]]:
    async with paid_network(directory, 3) as paid:
        async with machine(paid, "writer") as (_, store):
            gap = store._journal.end
            await store.create_bucket("media")
            await put(store, "unknown", PHOTO)
            await put(store, "original", b"original")
            await store.copy(store.head("media", "original"), "media", "copy", {})
            await put(store, "post", b"post")
        for db in logs_of(paid):
            db.execute("DELETE FROM batches WHERE first < ?", (gap + 3,))
        settings = Settings(options=OPTIONS, room_bytes=ROOM_BYTES)
        async with session(paid, "writer") as client, hosting(client, settings) as hosted:
            yield paid, hosted


def test_a_server_serves_around_a_gap_in_the_log_and_writes_again_after_the_repair_command(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def dds(*argv: str) -> tuple[int, str, str]:
        status = run(["--home", str(tmp_path / "writer"), "s3", "repair", "--class", "custom", "-k", "2", "-m", "1", *argv])
        return status, *capsys.readouterr()

    monkeypatch.setattr("dds.client.buckets.repair.repair_store", partial(repair_store, room_bytes=ROOM_BYTES))
    with in_thread(served_with_a_gap(tmp_path)) as ((paid, hosted), wait):
        assert wait(get(hosted.store, "post")) == b"post" and hosted.store.missing == ["3 records of the log"]
        for key in "copy", "unknown":
            with pytest.raises(Damaged) as failure:
                wait(get(hosted.store, key))
            assert "dds s3 repair" in failure.value.hint

        status, out, _ = dds("--dry-run", "--json")
        report = json.loads(out)
        assert (status, report["damaged"], report["repaired"], report["restored_buckets"]) == (0, True, False, ["media"])
        assert report["lost_objects"] == [{"bucket": "media", "key": "copy", "size_bytes": 8}]
        status, _, err = dds()
        assert status == 2 and "lost: media/copy" in err and "--yes" in err
        wait(hosted._try_writing())
        assert isinstance(hosted.obstacle, Damaged) and len(wait(hosted.store._packs.notes())) == 1
        assert dds("--yes")[:2] == (0, "repaired the buckets: 1 object, 4 B\n")
        wait(hosted._try_writing())
        assert hosted.store.is_writer
        wait(check_repaired(paid, "writer", {"post": b"post"}))


async def test_a_running_writer_closes_a_gap_from_its_own_copy(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 3) as paid, machine(paid, "writer") as (_, store):
        await store.create_bucket("media")
        await put(store, "lost", b"lost")
        await put(store, "post", b"post")
        for db in logs_of(paid):
            db.execute("DELETE FROM batches WHERE first = ?", (store._journal.end - 2,))
        await store._journal._log.close()
        await put(store, "late", b"late")
        async with machine(paid, "reader", read_only=True) as (_, snapshot):
            assert await everything(snapshot) == {key: key.encode() for key in ("late", "lost", "post")}


async def test_a_lost_layer_fences_nobody_and_costs_only_what_it_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(layers, "packs_kept", lambda kept, _: len(kept))
    async with paid_network(tmp_path, 3) as paid:
        async with machine(paid, "writer") as (client, store):
            await store.create_bucket("media")
            for key in "first", "second", "third":
                await put(store, key, key.encode())
                await store.maintain()
            lose(paid, client, store._journal.root.layers[1].content)
            with pytest.raises(Damaged, match="layer 2 of 3"):
                await machine(paid, "new").__aenter__()
            await put(store, "post", b"post")
        expected = {key: key.encode() for key in ("first", "post", "third")}
        async with machine(paid, "new", read_only=True, partial=True) as (_, snapshot):
            assert await everything(snapshot) == expected
        assert (await repair(paid, "writer")).is_repaired
        await check_repaired(paid, "writer", expected)


async def test_a_lost_pack_costs_only_the_objects_that_cannot_be_read_from_it(tmp_path: Path) -> None:
    posts = {f"post/{number:02}": noise(number, 6_000) for number in range(12)}
    async with paid_network(tmp_path, 3) as paid:
        async with machine(paid, "writer") as (client, store):
            await store.create_bucket("media")
            await put(store, "photo", PHOTO)
            for key, data in posts.items():
                await put(store, key, data)
            await store.maintain()
            lose(paid, client, store.piece(store.head("media", "photo").extents[0].piece).pack)
            lose(
                paid, client, store.piece(store.head("media", "post/00").extents[0].piece).pack, shares=(0, 2)
            )  # 0 has the pack's index
        async with machine(paid, "writer") as (_, store):
            with pytest.raises(UnavailableError) as failure:
                await get(store, "photo")
            assert "dds s3 repair" in failure.value.hint
        report = await repair(paid, "writer")
        assert LostObject("media", "photo", len(PHOTO)) in report.lost_objects and len(report.missing) == 2
        lost = {each.key for each in report.lost_objects}
        left = {key: data for key, data in posts.items() if key not in lost}
        assert 0 < len(left) < len(posts) and report.copied_bytes == 6_000 * len(left)
        await check_repaired(paid, "writer", left)


@pytest.mark.parametrize("loss", ["old root", "no log"])
async def test_layers_that_the_root_does_not_name_are_found_through_the_catalog(tmp_path: Path, loss: str) -> None:
    async with paid_network(tmp_path, 3) as paid:
        async with machine(paid, "writer") as (_, store):
            await store.create_bucket("media", {"cors": b"*"})
            await put(store, "post", b"old")
            await put(store, "stays", b"stays")
            go_back = saved_logs(paid)
            await put(store, "post", b"new")
            await put(store, "photo", PHOTO)
            await store.maintain()
        go_back()
        for db in logs_of(paid) if loss == "no log" else ():
            db.execute("DELETE FROM batches")
            db.execute("UPDATE logs SET newest = x'', truncation = x'', used = 0")
        with pytest.raises(Damaged):
            await machine(paid, "writer").__aenter__()
        report = await repair(paid, "writer")
        assert (report.found_layers, report.lost_objects, report.restored_buckets) == (1, [], [])
        await check_repaired(paid, "writer", {"photo": PHOTO, "post": b"new", "stays": b"stays"})


async def test_an_unreadable_commit_is_skipped_and_a_repair_gives_way_to_a_later_write(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 3) as paid:
        async with machine(paid, "writer") as (_, store):
            await store.create_bucket("media")
            await store._journal._log.append(b"\x03\x01 no commit")
            await put(store, "post", b"post")
            assert (await repair(paid, "other", agree=False)).missing == ["1 commit of the log"]

            async with session(paid, "other") as client:
                storing = client.storing.put_blocks

                async def after_a_write(*arguments: object, **more: object) -> object:
                    await put(store, "meanwhile", b"meanwhile")
                    return await storing(*arguments, **more)

                client.storing.put_blocks = after_a_write
                with pytest.raises(UnavailableError, match="changed during the repair"):
                    await repair_store(client, options=OPTIONS, room_bytes=ROOM_BYTES)
        assert (await repair(paid, "writer")).is_repaired
        await check_repaired(paid, "writer", {"meanwhile": b"meanwhile", "post": b"post"})


async def test_a_log_and_a_pack_whose_terms_have_ended_are_stored_again_while_nodes_have_them(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 3) as paid:
        async with machine(paid, "writer") as (client, store):
            await store.create_bucket("media")
            await put(store, "photo", PHOTO)
            await put(store, "post", b"post")
            anchor = store._key.anchor
            await client.remove([anchor.content, *map(CID, store.packs())])
        while await paid.ledger.find(SEGMENTS, anchor.segment) is not None:
            await paid.pass_epochs(1)
        report = await repair(paid, "writer")
        assert (report.missing, report.copied_bytes) == (["the ledger's entry for the log"], len(PHOTO))
        async with machine(paid, "new") as (_, store):
            await store.maintain()
            assert store.status().warnings == [] and await everything(store) == {"photo": PHOTO, "post": b"post"}
        assert not (await repair(paid, "new")).is_damaged
