"""Nodes check the ledger, and its host recovers from their copies: the real programs in virtual time."""

import asyncio
import shutil
import sqlite3
from contextlib import closing
from random import Random

from dds.engines.replica import Replica
from dds.ledger.events import Event
from dds.ledger.records import SEGMENTS
from dds.ledger_client import roots
from dds.ledger_client.client import open_ledger
from dds.ledger_host.succession.self_repair import SelfRepair
from dds.node.keep import ledger_copy
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.ledger_state.ledger_home import LedgerHome
from dds.storage.ledger_state.ledger_pruning import prune_piece
from dds.storage.ledger_state.node_copy import LedgerCopies
from dds.storage.node_state.head_file import HeadFile
from dds.wire.codec import decode
from dds.wire.ledger import Transfer
from dds.wire.ledger_hosts import LoggedBlock, LogReply
from harness.sim.tester.world import DAY_S, HOUR_S
from tests.sim.test_carrying_over import say
from tests.sim.test_erasure import is_readable, put
from tests.sim.test_small_networks import village
from tests.sim.test_volunteers import listen
from tests.support.virtual_time import play

COPIED_S = 10  # longer than a keeper's poll
PLACES = 100


async def network(world, nodes=3):
    """A village with a prepaid photo. `released` lists the shares that any node has moved to its trash."""
    keepers = {}
    start = ledger_copy.LedgerKeeper.start
    ledger_copy.LedgerKeeper.start = lambda self: keepers.update({self._root: self}) or start(self)
    it = await village(world, nodes, with_content=False)
    it.keeper = lambda host: keepers[host.home.node.root]
    it.files = LedgerHome(world.ledger.ledger_dir)
    it.released = []
    release = FragmentStore.release
    FragmentStore.release = lambda store, *share: it.released.append(share) or release(store, *share)
    it.photo = await put(it, 1, "--term", "2y", size=300_000)
    it.client = world.embed(it.home, "client")
    await asyncio.sleep(COPIED_S)
    return it


async def next_block(it):
    async def transfer():
        config = it.home.home.client_config()
        async with open_ledger(config.ledger_access, network=config.network) as ledger:
            await ledger.submit(it.home.home.identity(), Transfer(bytes([1]) * 32, 10**12))
            return await ledger.head()

    return await it.client.call(transfer())


async def verdicts(it):
    return [await host.daemon.call(it.keeper(host).is_verified()) for host in it.world.nodes]


async def assert_resumed(it):
    await put(it, 2, size=300_000)
    await asyncio.sleep(COPIED_S)
    assert all(await verdicts(it))
    assert not it.released and await is_readable(it.world, it, it.photo)
    assert "ended" not in {row["term"] for row in (await it.dds(it.home, "list"))["contents"]}


def empty(files):
    for each in files.root.glob("ledger.sqlite*"):
        each.unlink()


def damage(path, random):
    """Flip a bit of the header, the head, an entry or any used byte; wipe a sector; or cut the file."""
    with closing(sqlite3.connect(path)) as db:
        entry = b"".join(random.choice(db.execute("SELECT key, value FROM state").fetchall()))
        head = b"".join(db.execute("SELECT root, genesis FROM head").fetchone())
    raw = bytearray(path.read_bytes())
    used = next(at for at in iter(lambda: random.randrange(len(raw)), None) if raw[at])
    places = [random.randrange(100), raw.find(head) + random.randrange(-12, 36), used, used]
    places += [raw.find(entry[:200]) + random.randrange(-4, len(entry[:200]))] * 2
    kind = random.randrange(len(places) + 2)
    if kind < len(places):
        raw[places[kind]] ^= 1 << random.randrange(8)
    elif kind == len(places):
        raw[used & ~511 : (used & ~511) + 512] = bytes(512)
    else:
        del raw[used:]
    path.write_bytes(raw)


