"""Buckets on real nodes with a real ledger: a new machine, a second writer, failures in the middle, and money."""

from __future__ import annotations

import asyncio
import hashlib
import io
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from dds.client.buckets import bodies, upkeep
from dds.client.buckets.publishing import publish_bucket
from dds.client.buckets.store import open_store
from dds.client.objects import sponsoring
from dds.client.payment import renewal_budget
from dds.client.replicated.log.logs import Logs
from dds.client.replicated.log.writer import Log
from dds.client.results import PutOptions
from dds.client.session import ClientSession
from dds.client.sites.site_parts import harm_to_buckets
from dds.gateway.page import actions
from dds.gateway.page.changes import Consent
from dds.ledger.price_limit import NO_LIMIT
from dds.ledger.records import ACCOUNTS
from dds.primitives.cid import CID
from dds.primitives.errors import InputError, NotFoundError, UnavailableError
from dds.primitives.units import MIB
from dds.protocol.buckets import compaction
from dds.protocol.buckets.errors import Fenced, NoSuchKey, OutOfMoney
from dds.storage.client_state.term_records import DAY_MS
from dds.transport.routes import Request, Response
from dds.wire.buckets import Object
from dds.wire.ledger import SetRenewing, Transfer
from tests.support.ledger.ledger_desk import BEGAN_MS, CREATOR
from tests.support.network.bucket_kit import OPTIONS, ROOM_BYTES, chunks, everything, get, machine, noise, put
from tests.support.network.paid_network import WITNESS, PaidNetwork, paid_network
from tests.support.patience import HANG_S


def paid_bytes(paid: PaidNetwork, client: ClientSession, segments: set[bytes]) -> int:
    """Of the home's objects, after checking that the ledger charges for no other of `segments`."""
    needs = client.catalog.terms.needs()
    charged = {
        each for each in segments if any(entry.end_epoch > 2 and not entry.has_notice for entry in paid.segment(each).sponsors)
    }
    assert charged <= {segment for each in needs.values() for segment in each}
    return sum(note.size_bytes for note in client.catalog.named("bucket/*"))


async def test_a_new_machine_serves_everything_and_stops_paying_for_what_it_deletes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bodies, "PIECE_BYTES_MAX", 3 * MIB)
    expected = {f"post/{number}": noise(number) for number in range(60)} | {"empty": b"", "photo": noise("photo", 40_000)}
    film, secret = noise("film", 6 * MIB + 5), b"a secret that no node may see " * 40
    async with paid_network(tmp_path, 4) as paid:
        async with machine(paid, "first") as (first, store):
            await store.create_bucket("media", {"cors": b"*"})
            await store.set_setting("key/one", secret)
            await asyncio.gather(*(put(store, key, data) for key, data in expected.items()))  # twice what the log holds
            upload = await store.create_upload("media", "film", {"type": "video"})
            part = await store.put_part("media", "film", upload.id, 1, await store.receive(chunks(film)))
            await store.copy(store.head("media", "post/1"), "media", "copy", {})
            await put(store, "note", secret, meta={"acl": "private"})
            expected |= {"copy": noise(1), "note": secret}
            assert not store.piece(store.head("media", "note").extents[0].piece).pack  # only in the log
            segments = {segment for each in first.catalog.terms.needs().values() for segment in each}
        files = [path for path in tmp_path.rglob("*") if path.is_file()]
        assert not any(text in path.read_bytes() for path in files for text in (secret[:30], film[:30], b"post/1"))

        async with machine(paid, "second") as (second, store):
            assert await everything(store) == expected
            assert store.settings("key/") == {"key/one": secret} and store.bucket("media").settings == {"cors": b"*"}
            assert store.head("media", "note").meta == {"acl": "private"}
            tail = await store.copy_part(store.head("media", "photo"), "media", "film", upload.id, 2, 17, 1000)
            assert tail.etag == hashlib.md5(expected["photo"][17:1000], usedforsecurity=False).hexdigest()
            await store.complete_upload("media", "film", upload.id, [(1, part.etag), (2, tail.etag)])
            whole = film + expected["photo"][17:1000]
            assert await get(store, "film", 3 * MIB - 7, 6 * MIB + 50) == whole[3 * MIB - 7 : 6 * MIB + 50]

            kept = {key: expected[key] for key in ("copy", "note", "post/0", "post/20", "post/40")}
            reading = store.read(store.head("media", "post/59"))
            await store.delete("media", ["film", *(expected.keys() - kept.keys())])
            assert [chunk async for chunk in reading] == [noise(59)]
            await store.maintain()
            assert store.status().warnings == [] and store.status().objects == len(kept)
            assert paid_bytes(paid, second, segments) < 60_000

            published = await publish_bucket(second, store, "media", "blog", "post", options=OPTIONS)
            await second.get(CID(published.site.versions[0].content), out := io.BytesIO(), path="20")
            assert out.getvalue() == noise(20)
            await put(store, "post/../escape", b"x")
            with pytest.raises(InputError, match="not a valid path"):
                await publish_bucket(second, store, "media", "blog", "post/")

        await paid.nodes[0].stop()
        async with machine(paid, "third", read_only=True) as (_, store):
            assert await everything(store) == kept | {"post/../escape": b"x"}


