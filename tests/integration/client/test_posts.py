"""Small puts through the log: no transaction each, readable by anybody at once, listed by a new home, and packed later."""

from __future__ import annotations

import asyncio
import io
import json
import os
import random
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from dds.apps.cli.main import run
from dds.client.links import parse_link
from dds.client.objects.removal import RemovalPlan
from dds.client.replicated.log.logs import Logs
from dds.client.results import PutOptions, PutResult
from dds.client.session import ClientSession, open_client
from dds.client.sites.sites import publish
from dds.client.stores.posts.choice import BUSY_MS, wants_anchor
from dds.client.stores.posts.post_log import PostLog
from dds.client.stores.posts.post_packs import PostPacks
from dds.client.write.put import Put
from dds.client.write.put_source import KeptPack, Packed
from dds.node.home.packing import AGE_MS_MAX, PackingJob
from dds.node.home.session import HomeSession
from dds.node.peers.provider_lists import read_lists
from dds.primitives.cid import CID, cid_of, cid_text, digest_of, parse_cid
from dds.primitives.errors import InputError, NotEnoughNodes, NotFoundError, PeerRefused, UnavailableError
from dds.primitives.units import GIB, KIB
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.post_index import PostRow
from dds.storage.homes.catalog_mode import CatalogMode, set_catalog_mode
from dds.storage.homes.home import Home, NodeConfig
from dds.storage.node_state.denylist import DenylistFile
from dds.transport.bandwidth import Bandwidth, Gate
from dds.transport.dht import DHTNode
from dds.wire.log import LOG_PATH
from dds.wire.providers import MANIFEST, bucket_of, entry
from tests.integration.client.test_log import lacks_the_route
from tests.support.ledger.ledger_desk import CREATOR
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.in_thread import in_thread
from tests.support.network.node_sites import Site, home_of, reader
from tests.support.network.paid_network import PaidNetwork, paid_network
from tests.support.patience import HANG_S

USUAL, LOGGED = PutOptions(log=None), PutOptions(log=True)


@dataclass
class World:
    paid: PaidNetwork
    client: ClientSession
    stranger: ClientSession

    def home(self, name: str) -> Home:
        return home_of(self.paid.directory / name, self.paid.nodes, CREATOR, self.paid.desk.home.client_config().ledger)

    @property
    def height(self) -> int:
        return self.paid.desk.replica.height

    async def put(
        self, name: str, options: PutOptions = LOGGED, size: int = 2000, by: ClientSession | None = None
    ) -> PutResult:
        path = self.paid.directory / name
        path.write_bytes(data_of(name, size))
        return await (by or self.client).put(path, options)

    async def read(self, content: CID, key: bytes = b"") -> bytes:
        out = io.BytesIO()
        await self.stranger.get(content, out, key=key)
        return out.getvalue()


def data_of(name: str, size: int = 2000) -> bytes:
    return random.Random(name).randbytes(size)


async def classes(client: ClientSession) -> dict[str, str]:
    return {row.name: row.class_name for row in (await client.contents(health=False)).contents}


async def check_listed_and_deniable(nodes: Sequence[Site], content: CID) -> None:
    """A holder names the post to the provider index, and stops serving it once it is on its denylist."""
    site, bucket = next(node for node in nodes if node.logs.posts(content, 1)), bucket_of(digest_of(content))
    (listed,), _ = read_lists(site.store, [range(bucket, bucket + 1)], site.logs)
    assert entry(digest_of(content), MANIFEST) in listed.entries
    site.service._refused = denied = DenylistFile(site.store.home.path.parent)
    denied.add([cid_text(content)])
    async with reader(nodes) as network:
        with pytest.raises(PeerRefused) as refusal:
            await network.client.get(site.node_id, f"/v1/content/{cid_text(content)}", max_bytes=64 * KIB, timeout_s=HANG_S)
    assert refusal.value.remote_code == "refused"
    site.service._refused = None


@asynccontextmanager
async def world(directory: Path, nodes: int = 5) -> AsyncIterator[World]:
    """Class small, 2 + 3."""
    async with paid_network(directory, nodes) as paid:
        address = paid.desk.home.client_config().ledger
        async with (
            open_client(home_of(directory / "own", paid.nodes, CREATOR, address)) as client,
            open_client(home_of(directory / "stranger", paid.nodes, None, address)) as stranger,
        ):
            yield World(paid, client, stranger)


