"""Hosts convert the ledger of an earlier release, alone or together; nodes, clients and backups go on from it."""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
import sys
from contextlib import AsyncExitStack, closing, suppress
from pathlib import Path

import pytest
from msgspec.structs import replace

from dds.devnet.guard import guard
from dds.engines.abci_app import ACCEPT, Application
from dds.engines.abci_pb2 import Request, RequestProcessProposal
from dds.engines.checkpoints import begin_with, believed
from dds.engines.nats import NatsEngine
from dds.engines.nats_log import NatsLog
from dds.engines.replica import CONVERSION, Replica
from dds.ledger.records import ACCOUNTS, CHAIN
from dds.ledger.rules.upgrade import Unconverted
from dds.ledger_client.client import open_ledger
from dds.ledger_host.keeping import Keeper
from dds.node.keep.ledger_copy import LedgerKeeper
from dds.primitives.errors import DiskFullError, PeerRefused, UnavailableError
from dds.primitives.ids import NodeID, id_text
from dds.primitives.keys import SigningKey
from dds.storage.homes.keyfile import load_key
from dds.storage.ledger_state.checkpoint_file import CheckpointDirectory, CheckpointFile
from dds.storage.ledger_state.ledger_check import checked_head
from dds.storage.ledger_state.ledger_home import LedgerHome
from dds.storage.ledger_state.node_copy import LedgerCopies
from dds.wire.codec import encode
from dds.wire.ledger import Transfer, sign_tx
from dds.wire.ledger_block import open_block, sign_block
from tests.e2e import killed_conversion
from tests.e2e.killed_conversion import started_host
from tests.e2e.test_stored_homes import REPLACED, unpack
from tests.e2e.test_upgraded_home import running_at
from tests.homes.make_erasing import DISK_LINK, relink
from tests.homes.make_shared import dds
from tests.support.engines.abci_client import Recorder
from tests.support.engines.comet_net import comet_net, genesis_now, needs_cometbft, wait_until
from tests.support.engines.nats_cluster import nats_cluster
from tests.support.ledger.stored_ledger import RULES_1, RULES_10, StoredLedger, converted_root, unpack_ledger
from tests.support.patience import HANG_S

pytestmark = pytest.mark.e2e

KEYS = tuple(SigningKey(bytes([number]) * 32) for number in (1, 2, 3))
PAYEE = bytes([7]) * 32
POLL_S = 0.2


async def test_a_conversion_that_is_killed_at_any_step_is_made_at_the_next_start(tmp_path: Path) -> None:
    files = unpack_ledger(RULES_1, tmp_path)
    before, root = checked_head(files.store_file), converted_root(files)
    command = [sys.executable, "-m", killed_conversion.__name__, files.root, tmp_path / "killed"]
    await asyncio.to_thread(subprocess.run, command, check=True, timeout=HANG_S)
    found = set()
    for killed in map(LedgerHome, (tmp_path / "killed").iterdir()):
        found.add(checked_head(killed.store_file).root)
        async with AsyncExitStack() as stack:
            host, _ = await started_host(stack, killed)
            assert (host.replica.height, host.replica.root) == (before.height + 1, root), killed
            async with asyncio.timeout(HANG_S):
                while CheckpointDirectory(killed.checkpoints_dir).heights() != [before.height + 1]:
                    await asyncio.sleep(POLL_S / 10)
        assert checked_head(killed.root / f"ledger-before-conversion-{before.height}.sqlite") == before, killed
        assert not list(killed.root.rglob("*.part*")), killed
    assert found == {before.root, root}


async def test_a_backup_from_before_the_conversion_is_restored_and_converted(tmp_path: Path) -> None:
    files = unpack_ledger(RULES_10, tmp_path)
    root, key, backups = converted_root(files), load_key(files.key_file), CheckpointDirectory(tmp_path / "backups")
    with closing(Replica.open(files.store_file, files.genesis())) as replica:
        Keeper(replica, replica.genesis, key, backups).take_present()
    for each in files.root.glob("ledger.sqlite*"):
        each.unlink()
    with closing(CheckpointFile(backups.path(replica.height))) as file:
        begin_with(files.store_file, *believed(file, [key.public]), file)
    async with AsyncExitStack() as stack:
        host, _ = await started_host(stack, files)
        assert host.replica.root == root


