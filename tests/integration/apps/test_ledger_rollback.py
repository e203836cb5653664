"""A real ledger is restored from a backup or replaced: nodes delete nothing, and publishers register their content again."""

from __future__ import annotations

import random
import sqlite3
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, closing
from pathlib import Path

import pytest

from dds.apps.cli.admin.doctor import note_lost_contents
from dds.apps.cli.nodes.node_rollback import check_rollback
from dds.client.objects.health import troubles
from dds.client.objects.listing import ContentRow
from dds.client.objects.recovery import RecoveryResult
from dds.client.objects.renewal_loop import Keeper
from dds.client.results import PutOptions
from dds.client.reupload import upload_again
from dds.client.session import open_client
from dds.engines.embedded import EmbeddedEngine
from dds.engines.replica import Replica
from dds.ledger.genesis import Genesis
from dds.ledger.records import ACCOUNTS, SEGMENTS, Holding, room_of
from dds.ledger_client.client import LedgerClient, open_ledger
from dds.ledger_host.host import LedgerHost
from dds.node.keep.admission import Admission
from dds.node.keep.garbage_collector import GarbageCollector
from dds.node.keep.recovery import Recovery
from dds.primitives.cid import CID
from dds.primitives.errors import RemoteError, UnavailableError
from dds.primitives.ids import SegmentID, id_text
from dds.primitives.keys import SigningKey
from dds.primitives.money import TOKEN
from dds.protocol.garbage_collection import grace_epochs
from dds.runtime.metrics import Registry
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.home import ClientConfig, Home, write_client_config
from dds.storage.homes.keyfile import create_key
from dds.storage.node_state.head_file import HeadFile
from dds.wire.ledger import Transfer
from dds.wire.rooms import Room
from tests.support.ledger.ledger_desk import BEGAN_MS, CREATOR, HOST_KEY, NETWORK, STRANGER
from tests.support.network.node_sites import Site
from tests.support.network.paid_network import genesis

DAY_MS = 24 * 3_600_000
PAY = Transfer(STRANGER.public, TOKEN)


class Holder:
    """A site with the parts of a paid node that a rollback concerns. Each `start` is a restart with nothing in memory."""

    def __init__(self, world: World, number: int) -> None:
        self.world, self.root = world, world.directory / f"node-{number}"
        self.site, self.running = Site(number, self.root / "store"), AsyncExitStack()

    async def start(self) -> None:
        await self.running.aclose()
        site, self.metrics = self.site, Registry()
        ledger = await self.running.enter_async_context(open_ledger(self.world.address, network=NETWORK))
        self.let_go = GarbageCollector(site.node_id, site.store, ledger, self.root, self.metrics)
        self.recovery = Recovery(site.key, site.store, ledger, self.let_go, self.metrics)
        site.admission, site.more_routes = Admission(ledger, site.node_id, lambda: self.world.now_ms), self.recovery.routes()
        await site.start([each.site for each in self.world.holders])
        self.running.callback(self.let_go.close)
        self.running.push_async_callback(site.stop)

    def segments(self) -> list[SegmentID]:
        return [segment for segment, _ in self.site.store.segments_after(SegmentID(b""), 9)]