async def test_frequent_small_puts_need_no_transaction_and_every_command_works_on_them(tmp_path: Path) -> None:
    async with world(tmp_path) as here:
        client, stranger = here.client, here.stranger
        first = [await here.put(name, USUAL) for name in "abc"]
        assert [each.class_name for each in first] == ["small", "small", "log"]
        assert first[2].payment is not None and first[2].payment.total > 0
        (tmp_path / "album").mkdir()
        for name in "xy":
            (tmp_path / "album" / name).write_bytes(b"text " * 1000 + name.encode())
        height = here.height
        post, large = await here.put("d", USUAL), await here.put("e", USUAL, 60 * KIB)
        secret, album = await here.put("f", replace(USUAL, private=True)), await client.put(tmp_path / "album", USUAL)
        piped = await client.put(io.BytesIO(b"piped"), replace(USUAL, private=True, ack="local"))
        assert here.height == height and (post.nodes, post.parity) == (4, 3)
        assert post.payment is not None and post.payment.total == 0

        async def check_readable() -> None:
            assert [await here.read(each.content) for each in (post, large)] == [data_of("d"), data_of("e", 60 * KIB)]
            assert await here.read(secret.content, parse_link(secret.link).key) == data_of("f")
            assert await here.read(piped.content, parse_link(piped.link).key) == b"piped"
            assert [each.name for each in await stranger.ls(album.content)] == ["x", "y"]
            assert (await stranger.export(album.content, io.BytesIO())).blocks == 3

        await check_readable()
        own, seen = await client.stat(post.content), await stranger.stat(post.content)
        assert (seen.class_name, seen.content_bytes, seen.term, seen.findings) == ("log", 2000, None, [])
        assert seen.losses_survived >= 2
        with pytest.raises(UnavailableError, match="publisher's log"):
            await stranger.audit(post.content)
        with pytest.raises(UnavailableError, match="publisher's log"):
            await stranger.renew([post.content], adopt=True)
        await check_listed_and_deniable(here.paid.nodes, post.content)
        with pytest.raises(InputError, match="not accepted"):
            await client.put(tmp_path / "d", USUAL, confirm=lambda offer: False)
        rows = {row.name: row for row in (await client.contents()).contents}
        assert (rows["f"].private, rows["f"].size_bytes, rows["d"].health) == (True, 2000, "healthy")
        assert (rows["d"].paid_until_ms or 0) >= post.payment.until_ms
        assert (own.term, own.paid_until_ms) == ("paid", rows["d"].paid_until_ms)
        assert [row.problem for row in (await client.repair([post.content])).contents] == [None]
        assert [note.name for note in (await client.remove([first[2].content])).contents] == ["c"]
        assert here.height == height

        own_terms = [replace(USUAL, term="40d"), replace(USUAL, dedup="off"), replace(USUAL, price_max=post.payment.price * 3)]
        for number, options in enumerate([PutOptions(), *own_terms]):
            assert (await here.put(f"own-{number}", options)).segments == 1
        (renewed,) = (await client.renew([post.content], "10d")).contents
        assert (renewed.after_ms or 0) > (renewed.before_ms or 0) >= (rows["d"].paid_until_ms or 0)
        assert {name for name, each in (await classes(client)).items() if each == "small"} >= {"d", "e", "f", "album"}
        assert len({(await client.stat(each.content)).segments[0].segment for each in (post, large, secret, album)}) == 1
        for node in here.paid.nodes:  # a holder beyond the quorum may lag behind
            node.logs.delete(PostLog(client.logs).key.anchor.segment)
        await check_readable()
        assert "c" not in await classes(client)
        with pytest.raises(NotFoundError):
            await here.read(first[2].content)


