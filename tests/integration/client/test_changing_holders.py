"""Logs and heads on real nodes while their holders change or lose state, and while their writer is put back."""

from __future__ import annotations

import asyncio
import shutil
import sqlite3
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest

from dds.client.replicated.heads.holders import LINGER_S, ledger_group
from dds.client.replicated.log.keys import LogKey
from dds.client.replicated.log.writer import Log
from dds.client.results import PutOptions
from dds.client.session import ClientSession, open_client
from dds.node.anchored import DOUBT_MS, FIRST_SYNC_MS, SYNC_EVERY_MS
from dds.primitives.errors import LogBehind, NotEnoughNodes, PeerRefused, UnavailableError
from dds.primitives.ids import SegmentID
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import Home
from dds.storage.node_state.anchored_store import AnchoredStore
from dds.storage.node_state.log_store import LogStore
from dds.transport.routes import Request, Response
from dds.wire.codec import decode, encode
from dds.wire.heads import HEADS_PATH, HeadRequest
from dds.wire.log import LOG_PATH, MESSAGE_BYTES_MAX, FullLogReply, LogReply, LogRequest, Record, Report, sign_batch
from dds.wire.standing import Query, Seat
from tests.integration.client.test_log import ROOM, data_of, lacks_the_route
from tests.support.ledger.ledger_desk import CREATOR, NETWORK
from tests.support.network.node_sites import Site, home_of
from tests.support.network.paid_network import PaidNetwork, paid_network
from tests.support.patience import HANG_S

ROUTES = [("POST", LOG_PATH), ("POST", HEADS_PATH)]


@dataclass
class World:
    paid: PaidNetwork
    client: ClientSession
    key: LogKey

    async def holders(self, anchor: SegmentID | None = None) -> list[Site]:
        group = await ledger_group(self.paid.ledger, anchor or self.key.anchor.segment)
        return [node for node in self.paid.nodes if group is not None and node.node_id in group.nodes]

    async def move(self, k: int, m: int) -> None:
        await self.paid.pass_epochs(2)
        await self.client.move(self.key.anchor.content, "custom", k=k, m=m)

    async def records(self) -> list[bytes]:
        return await data_of(await self.client.logs.open(self.key))

    async def ask(self, site: Site, request: LogRequest, **query: bool) -> FullLogReply:
        call, path = self.client.network.client.call, LOG_PATH + Query(**query).text
        return await call(site.node_id, path, request, FullLogReply, max_bytes=MESSAGE_BYTES_MAX, timeout_s=HANG_S)

    def next_write(self, log: Log, data: bytes) -> LogRequest:
        batch = sign_batch(self.key.signer, NETWORK, log._fence.value.epoch, log._tail.parent, log._tail.end, [Record(data)])
        return LogRequest(self.key.anchor.segment, self.key.signer.public, log._fence.raw, batch=batch.raw)


def home_on(paid: PaidNetwork, name: str) -> Home:
    return home_of(paid.directory / name, paid.nodes, CREATOR, paid.desk.home.client_config().ledger)


@asynccontextmanager
async def world(directory: Path, count: int, k: int, m: int) -> AsyncIterator[World]:
    async with paid_network(directory, count) as paid, open_client(home_on(paid, "writer")) as client:
        await client.logs.keep(key := client.logs.key("events", ROOM), PutOptions(class_name="custom", k=k, m=m))
        yield World(paid, client, key)


@contextmanager
def silent(sites: Sequence[Site]) -> Iterator[None]:
    for site in sites:
        site.lies = dict.fromkeys(ROUTES, lacks_the_route)
    yield
    for site in sites:
        site.lies = {}


def make_distant(site: Site) -> None:
    """It answers well after a quorum of others has."""
    for route in (route for keeper in site.keepers for route in keeper.routes()):

        async def late(request: Request, handler=route.handler) -> Response:
            await asyncio.sleep(2 * LINGER_S)
            return await handler(request)

        site.lies[route.method, route.path] = late


def copy_file(store: AnchoredStore, target: Path) -> Path:
    with closing(sqlite3.connect(store._path)) as source, closing(sqlite3.connect(target)) as copy:
        source.backup(copy)
    return target


def put_back(store: AnchoredStore, snapshot: Path | None) -> None:
    """As if the node were started again with that file, or with none."""
    store.close()
    for path in store._path.parent.glob(store._path.name + "*"):
        path.unlink()
    if snapshot is not None:
        shutil.copy(snapshot, store._path)


