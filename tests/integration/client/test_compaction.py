"""Compaction on real nodes and a real ledger. Before each read, nodes delete every segment that nobody goes on paying for."""

from __future__ import annotations

import asyncio
import io
import json
import shutil
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass, field, replace
from pathlib import Path
from random import Random
from typing import Any

import pytest

from dds.client.maintenance.compaction import compaction, repack
from dds.client.maintenance.compaction.compaction import Compaction
from dds.client.payment.executor import Executor
from dds.client.payment.put_payment import PutPayment
from dds.client.read.get import Reading
from dds.client.results import PutOptions
from dds.client.session import ClientSession, open_client
from dds.client.transfer import manifest as publishing
from dds.ledger.records import SEGMENTS, Course, contract_id
from dds.node.home.compacting import CompactionJob
from dds.node.keep.manifest_exchange import file_all
from dds.primitives.cid import CID, cid_of, cid_text
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.money import TOKEN
from dds.primitives.units import MIB
from dds.protocol.compaction import SMALL_SEGMENTS_MAX
from dds.runtime.tasks import cancel_all
from dds.storage.client_state.catalog import Catalog
from dds.storage.fragments.pointers import pointed_to
from dds.storage.fragments.upkeep import Upkeep
from dds.storage.homes.home import Home, write_client_config
from dds.storage.homes.keyfile import create_key
from dds.wire.annotations import Purpose, pointer_key
from dds.wire.ledger import Transfer
from dds.wire.manifest import open_manifest
from tests.integration.node.test_home_daemon import started
from tests.integration.node.test_sealed_content import connect
from tests.support.ledger.ledger_desk import CREATOR, NETWORK, STRANGER
from tests.support.network.in_thread import in_thread
from tests.support.network.node_sites import reader
from tests.support.network.paid_network import PaidNetwork, paid_network

OPTIONS = PutOptions(class_name="custom", k=2, m=1)
CONTRACT = contract_id(CREATOR.public, "custom-2-1")


@dataclass
class Blog:
    paid: PaidNetwork
    client: ClientSession
    site: Path
    versions: dict[CID, dict[str, bytes]] = field(default_factory=dict)

    @property
    def home(self) -> Home:
        return self.paid.desk.home

    async def publish(self, page_bytes: int = 5_000, term: str = "") -> CID:
        """One more photo, and a new index page."""
        chance = Random(len(self.versions))
        (self.site / f"photo-{chance.random()}").write_bytes(chance.randbytes(20_000))
        (self.site / "index").write_bytes(chance.randbytes(page_bytes))
        content = (await self.client.put(self.site, replace(OPTIONS, term=term))).content
        self.versions[content] = files(self.site)
        return content

    async def mostly_dead(self) -> list[CID]:
        """Two versions that need a little of a removed one's segment."""
        first, *kept = [await self.publish(200_000), await self.publish(), await self.publish()]
        await self.client.remove([first])
        return kept

    async def check(self, *contents: CID) -> set[SegmentID]:
        """A stranger reads them; the segments that are paid for."""
        kept, copy = collect_garbage(self.paid), self.paid.directory / "copy"
        async with reader(self.paid.nodes) as network:
            for content in contents:
                await Reading(network, content).to_path(copy, "", None, overwrite=False)
                assert files(copy) == self.versions[content]
                shutil.rmtree(copy)
        return kept


def collect_garbage(paid: PaidNetwork) -> set[SegmentID]:
    """What stays."""
    kept = set()
    for node in paid.nodes:
        for segment in node.store.segments_within(b"", b"\xff" * 32, 1000):
            entry = paid.desk.replica.find(SEGMENTS, segment)
            if entry is not None and any(each.course != Course.LEAVING for each in entry.sponsors):
                kept.add(segment)
            else:
                for index in range(len(paid.nodes)):
                    node.store.release(segment, index)
        node.store.config = replace(node.store.config, trash_window_ms=0)
        Upkeep(node.store).sweep_step()
        assert set(node.store.known(node.store.segments_within(b"", b"\xff" * 32, 1000))) <= kept
    return kept


