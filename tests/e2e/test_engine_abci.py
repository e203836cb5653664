"""Ledgers kept by real CometBFT validators: they admit a newcomer, and stop one that disagrees."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from dds.engines.abci import AbciEngine
from dds.engines.comet_rpc import CometRpc
from dds.engines.replica import Replica
from dds.ledger.genesis import Genesis
from dds.ledger.records import ACCOUNTS, Account
from dds.ledger_client.client import open_ledger
from dds.ledger_host.engines import open_engine
from dds.ledger_host.host import LedgerHost
from dds.ledger_host.keeping import Keeper
from dds.primitives.errors import LedgerRefused, UnavailableError
from dds.primitives.ids import id_text
from dds.primitives.keys import SigningKey
from dds.storage.ledger_state.checkpoint_file import CheckpointDirectory
from dds.storage.ledger_state.ledger_home import LedgerConfig
from dds.storage.ledger_state.ledger_pruning import prune_piece
from dds.wire.ledger import Transfer, sign_tx
from tests.support.engines.comet_net import KEYS, NETWORK, Member, comet_net, genesis_now, needs_cometbft, wait_until
from tests.support.ledger.ledger_kit import sealed_name
from tests.support.patience import HANG_S

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.xdist_group("ledger-engines"), needs_cometbft]


@asynccontextmanager
async def engine_of(
    member: Member, genesis: Genesis, submit_timeout_s: float = HANG_S, shelf: CheckpointDirectory | None = None
) -> AsyncIterator[AbciEngine]:
    """The member's application, in this process."""
    replica = await asyncio.to_thread(Replica.open, member.store, genesis, engine="abci")
    engine = AbciEngine(
        replica, listen=member.node.proxy_app, rpc=member.node.rpc, submit_timeout_s=submit_timeout_s, shelf=shelf
    )
    await engine.start()
    try:
        yield engine
    finally:
        await engine.stop()


async def ready(holds: Callable[[], bool], what: str) -> None:
    """`wait_until` beside an engine that this loop runs."""
    await asyncio.to_thread(wait_until, holds, what)


def transfers(genesis: Genesis, first: int, count: int) -> list[bytes]:
    """Of every key `count`, from nonce `first` on."""
    return [
        sign_tx(key, sealed_name(genesis), nonce, Transfer(KEYS[(at + 1) % len(KEYS)].public, 1 + at))
        for nonce in range(first, first + count)
        for at, key in enumerate(KEYS)
    ]


async def common_root(members: Sequence[Member]) -> bytes:
    """The root of members once all are at one height; they must agree on it."""
    seen: list[tuple[int, bytes]] = []

    def at_one_height() -> bool:
        seen[:] = [member.committed() for member in members]
        return len({height for height, _ in seen}) == 1 and seen[0][0] >= 0

    await ready(at_one_height, "all to be at one height")
    (root,) = {root for _, root in seen}
    return root


async def test_a_validator_whose_application_diverges_halts_until_it_replays_and_the_others_go_on() -> None:
    genesis = genesis_now()
    with comet_net(4, genesis) as members:
        *honest, liar = members
        for member in honest[1:]:
            member.start_app()
        liar.start_app("diverge", 6)
        async with engine_of(honest[0], genesis) as engine:
            for member in members:
                member.start_comet()
            await ready(lambda: honest[0].height >= 8, "blocks behind the divergence")
            assert all(outcome.ok for outcome in await engine.submit(transfers(genesis, 0, 2)))
            await ready(lambda: "CONSENSUS FAILURE" in liar.log_text(), "the liar to halt")
            assert "wrong Block.Header.AppHash" in liar.log_text()
            assert liar.height < 8 and await common_root(honest)
            await asyncio.to_thread(liar.kill)
            await asyncio.to_thread(liar.forget)
            liar.start_app()
            liar.start_comet()
            assert await common_root(members)


async def test_a_new_validator_begins_with_a_snapshot_after_the_others_have_let_the_first_blocks_go(tmp_path: Path) -> None:
    genesis, shelf = genesis_now(epoch_ms=1_000), CheckpointDirectory(tmp_path / "checkpoints")
    with comet_net(4, genesis) as members:
        first, second, third, new = members
        for member in (second, third):
            member.start_app()
        async with engine_of(first, genesis, shelf=shelf) as engine:
            for member in (first, second, third):
                member.start_comet()
            await ready(lambda: first.height > 0, "the first block")
            assert all(outcome.ok for outcome in await engine.submit(transfers(genesis, 0, 2)))
            keeper = Keeper(engine.replica, genesis, SigningKey(b"h" * 32), shelf, 1)
            await asyncio.to_thread(keeper.take_due)
            (height,) = shelf.heights()
            while await asyncio.to_thread(prune_piece, engine.replica.store, height):
                pass
            earliest = lambda: int(first.rpc("status")["sync_info"]["earliest_block_height"])  # noqa: E731
            await ready(lambda: earliest() == height + 1 and second.height > height + 2, "CometBFT to let them go")
            block = second.rpc(f"commit?height={height + 1}")["signed_header"]
            new.sync_state([second, third], height + 1, block["commit"]["block_id"]["hash"])
            new.start_app()
            new.start_comet()
            await ready(lambda: new.height > height, "the new validator to follow")
            assert all(outcome.ok for outcome in await engine.submit(transfers(genesis, 2, 2)))
            assert await common_root(members)
        assert "Snapshot restored" in new.log_text()