async def test_another_home_lists_and_packs_what_was_put_even_if_it_is_cut_off(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with world(tmp_path) as here:
        set_catalog_mode(here.client.home, CatalogMode.ON)
        post, gone = await here.put("a"), await here.put("b")
        home = here.home("restored")
        set_catalog_mode(home, CatalogMode.RESTORING)
        async with open_client(home) as other:
            assert (await classes(other)).items() >= {"a": "log", "b": "log"}.items()
            await asyncio.gather(here.put("c"), here.put("d", by=other))

            async def cut_off(*_: object) -> int:
                raise NotEnoughNodes("killed before it truncated")

            with monkeypatch.context() as patch:
                patch.setattr(PostLog, "drop", cut_off)
                await other.pack()
            await other.remove([gone.content])
            segments = {each.segment for each in (await other.stat(post.content)).segments}

        names = [f"large-{number}" for number in range(18)]  # more than the log has room for
        results = [await here.put(name, size=60 * KIB) for name in names]
        assert sum("packed" in note for each in results for note in each.notes) == 1
        listed = await classes(here.client)
        assert listed.keys() == {"a", "c", "d", "posts.log", *names}
        assert [listed[name] for name in ("a", names[0], names[-1])] == ["small", "small", "log"]
        assert {each.segment for each in (await here.client.stat(post.content)).segments} == segments

        await here.client.remove([await here.client.posts.anchor()])
        assert (await classes(here.client))[names[-1]] == "small"
        assert await here.read(results[-1].content) == data_of(names[-1], 60 * KIB)


class CountingGate(Gate):
    passed_bytes = 0

    async def take(self, count: int) -> None:
        self.passed_bytes += count


async def test_a_put_stores_a_segment_where_the_log_cannot_take_it_and_the_daemon_packs_old_posts(tmp_path: Path) -> None:
    async with world(tmp_path) as here:
        (tmp_path / "cheap").write_bytes(b"cheap")
        assert (
            await here.client.put(tmp_path / "cheap", LOGGED, confirm=lambda offer: offer.quote.stored_bytes < KIB * KIB)
        ).segments
        assert not (await here.put("b")).segments
        for node in here.paid.nodes[1:]:
            node.lies["POST", LOG_PATH] = lacks_the_route
        assert await here.read((await here.put("c")).content) == data_of("c")
        assert (await classes(here.client)).items() >= {"b": "log", "c": "small"}.items()

        for node in here.paid.nodes:
            node.lies.clear()
        limits = Bandwidth(up=CountingGate(GIB))
        daemon = HomeSession(here.client.home, NodeConfig("home", NETWORK), limits, DHTNode(NETWORK))
        for waited_ms, expected in [(0, "log"), (AGE_MS_MAX, "small")]:
            await PackingJob(daemon).pack(here.client.network.now_ms() + waited_ms)
            assert (await classes(here.client))["b"] == expected
        assert limits.up.passed_bytes > len(data_of("b")), "packing counts against the node's limit"
        await daemon.stop()


async def test_a_post_keeps_its_term_whatever_is_done_to_other_objects(tmp_path: Path) -> None:
    async with world(tmp_path) as here:
        client = here.client
        plain, expired = await here.put("plain", PutOptions()), cid_of(b"expired")
        client.catalog.posts.add(PostRow(expired, 1, "expired", 7, "file", 1, 2, "small", 2, 2))  # and there is no anchor
        rows = (await client.renew([expired, plain.content], adopt=True)).contents
        assert {row.name: row.problem for row in rows} == {"expired": "the log of small objects has expired", "plain": None}
        await client.compact()

        await client.remove([expired, (await here.put("withdrawn")).content])
        assert not await PostLog(client.logs).records()  # nothing would pack a log without posts

        short, page = await here.put("short"), await here.put("page")
        await here.put("short", PutOptions(term="2"))
        await publish(client, tmp_path / "page", "blog")
        note, end = client.catalog.content(page.content), client.catalog.terms.end(short.content)
        assert note is not None and note.name == "page"  # a version of the site would be removed in its turn
        assert end is not None and short.payment is not None and end.ends_ms >= (short.payment.until_ms or 0) > 0

        ours = await here.put("ours")
        async with open_client(here.home("unsynchronized")) as other:
            await here.put("theirs", by=other)
            await other.pack()
            listed = await classes(client)
            assert listed["ours"] == "small" and "theirs" not in listed
            plan = await client.remove([ours.content])
            assert (plan.segments, plan.shared) == (0, 1)

            async def remove_anchor(_contents: Sequence[CID], _confirm: object) -> RemovalPlan:
                await here.put("late", by=other)
                return RemovalPlan([], 0, 0, 0, 0, None, [], [])

            await client.posts.remove([await client.posts.anchor()], lambda plan: True, remove_anchor)
        assert (await classes(client))["late"] == "small"


async def test_removing_the_log_leaves_no_unfinished_post_listed_and_takes_no_later_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def no_anchor(*_: object) -> None:
        return None

    async with world(tmp_path) as here:
        set_catalog_mode(here.client.home, CatalogMode.ON)
        post, home = await here.put("a"), here.home("restored")
        set_catalog_mode(home, CatalogMode.RESTORING)
        async with open_client(home) as other:
            assert (await classes(other))["a"] == "log"
            (row,) = other.catalog.posts.unpacked()
            unfinished = row._replace(cid=cid_of(b"unfinished"), name="unfinished", position=row.position + 1)
            other.catalog.posts.add(unfinished)  # as from a holder that alone had the batch
            assert "unfinished" not in await classes(other)
            other.catalog.posts.add(unfinished)
            renewed = await other.renew([unfinished.cid, post.content], "1")
            assert {each.name: each.problem is None for each in renewed.contents} == {"unfinished": False, "a": True}

            assert (await here.put("b", by=other)).class_name == "log"
            await here.client.remove([await here.client.posts.anchor()])
            assert (await here.put("c", USUAL, by=other)).class_name == "small"

            other.catalog.posts.add(unfinished)
            monkeypatch.setattr(Logs, "_find", no_anchor)  # as when its epoch has ended
            assert await classes(other) == dict.fromkeys("abc", "small")


async def test_a_denylisted_post_holds_up_no_other_and_is_given_up_only_on_the_word_of_enough_holders(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def deny(nodes: Sequence[Site], content: CID) -> None:
        for node in nodes:
            node.service._refused = DenylistFile(tmp_path / f"node-{node.number}")
            node.service._refused.add([cid_text(content)])

    async def pack_to_a_denier(put: Put, pack: KeptPack, size: int) -> Packed:
        packed = await run_pack(put, pack, size)
        (holders,) = put.catalog.holders(list(packed.segments)).values()
        deniers.extend(node for node in nodes if node.node_id in holders[:2])
        deny(deniers, posts["c"])
        return packed

    async def put_with_one_denier(*arguments):
        """The network has one spare node."""
        if len(deniers) == 2:
            deniers.pop().service._refused.remove([cid_text(posts["c"])])
        return await put_alone(*arguments)

    run_pack, put_alone, deniers = Put.run_pack, PostPacks._put_alone, []
    monkeypatch.setattr(Put, "run_pack", pack_to_a_denier)
    monkeypatch.setattr(PostPacks, "_put_alone", put_with_one_denier)
    async with world(tmp_path, 6) as here:
        client, nodes, log = here.client, here.paid.nodes, PostLog(here.client.logs)
        anchor, posts = log.key.anchor.segment, {name: (await here.put(name, size=100)).content for name in "abc"}
        first, second, third, fourth, spare = (node for node in nodes if node.store.holding([anchor])[0])
        spare.lies["POST", LOG_PATH] = lacks_the_route
        records, writer = await log.records(), await log.open()
        await asyncio.gather(*(writer.append(each.data, each.post) for each in records))  # again, in one batch
        await writer.truncate(writer.end - len(records))
        client.catalog.posts.replace(writer.end, [each.row for each in log.posts_in(await log.records())])

        deny([first, second, fourth], posts["a"])  # they may be lying, and the third may only be slow
        third.logs.discard(anchor, *third.logs.listing(anchor))
        await client.pack()
        assert await classes(client) == {"a": "log", "b": "small", "c": "small", "posts.log": "small"}
        assert "a cannot be packed" in caplog.text
        assert len({(await client.stat(posts[name])).segments[0].segment for name in "bc"}) == 2

        for served in ("bc", "abc"):  # a holder copies what it can get, and the rest once it can
            third.logs.schedule(anchor, 0)
            await (keeper := third.log_keeper(nodes, here.paid.ledger)).sync_due()
            await keeper.stop()
            assert "".join(name for name in "abc" if third.logs.posts(posts[name], 1)) == served
            second.service._refused = None

        deny(nodes, (await here.put("d")).content)
        await client.pack()
        assert "is no longer stored" in caplog.text and "d" not in await classes(client) and not await log.records()
        assert [await here.read(posts[name]) for name in "abc"] == [data_of(name, 100) for name in "abc"]


def test_the_anchor_is_worth_paying_for_from_the_third_small_put_whatever_it_waits_for(tmp_path: Path) -> None:
    home, now_ms = Home.open(tmp_path / "home"), 10 * BUSY_MS
    with Catalog(home.catalog_file) as catalog:

        def wanted(**options: Any) -> bool:
            return wants_anchor(catalog, home, replace(USUAL, **options), now_ms)

        assert not wanted(more_small=1) and wanted(more_small=2) and wanted(more_small=2, ack="local")
        for name, size, put_ms in [("old", 9, now_ms - BUSY_MS), ("large", 61 * KIB, now_ms), ("small", 9, now_ms)]:
            catalog.add_content(ContentNote(cid_of(name.encode()), name, size, "standard", "file", put_ms))
        assert not wanted(ack="local") and wanted(more_small=1, ack="fast")


def test_commands_say_what_they_do_with_the_log(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with in_thread(world(tmp_path)) as (here, wait):

        def dds(*words: str, status: int = 0) -> str:
            code = run(["--home", str(here.client.home.root), *words])
            said = "".join(capsys.readouterr())
            assert code == status, said
            return said

        name = os.fsdecode(b"caf\xe9")
        (path := tmp_path / name).write_bytes(data_of("latin"))
        put = "put", str(path), "--append-log"
        assert "cannot be combined" in dds(*put, "--term", "40d", status=2)
        quote = json.loads(dds(*put, "--explain", "--json"))["offer"]["quote"]
        declined = dds(*put, status=2)
        assert declined.count("quote with the append log: ") == declined.count("quote: ") == 1
        paid = json.loads(dds(*put, "-y", "--json"))["payment"]
        assert 0 < paid["rent"] <= quote["rent"] + quote["reserve"]
        (copy := tmp_path / "copy").write_bytes(data_of("latin"))
        assert "already stored as caf\\xe9, and now as copy too" in dds("put", str(copy), "-y")
        assert "already stored as" not in dds(*put, "-y")
        assert "copies in the append log" in dds("stat", name)
        post, anchor = (json.loads(dds("stat", each, "--json")) for each in (name, "posts.log"))
        assert post["nines"] <= anchor["nines"] and wait(here.stranger.stat(parse_cid(post["content"]))).nines is None
        assert "packed 1 small object from the append log" in dds("compact", "-y")
        assert "already stored as" not in dds("put", str(copy), "-y") and "copy" in wait(classes(here.client))
        assert "--append-log was not used" in dds(*put, "-y")
        assert "in the append log" in dds(*put, "-y", "--private")
        assert "was private" in dds(*put, "-y", status=2)

        for size, expected in [(60 * KIB, "log"), (60 * KIB + 1, "small"), (0, "log")]:
            (tmp_path / "piped").write_bytes(data_of("piped", size))
            with (tmp_path / "piped").open() as piped:
                monkeypatch.setattr("sys.stdin", piped)
                told = json.loads(dds("put", "-", "-y", "--json"))
            assert (told["class_name"], wait(here.read(parse_cid(told["content"])))) == (expected, data_of("piped", size))

        post = wait(here.put("post"))
        wait(here.put("regretted"))
        assert "run: dds restore regretted" in dds("rm", "regretted", "-y")  # it packs the others together
        tiered = json.loads(dds("tier", "auto", post.link, "--budget", "0.1", "--after", "30d", "-y", "--json"))
        assert [each["content"] for each in tiered["left"]] == [post.link] and not tiered["failed"]  # too small to archive
        assert wait(classes(here.client)) == {"caf\\xe9": "small", "-": "small", "post": "small", "posts.log": "small"}
        assert "no segment that you pay for holds removed data" in dds("compact", "--purge")
        assert "which cannot be purged while the endowment lasts" in dds("endow", post.link, "1", "-y")
        dds("rm", told["content"], "-y")
        assert "an endowment or another payer keeps it" in dds("compact", "--purge", "-y", status=1)
        wait(here.put("the only one"))
        assert "until the append log is packed" not in dds("rm", "the only one", "-y")  # the log is emptied


async def test_a_log_with_a_missing_batch_serves_the_rest_and_is_emptied_past_it_only_by_a_repair(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with world(tmp_path) as here:
        client, log = here.client, PostLog(here.client.logs)
        posts, anchor = {name: (await here.put(name, size=100)).content for name in "abc"}, log.key.anchor.segment
        nodes, lost = [node for node in here.paid.nodes if node.store.holding([anchor])[0]], (await log.records())[1].position
        for node in nodes:
            for batch in (each for each in node.logs.listing(anchor) if each.first == lost):
                node.logs.discard(anchor, batch)
        assert any("lacks 1 of its records (b)" in note for note in (await client.contents(health=False)).notes)
        await client.pack()
        assert await classes(client) == {"a": "small", "b": "log", "c": "small", "posts.log": "small"}

        nodes[0].lies["POST", LOG_PATH] = lacks_the_route  # it may be the one that has it
        (row,) = (await client.repair([posts["b"]])).contents
        assert row.state == "waiting" and "1 of its holders do not answer" in (row.problem or "")
        assert (await log.salvage()).gaps == [range(lost, lost + 1)]
        nodes[0].lies.clear()
        assert [row.problem for row in (await client.repair([posts["b"]])).contents] == [None]
        assert f"b ({cid_text(posts['b'])}) is lost" in caplog.text
        assert "b" not in await classes(client) and not await log.records()
        assert await here.read(posts["c"]) == data_of("c", 100)