@pytest.mark.parametrize(("count", "moves"), [(9, [(2, 1)]), (9, [(2, 1), (1, 2)])])
async def test_a_writer_goes_on_through_moves_and_former_holders_acknowledge_nothing_once_the_log_is_copied(
    tmp_path: Path, count: int, moves: list[tuple[int, int]]
) -> None:
    async with world(tmp_path, count, 1, 1) as here:
        log, before = await here.client.logs.open(here.key), await here.holders()
        await log.append(b"before")
        for k, m in moves:
            await here.move(k, m)
        await log.append(b"moved")
        assert (await here.client.logs.read(here.key)) is not None
        for site in before:
            assert (await here.ask(site, here.next_write(log, b"late"))).sealed
        await log.append(b"copied")
        with silent([site for site in before if site not in await here.holders()]):
            assert await here.records() == [b"before", b"moved", b"copied"]


async def test_former_holders_keep_the_log_without_their_shares_until_their_successors_have_it(tmp_path: Path) -> None:
    async with world(tmp_path, 9, 1, 1) as here:
        anchor, before = here.key.anchor.segment, await here.holders()
        await (await here.client.logs.open(here.key)).append(b"only here")
        await here.move(2, 1)
        after = await here.holders()
        site = next(site for site in before if site not in after)

        async def is_kept() -> bool:
            site.logs.schedule(anchor, 0)
            keeper = site.log_keeper(here.paid.nodes, here.paid.ledger, SYNC_EVERY_MS)
            await keeper.sync_due()
            await keeper.stop()
            return bool(site.logs.listing(anchor))

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(site.store, "shares_of", lambda segment: ([], []))
            patch.setattr(site.store, "known", lambda segments: [])
            patch.setattr(site.store, "holding", lambda segments: [[]])
            with silent(after):
                assert await is_kept() and await site.keepers[1].count_awaited() == 1
            assert await site.keepers[1].count_awaited() == 0 and not await is_kept()
        with silent([site for site in before if site not in after]):
            assert await here.records() == [b"only here"]


@pytest.mark.parametrize("loss", ["restored", "restored with its memory", "without its file"])
async def test_the_nearest_holder_that_has_lost_state_shortens_neither_a_log_nor_a_head(tmp_path: Path, loss: str) -> None:
    async with world(tmp_path, 3, 1, 2) as here:
        client, (near, *others), head = here.client, here.paid.nodes, here.client.heads.key("notes")
        await client.heads.keep(head, PutOptions(class_name="custom", k=1, m=2))
        log, old = await client.logs.open(here.key), await client.heads.update(head, None, "/ipfs/old")
        await log.append(b"old")
        snapshots = [(store, copy_file(store, tmp_path / store._path.name)) for store in (near.logs, near.heads)]
        await log.append(b"new")
        with silent(others[:1]):
            new = await client.heads.update(head, old, "/ipfs/new")
        for store, snapshot in snapshots:
            put_back(store, None if loss == "without its file" else snapshot)

        async with open_client(home_on(here.paid, "new")) as fresh:
            if loss == "restored with its memory":
                near.logs.confirm(here.key.anchor.segment)
                near.heads.confirm(head.anchor.segment)
            else:
                with silent(others):
                    with pytest.raises(NotEnoughNodes):
                        await fresh.logs.read(here.key)
                    reply = await here.ask(near, LogRequest(here.key.anchor.segment, report=Report.TAIL), compare=True)
                    assert not reply.standing.is_sure
                with silent(others[1:]), pytest.raises(UnavailableError):
                    await fresh.heads.resolve(head.name)
            with silent(others), pytest.raises(NotEnoughNodes):
                await fresh.logs.open(here.key, settle=False)
            make_distant(others[1])
            assert await fresh.heads.resolve(head.name, thorough=True) == new
            make_distant(others[0])
            assert await data_of(await fresh.logs.open(here.key)) == [b"old", b"new"]


async def test_holders_that_all_restart_while_one_stays_down_vote_again_by_themselves(tmp_path: Path) -> None:
    async with world(tmp_path, 5, 2, 2) as here:
        await (await here.client.logs.open(here.key)).append(b"kept")
        down, *others = await here.holders()
        for site in others:
            site.logs.close()
        with silent([down]):
            reply = await here.ask(others[0], LogRequest(here.key.anchor.segment, report=Report.TAIL), compare=True)
            assert reply.tail and reply.standing.is_sure
            assert await here.records() == [b"kept"]