async def damage_in_turn(world):
    ledger_copy.LOG_BYTES_MIN = 0  # copies move on to checkpoints of their own, as in an old network
    it = await network(world)
    head = await next_block(it)
    rebuilt = 0
    for seed in range(PLACES):
        for host in world.nodes:
            await host.daemon.call(it.keeper(host)._poll())
        assert all(it.keeper(host).health() == {"ledger_copy_height": head.height} for host in world.nodes), seed
        await world.ledger.daemon.stop()
        damage(it.files.store_file, Random(seed))
        inode = it.files.store_file.stat().st_ino
        assert await world.start(world.ledger).started(), seed
        rebuilt += it.files.store_file.stat().st_ino != inode
        before, head = head, await next_block(it)
        assert head.height > before.height and abs(head.time_ms - world.now_ms()) < 1000, seed
    assert rebuilt > PLACES // 2 and LedgerCopies(world.nodes[0].home.node.root).whole.base
    await world.leap(100 * DAY_S)
    await assert_resumed(it)


def test_a_database_damaged_at_100_places_in_turn_loses_nothing(tmp_path):
    play(damage_in_turn, tmp_path)


async def lost_databases(world):
    it = await network(world)
    snapshot = world.snapshot(world.ledger)

    async def rolled_back():
        world.restore(world.ledger, snapshot)

    async def emptied_while_all_nodes_are_off():
        for host in (world.ledger, *world.nodes):
            await host.daemon.stop()
        empty(it.files)
        (world.nodes[0].home.node.root / "ledger-copy" / "state.sqlite").write_bytes(b"damaged too")
        copy = LedgerCopies(world.nodes[1].home.node.root).whole
        copy.append(LogReply(copy.height, copy.root, (LoggedBlock(0, ()),), bytes(32), b""))  # as earlier releases would
        await world.start(world.ledger).started()
        assert it.files.read_state().engine == "standby"
        for host in world.nodes:
            await world.start(host).started()

    async def damaged_before_the_last_block_is_copied():
        head = await next_block(it)
        world.power_off(world.ledger)
        with closing(sqlite3.connect(it.files.store_file)) as db, db:
            db.execute("DELETE FROM state")
        return head

    async def damaged_while_running():
        with closing(sqlite3.connect(it.files.store_file)) as db, db:
            db.execute("DELETE FROM state")
        assert not (await world.dds(it.home, "ledger checkpoint", world.root / "backup")).ok

    async def emptied_while_running():
        empty(it.files)
        await world.leap(3 * HOUR_S)  # until its next checkpoint

    async def emptied_and_knowing_no_node():
        assert not any(HeadFile(host.home.node.root).alarm() for host in world.nodes)  # so far no block was ever missing
        await world.ledger.daemon.stop()
        empty(it.files)
        (it.files.root / "known-nodes").unlink()
        shutil.rmtree(it.files.checkpoints_dir)

    for fault in (
        rolled_back,
        emptied_while_all_nodes_are_off,
        damaged_before_the_last_block_is_copied,
        damaged_while_running,
        emptied_while_running,
        emptied_and_knowing_no_node,
    ):
        head = await next_block(it)
        await asyncio.sleep(COPIED_S)
        head = await fault() or head
        assert await world.start(world.ledger).started()
        if fault is not rolled_back:
            await asyncio.sleep(70)
        assert (await next_block(it)).height > head.height, fault.__name__
        replica = it.ledger._replica
        assert (replica.block(head.height).root, replica.recompute_root()) == (head.root, replica.root), fault.__name__
    await assert_resumed(it)


def test_a_host_that_is_emptied_or_rolled_back_continues_from_the_nodes_copies(tmp_path):
    play(lost_databases, tmp_path)


