"""Nodes read their own copy of the ledger, and the host when that fails them: the real programs in virtual time."""

import asyncio
from collections import Counter

import pytest

from dds.engines.replay import ReplayedState, WrongRoot
from dds.engines.replica import Replica
from dds.ledger.records import ACCOUNTS, PAGES, SEGMENTS, STANDINGS, number_key
from dds.ledger_client import roots
from dds.ledger_client.own_copy import LAG_MS_MAX, lagging_reads
from dds.node.keep import garbage_collector, ledger_copy
from dds.primitives.errors import CorruptError, DDSError
from dds.storage.fragments.reader import HoldKey
from harness.sim.virtual.network import Connection
from tests.sim.test_checked_ledger import COPIED_S, network, next_block
from tests.sim.test_erasure import put
from tests.support.virtual_time import play

PAYEE = bytes([1]) * 32  # of `next_block`
HEAD_BYTES_MIN = 200


async def watched(world, nodes=3):
    """`proven` counts the entries that the host proves, by table, and `sent` each machine's bytes."""
    collectors = {}
    jobs = garbage_collector.GarbageCollector.jobs
    garbage_collector.GarbageCollector.jobs = lambda self: collectors.update({world.scheduler.current: self}) or jobs(self)
    it = await network(world, nodes)
    it.collector = lambda host: next(each for process, each in collectors.items() if process.machine is host.machine)
    it.proven, it.sent = Counter(), Counter()
    prove, send = Replica.prove_many, Connection._send
    Replica.prove_many = lambda self, keys: it.proven.update(key[:1] for key in keys) or prove(self, keys)
    Connection._send = lambda self, size, to: it.sent.update({self._process.machine.name: size}) or send(self, size, to)
    return it


async def audited_hour(it):
    """Return the bytes that the host sends, and the entries of shares that it proves."""
    await it.world.pass_epochs(3, awake_s=3)
    it.proven.clear()
    it.sent.clear()
    await it.world.pass_epochs(1, awake_s=3)
    for number in range(len(it.world.nodes)):
        standing = it.ledger.replica.find(STANDINGS, number_key(number))
        assert standing.passed == standing.judged > 0
    return it.sent["ledger"], it.proven[SEGMENTS.prefix] + it.proven[PAGES.prefix]


async def idle(world):
    garbage_collector.SEGMENTS_PER_STEP = 1  # so that a request for each page would show
    garbage_collector.STEP_PAUSE_S = 0.1
    it = await watched(world)
    few_bytes, _ = await audited_hour(it)
    before = len(it.ledger.segments())
    for seed in range(2, 14):
        await put(it, seed, size=300_000)
    many_bytes, proven = await audited_hour(it)
    assert proven == 0
    assert many_bytes - few_bytes < HEAD_BYTES_MIN * 3 * (len(it.ledger.segments()) - before)


def test_what_an_idle_host_sends_does_not_grow_with_the_shares(tmp_path):
    play(idle, tmp_path)


async def freshness(world):
    it = await watched(world)
    host = world.nodes[0]
    ledger, fates = it.keeper(host)._ledger, it.collector(host).fates

    async def balance(*, may_lag=False):
        if not may_lag:
            return (await ledger.find(ACCOUNTS, PAYEE)).balance
        with lagging_reads():
            return await balance()

    await next_block(it)
    first = await host.daemon.call(balance())
    await next_block(it)
    it.proven.clear()
    assert await host.daemon.call(balance()) == 2 * first and not it.proven
    ledger.note_shown(await next_block(it))  # as in a ticket
    assert await host.daemon.call(balance(may_lag=True)) == 3 * first

    held, _ = it.collector(host)._store.shares_after(b"", 10)
    await host.daemon.call(fates.ask(held))
    await world.pass_epochs(2)  # until the reservations are closed
    await asyncio.sleep(COPIED_S)
    with_unassigned = [*held, HoldKey(bytes(32), bytes(32), 0)]

    async def entries(holds):
        found = (await host.daemon.call(fates.ask(holds, may_lag=True))).entries
        return [found[each.segment] for each in held]

    before = await entries(held)
    await it.dds(it.home, "renew", it.photo, "--term", "1y", "--yes")
    assert await entries(held) == before
    assert await entries(with_unassigned) != before

    await asyncio.sleep(COPIED_S)
    world.power_off(world.ledger)
    assert None not in await entries(held)
    for holds, may_lag in (held, False), (with_unassigned, True):
        with pytest.raises(DDSError):
            await host.daemon.call(fates.ask(holds, may_lag=may_lag))
    await asyncio.sleep(LAG_MS_MAX / 1000)
    with pytest.raises(DDSError):
        await host.daemon.call(balance(may_lag=True))


def test_only_a_scan_of_assigned_shares_may_miss_the_newest_blocks(tmp_path):
    play(freshness, tmp_path)


async def failing_copies(world, fault):
    it = await watched(world)

    def failing(error):
        def fail(*_):
            raise error

        return fail

    if fault == "diverged":
        ReplayedState.replay = failing(WrongRoot("another root"))
    elif fault == "damaged":
        ReplayedState.find = failing(CorruptError("a wrong entry"))
    else:
        for host in world.nodes:
            await host.daemon.call(it.keeper(host)._verified._using.acquire())
    _, proven = await audited_hour(it)
    assert proven and not it.released
    assert all(it.collector(host).run.status.errors == 0 for host in world.nodes)


@pytest.mark.parametrize("fault", ["diverged", "damaged", "hung"])
def test_nodes_and_witnesses_whose_copies_fail_ask_the_host_and_miss_no_audit(tmp_path, fault):
    play(failing_copies, tmp_path, fault)


async def no_keepers(world):
    ledger_copy.is_keeper = roots.is_keeper = lambda node, nodes: False
    it = await watched(world)
    _, proven = await audited_hour(it)
    assert proven and not any("ledger_copy_height" in it.keeper(host).health() for host in world.nodes)
    ledger_copy.READER_SHARES_MIN = 1
    _, proven = await audited_hour(it)
    assert proven == 0
    assert not await world.nodes[0].daemon.call(it.keeper(world.nodes[0]).is_verified())  # that still takes keepers


def test_a_node_that_is_no_keeper_begins_a_copy_once_it_has_many_shares(tmp_path):
    play(no_keepers, tmp_path)