def files(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def needed(home: Home) -> set[SegmentID]:
    with Catalog(home.catalog_file) as catalog:
        return {segment for needs in catalog.terms.needs().values() for segment in needs}


def other_home(blog: Blog, name: str, seed: bytes = CREATOR.seed, *, catalog: bool = False) -> Home:
    home = Home.open(blog.paid.directory / name)
    create_key(home.identity_file, seed)
    shutil.copy(blog.home.config_file, home.config_file)
    if catalog:
        with closing(sqlite3.connect(blog.home.catalog_file)) as old, closing(sqlite3.connect(home.catalog_file)) as new:
            old.backup(new)
    return home


@asynccontextmanager
async def blogging(directory: Path, nodes: int = 4, *, auto: bool = False) -> AsyncIterator[Blog]:
    async with paid_network(directory, nodes) as paid:
        connect(paid, auto_compact=auto)
        (directory / "site").mkdir()
        async with open_client(paid.desk.home) as client:
            yield Blog(paid, client, directory / "site")


async def test_removing_old_versions_keeps_a_site_small_and_the_kept_versions_readable(tmp_path: Path) -> None:
    async with blogging(tmp_path, 8, auto=True) as blog:
        kept = [await blog.publish(), await blog.publish()]
        for _ in range(8):
            kept.append(await blog.publish())
            done = (await blog.client.remove([kept.pop(0)])).compaction
            assert done is not None and not done.problems
        assert await blog.check(*kept) == needed(blog.home)
        assert len(needed(blog.home)) <= SMALL_SEGMENTS_MAX
        listed = await blog.client.contents(health=False)
        assert listed.live_bytes is not None and listed.paid_bytes is not None
        assert 10 * 20_000 < listed.live_bytes < listed.paid_bytes < 1.5 * listed.live_bytes
        with Catalog(blog.home.catalog_file) as catalog:
            held = {raw for node in blog.paid.nodes for each in kept for raw in node.store.manifests(each, 4, b"")}
            assert held == {catalog.care.manifest(each) for each in kept}, "no node serves an old manifest"
        assert not (await blog.client.put(blog.site, OPTIONS)).sent_bytes


async def test_the_requests_of_a_version_do_not_grow_with_the_segments_that_it_reuses(tmp_path: Path) -> None:
    """Each version is paid for longer than the one before, so every reused segment is extended too."""
    async with blogging(tmp_path, 3) as blog:
        requests = []
        for number in range(6):
            before = blog.client.network.client.total().requests
            await blog.publish(term=str(1000 + 10 * number))
            requests.append(blog.client.network.client.total().requests - before)
        assert requests[-1] <= requests[2] + 2, requests  # the ledger may be asked for two more nodes
        lost = blog.paid.nodes[0].store.holds(list(needed(blog.home)))[0]
        blog.paid.nodes[0].store.release(lost.segment, lost.place)
        result = await blog.client.put(blog.site, OPTIONS)
        assert any("an earlier segment" in note for note in result.notes), "one missing share among them is noticed"


@pytest.mark.parametrize(
    ("owner", "step", "calls", "is_done"),
    [
        (PutPayment, "register", 1, False),
        (PutPayment, "register", 1, True),
        (publishing, "takes_manifest", 1, False),
        (publishing, "takes_manifest", 2, True),
        (Executor, "release_pins", 1, False),
        (Executor, "release_pins", 1, True),
    ],
)
async def test_a_run_that_dies_at_any_step_loses_nothing_and_the_next_leaves_nothing_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, owner: Any, step: str, calls: int, is_done: bool
) -> None:
    """The run hangs there and no handler of it runs, as after kill -9; a copy of its catalog goes on."""
    real, dead, count = getattr(owner, step), asyncio.Event(), iter(range(1, 100))

    async def dying(*args: Any) -> Any:
        call = next(count)
        result = await real(*args) if call < calls or (call == calls and is_done) else None
        if call == calls:
            dead.set()
        return result if call < calls else await asyncio.Future()

    async with blogging(tmp_path) as blog:
        older, newer = await blog.mostly_dead()
        with monkeypatch.context() as patch:
            patch.setattr(owner, step, dying)
            run = asyncio.create_task(blog.client.compact())
            await asyncio.wait([run, asyncio.create_task(dead.wait())], return_when=asyncio.FIRST_COMPLETED)
        assert not run.done()
        home = other_home(blog, "restarted", catalog=True)
        async with open_client(home) as client:
            await client.remove([older])  # so the next run has another plan
            await blog.check(newer)
            assert not (await client.compact()).problems
            listed = await client.contents(health=False)
        assert await blog.check(newer) == needed(home)
        assert listed.paid_bytes is not None and listed.paid_bytes < 100_000
        await cancel_all([run])