async def test_one_writer_at_a_time_and_nothing_acknowledged_is_lost_to_a_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def if_absent(current: Object | None) -> None:
        if current is not None:
            raise FileExistsError

    def lose_answer(method: str) -> None:
        """Once: the holders did it, but the writer does not hear."""
        real = getattr(Log, method)

        async def unheard(log: Log, *arguments: Any) -> None:
            monkeypatch.setattr(Log, method, real)
            await real(log, *arguments)
            await log.close()
            raise UnavailableError("no answer")

        monkeypatch.setattr(Log, method, unheard)

    async with paid_network(tmp_path, 4) as paid, machine(paid, "old") as (_, old):
        await old.create_bucket("media")
        racers = [put(old, "lock", bytes([number]), condition=if_absent) for number in range(5)]
        outcomes = await asyncio.gather(*racers, return_exceptions=True)
        (winner,) = (number for number, each in enumerate(outcomes) if not isinstance(each, FileExistsError))
        expected = {"lock": bytes([winner]), "in doubt": noise(1, 30_000), "after": b"after"}
        await old.maintain()

        lose_answer("append")
        with pytest.raises(UnavailableError, match="no answer"):
            await put(old, "in doubt", expected["in doubt"])
        await old.maintain()  # must not release its pack
        lose_answer("truncate")
        await put(old, "after", b"after")
        with pytest.raises(UnavailableError, match="no answer"):
            await old.maintain()
        await old.maintain()

        async with machine(paid, "reader", read_only=True) as (_, snapshot):
            assert await everything(snapshot) == expected
            with pytest.raises(InputError, match="reading only"):
                await snapshot.delete("media", ["lock"])
        lose_answer("append")
        with pytest.raises(UnavailableError, match="no answer"):  # not Fenced: the snapshot disturbed nothing
            await old.delete("media", ["after"])
        del expected["after"]

        async with machine(paid, "new") as (_, new):
            with pytest.raises(Fenced):  # and in recovering it does not take the log back
                await put(old, "late", b"late")
            await old.wait_fenced()
            with pytest.raises(Fenced):
                old.head("media", "lock")
            await put(new, "new", b"new")
            assert await everything(new) == expected | {"new": b"new"}
            async with machine(paid, "newest"):
                with pytest.raises(Fenced):
                    await new.delete("media", ["new"])


async def test_the_server_renews_its_data_under_a_contract_that_does_not_renew(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 4) as paid, machine(paid, "only", replace(OPTIONS, term="9")) as (client, store):
        await store.create_bucket("media")
        await put(store, "photo", noise(1, 500_000))
        await store.maintain()
        for contract in {
            entry.contract
            for each in client.catalog.terms.needs().values()
            for at in each
            for entry in paid.segment(at).sponsors
        }:
            await paid.ledger.submit(CREATOR, SetRenewing(contract, False))
        before = client.catalog.terms.ends()
        await paid.pass_epochs(8)
        await store._upkeep.round()
        ends = client.catalog.terms.ends(before)
        assert len(ends) == 3 and all(end.ends_ms > before[cid].ends_ms for cid, end in ends.items())  # with log and layer