async def damage_under_no_root(world):
    it = await network(world)
    for change in (
        None,
        "UPDATE events SET event = x'c1' WHERE seq = 2",
        "UPDATE blocks SET record = x'c1' WHERE height = 2",
        "UPDATE kept SET pruned_seq = -1",
    ):
        head = await next_block(it)
        await world.ledger.daemon.stop()
        if change is None:
            raw = it.files.store_file.read_bytes()
            it.files.store_file.write_bytes(raw[:18] + b"\x03" + raw[19:])  # SQLite then only reads it
        else:
            with closing(sqlite3.connect(it.files.store_file)) as db, db:
                db.execute(change)
        assert await world.start(world.ledger).started()
        await next_block(it)
        replica = it.ledger._replica
        assert dict(replica.blocks())[head.height].root == head.root and replica.store.kept().pruned_seq == 0
        assert decode(replica.events(after=1, limit=1)[0].event, Event).name
    inode = it.files.store_file.stat().st_ino
    await world.ledger.daemon.stop()
    assert await world.start(world.ledger).started() and it.files.store_file.stat().st_ino == inode


def test_a_host_also_repairs_its_header_and_its_history(tmp_path):
    play(damage_under_no_root, tmp_path)


async def lone_objector(world):
    it = await network(world)
    keeper = it.keeper(world.nodes[0])
    keeper._copy = lambda: asyncio.sleep(0)  # its copy falls behind
    keeper._reader.copy = None
    for _ in range(3):
        head = await next_block(it)
    for host in world.nodes[1:]:
        await host.daemon.stop()
    prune_piece(it.ledger._replica.store, head.height - 1)
    await world.nodes[0].daemon.call(keeper._may_leave_copy(head))  # it objects
    await asyncio.sleep(70)
    assert (await next_block(it)).height > head.height and not (it.files.root / "replaced.sqlite").exists()


def test_one_node_cannot_take_the_ledger_back_while_the_others_are_off(tmp_path):
    play(lone_objector, tmp_path)


async def wrong_objectors(world):
    it = await network(world)
    head = await next_block(it)
    for host in world.nodes:
        keeper = it.keeper(host)
        await host.daemon.call(keeper._poll())
        await host.daemon.call(keeper._may_leave_copy(head))  # it objects, as a release with other rules would
    rebuilt, rebuild = [], SelfRepair._rebuild
    SelfRepair._rebuild = lambda *given, **named: rebuilt.append(given) or rebuild(*given, **named)
    await asyncio.sleep(70)
    assert rebuilt and (await next_block(it)).height > head.height and not (it.files.root / "replaced.sqlite").exists()


def test_a_host_keeps_its_database_if_the_objectors_copies_lead_to_its_state(tmp_path):
    play(wrong_objectors, tmp_path)


async def invented_state(world):
    it = await network(world, 4)
    await put(it, 3, "--class", "custom", "-k", 2, "-m", 2, "--term", "2y", size=300_000)  # on all four
    other = it.keeper(world.nodes[3])._node
    ledger_copy.is_keeper = roots.is_keeper = lambda node, nodes: node != other  # as in a large network
    await listen(it, world.nodes[3])
    told = await listen(it, world.nodes[0])  # by both
    await world.pass_epochs(2)
    assert all(await verdicts(it))
    opening = Replica._open
    counting = SelfRepair._count_objections

    def forgetting(replica, state, raws):
        Replica._open = opening
        for key, _ in list(replica.store.entries()):
            if key.startswith(SEGMENTS.prefix):
                state.delete(SEGMENTS, key[1:])
        state.keep()
        return opening(replica, state, raws)

    Replica._open = forgetting
    SelfRepair._count_objections = lambda *_: asyncio.sleep(0)
    await next_block(it)
    await world.pass_epochs(2)
    await world.leap(100 * DAY_S)
    await world.nodes[1].daemon.stop()  # the host has pruned the bad block by now
    await world.start(world.nodes[1]).started()
    await asyncio.sleep(200)
    assert not it.released
    assert not any(await verdicts(it))
    assert told.count(("problem", "ledger-unverified")) == 2, told
    SelfRepair._count_objections = counting
    it.faults.rollbacks += 1
    await asyncio.sleep(360)
    assert it.ledger.segments() and ("resolved", "ledger-unverified") in told
    await assert_resumed(it)