class World:
    """An embedded ledger with epochs of a day, four holders, and homes."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.now_ms, self.port = directory, BEGAN_MS, 0
        self.genesis, self.host = genesis(4, epoch_ms=DAY_MS), AsyncExitStack()
        self.holders = [Holder(self, number) for number in range(4)]

    async def serve(self, name: str, began: Genesis | None = None) -> None:
        """From this database, at the address and with the key of the host before."""
        await self.host.aclose()
        self.path, self.genesis = self.directory / name, began or self.genesis
        self.replica = Replica.open(self.path, self.genesis)
        host = LedgerHost(HOST_KEY, EmbeddedEngine(self.replica, now_ms=lambda: self.now_ms), self.genesis)
        self.port = await host.start(self.host, port=self.port)
        self.address = f"{id_text(HOST_KEY.public)}@127.0.0.1:{self.port}"

    def back_up(self) -> None:
        with closing(sqlite3.connect(self.path)) as live, closing(sqlite3.connect(self.directory / "backup")) as copy:
            live.backup(copy)

    async def blocks(self, count: int, epochs: int = 0) -> None:
        self.now_ms += epochs * DAY_MS
        async with open_ledger(self.address, network=NETWORK) as ledger:
            for _ in range(count):
                await ledger.submit(CREATOR, PAY)

    async def collect_garbage(self, holder: Holder) -> int:
        """For longer than the grace; how many shares went into the trash."""
        released = 0
        for _ in range(grace_epochs(self.replica.params) + 2):
            await self.blocks(1, epochs=1)
            released += await holder.let_go.look_through()
        return released

    async def poll(self) -> None:
        for holder in self.holders:
            await holder.recovery.poll()
            await holder.let_go.look_through()

    def home(self, key: SigningKey) -> Home:
        home = Home.open(self.directory / key.public.hex()[:8])
        if not home.identity_file.exists():
            create_key(home.identity_file, key.seed)
        nodes = tuple(f"{id_text(each.site.node_id)}@{each.site.address}" for each in self.holders)
        write_client_config(home.config_file, ClientConfig(NETWORK, bootstrap=nodes, ledger=self.address))
        return home

    async def listed(self, key: SigningKey = CREATOR) -> ContentRow:
        async with open_client(self.home(key)) as client:
            (row,) = (await client.contents()).contents
        return row

    async def recover(self, *contents: CID, key: SigningKey = CREATOR) -> RecoveryResult:
        async with open_client(self.home(key)) as client:
            return await client.recover(contents)

    async def put(self, *, is_seen: bool = True) -> ContentRow:
        (self.directory / "file").write_bytes(random.Random(1).randbytes(90_000))
        async with open_client(self.home(CREATOR)) as client:
            await client.put(self.directory / "file", PutOptions(class_name="custom", k=2, m=2, term="1y"))
        if is_seen:
            await self.poll()
        return await self.listed()


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[World]:
    made = World(tmp_path)
    async with AsyncExitStack() as stack:
        stack.push_async_callback(made.host.aclose)
        await made.serve("live")
        await made.blocks(1)
        for holder in made.holders:
            stack.callback(holder.site.close)
            stack.push_async_callback(holder.running.aclose)
            await holder.start()
        await made.poll()
        yield made


@pytest.mark.parametrize("case", ["running", "restarted", "grown past", "replaced"])
async def test_a_node_deletes_nothing_after_a_rollback_until_its_operator_accepts_it(world: World, case: str) -> None:
    world.back_up()
    await world.put()
    holder, height = world.holders[0], world.replica.height
    await holder.let_go.look_through()
    await world.serve(*(("new", genesis(4, epoch_ms=DAY_MS, genesis_ms=BEGAN_MS - 1)) if case == "replaced" else ("backup",)))
    await world.blocks(height + 1 if case == "grown past" else 0)
    if case == "replaced":  # a running node insists on its genesis
        with pytest.raises(RemoteError, match="genesis differs"):
            await holder.recovery.poll()
        assert holder.recovery.health()["rollback"]["protected_bytes"] is None  # the last count is from before it
    if case != "running":
        await holder.start()
    await holder.let_go.look_through()
    await holder.start()
    assert await world.collect_garbage(holder) == 0 and holder.segments()
    check = check_rollback(holder.root, holder.recovery.health())
    assert check is not None and check.grade == "fail" and "KiB is kept unpaid" in check.found
    assert ("was replaced" if case == "replaced" else f"lack block {height} ") in check.found
    assert "dds_ledger_rollback 1" in holder.metrics.render()
    assert await holder.recovery.count_unrecovered() == 1  # so a graceful exit is not finished
    if case != "restarted":
        return

    file = HeadFile(holder.root)
    file.accept(file.alarm())  # type: ignore[arg-type]
    assert not holder.recovery.health() and "dds_ledger_rollback 0" in holder.metrics.render()
    assert await holder.recovery.count_unrecovered() == 0
    assert await holder.let_go.look_through() == 0  # the grace begins now
    assert await world.collect_garbage(holder) == 1


async def test_a_ledger_that_fails_before_nodes_have_checked_it_again_is_known_to_be_restored(world: World) -> None:
    world.back_up()
    row = await world.put(is_seen=False)
    await world.serve("backup")
    await world.poll()
    assert [(each.content, each.problem) for each in (await world.recover()).contents] == [(row.content, None)]


async def test_content_is_uploaded_again_if_no_node_reports_the_rollback(world: World, tmp_path: Path) -> None:
    world.back_up()
    (diary := tmp_path / "diary").write_bytes(b"the only copy" * 9000)
    async with open_client(world.home(CREATOR)) as client:
        stored = await client.put(diary, PutOptions("custom", 2, 2, term="200d", private=True))
    before = await world.listed()
    await world.serve("backup")
    await world.blocks(1, epochs=1)
    with pytest.raises(UnavailableError, match="dds recover --upload"):
        await world.recover()
    async with open_client(world.home(CREATOR)) as client:
        assert "not accepted" in (await upload_again(client, confirm=lambda offer: False)).contents[0].problem
        assert [(each.content, each.problem) for each in (await upload_again(client)).contents] == [(stored.content, None)]
        assert not (await upload_again(client)).contents and client.catalog.care.private(stored.content)
        await client.get(stored.content, tmp_path / "back", key=client.keys.key_of)
    row = await world.listed()
    assert (row.name, row.term, row.fragments) == ("diary", "paid", 4) and row.paid_until_ms >= before.paid_until_ms
    assert (tmp_path / "back").read_bytes() == diary.read_bytes()


@pytest.mark.parametrize("case", ["publisher", "stranger", "daemon", "new ledger"])
async def test_lost_content_is_registered_again_without_an_upload(world: World, case: str) -> None:
    world.back_up()
    before = await world.put()
    await world.serve(*(("new", genesis(4, epoch_ms=DAY_MS, genesis_ms=BEGAN_MS - 1)) if case == "new ledger" else ("backup",)))
    await world.blocks(1, epochs=1)
    with Catalog(world.home(CREATOR).catalog_file) as catalog:  # as the doctor does
        await note_lost_contents(world.home(CREATOR), catalog)
        (trouble,) = troubles(catalog, world.now_ms, is_paid=True)
    assert trouble.code == "unregistered" and "dds recover" in trouble.todo
    row = await world.listed()
    assert (row.term, row.todo, row.health) == ("unregistered", "dds recover", "healthy")
    with pytest.raises(UnavailableError, match="too few nodes have reported"):
        await world.recover()

    for holder in world.holders:
        await holder.start()
    await world.poll()
    await world.holders[3].site.stop()
    stored = [holder.site.store.stats() for holder in world.holders]
    if case == "daemon":
        async with open_client(world.home(CREATOR)) as client:
            with Catalog(world.home(CREATOR).catalog_file) as catalog:
                await Keeper(client.network, catalog, client.network.ledger(world.address)).recover(
                    [*catalog.terms.unregistered()]
                )
    else:
        named, key = ([row.content], STRANGER) if case == "stranger" else ([], CREATOR)
        done = await world.recover(*named, key=key)
        assert done.segments == 1 and any("holders are missing" in note for note in done.notes)
        assert (await world.recover(*named, key=key)).contents == []
    assert [each.committed_bytes for each in stored] == [each.site.store.stats().committed_bytes for each in world.holders]
    entry = world.replica.find(SEGMENTS, world.holders[0].segments()[0])
    assert entry is not None and sum(each.state == Holding.ACTIVE for each in entry.assignments) == 3
    row = await world.listed(STRANGER if case == "stranger" else CREATOR)
    assert row.term == "paid" and (case == "stranger" or 0 <= (row.paid_until_ms or 0) - (before.paid_until_ms or 0) <= DAY_MS)
    await world.holders[0].let_go.look_through()
    assert world.holders[0].recovery.health()["rollback"]["protected_bytes"] == 0  # type: ignore[index]


@pytest.mark.parametrize("size", [90_000, 50_000])
async def test_running_nodes_take_a_put_under_a_reservation_id_that_the_lost_history_used(world: World, size: int) -> None:
    """Before they have noticed the rollback if the reservation differs in anything, else afterwards."""
    world.back_up()
    await world.put()
    await world.serve("backup")
    if size == 90_000:
        await world.poll()
    (world.directory / "file").write_bytes(random.Random(2).randbytes(size))
    async with open_client(world.home(CREATOR)) as client:
        await client.put(world.directory / "file", PutOptions(class_name="custom", k=2, m=2))
    assert [len(holder.segments()) for holder in world.holders] == [2] * 4


async def balance(ledger: LedgerClient) -> int:
    return (await ledger.find_many([(ACCOUNTS, STRANGER.public)]))[0].balance  # type: ignore[no-any-return]


@pytest.mark.parametrize("grown", [0, 9])
async def test_a_running_client_goes_on_with_the_restored_ledger_and_pays_once(world: World, grown: int) -> None:
    world.back_up()
    async with open_ledger(world.address, network=NETWORK, journal=world.directory / "journal") as ledger:
        for _ in range(3):
            await ledger.submit(CREATOR, PAY)
        await world.serve("backup")
        async with open_ledger(world.address, network=NETWORK) as other:
            for _ in range(grown):
                await other.submit(STRANGER, Transfer(STRANGER.public, 1))
        await ledger.submit(CREATOR, PAY)
        assert await balance(ledger) == 2 * TOKEN and not ledger.is_unsettled


async def test_content_that_its_holders_have_archived_is_registered_under_the_archive_contract(world: World) -> None:
    """The home knows it as class custom, and the nodes that have it are archive nodes."""
    await world.put()
    await world.serve("new", genesis(4, archive=4, epoch_ms=DAY_MS, genesis_ms=BEGAN_MS - 1))
    await world.blocks(1, epochs=1)
    for holder in world.holders:
        await holder.start()
    await world.poll()
    assert (await world.recover()).segments == 1
    entry = world.replica.find(SEGMENTS, world.holders[0].segments()[0])
    assert entry is not None and entry.role == "asn" and {each.state for each in entry.assignments} == {Holding.ACTIVE}


async def test_a_room_is_registered_again_as_a_room(world: World) -> None:
    world.back_up()
    async with open_client(world.home(CREATOR)) as client:
        key = client.heads.key("latest")
        await client.heads.keep(key, PutOptions(class_name="custom", k=2, m=2, term="1y"))
    await world.poll()
    await world.serve("backup")
    await world.blocks(1, epochs=1)
    await world.poll()
    await world.recover(key.anchor.content)
    assert room_of(world.replica.find(SEGMENTS, key.anchor.segment)) == Room(key.signer.public)