async def test_a_server_sets_no_limit_and_warns_about_one_that_the_owner_chose(tmp_path):
    async with paid_network(tmp_path, 4) as paid:
        async with machine(paid, "first") as (_, store):
            first = await renewal_budget.budget_limit(paid.ledger, CREATOR)
            assert store.renew_limit == first > 0
            await store.create_bucket("media")
            await store.maintain()
            first = store.renew_limit
        async with machine(paid, "second") as (_, store):
            await put(store, "film", noise(1, 10 * MIB))
            await store.maintain()
            assert store.renew_limit == first == NO_LIMIT
            assert store.status().warnings == []
            for limit, warning in ((7, "more than the limit"), (0, "renewal is off")):
                await renewal_budget.set_budget(paid.ledger, CREATOR, limit)
                await store._upkeep.round()
                assert store.renew_limit == limit and warning in store.status().warnings[0]


async def test_compaction_leaves_an_endowed_pack_where_its_endowment_is(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 4) as paid, machine(paid, "first") as (client, store):
        await store.create_bucket("media")
        packs: list[bytes] = []
        for name in ("endowed", "plain"):
            await put(store, f"{name}/kept", noise(name))
            await put(store, f"{name}/deleted", noise([name]))
            await store._checkpoints.make()
            packs += [each for each, pack in store.packs().items() if pack.live and each not in packs]
        endowed, plain = packs
        body = await sponsoring.endowing(client.network, paid.ledger, await client.parts_of(CID(endowed)), 1_000_000)
        await paid.ledger.submit(CREATOR, body)
        await store.delete("media", ["endowed/deleted", "plain/deleted"])
        await store.maintain()
        assert store.status().warnings == []
        assert plain not in store.packs() and store.packs()[endowed].live
        assert await everything(store) == {"endowed/kept": noise("endowed"), "plain/kept": noise("plain")}


async def test_what_is_rewritten_stays_prepaid_and_a_lack_of_money_is_told_ahead(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 4) as paid:
        async with machine(paid, "first", replace(OPTIONS, term="2d")) as (client, store):
            await store.create_bucket("media")
            await put(store, "photo", noise(1, 500_000))
            await client.renew([CID(each) for each in store.packs()], "300d")

        async with machine(paid, "second", replace(OPTIONS, term="2d")) as (client, store):
            await put(store, "small", noise(3))
            await store.maintain()
            (before,) = (content for content, pack in store.packs().items() if pack.size > 400_000)
            moving = [(each, piece) for each, piece in store.pieces() if piece.pack == before]
            async for change in store._bodies.move(moving, 1):
                await store._checkpoints.commit(change)
            await store.maintain()
            ends = {row.content: row.paid_until_ms for row in (await client.contents(health=False)).contents}
            assert before not in ends and len(ends) >= 4 and min(ends.values()) > BEGAN_MS + 299 * DAY_MS
            assert store.status().warnings == []
            assert len(harm_to_buckets(client, list(ends))) == len(ends)
            for content in ends:
                with pytest.raises(InputError, match="holds data of your buckets"):
                    await actions.remove(client, content, Consent(None, lambda progress: None))

            paid.desk.pass_epochs(7)
            balance = (await paid.ledger.find(ACCOUNTS, CREATOR.public)).balance
            await paid.ledger.submit(CREATOR, Transfer(WITNESS.public, balance))
            with pytest.raises(OutOfMoney, match="cannot be paid for") as refusal:
                await put(store, "film", noise(2, 2 * MIB))
            assert "add tokens" in refusal.value.hint
            posts = await asyncio.gather(*(put(store, f"post/{n}", noise(n)) for n in range(30)), return_exceptions=True)
            assert {type(each) for each in posts} == {Object, OutOfMoney}  # the log is paid for
            assert await get(store, "post/0") == noise(0)
            await store._upkeep.round()
            assert any(
                "too little to keep everything renewed" in text and "add tokens" in text for text in store.status().warnings
            )
            await store.delete("media", ["photo"])
            with pytest.raises(NoSuchKey):
                store.head("media", "photo")