def test_no_node_deletes_under_an_invented_state_and_the_host_returns_to_theirs(tmp_path):
    play(invented_state, tmp_path)


async def restored_on_purpose(world):
    it = await network(world)
    await it.dds(it.home, "ledger checkpoint", backup := world.root / "backup")
    for _ in range(9):
        lost = await next_block(it)
    await world.leap(600)
    await world.ledger.daemon.stop()
    empty(it.files)
    operator = world.new_host("operator")
    world.connect(operator)
    world.ledger.ledger_dir = shutil.copytree(it.files.root, operator.home.root / "ledger")
    await it.dds(operator, "ledger restore", backup)
    await world.start(world.ledger).started()
    assert (await next_block(it)).height < lost.height
    await asyncio.sleep(330)
    await assert_resumed(it)
    assert not (world.ledger.ledger_dir / "replaced.sqlite").exists()
    await it.dds(world.nodes[0], "node rollback", "--accept")
    await asyncio.sleep(COPIED_S)
    accepted, *others = (LedgerCopies(host.home.node.root).lost for host in world.nodes)
    assert accepted is None and all(each.height >= lost.height for each in others)


def test_a_restore_overrules_the_copies_which_stay_until_the_rollback_is_accepted(tmp_path):
    play(restored_on_purpose, tmp_path)


async def wrong_clocks(world):
    it = await network(world)

    async def error_s():
        await asyncio.sleep(35)
        return round(((await next_block(it)).time_ms - world.now_ms()) / 1000)

    for world.ledger.machine.clock_error_s in (12 * HOUR_S, -12 * HOUR_S, 900 * DAY_S):
        assert await error_s() == 0
        await world.ledger.daemon.stop()
        await world.leap(3 * DAY_S)
        assert await world.start(world.ledger).started() and await error_s() == 0
    for host in (world.ledger, *world.nodes):
        await host.daemon.stop()
    world.ledger.machine.clock_error_s = 12 * HOUR_S
    for host in (world.ledger, *world.nodes):  # the host is first, so nobody tells it the time
        await world.start(host).started()
    assert await error_s() == 0
    await world.pass_epochs(3)
    await assert_resumed(it)
    for host in (world.ledger, *world.nodes[1:]):  # as if the host's virtual machine had been paused
        host.machine.clock_error_s = 10 * DAY_S
    assert await error_s() == 10 * DAY_S
    await asyncio.sleep(COPIED_S)
    assert await verdicts(it) == [False, True, True]


def test_the_ledger_follows_a_jump_of_its_clock_only_with_most_nodes(tmp_path):
    play(wrong_clocks, tmp_path)


async def emptied_after_a_clean_stop(world):
    it = await network(world)
    last = await put(it, 3, size=300_000)
    head = await next_block(it)
    assert all(it.keeper(host).health()["ledger_copy_height"] < head.height for host in world.nodes)
    await world.ledger.daemon.stop()
    empty(it.files)
    assert await world.start(world.ledger).started()
    await next_block(it)
    assert it.ledger._replica.block(head.height).root == head.root
    assert (await it.dds(it.home, "stat", last))["term"] == "paid"


def test_a_stopping_host_leaves_its_last_blocks_with_the_nodes(tmp_path):
    play(emptied_after_a_clean_stop, tmp_path)


async def emptied_after_a_power_cut(world):
    it = await network(world)
    last = await put(it, 3, size=300_000)
    world.power_off(world.ledger)
    empty(it.files)
    assert await world.start(world.ledger).started()
    for words, status in (["list"], 0), (["stat", last], 0), (["doctor"], 1), (["catalog check"], 1):
        text = await say(it, *words, status=status)
        assert "'dds recover'" in text and "--repair" not in text and "again later" not in text, text
    await asyncio.sleep(400)  # for the nodes to report it
    await it.dds(it.home, "recover", "--yes")
    await it.dds(it.home, "catalog check")


def test_commands_agree_on_what_to_do_after_a_rollback(tmp_path):
    play(emptied_after_a_power_cut, tmp_path)
