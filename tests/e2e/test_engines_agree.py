"""The same transactions on every engine, with a crash half-way, make one app hash."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import replace

from dds.engines.abci import AbciEngine
from dds.engines.embedded import EmbeddedEngine
from dds.engines.nats import NatsEngine
from dds.engines.nats_log import NatsLog
from dds.engines.port import Engine
from dds.engines.replica import Replica
from dds.ledger.genesis import Genesis
from dds.primitives.keys import SigningKey
from tests.e2e.test_engine_abci import engine_of, ready
from tests.support.engines.comet_net import Member, comet_net, needs_cometbft, wait_until
from tests.support.engines.nats_cluster import Cluster, nats_cluster
from tests.support.ledger.ledger_workload import (
    NETWORK,
    ROUND_TXS,
    SENDERS,
    TXS_EACH,
    busy_genesis,
    rounds,
)
from tests.support.patience import HANG_S

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.xdist_group("ledger-engines")]

HOSTS = tuple(SigningKey(bytes([number]) * 32) for number in (1, 2))


@dataclass(frozen=True)
class Expected:
    """What the embedded engine made of the workload."""

    genesis: Genesis
    rounds: list[list[bytes]]
    root: bytes


@pytest.fixture(scope="module")
def expected(tmp_path_factory: pytest.TempPathFactory) -> Expected:
    genesis = busy_genesis(time.time_ns() // 1_000_000)
    sent = rounds(genesis)
    assert len({raw for txs in sent for raw in txs}) == len(SENDERS) * TXS_EACH
    path = tmp_path_factory.mktemp("embedded") / "ledger.db"
    return Expected(genesis, sent, asyncio.run(embedded_root(path, genesis, sent)))


async def embedded_root(path: Path, genesis: Genesis, sent: Sequence[Sequence[bytes]]) -> bytes:
    engine = EmbeddedEngine(Replica.open(path, genesis))
    await engine.start()
    try:
        began = engine.head().root
        for txs in sent:
            await all_succeed(engine, txs)
        assert engine.head().root != began and engine.head().epoch == 0
        return engine.head().root
    finally:
        await engine.stop()


async def all_succeed(engine: Engine, txs: Sequence[bytes]) -> None:
    outcomes = await engine.submit(txs)
    assert Counter((outcome.code, outcome.message) for outcome in outcomes) == {("", ""): len(txs)}


@asynccontextmanager
async def nats_host(
    cluster: Cluster, path: Path, genesis: Genesis, key: SigningKey, log: str = NETWORK
) -> AsyncIterator[NatsEngine]:
    sequencers = [each.public for each in HOSTS]
    replica = Replica.open(path, genesis, engine="nats")
    engine = NatsEngine(replica, key, sequencers, NatsLog([cluster.address], log))
    await engine.start()
    try:
        yield engine
    finally:
        await engine.stop()


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with nats_cluster(tmp_path / "servers") as running:
        yield running


async def test_nats_makes_the_embedded_root_though_its_leader_is_killed_half_way(
    expected: Expected, cluster: Cluster, tmp_path: Path
) -> None:
    async with AsyncExitStack() as stack:
        engine, follower = [
            await stack.enter_async_context(nats_host(cluster, tmp_path / f"host-{number}", expected.genesis, key))
            for number, key in enumerate(HOSTS)
        ]
        for number, txs in enumerate(expected.rounds):
            leader = await cluster.leader(f"dds-ledger-{NETWORK}") if number == len(expected.rounds) // 2 else None
            final = asyncio.create_task(all_succeed(engine, txs))
            if leader is not None:
                await asyncio.to_thread(leader.kill)
            await final
        await caught_up(follower, engine.head().height)
        late = await stack.enter_async_context(nats_host(cluster, tmp_path / "late", expected.genesis, HOSTS[1]))
        # the last one has it from the log alone, which two servers still have
        assert [each.head().root for each in (engine, follower, late)] == [expected.root] * 3


async def caught_up(engine: Engine, height: int) -> None:
    async with asyncio.timeout(HANG_S):
        while engine.head().height < height:
            await asyncio.sleep(0.02)


@needs_cometbft
async def test_cometbft_makes_the_embedded_root_though_a_validator_is_killed_half_way(expected: Expected) -> None:
    with comet_net(4, expected.genesis) as members:
        first, *others = members
        for member in others:
            member.start_app()
        async with engine_of(first, expected.genesis) as engine:
            for member in members:
                member.start_comet()
            await asyncio.to_thread(wait_until, lambda: first.height > 0, "the first block")
            *earlier, last = expected.rounds
            for number, txs in enumerate([*earlier, last[:-1]]):
                final = asyncio.create_task(all_succeed(engine, txs))
                if number == len(expected.rounds) // 2:
                    await asyncio.to_thread(members[3].kill)
                await final
            await what_waits_outlives_cometbft(engine, members, last[-1:])
            have_all = partial(at_least, members, engine.head().height)
            await asyncio.to_thread(wait_until, have_all, "all four to have every block")
            assert await asyncio.to_thread(roots, members) == {expected.root}


async def what_waits_outlives_cometbft(engine: AbciEngine, members: Sequence[Member], raws: Sequence[bytes]) -> None:
    """No majority, so the transactions wait; the CometBFT that has them is killed and started again, and has them no more."""
    first, *_, third, fourth = members
    await asyncio.to_thread(third.kill)  # the fourth is down already
    asked = asyncio.create_task(engine.submit(raws))
    await ready(lambda: int(first.rpc("num_unconfirmed_txs")["n_txs"]) == len(raws), "the mempool to have them")
    await asyncio.to_thread(first.kill)
    first.start_comet()
    for member in (third, fourth):
        member.start_app()
        member.start_comet()
    assert [outcome.code for outcome in await asked] == [""] * len(raws)


def at_least(members: Sequence[Member], height: int) -> bool:
    return all(member.height >= height for member in members)


def roots(members: Sequence[Member]) -> set[bytes]:
    return {member.committed()[1] for member in members}


# -- an epoch that ends in the middle -----------------------------------------------------------------------------------------

EPOCHS_MS = (12_000, 40_000, 120_000)  # the first in which all engines have begun and done half of it


@needs_cometbft
async def test_an_epoch_that_ends_in_the_middle_gives_one_root_on_all_engines(cluster: Cluster, tmp_path: Path) -> None:
    for epoch_ms in EPOCHS_MS:
        genesis = busy_genesis(time.time_ns() // 1_000_000)
        genesis = replace(genesis, params=replace(genesis.params, epoch_ms=epoch_ms))
        home = tmp_path / str(epoch_ms)
        home.mkdir()
        found = await across_an_epoch(genesis, cluster, home)
        if found is not None:
            assert len(found) == 1, "all engines make one root of it"
            return
    raise AssertionError(f"no engine does {ROUND_TXS} transactions in {EPOCHS_MS[-1]} ms")


async def across_an_epoch(genesis: Genesis, cluster: Cluster, home: Path) -> set[bytes] | None:
    """The roots when a round in epoch 0 and one in epoch 1 are final; None: the epoch was over too soon."""
    first, second, *_ = rounds(genesis)
    async with AsyncExitStack() as stack:
        (member,) = stack.enter_context(comet_net(1, genesis))
        comet = await stack.enter_async_context(engine_of(member, genesis))
        member.start_comet()
        embedded = EmbeddedEngine(Replica.open(home / "embedded.db", genesis))
        await embedded.start()
        stack.push_async_callback(embedded.stop)
        nats = await stack.enter_async_context(
            nats_host(cluster, home / "nats.db", genesis, HOSTS[0], f"{NETWORK}-{home.name}")
        )
        engines: list[Engine] = [embedded, nats, comet]
        await asyncio.to_thread(wait_until, lambda: member.height > 0, "the first block")
        await asyncio.gather(*(all_succeed(engine, first) for engine in engines))
        if any(engine.head().epoch for engine in engines):
            return None
        async with asyncio.timeout(HANG_S):
            while not all(engine.head().epoch for engine in engines):
                await asyncio.sleep(0.05)
        await asyncio.gather(*(all_succeed(engine, second) for engine in engines))
        return {engine.head().root for engine in engines} if {engine.head().epoch for engine in engines} == {1} else None