async def test_an_application_killed_between_finalize_and_commit_replays_to_the_same_root(tmp_path: Path) -> None:
    genesis = genesis_now()
    with comet_net(1, genesis) as (member,):
        member.start_app("die", 2)
        member.start_comet()
        await ready(lambda: member.height > 0, "the first block")
        in_the_block, *later = transfers(genesis, 0, 1)
        rpc = CometRpc(member.node.rpc)
        await rpc.broadcast([in_the_block])
        await rpc.close()
        await ready(lambda: member.processes["app"].poll() is not None, "the application to die")
        member.kill()
        async with engine_of(member, genesis) as engine:
            before = engine.head()
            assert engine.replica.outcome_of(in_the_block) is None, "the block was not committed"
            member.start_comet()
            await ready(lambda: member.height > before.height, "the chain to go on")
            assert all(outcome.ok for outcome in await engine.submit(later))
            replayed = engine.replica.outcome_of(in_the_block)
            assert replayed is not None and replayed.ok and replayed.height == before.height + 1
            again = await asyncio.to_thread(replayed_roots, engine, tmp_path / "again", genesis)
            assert again == [record.root for _, record in engine.replica.blocks()][: len(again)]
            assert len(again) > before.height + 1


def replayed_roots(engine: AbciEngine, path: Path, genesis: Genesis) -> list[bytes]:
    """What a replica that never crashed makes of the same blocks."""
    fresh = Replica.open(path, genesis)
    roots = []
    for height, record in engine.replica.blocks():
        fresh.apply(height, record.time_ms, record.txs)
        fresh.commit()
        roots.append(fresh.root)
    fresh.close()
    return roots


async def test_outcomes_say_what_became_of_each_transaction() -> None:
    genesis = genesis_now()
    with comet_net(1, genesis) as (member,):
        async with engine_of(member, genesis) as engine:
            member.start_comet()
            await ready(lambda: member.height > 0, "the first block")
            good = sign_tx(KEYS[0], sealed_name(genesis), 0, Transfer(KEYS[1].public, 5))
            too_much = sign_tx(KEYS[0], sealed_name(genesis), 1, Transfer(KEYS[1].public, 10**9))
            after = sign_tx(KEYS[0], sealed_name(genesis), 2, Transfer(KEYS[1].public, 5))
            gap = sign_tx(KEYS[0], sealed_name(genesis), 9, Transfer(KEYS[1].public, 5))
            outcomes = await engine.submit([good, too_much, after, gap, b"garbage"])
            assert [outcome.code for outcome in outcomes] == ["", "insufficient-balance", "", "bad-nonce", "format"]
            assert [outcome.height > 0 for outcome in outcomes] == [True, True, True, False, False]
            assert [event.name for event in outcomes[0].events] == [event.name for event in outcomes[2].events] != []


async def test_the_same_bytes_count_once_and_one_sender_is_told_so() -> None:
    genesis = genesis_now()
    with comet_net(1, genesis) as (member,):
        async with engine_of(member, genesis) as engine:
            member.start_comet()
            await ready(lambda: member.height > 0, "the first block")
            raw = sign_tx(KEYS[0], sealed_name(genesis), 0, Transfer(KEYS[1].public, 5))
            at_once = [outcome for (outcome,) in await asyncio.gather(*(engine.submit([raw]) for _ in range(5)))]
            (later,) = await engine.submit([raw])
            assert [outcome for outcome in at_once if outcome.ok] == [engine.replica.outcome_of(raw)]
            assert {outcome.code for outcome in (*at_once, later)} == {"", "bad-nonce"} and not later.ok


async def test_a_client_of_a_host_over_cometbft_sees_the_same_ledger_as_over_any_engine() -> None:
    genesis = genesis_now()
    with comet_net(1, genesis) as (member,):
        key = SigningKey(b"h" * 32)
        config = LedgerConfig(engine="abci", abci_listen=member.node.proxy_app, abci_rpc=member.node.rpc)
        async with AsyncExitStack() as stack:
            host = LedgerHost(key, open_engine(config, member.store, genesis, key), genesis)
            port = await host.start(stack)
            member.start_comet()
            ledger = await stack.enter_async_context(open_ledger(f"{id_text(host.node_id)}@127.0.0.1:{port}", network=NETWORK))
            await ready(lambda: member.height > 0, "the first block")
            bodies = [Transfer(KEYS[1].public, 10**9 if number == 30 else 1) for number in range(60)]
            outcomes = await ledger.submit_many(KEYS[0], bodies)
            assert [number for number, outcome in enumerate(outcomes) if isinstance(outcome, LedgerRefused)] == [30]
            assert await ledger.find(ACCOUNTS, KEYS[0].public) == Account(10**6 - 59, 60)
            assert (await ledger.head()).engine == "abci"


async def test_without_cometbft_submit_says_so_and_reads_go_on() -> None:
    genesis = genesis_now()
    with comet_net(1, genesis) as (member,):
        async with engine_of(member, genesis, submit_timeout_s=5) as engine:
            with pytest.raises(UnavailableError, match="does not answer"):
                await engine.submit(transfers(genesis, 0, 1))
            assert engine.head().height == 0 and engine.replica.find(ACCOUNTS, KEYS[0].public) is not None


async def test_cometbft_with_another_genesis_does_not_start() -> None:
    genesis = genesis_now()
    with comet_net(1, genesis) as (member,):
        async with engine_of(member, genesis_now(epoch_ms=3_000)):
            member.start_comet()
            await ready(lambda: member.processes["comet"].poll() is not None, "CometBFT to end")
            assert "belongs to another ledger" in member.log_text()