def test_earlier_checkpoints_stay_until_one_of_the_converted_ledger_is_written(tmp_path: Path, monkeypatch) -> None:
    def full_disk(*_):
        raise DiskFullError("the disk is full")

    files, backups = unpack_ledger(RULES_10, tmp_path), CheckpointDirectory(tmp_path / "backups")
    with closing(Replica.open(files.store_file, files.genesis())) as replica:
        keeper, before = Keeper(replica, replica.genesis, load_key(files.key_file), backups), replica.height
        keeper.take_present()
        replica.apply(before + 1, replica.time_ms, [CONVERSION])
        replica.commit()
        with monkeypatch.context() as patch:
            patch.setattr(Keeper, "_write", full_disk)
            with pytest.raises(DiskFullError):
                keeper.take_due()
        assert backups.heights() == [before]
        keeper.take_due()
        assert backups.heights() == [before + 1]


async def test_a_client_reads_an_unconverted_ledger_and_pays_once_it_is_converted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files, owner = unpack_ledger(RULES_1, tmp_path), load_key(tmp_path / "home/identity.key")
    async with AsyncExitStack() as stack:
        with monkeypatch.context() as earlier_release:
            earlier_release.setattr(Replica, "needs_conversion", False)
            host, port = await started_host(stack, files)
        address = f"{id_text(host.node_id)}@127.0.0.1:{port}"
        ledger = await stack.enter_async_context(open_ledger(address, network=host.replica.network))
        assert (await ledger.find(ACCOUNTS, owner.public)).balance
        with pytest.raises(Unconverted, match="has not converted"):
            await ledger.submit(owner, Transfer(PAYEE, 10**9))
        seen = await ledger.head()

        host.replica.apply(seen.height + 1, seen.time_ms, [CONVERSION])
        host.replica.commit()
        await ledger.submit(owner, Transfer(PAYEE, 10**9))
        assert not (await ledger.head_since(seen))[1], "a conversion is no rollback"
        with pytest.raises(PeerRefused, match="cannot be replayed"):
            await ledger.log_after(seen.height)
        assert (await ledger.kept()).first_height == seen.height + 2 and (await ledger.log_after(seen.height + 1)).blocks


@pytest.mark.parametrize("is_same_history", [True, False])
async def test_a_node_deletes_nothing_and_keeps_its_old_copy_until_the_converted_ledger_continues_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_same_history: bool
) -> None:
    files, root = unpack_ledger(RULES_10, tmp_path), min(tmp_path.glob("home/devnet/nodes/*"))
    old = LedgerCopies(root).whole
    async with AsyncExitStack() as stack:
        with monkeypatch.context() as earlier_release:
            earlier_release.setattr(Replica, "needs_conversion", False)
            host, port = await started_host(stack, files)
        replica = host.replica
        ledger = await stack.enter_async_context(
            open_ledger(f"{id_text(host.node_id)}@127.0.0.1:{port}", network=replica.network)
        )
        keeper = LedgerKeeper(NodeID(load_key(root / "node.key").public), root, ledger, list)
        await keeper.start()
        stack.push_async_callback(keeper.stop)
        await keeper._poll()
        assert not await keeper.is_verified() and "has not converted" in keeper.health()["ledger_unverified"]["why"]
        assert LedgerCopies(root).newest.log_bytes == old.log_bytes

        replica.apply(replica.height + 1, replica.time_ms, [CONVERSION])
        replica.commit()
        if not is_same_history:
            other = encode(replace(replica.block(old.height), root=bytes(32)))
            with replica.store.transaction() as db:
                db.execute("UPDATE blocks SET record = ? WHERE height = ?", (other, old.height))
        with suppress(UnavailableError):  # it has no state in which to look up other keepers
            await keeper._poll()
        assert await keeper.is_verified() == is_same_history
        assert LedgerCopies(root).whole.height == (replica.height if is_same_history else old.height)


def nats_engine(files: LedgerHome, directory: Path, key: SigningKey, address: str) -> NatsEngine:
    copy = LedgerHome(shutil.copytree(files.root, directory / key.public.hex()))
    replica = Replica.open(copy.store_file, copy.genesis(), engine="nats")
    log = NatsLog([address], replica.network, first=replica.height + 1)
    return NatsEngine(replica, key, [each.public for each in KEYS], log, now_ms=lambda: replica.time_ms)