async def test_full_packs_of_tiny_objects_stay_and_a_missing_log_is_not_replaced_by_an_empty_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compaction, "SMALL_PACKS_MAX", 1)
    expected = {str(number): bytes([number]) for number in range(128)}  # many ciphertexts are equal
    async with paid_network(tmp_path, 4) as paid, machine(paid, "only") as (client, store):
        await store.create_bucket("media")
        for keys in [*expected][:64], [*expected][64:]:
            await asyncio.gather(*(put(store, key, expected[key]) for key in keys))
            await store.maintain()
        packs = store.packs()
        await store._upkeep.round()
        assert store.packs() == packs and store.status().warnings == [] and await everything(store) == expected

        async def unregistered(*_: object) -> None:
            """As after the ledger was replaced."""

        monkeypatch.setattr(Logs, "_find", unregistered)
        monkeypatch.setattr(client.storing, "put_blocks", lambda *_: pytest.fail("the anchor is stored again"))
        await store._upkeep.round()
        with pytest.raises(NotFoundError, match="log of the buckets") as refusal:
            async with open_store(client, options=OPTIONS, room_bytes=ROOM_BYTES):
                pass
        assert "dds recover" in refusal.value.hint


async def test_packs_are_narrower_while_nodes_hang_and_are_widened_afterwards(tmp_path: Path) -> None:
    resumed = asyncio.Event()

    async def hang(_request: Request) -> Response:
        await resumed.wait()
        return Response(503)

    class EveryRoute(dict[Any, Any]):
        def get(self, *_key: Any) -> Any:
            return hang

    def shape(pack: bytes) -> tuple[int, int]:
        (segment,) = map(paid.segment, client.catalog.terms.needs()[pack])
        return len(segment.assignments) - segment.loss_tolerance, segment.loss_tolerance

    async with paid_network(tmp_path, 5) as paid:
        async with machine(paid, "first") as (client, store):
            await store.create_bucket("media")
            anchor = client.catalog.segment(client.logs.key("default.buckets", ROOM_BYTES).anchor.segment)
        async with machine(paid, "second", PutOptions()) as (client, store):  # the default here is 2+3
            for node in paid.nodes:
                node.lies = {} if node.node_id in anchor.holders else EveryRoute()
            try:
                photo = await put(store, "photo", noise(1, 200_000))
                assert shape(store.piece(photo.extents[0].piece).pack) == (1, 2) and await get(store, "photo") == noise(
                    1, 200_000
                )
                await put(store, "film", noise(2, MIB + 9))
                await put(store, "post", noise(3))
                await store.maintain()
                assert store._journal.root.is_narrow and store.status().warnings == [upkeep.NARROW]
                endowed = CID(store.piece(photo.extents[0].piece).pack)
            finally:
                resumed.set()
            for node in paid.nodes:
                node.lies = {}
            body = await sponsoring.endowing(client.network, paid.ledger, await client.parts_of(endowed), 1_000_000)
            await paid.ledger.submit(CREATOR, body)
            async with asyncio.timeout(HANG_S):
                while store.status().warnings:  # a slow node may be taken for silent
                    await store._upkeep.round()
            await store._upkeep.round()
            assert {note.cid for note in client.catalog.named("bucket/*") if shape(note.cid)[1] != 3} == {endowed}
        async with machine(paid, "third", read_only=True) as (_, store):
            assert await everything(store) == {"photo": noise(1, 200_000), "film": noise(2, MIB + 9), "post": noise(3)}
            assert await get(store, "film", MIB - 20, MIB + 5) == noise(2, MIB + 9)[MIB - 20 : MIB + 5]


async def test_a_narrow_pack_under_a_contract_of_its_own_is_widened(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Earlier releases stored such packs in class custom."""

    async def narrowly(_name, _size, how, put):
        await put(replace(how, class_name="custom", k=1, m=2))
        return True

    async with paid_network(tmp_path, 5) as paid:
        async with machine(paid, "old", PutOptions()) as (client, store):
            await store.create_bucket("media")
            monkeypatch.setattr(client.storing, "in_a_hurry", narrowly)
            await paid.nodes[0].stop()
            await put(store, "photo", noise(1, 200_000))
            assert [(each.entry.class_name, each.is_narrow) for each in store.packs().values()] == [("custom", True)]
        await paid.nodes[0].start(paid.nodes)
        async with machine(paid, "new", PutOptions()) as (client, store), asyncio.timeout(HANG_S):
            while any(each.is_narrow for each in store.packs().values()):
                await store.maintain()
            assert {note.class_name for note in client.catalog.named("bucket/*")} == {"small"}
            assert await everything(store) == {"photo": noise(1, 200_000)}