async def test_a_new_segment_that_fails_its_check_is_released_and_the_old_ones_stay(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def lost(*_: object) -> None:
        raise UnavailableError("a holder proves nothing")

    async with blogging(tmp_path) as blog:
        kept, before = await blog.mostly_dead(), needed(blog.home)
        monkeypatch.setattr(repack, "check_new_segment", lost)
        result = await blog.client.compact()
        assert (result.problems, result.segments_before, result.released) == (["a holder proves nothing"], 0, 1)
        assert await blog.check(*kept) == before


async def test_the_old_segments_stay_paid_until_nodes_keep_the_new_manifest_and_indexed_blocks_move_along(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refused(*_: object) -> bool:
        return False

    async with blogging(tmp_path) as blog:
        kept = await blog.mostly_dead()
        await blog.client.index(kept[0])
        with monkeypatch.context() as patch:
            patch.setattr(publishing, "takes_manifest", refused)
            result = await blog.client.compact()
        assert result.problems and not result.released
        await blog.check(*kept)
        assert (await blog.client.compact()).released == 1
        assert await blog.check(*kept) == needed(blog.home)
        for node in blog.paid.nodes:
            await file_all(node.store)
        for data in blog.versions[kept[0]].values():
            key = pointer_key(Purpose.BLOCKS, cid_of(data))
            assert sum(len(pointed_to(node.store, key, 8)) for node in blog.paid.nodes) == 2


async def test_a_node_that_missed_the_new_manifest_misleads_no_reader(tmp_path: Path) -> None:
    async with blogging(tmp_path) as blog:
        kept = await blog.mostly_dead()
        stale = next(raw for node in blog.paid.nodes for raw in node.store.manifests(kept[0], 4, b""))
        assert (await blog.client.compact()).released
        node = next(each for each in blog.paid.nodes if each.store.known([*open_ids(stale)]))
        node.store.drop_manifests(kept[0])
        assert node.service.keep_manifest(stale)[1]
        collect_garbage(blog.paid)
        async with reader(blog.paid.nodes) as network:
            await Reading(network, kept[0], [node.node_id]).to_path(tmp_path / "read", "", None, overwrite=False)
        assert files(tmp_path / "read") == blog.versions[kept[0]]


def open_ids(raw: bytes) -> list[SegmentID]:
    return [row.segment_id for row in open_manifest(raw, NETWORK).body.segments]


async def test_what_another_publisher_or_another_home_relies_on_is_left_alone(tmp_path: Path) -> None:
    async with blogging(tmp_path) as blog:
        first = await blog.publish(200_000)
        await blog.paid.ledger.submit(CREATOR, Transfer(STRANGER.public, TOKEN))
        async with open_client(other_home(blog, "stranger", STRANGER.seed)) as stranger:
            assert not (await stranger.put(blog.site, OPTIONS)).sent_bytes
            second = await blog.publish()
            await blog.client.remove([first])
            left = await blog.client.compact(purge=True)
            assert not left.segments_before and left.notes == [
                "1 segment may still hold removed data: an endowment or another payer keeps it"
            ]
            await blog.check(first, second)
            await stranger.remove([first])
        async with open_client(other_home(blog, "laptop")) as laptop:
            await laptop.put(io.BytesIO(b"a post"), OPTIONS)
        with pytest.raises(UnavailableError, match=r"1 segment.* that this home does not know"):
            await blog.client.compact()
        assert (await blog.client.compact(only_home=True)).released
        await blog.check(second)


async def test_a_second_home_that_has_only_deduplicated_data_keeps_it(tmp_path: Path) -> None:
    """Neither home synchronizes its catalog, and the ledger shows nothing of the second."""
    async with blogging(tmp_path, auto=True) as blog:
        first = await blog.publish(200_000)
        async with open_client(other_home(blog, "laptop")) as laptop:
            assert not (await laptop.put(blog.site, OPTIONS)).sent_bytes
            second = await blog.publish()
            await blog.client.remove([first])
            await blog.check(first, second)
            left = await blog.client.compact(purge=True)
            assert not left.segments_before and "another home of this key" in left.notes[0]
        assert (await blog.client.compact(only_home=True)).released
        await blog.check(second)


async def test_a_put_during_the_copy_keeps_the_segment_that_it_relies_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It brings back a dead block, and has not noted its content when the copy is done."""
    async with blogging(tmp_path) as blog:
        kept, real_check, real_reuse = await blog.mostly_dead(), repack.check_new_segment, PutPayment.reuse_all
        first, relying, go_on = next(iter(blog.versions)), asyncio.Event(), asyncio.Event()
        (again := tmp_path / "again").mkdir()
        for name, data in blog.versions[first].items():
            (again / name).write_bytes(data)
        puts = []

        async def reuse(*args: Any) -> None:
            await real_reuse(*args)
            relying.set()
            await go_on.wait()

        async def check(*args: Any) -> None:
            await real_check(*args)
            puts.append(asyncio.create_task(blog.client.put(again, OPTIONS)))
            await relying.wait()

        with monkeypatch.context() as patch:
            patch.setattr(repack, "check_new_segment", check)
            patch.setattr(PutPayment, "reuse_all", reuse)
            patch.setattr(compaction, "LOCK_WAIT_S", 0)
            with pytest.raises(UnavailableError, match=r"a put.* is running"):
                await blog.client.compact()
            go_on.set()
            assert not (await puts[0]).sent_bytes
        assert (await blog.client.compact()).released == 1, "the copy that nothing needs"
        assert await blog.check(first, *kept) == needed(blog.home)


async def test_manifests_in_sections_are_written_and_read(tmp_path: Path) -> None:
    async with blogging(tmp_path) as blog:
        older, newer = await blog.mostly_dead()
        with Catalog(blog.home.catalog_file) as catalog:
            await Compaction(blog.client.network, catalog, blog.paid.ledger, tmp_path / "spool", inline_body_bytes_max=1).run()
            assert open_manifest(catalog.care.manifest(newer) or b"", NETWORK).sections
        assert await blog.check(older, newer) == needed(blog.home)
        (blog.site / "film").write_bytes(bytes(2 * MIB))
        for _ in range(SMALL_SEGMENTS_MAX):
            newest = await blog.publish()
        assert newer in (await blog.client.compact()).contents
        assert await blog.check(older, newer, newest) == needed(blog.home)


def test_the_command_shows_and_asks_before_it_repacks(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with in_thread(blogging(tmp_path)) as (blog, wait):
        kept, run = wait(blog.mostly_dead()), blog.paid.desk.run
        assert run("--json", "compact", "--dry-run") == 0
        plan = json.loads(capsys.readouterr().out)
        assert plan["contents"] == [cid_text(each) for each in reversed(kept)] and plan["cost"] < plan["saving"]
        assert run("compact") == 2
        assert run("list") == 0
        listed = capsys.readouterr()
        assert " live of " in listed.out and "compact --dry-run" in listed.err
        assert run("compact", "--yes") == 0
        assert "repacked 1 segment into 1" in capsys.readouterr().out


async def test_the_daemon_repacks_only_within_the_unattended_limit(tmp_path: Path) -> None:
    async with blogging(tmp_path) as blog:
        kept, before, desk = await blog.mostly_dead(), needed(blog.home), blog.paid.desk
        write_client_config(blog.home.config_file, replace(blog.home.client_config(), auto_compact=True, unattended_limit=1000))
        async with started(desk) as renewing:
            (await renewing.session.network()).learn([node.record() for node in blog.paid.nodes])
            await CompactionJob(renewing.session).compact(0)
            assert needed(blog.home) == before
            write_client_config(blog.home.config_file, replace(blog.home.client_config(), unattended_limit=TOKEN))
            await CompactionJob(renewing.session).compact(0)
        assert await blog.check(*kept) == needed(blog.home) != before
