"""A writer of posts is killed before each of its steps in turn, and no acknowledged post is lost.

After each kill the nodes alone must serve the posts, and another home must list them. Then the killed home tries again, and is
killed one step later. Now and then the same home, a new one with the key, or the daemon recovers and packs everything.
With DDS_THOROUGH=1 each of the three follows each step, which takes some minutes.
"""

from __future__ import annotations

import io
import os
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from itertools import count, cycle
from pathlib import Path

from dds.client.results import PutOptions
from dds.client.session import ClientSession, open_client
from dds.client.stores.posts.choice import noted_anchor
from dds.client.stores.posts.post_log import PostLog
from dds.erasure.geometry import SMALL_CLASS, SMALL_GEOMETRIES, contract_class
from dds.ledger.records import CONTRACTS, contract_id
from dds.node.home.packing import AGE_MS_MAX, PackingJob
from dds.node.home.session import HomeSession
from dds.primitives.cid import CID
from dds.primitives.keys import SigningKey
from dds.primitives.money import TOKEN
from dds.storage.homes.catalog_mode import CatalogMode, set_catalog_mode
from dds.storage.homes.home import Home, NodeConfig
from dds.transport.bandwidth import Bandwidth
from dds.transport.dht import DHTNode
from dds.wire.ledger import Transfer
from tests.support.effort import IS_THOROUGH
from tests.support.ledger.ledger_desk import CREATOR
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.killing import Step, Victim
from tests.support.network.node_sites import home_of
from tests.support.network.paid_network import PaidNetwork, paid_network

LOGGED = PutOptions(log=True)
NODES = 4 if IS_THOROUGH else 3
KILLS_PER_RECOVERY = 1 if IS_THOROUGH else 24


@dataclass
class Writer:
    """An identity, its home, and the posts that were acknowledged to it since the last recovery."""

    paid: PaidNetwork
    stranger: ClientSession
    key: SigningKey = CREATOR
    posts: dict[CID, bytes] = field(default_factory=dict)
    home: Home = field(init=False)
    _numbers: count[int] = field(default_factory=count)

    def new_home(self, mode: CatalogMode) -> Home:
        home = home_of(self._new_path(), self.paid.nodes, self.key, self.paid.desk.home.client_config().ledger)
        set_catalog_mode(home, mode)
        return home

    def _new_path(self) -> Path:
        return self.paid.directory / f"file-{next(self._numbers)}"

    async def post(self, client: ClientSession, victim: Victim | None = None) -> None:
        path = self._new_path()
        path.write_bytes(data := random.Random(path.name).randbytes(2000))
        result = await client.put(path, LOGGED)
        if victim is None or not victim.is_dead:
            assert result.class_name == "log"
            self.posts[result.content] = data

    async def live(self, story: Story, is_fatal: Callable[[Step], bool]) -> Victim:
        async def work() -> None:
            async with open_client(self.home) as client:
                await story(self, client, victim)

        victim = Victim(self.home.root, remains := self._new_path(), is_fatal)
        await victim.run(work())
        self.home = Home.open(remains)
        return victim

    async def check_served(self) -> None:
        for content, data in self.posts.items():
            await self.stranger.get(content, out := io.BytesIO())
            assert out.getvalue() == data

    async def check_listed(self, other: ClientSession) -> None:
        assert not await other.refresh_catalog(to_list=True)
        assert all(other.catalog.content(each) or other.catalog.posts.get(each) for each in self.posts)

    async def check_packed(self, client: ClientSession) -> None:
        """The home lists each post as paid by the ledger's word, and it is served once the log is empty."""
        rows = {row.content: row for row in (await client.contents(health=False)).contents}
        assert {(rows[each].class_name, rows[each].term) for each in self.posts} <= {("small", "paid")}
        await client.posts.pack()
        assert not await PostLog(client.logs).records()
        await self.check_served()
        self.posts.clear()


Story = Callable[[Writer, ClientSession, Victim], Awaitable[None]]
Recovery = Callable[[Writer], Awaitable[None]]


async def by_the_same_home(writer: Writer) -> None:
    async with open_client(writer.home) as client:
        await writer.post(client)
        await client.pack()
        await writer.check_packed(client)
        assert noted_anchor(client.catalog)


async def by_a_new_home(writer: Writer) -> None:
    async with open_client(writer.new_home(CatalogMode.RESTORING)) as client:
        await client.refresh_catalog(to_list=True)
        await writer.post(client)
        await client.pack()
        await writer.check_packed(client)


async def by_the_daemon(writer: Writer) -> None:
    daemon = HomeSession(writer.home, NodeConfig("home", NETWORK), Bandwidth(), DHTNode(NETWORK))
    await PackingJob(daemon).pack(writer.stranger.network.now_ms() + AGE_MS_MAX)
    await daemon.stop()
    async with open_client(writer.home) as client:
        await writer.check_packed(client)


