"""A member of a CometBFT ledger whose mempool forgets: a refusal or a silence is no outcome, and nothing is done twice."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from dds.engines.abci import AbciEngine
from dds.engines.replica import Replica
from dds.ledger.records import ACCOUNTS, Account
from dds.ledger_client.client import open_ledger
from dds.ledger_client.results import TxDone
from dds.ledger_host.host import LedgerHost
from dds.primitives.errors import PeerRefused
from dds.primitives.ids import id_text
from dds.primitives.keys import SigningKey
from dds.runtime.ports import free_ports
from dds.wire.ledger import Transfer
from tests.support.engines.abci_client import HandComet, comet_by_hand
from tests.support.ledger.ledger_kit import ANNA, BERT, FUNDS, NETWORK, small_genesis, transfer

GENESIS = small_genesis()
HOST_KEY = SigningKey(b"h" * 32)
HANG_S = 60.0


@asynccontextmanager
async def member(path: Path) -> AsyncIterator[tuple[AbciEngine, HandComet]]:
    """An engine that is not started, and its CometBFT."""
    address = f"tcp://127.0.0.1:{free_ports(1)[0]}"
    async with comet_by_hand(address) as (comet, rpc):
        yield AbciEngine(Replica.open(path / "ledger", GENESIS, engine="abci"), listen=address, rpc=rpc), comet


@pytest.fixture
async def running(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[tuple[AbciEngine, HandComet]]:
    monkeypatch.setattr("dds.engines.abci.AGAIN_S", 0.05, raising=False)
    async with member(tmp_path) as (engine, comet):
        await engine.start()
        await comet.connect()
        yield engine, comet
        await engine.stop()


async def until(holds: Callable[[], bool]) -> None:
    async with asyncio.timeout(HANG_S):
        while not holds():
            await asyncio.sleep(0.005)


async def blocks_until(comet: HandComet, *tasks: asyncio.Task[TxDone]) -> None:
    """Whatever waits gets into a block."""
    while not all(task.done() for task in tasks):
        await asyncio.sleep(0.005)
        if comet.mempool:
            await comet.block()


async def test_what_a_restarted_cometbft_forgot_is_handed_over_again(running: tuple[AbciEngine, HandComet]) -> None:
    engine, comet = running
    raws = [transfer(0), transfer(1)]
    asked = asyncio.create_task(engine.submit(raws))
    await until(lambda: comet.mempool == raws)
    await comet.restart()
    await until(lambda: comet.mempool == raws)
    await comet.block()
    async with asyncio.timeout(HANG_S):
        assert [(outcome.code, outcome.height) for outcome in await asked] == [("", 1), ("", 1)]


async def test_a_nonce_that_only_a_mempool_has_given_away_is_no_outcome(running: tuple[AbciEngine, HandComet]) -> None:
    """One waits, the other is refused for it; the first is forgotten, so the other is done after all, by the same bytes."""
    engine, comet = running
    forgotten, done = transfer(0, 1), transfer(0, 2)
    first = asyncio.create_task(engine.submit([forgotten]))
    await until(lambda: comet.mempool == [forgotten])
    second = asyncio.create_task(engine.submit([done]))
    await until(lambda: comet.checked >= 3)  # it was handed over again at least once, and refused again
    assert not second.done()
    first.cancel()
    async with asyncio.timeout(HANG_S):
        while comet.mempool != [done]:
            if not comet.mempool or forgotten in comet.mempool:  # a request for the first may have been under way
                await comet.restart()
            await asyncio.sleep(0.005)
    await comet.block()
    async with asyncio.timeout(HANG_S):
        assert [outcome.code for outcome in await second] == [""]


async def test_a_nonce_that_a_block_has_given_away_is_final(running: tuple[AbciEngine, HandComet]) -> None:
    engine, comet = running
    asked = asyncio.create_task(engine.submit([transfer(0, 2), transfer(1, 2)]))
    await until(lambda: len(comet.mempool) == 2)
    await comet.block(transfer(0, 1))  # another validator had it first
    async with asyncio.timeout(HANG_S):
        assert [(outcome.code, outcome.height) for outcome in await asked] == [("bad-nonce", 0), ("", 1)]


async def test_who_was_told_that_nobody_knows_and_pays_again_has_paid_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dds.ledger_client.failover.SEND_ATTEMPTS_MAX", 1)
    async with AsyncExitStack() as stack:
        engine, comet = await stack.enter_async_context(member(tmp_path))
        port = await LedgerHost(HOST_KEY, engine, GENESIS).start(stack)
        await comet.connect()
        ledger = await stack.enter_async_context(open_ledger(f"{id_text(HOST_KEY.public)}@127.0.0.1:{port}", network=NETWORK))
        engine._submit_timeout_s = 0.05
        with pytest.raises(PeerRefused, match="not in a block"):
            await ledger.submit(ANNA, Transfer(BERT.public, 5))
        engine._submit_timeout_s = HANG_S
        for paid in (5, 10):  # the second time he knows that it was done, and wants it done anew
            again = asyncio.create_task(ledger.submit(ANNA, Transfer(BERT.public, 5)))
            async with asyncio.timeout(HANG_S):
                await asyncio.gather(again, blocks_until(comet, again))
            assert engine.replica.find(ACCOUNTS, BERT.public) == Account(FUNDS + paid)


async def test_one_payment_is_made_once_though_cometbft_forgets_it_and_another_validator_does_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The block with the payment comes in the worst moment: after its host was asked for it, before the nonce is."""
    monkeypatch.setattr("dds.ledger_client.failover.SEND_PAUSE_S", 0.001)
    monkeypatch.setattr("dds.ledger_client.failover.SEND_ATTEMPTS_MAX", 1000)
    async with AsyncExitStack() as stack:
        engine, comet = await stack.enter_async_context(member(tmp_path))
        engine._submit_timeout_s = 0.2
        host = LedgerHost(HOST_KEY, engine, GENESIS)
        port = await host.start(stack)
        await comet.connect()
        ledger = await stack.enter_async_context(open_ledger(f"{id_text(host.node_id)}@127.0.0.1:{port}", network=NETWORK))
        elsewhere: list[bytes] = []
        ask = ledger._next_nonce

        async def next_nonce(account: bytes) -> int:
            if elsewhere:
                await comet.block(elsewhere.pop())
            return await ask(account)

        ledger._next_nonce = next_nonce  # type: ignore[method-assign]
        paying = asyncio.create_task(ledger.submit(ANNA, Transfer(BERT.public, 5)))
        await until(lambda: len(comet.mempool) == 1)
        elsewhere += comet.mempool
        await comet.restart()

        async with asyncio.timeout(HANG_S):
            await asyncio.gather(paying, blocks_until(comet, paying))
        assert engine.replica.find(ACCOUNTS, BERT.public) == Account(FUNDS + 5)
        assert engine.replica.find(ACCOUNTS, ANNA.public) == Account(FUNDS - 5, 1)
