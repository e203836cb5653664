"""Small puts that go to the network together: the rule of who goes with whom, and the daemon's part against real nodes in this
process, with a clock that the test moves."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, cast

import msgspec
import pytest

from dds.client.discovery.network import Network
from dds.client.read.get import Reading
from dds.client.results import PutOptions
from dds.client.stores.posts.choice import wants_anchor
from dds.client.write.placing import Placing
from dds.node.home.session import HomeSession
from dds.node.origin import packs
from dds.node.origin.gathering import PACK_BYTES_MAX, SMALL_BYTES_MAX, Small, close_packs, is_small
from dds.node.origin.puts import Origin, OriginParts
from dds.node.origin.sending import Sending
from dds.primitives.cid import CID
from dds.primitives.errors import InputError
from dds.primitives.keys import SigningKey
from dds.primitives.units import KIB
from dds.storage.client_state.catalog import Catalog
from dds.storage.fragments.served_manifests import own_manifest
from dds.storage.homes.home import Home, NodeConfig, private_directory
from dds.storage.node_state.origin_jobs import JobDirectory, held_puts
from dds.storage.trees.source import compute_cid
from dds.wire.annotations import annotation_of
from dds.wire.origin import DONE, FAILED, GATHERING, WAITING, OriginPut
from tests.support.network.dht_network import dht_network
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.node_sites import PUBLISHER, Site, reader, sites
from tests.support.patience import HANG_S

MINUTE_MS = 60_000
WINDOW_MS = 10 * MINUTE_MS
BEGAN_MS = 1_800_000_000_000


@pytest.fixture(autouse=True)
def looks_often(monkeypatch: pytest.MonkeyPatch) -> None:
    """At the clock that the test moves."""
    monkeypatch.setattr(packs, "LOOK_S", 0.05)


# -- who goes with whom -----------------------------------------------------------------------------------------------------


def small(job: str, created_ms: int = 0, size: int = 4 * KIB, terms: str = "standard", *, is_urgent: bool = False) -> Small:
    return Small(job, (terms,), size, 1, created_ms, is_urgent)


def test_the_first_waits_its_time_and_takes_the_others_along() -> None:
    waiting = [small("b", 5 * MINUTE_MS), small("a"), small("c", 9 * MINUTE_MS)]
    assert close_packs(waiting, WINDOW_MS - 1, WINDOW_MS) == []
    assert close_packs(waiting, WINDOW_MS, WINDOW_MS) == [["a", "b", "c"]]
    waiting.append(small("d", 9 * MINUTE_MS, is_urgent=True))
    assert close_packs(waiting, 9 * MINUTE_MS, WINDOW_MS) == [["a", "b", "c", "d"]]


def test_a_month_later_and_after_a_clock_that_was_wrong_nothing_waits_on() -> None:
    assert close_packs([small("a")], 30 * 24 * 60 * MINUTE_MS, WINDOW_MS) == [["a"]]
    assert close_packs([small("a", created_ms=10 * WINDOW_MS)], 0, WINDOW_MS) == [["a"]]


def test_a_full_pack_goes_at_once_and_the_rest_waits_for_its_time() -> None:
    many = [small(f"{number:02}", number, SMALL_BYTES_MAX) for number in range(PACK_BYTES_MAX // SMALL_BYTES_MAX + 1)]
    assert close_packs(many, 100, WINDOW_MS) == [[each.job for each in many[:-1]]]


def test_only_what_is_paid_by_the_same_terms_shares_a_pack() -> None:
    waiting = [small("a"), small("b", terms="hot"), small("c")]
    assert close_packs(waiting, WINDOW_MS, WINDOW_MS) == [["a", "c"], ["b"]]


def test_what_is_large_or_wants_no_deduplication_goes_alone() -> None:
    put = OriginPut(b"/post", "standard", None, None, "fixed", False, False)
    assert is_small(put, SMALL_BYTES_MAX, 5)
    assert not is_small(put, SMALL_BYTES_MAX + 1, 5)
    assert not is_small(msgspec.structs.replace(put, dedup="off"), 4096, 1)


# -- the daemon -------------------------------------------------------------------------------------------------------------


class Session:
    """A home that is on the network of some sites, or on none."""

    def __init__(self, home: Home, network: Network) -> None:
        self.home, self.identity, self._network = home, PUBLISHER, network
        self._catalog = Catalog(home.catalog_file)

    async def catalog(self) -> Catalog:
        return self._catalog

    async def network(self) -> Network:
        return self._network

    def ledger(self, _network: Network) -> None:
        return None

    def close(self) -> None:
        self._catalog.close()


class World:
    """Some nodes, and a home whose daemon can be started and killed."""

    def __init__(self, home: Home, nodes: list[Site], network: Network, dht: Any) -> None:
        self.home, self.nodes, self.network, self.dht = home, nodes, network, dht
        self.now_ms = BEGAN_MS

    @asynccontextmanager
    async def daemon(self) -> AsyncIterator[Origin]:
        """It ends as a kill ends it: nothing is finished."""
        config = NodeConfig("node", NETWORK, roles=("origin",), origin_gather_s=WINDOW_MS // 1000)
        session = Session(self.home, self.network)
        parts = OriginParts(SigningKey(b"\x05" * 32), self.dht, lambda: ["127.0.0.1:1"])
        origin = Origin(cast(HomeSession, session), config, parts, lambda: self.now_ms)
        await origin.start()
        try:
            yield origin
        finally:
            await origin.stop()
            session.close()

    def segments(self) -> set[bytes]:
        """On all nodes together."""
        return {bytes(segment) for node in self.nodes for segment, _ in node.store.segments_after(b"", 1000)}

    def contents(self) -> set[CID]:
        """That nodes have manifests of, annotations aside."""
        held = (raw for node in self.nodes for cid in node.store.contents_after(b"", 1000) for raw in node.store.manifests(cid))
        return {manifest.content for manifest in map(own_manifest, held) if annotation_of(manifest) is None}

    def listed(self) -> set[CID]:
        """In the home."""
        with Catalog(self.home.catalog_file) as catalog:
            return {note.cid for note in catalog.contents(limit=1000)}

    async def read(self, content: CID, out: Path) -> bytes:
        out.unlink(missing_ok=True)  # or its bytes would not be fetched
        await Reading(self.network, content).to_path(out, "", None, overwrite=True)
        return out.read_bytes()


@asynccontextmanager
async def a_world(directory: Path, nodes: int = 6) -> AsyncIterator[World]:
    home = Home(private_directory(directory / "home"))
    private_directory(home.node.root)
    async with AsyncExitStack() as stack:
        found = await stack.enter_async_context(sites(directory, nodes))
        network = await stack.enter_async_context(reader(found))
        (dht,) = await stack.enter_async_context(dht_network(1, NETWORK))
        yield World(home, found, network, dht)


def write_posts(directory: Path, sizes: Sequence[int]) -> dict[Path, CID]:
    directory.mkdir()
    posts = {}
    for number, size in enumerate(sizes):
        path = directory / f"post-{number}"
        path.write_bytes(random.Random(number).randbytes(size))
        posts[path] = compute_cid(path)
    return posts


async def keep(origin: Origin, *paths: Path) -> list[str]:
    """Hand them over, as `dds put --ack local` does; each is durable when this returns."""
    jobs = []
    for path in paths:
        put = OriginPut(str(path).encode(), "custom", 2, 3, "fixed", False, False)
        jobs.append((await origin.submit(put, is_kept=True)).id)
        await until(lambda: (kept := origin.kept_job(jobs[-1])) is not None and kept.job.result is not None)
    return jobs


async def until(holds: Any) -> None:
    async with asyncio.timeout(HANG_S):
        while not holds():
            await asyncio.sleep(0.01)


def states(origin: Origin) -> set[str]:
    return {job.state for job in origin.jobs()}


async def test_an_hour_of_posts_is_one_segment_and_each_post_a_content_of_its_own(tmp_path: Path) -> None:
    posts = write_posts(tmp_path / "posts", [2 * KIB] * 30 + [900 * KIB])
    first = next(iter(posts))
    async with a_world(tmp_path) as world:
        async with world.daemon() as origin:
            jobs = await keep(origin, *posts, first)  # one of them twice
            kept = origin.kept_job(jobs[0])
            assert kept is not None and (kept.job.state, kept.send_by_ms) == (GATHERING, BEGAN_MS + WINDOW_MS)
            assert (len(held_puts(world.home.node.origin_dir)), world.segments()) == (32, set())
            with Catalog(world.home.catalog_file) as catalog:  # where there is a ledger, the next would start the log
                assert wants_anchor(catalog, world.home, PutOptions(ack="local", log=None), BEGAN_MS)
            assert await origin.block(posts[first]) == first.read_bytes()
            world.now_ms += WINDOW_MS
            await until(lambda: states(origin) == {DONE})
            assert await origin.block(posts[first]) == first.read_bytes()
        assert len(world.segments()) == 1
        assert world.contents() == world.listed() == set(posts.values())
        assert held_puts(world.home.node.origin_dir) == []
        for path in (first, list(posts)[-1]):
            assert await world.read(posts[path], tmp_path / "out") == path.read_bytes()


@pytest.mark.parametrize("step", ["gathering", "noted", "stored", "remembered"])
async def test_a_daemon_that_dies_at_any_step_loses_no_post_and_stores_none_twice(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    posts = write_posts(tmp_path / "posts", [3 * KIB] * 5)
    reached = asyncio.Event()

    async def hangs(*_: object) -> None:
        reached.set()
        await asyncio.Event().wait()

    async with a_world(tmp_path) as world:
        with monkeypatch.context() as broken:
            if step != "gathering":
                where = {"noted": (Sending, "pack"), "stored": (Placing, "remember"), "remembered": (Sending, "publish_pack")}
                broken.setattr(*where[step], hangs)
            async with world.daemon() as origin:
                await keep(origin, *posts)
                if step != "gathering":
                    origin.send_now()
                    await asyncio.wait_for(reached.wait(), HANG_S)
        for path in posts:
            path.unlink()
        world.now_ms += 30 * 24 * 60 * MINUTE_MS
        async with world.daemon() as origin:
            await until(lambda: states(origin) == {DONE} and not JobDirectory(world.home.node.origin_dir).packs())
        assert len(world.segments()) == 1
        assert world.contents() == world.listed() == set(posts.values())


@pytest.mark.parametrize("when", ["waiting", "on its way"])
async def test_a_post_that_is_given_up_is_not_sent_and_the_others_are(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, when: str
) -> None:
    posts = write_posts(tmp_path / "posts", [3 * KIB] * 4)
    given_up, *others = posts.values()
    async with a_world(tmp_path) as world, world.daemon() as origin:
        await keep(origin, *posts)
        if when == "on its way":
            stopped = [node for node in world.nodes[:3] if await node.stop() is None]
            origin.send_now()
            await until(lambda: states(origin) == {WAITING})
            for node in stopped:
                await node.start(world.nodes)
                world.network._learn(node.record())
        assert (await origin.forget(given_up)).dropped == 1
        assert await origin.block(given_up) is None
        assert len(held_puts(world.home.node.origin_dir)) == 3
        origin.send_now()
        await until(lambda: states(origin) == {DONE} and not JobDirectory(world.home.node.origin_dir).packs())
        assert world.contents() == world.listed() == set(others)


async def test_without_money_nothing_is_lost_and_it_goes_when_there_is_some(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(packs, "RETRY_S_MIN", 0.05)
    posts = write_posts(tmp_path / "posts", [3 * KIB, 2_000 * KIB])  # the second is no small one

    async def refuses(*_: object) -> None:
        raise InputError("the account has 0, and 1 are needed")

    async with a_world(tmp_path) as world, world.daemon() as origin:
        with monkeypatch.context() as poor:
            poor.setattr(Sending, "pack", refuses)
            poor.setattr(Sending, "put", refuses)
            await keep(origin, *posts)
            origin.send_now()
            await until(lambda: states(origin) == {WAITING})
            assert {job.error for job in origin.jobs()} == {"the account has 0, and 1 are needed"}
        origin.send_now()
        await until(lambda: states(origin) == {DONE})
        assert world.contents() == set(posts.values())


async def test_a_damaged_copy_fails_alone_and_is_shown_until_it_is_put_again(tmp_path: Path) -> None:
    posts = write_posts(tmp_path / "posts", [3 * KIB] * 3)
    path, damaged = list(posts.items())[1]
    async with a_world(tmp_path) as world:
        async with world.daemon() as origin:
            jobs = await keep(origin, *posts)
            blocks = world.home.node.origin_dir / jobs[1] / "blocks"
            blocks.write_bytes(blocks.read_bytes()[:-1] + b"?")
            origin.send_now()
            await until(lambda: states(origin) == {DONE, FAILED})
            assert world.contents() == set(posts.values()) - {damaged}
        world.now_ms += 30 * 24 * 60 * MINUTE_MS
        async with world.daemon() as origin:
            await until(lambda: states(origin) == {FAILED})
            (lost,) = held_puts(world.home.node.origin_dir)
            assert lost.content == damaged and lost.problem
            await keep(origin, path)
            (again,) = held_puts(world.home.node.origin_dir)
            assert again.content == damaged and not again.problem


async def test_a_lone_post_goes_alone_when_its_time_is_over(tmp_path: Path) -> None:
    ((path, content),) = write_posts(tmp_path / "posts", [100]).items()
    async with a_world(tmp_path) as world, world.daemon() as origin:
        await keep(origin, path)
        world.now_ms += 30 * 24 * 60 * MINUTE_MS  # the machine slept: the daemon never stopped
        await until(lambda: states(origin) == {DONE})
        assert len(world.segments()) == 1 and world.contents() == {content}


async def test_more_than_a_pack_takes_goes_before_its_time_and_the_rest_waits(tmp_path: Path) -> None:
    posts = write_posts(tmp_path / "posts", [1000 * KIB] * 9)
    *full, _rest = posts.values()
    async with a_world(tmp_path) as world, world.daemon() as origin:
        await keep(origin, *posts)
        await until(lambda: states(origin) == {DONE, GATHERING})
        assert len(world.segments()) == 1 and world.contents() == set(full)


async def test_a_network_that_is_away_for_a_day_gets_all_when_it_is_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(packs, "RETRY_S_MIN", 0.05)
    posts = write_posts(tmp_path / "posts", [3 * KIB] * 6)
    early, late = list(posts)[:3], list(posts)[3:]
    async with a_world(tmp_path) as world, world.daemon() as origin:
        for node in world.nodes:
            await node.stop()
        await keep(origin, *early)
        world.now_ms += WINDOW_MS
        await until(lambda: states(origin) == {WAITING})
        world.now_ms += 24 * 60 * MINUTE_MS
        await keep(origin, *late)
        assert {held.content for held in held_puts(world.home.node.origin_dir)} == set(posts.values())
        for node in world.nodes:
            await node.start(world.nodes)
            world.network._learn(node.record())
        world.now_ms += WINDOW_MS
        await until(lambda: states(origin) == {DONE})
        assert len(world.segments()) == 2 and world.contents() == set(posts.values())