def is_tried(step: Step) -> bool:
    """The fragments of the anchor are many and large, and nodes only stage them."""
    return IS_THOROUGH or step.number == 1 or not step.what.endswith(("/v1/tickets", "/v1/uploads"))


async def kill_at_every_step(
    writer: Writer, story: Story, prepare: Recovery, recoveries: list[Recovery], other: ClientSession | None = None
) -> set[str]:
    """Until the story runs to its end, because it was killed before each step that it takes. Returns their kinds.

    `prepare` runs first, and after each whole recovery. `other`: a home that shares the writer's catalog.
    """
    killed = set[Step]()
    for turns in [cycle([each]) for each in recoveries] if IS_THOROUGH else [cycle(recoveries)]:
        killed.clear()
        await prepare(writer)
        while (victim := await writer.live(story, lambda step: step not in killed and is_tried(step))).is_dead:
            print(victim.killed_at)  # shown if the test fails
            killed.add(victim.killed_at)
            await writer.check_served()
            if other is not None:
                await writer.check_listed(other)
            if not len(killed) % KILLS_PER_RECOVERY:
                await next(turns)(writer)
                await prepare(writer)
        await next(turns)(writer)
    return {step.what for step in killed}


async def check_a_registered_pack_is_used(writer: Writer, *, posts: int, by_another_home: bool) -> None:
    """The log grows between the kill and the next packing, and still no segment is paid for that no post needs."""

    def paid_segments() -> int:
        ids = (contract_id(writer.key.public, contract_class(SMALL_CLASS, *each)) for each in SMALL_GEOMETRIES)
        return sum(found.segments for each in ids if (found := writer.paid.desk.replica.find(CONTRACTS, each)))

    async def pack(_writer: Writer, client: ClientSession, _victim: Victim) -> None:
        await client.posts.pack()

    async with open_client(writer.home) as client:
        for _ in range(posts):
            await writer.post(client)
    before = paid_segments()
    await writer.live(pack, lambda step: step.what == "INSERT INTO segments")
    assert paid_segments() == before + 1
    async with open_client(writer.new_home(CatalogMode.OFF) if by_another_home else writer.home) as client:
        await writer.post(client)
        await client.posts.pack()
        needs = client.catalog.terms.needs()
        assert paid_segments() - before == len({segment for each in writer.posts for segment in needs[each]})
        await writer.check_packed(client)


@asynccontextmanager
async def network(directory: Path) -> AsyncIterator[Writer]:
    async with (
        paid_network(directory, NODES) as paid,
        open_client(home_of(directory / "stranger", paid.nodes, None)) as stranger,
    ):
        yield Writer(paid, stranger)


async def test_no_kill_while_opening_appending_packing_or_truncating_loses_a_post(tmp_path: Path) -> None:
    async def two_posts(writer: Writer) -> None:
        async with open_client(writer.home) as client:
            for _ in range(2):
                await writer.post(client)

    async def post_and_close(writer: Writer, client: ClientSession, victim: Victim) -> None:
        await writer.post(client, victim)

    async def pack(_writer: Writer, client: ClientSession, _victim: Victim) -> None:
        await client.posts.pack()

    async with network(tmp_path) as writer:
        writer.home, recoveries = writer.new_home(CatalogMode.ON), [by_the_daemon, by_a_new_home, by_the_same_home]
        async with open_client(writer.new_home(CatalogMode.RESTORING)) as other:
            kinds = await kill_at_every_step(writer, post_and_close, two_posts, recoveries[::-1], other)
            assert kinds >= {"log fence", "log batch", "REPLACE INTO posts"}
            kinds = await kill_at_every_step(writer, pack, two_posts, recoveries, other)
            assert kinds >= {"POST /v1/ledger/txs", "POST /v1/manifests", "head record", "log mark", "DELETE FROM posts"}


async def test_no_kill_while_a_log_is_created_keeps_it_from_being_used(tmp_path: Path) -> None:
    async def new_identity(writer: Writer) -> None:
        writer.key = SigningKey(os.urandom(32))
        await writer.paid.ledger.submit(CREATOR, Transfer(writer.key.public, TOKEN))
        writer.home = writer.new_home(CatalogMode.OFF)

    async def first_post(writer: Writer, client: ClientSession, victim: Victim) -> None:
        await writer.post(client, victim)

    async with network(tmp_path) as writer:
        kinds = await kill_at_every_step(writer, first_post, new_identity, [by_the_same_home, by_a_new_home])
        await new_identity(writer)
        await check_a_registered_pack_is_used(writer, posts=2, by_another_home=False)
        await check_a_registered_pack_is_used(writer, posts=1, by_another_home=True)
    assert kinds >= {"POST /v1/ledger/txs", "POST /v1/commit/paid", "log mark", "log batch"}