def test_hosts_on_nats_convert_once_and_a_late_one_follows(tmp_path: Path) -> None:
    files, owner = unpack_ledger(RULES_1, tmp_path), load_key(tmp_path / "home/identity.key")
    before, root = checked_head(files.store_file), converted_root(files)

    async def story(address: str) -> None:
        first, second, late = engines = [nats_engine(files, tmp_path, key, address) for key in KEYS]
        async with AsyncExitStack() as stack, asyncio.timeout(HANG_S):
            await asyncio.gather(first.start(), second.start())
            stack.push_async_callback(first.stop)
            stack.push_async_callback(second.stop)
            while second.replica.needs_conversion:
                await asyncio.sleep(POLL_S)
            name, nonce = second.replica.find(CHAIN).network, second.replica.find(ACCOUNTS, owner.public).nonce
            (paid,) = await second.submit([sign_tx(owner, name, nonce, Transfer(PAYEE, 10**9))])
            assert paid.ok and paid.height == before.height + 2
            await late.start()
            stack.push_async_callback(late.stop)
            while first.replica.height < paid.height:
                await asyncio.sleep(POLL_S)
            assert {(each.replica.block(paid.height - 1).root, each.replica.root) for each in engines} == {
                (root, second.replica.root)
            }
            log = NatsLog([address], first.replica.network)
            await log.open()
            stack.push_async_callback(log.close)
            entries = log.entries(before.height)
            stack.push_async_callback(entries.aclose)
            _, block = open_block((await anext(entries)).payload, first.replica.network)
            assert block.parent != before.root, "so a host of an earlier release stops, instead of ignoring the block"

    with nats_cluster(tmp_path) as cluster:
        asyncio.run(story(cluster.address))


def test_a_host_on_nats_that_has_missed_an_old_block_says_so_and_changes_nothing(tmp_path: Path) -> None:
    files = unpack_ledger(RULES_1, tmp_path)
    before, genesis = checked_head(files.store_file), files.genesis()

    async def story(address: str) -> None:
        log = NatsLog([address], genesis.network, first=before.height + 1)
        await log.open()
        next_epoch_ms = before.time_ms + genesis.params.epoch_ms
        missed = sign_block(KEYS[0], genesis.network, before.height + 1, next_epoch_ms, before.root, [])
        assert await log.append(missed, after=before.height)
        await log.close()
        engine = nats_engine(files, tmp_path, KEYS[1], address)
        with pytest.raises(Unconverted, match="made by an earlier release"):
            await engine.start()
        assert checked_head(engine.replica.store.path) == before

    with nats_cluster(tmp_path) as cluster:
        asyncio.run(story(cluster.address))


def test_a_validator_accepts_the_conversion_once_and_nothing_before_it(tmp_path: Path) -> None:
    with closing(StoredLedger(RULES_10, tmp_path)) as old:
        application = Application(old.replica, Recorder())

        def accepted() -> list[bool]:
            proposals = (RequestProcessProposal(txs=txs) for txs in ([], [CONVERSION]))
            return [application.answer(Request(process_proposal=each)).process_proposal.status == ACCEPT for each in proposals]

        assert accepted() == [False, True]
        old.convert()
        assert accepted() == [True, False]


@needs_cometbft
def test_validators_on_cometbft_convert_once_and_a_late_one_follows() -> None:
    genesis = replace(genesis_now(), rules=10)
    with comet_net(4, genesis) as members:
        for group in (members[:3], members[3:]):
            for member in group:
                member.start_app()
                member.start_comet()
            wait_until(lambda group=group: all(each.height > 2 for each in group), "blocks after the conversion")
        found = set()
        for member in members:
            member.kill()
            with closing(Replica.open(member.store, genesis)) as replica:
                found.add((replica.store.converted_height(), replica.block(1).root, replica.block(3).root))
        assert [height for height, *_ in found] == [1]


async def test_nodes_and_commands_go_on_from_the_converted_ledger(tmp_path: Path) -> None:
    home = unpack(REPLACED, tmp_path)
    relink(home / DISK_LINK, (home / DISK_LINK).resolve())
    files, nodes = LedgerHome(home / "devnet/ledger/host-0"), sorted(home.glob("devnet/nodes/*"))
    before = checked_head(files.store_file)
    assert all(0 < LedgerCopies(node).whole.height <= before.height for node in nodes)
    with guard(home):
        async with running_at(home, json.loads((home / "contents.json").read_text())["stopped_s"]):
            while not all((copy := LedgerCopies(node).whole) and copy.base > before.height for node in nodes):
                await asyncio.sleep(POLL_S)
            verified = await dds(home, "ledger", "verify", "--all")
            assert verified["holds"] and verified["from_height"] == before.height + 1
            told = await dds(home, "explain", "identity", "--limit", "1000")
            assert told["check"]["holds"] and told["since_ms"] is None and told["events"][0]["height"] < before.height
            await dds(home, "wallet", "send", "identity", "1", "--wallet", "operator-0", "--yes")
            await dds(home, "ledger", "archive", tmp_path / "archive")
            assert (await dds(home, "ledger", "verify", "--from", tmp_path / "archive"))["holds"]
    assert not any(LedgerCopies(node).lost for node in nodes)
    assert not (files.root / "replaced.sqlite").exists()