async def test_a_lone_holder_counts_after_a_minute_and_compares_again_when_the_others_return(tmp_path: Path) -> None:
    async with world(tmp_path, 3, 1, 2) as here:
        (lone, *others), anchor, ahead_ms = here.paid.nodes, here.key.anchor.segment, 0
        log, snapshot = await here.client.logs.open(here.key), copy_file(lone.logs, tmp_path / "snapshot")
        await log.append(b"missed")
        put_back(lone.logs, snapshot)
        keeper = lone.keepers[1]
        keeper._clock_ms = lambda: wall_clock_ms() + ahead_ms
        with silent(others):
            with pytest.raises(NotEnoughNodes):
                await here.client.logs.read(here.key)
            ahead_ms += DOUBT_MS
            assert await here.client.logs.read(here.key) is not None
            for _ in range(2):
                await keeper.sync_due()
                ahead_ms += 2 * FIRST_SYNC_MS
        await keeper.sync_due()
        assert lone.logs.listing(anchor) == others[0].logs.listing(anchor) != []


async def test_a_writer_that_was_put_back_is_refused_and_the_log_keeps_what_it_wrote_before(tmp_path: Path) -> None:
    async with world(tmp_path, 3, 1, 2) as here:
        beside, anchor = here.paid.nodes[0], here.key.anchor.segment

        async def resumed(data: bytes) -> Log:
            """It has appended `data`, and has been put back together with the node beside it."""
            log = await here.client.logs.open(here.key)
            memory, snapshot = (log._tail, log._marks), copy_file(beside.logs, tmp_path / "snapshot")
            await log.append(data)
            log._tail, log._marks = memory
            put_back(beside.logs, snapshot)
            beside.logs.confirm(anchor)
            return log

        log = await resumed(b"a")
        with pytest.raises(LogBehind):
            await log.check()
        log = await resumed(b"b")
        with pytest.raises(LogBehind):
            await log.truncate(log.start, b"a note")
        log = await resumed(b"c")
        await here.ask(beside, here.next_write(log, b"x"))
        assert (await here.ask(here.paid.nodes[1], here.next_write(log, b"x"))).is_behind
        with pytest.raises(LogBehind):
            await log.append(b"x")
        assert await here.records() == [b"a", b"b", b"c"]
        with silent(here.paid.nodes[1:]):
            replay = await here.client.logs.read(here.key)
            assert replay is not None and [record.data for record in replay.records] == [b"a", b"b", b"c"]


async def test_only_a_new_holder_may_seal_a_log(tmp_path: Path) -> None:
    async with world(tmp_path, 3, 1, 2) as here:
        log = await here.client.logs.open(here.key)
        with pytest.raises(PeerRefused, match="does not name the sender"):
            await here.ask(here.paid.nodes[0], here.next_write(log, b""), seal=True)


async def test_a_program_that_would_ignore_the_standing_is_told_to_upgrade(tmp_path: Path) -> None:
    async with world(tmp_path, 3, 1, 2) as here:
        anchor, post = here.key.anchor.segment, partial(here.client.network.client.post, here.paid.nodes[0].node_id)
        for path, request in [(LOG_PATH, LogRequest(anchor)), (HEADS_PATH, HeadRequest(anchor))]:
            with pytest.raises(PeerRefused) as refusal:
                await post(path, encode(request), max_bytes=MESSAGE_BYTES_MAX, timeout_s=HANG_S)
            assert (refusal.value.remote_code, refusal.value.hint) == ("unsupported-version", "upgrade dds")
        probe = encode(LogRequest(bytes(32)))  # release 0.4 starts no log of posts unless this is answered
        assert decode(await post(LOG_PATH, probe, max_bytes=MESSAGE_BYTES_MAX, timeout_s=HANG_S), LogReply) == LogReply()


def test_a_file_of_the_first_release_keeps_its_votes_and_a_salvaged_one_does_not(tmp_path: Path) -> None:
    anchor, store = SegmentID(bytes(32)), LogStore(tmp_path)
    store.schedule(anchor, 0)
    assert store.standing(anchor).seat is None
    store.close()
    with closing(sqlite3.connect(store._path)) as db:
        db.executescript("DROP TABLE seats; DROP TABLE seals; PRAGMA user_version = 1")
    assert store.standing(anchor).seat == Seat()
    store.confirm(anchor)
    assert store._db is not None
    store._db._recover(sqlite3.DatabaseError("malformed"))
    assert store.first_due(1) and store.standing(anchor).seat is None and not store.is_sure(anchor)
    store.close()
