"""A ledger begins with a checkpoint: the same state, or nothing at all."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from dds.engines.abci_pb2 import RequestApplySnapshotChunk, RequestLoadSnapshotChunk, RequestOfferSnapshot
from dds.engines.abci_snapshots import ACCEPT, REJECT, RETRY, Snapshots
from dds.engines.checkpoints import begin_with, believed
from dds.engines.embedded import EmbeddedEngine
from dds.engines.replica import FORGOTTEN, Replica
from dds.ledger.records import ACCOUNTS
from dds.ledger_client.checkpoints import fetch
from dds.ledger_client.client import LedgerClient, open_ledger
from dds.ledger_host.host import LedgerHost
from dds.primitives.errors import ConfigError, FormatError, IntegrityError, PeerProtocolError
from dds.primitives.ids import id_text
from dds.storage.ledger_state.checkpoint_file import CheckpointDirectory, CheckpointFile, CheckpointWriter, scan
from dds.storage.ledger_state.ledger_pruning import prune_piece
from dds.wire.ledger import Transfer
from dds.wire.ledger_api import Head, open_head
from dds.wire.ledger_checkpoint import HEAD_PART
from tests.support.ledger.ledger_kit import ANNA, BERT, NETWORK
from tests.support.ledger.ledger_year import GENESIS, HOST_KEY, apply, block, keeper_of, transfer
from tests.support.patience import HANG_S

PARTS = 6  # with entries


@pytest.fixture
def replica(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Replica:
    """With a checkpoint of many parts; whoever uses it closes it."""
    monkeypatch.setattr("dds.ledger.checkpoint.PART_BYTES_AIM", 100)
    made = Replica.open(tmp_path / "ledger.sqlite", GENESIS)
    apply(made, 1, 10)
    keeper_of(made, tmp_path).take_due()
    return made


def head_of(file: CheckpointFile) -> Head:
    return open_head(file.part(HEAD_PART), NETWORK)[0]


def test_a_replica_that_begins_with_a_checkpoint_is_the_same_ledger_from_then_on(replica: Replica, tmp_path: Path) -> None:
    apply(replica, 11, 13)
    file = CheckpointFile(tmp_path / "checkpoints" / "10.checkpoint")
    assert file.parts == PARTS + 2
    begin_with(tmp_path / "joined.sqlite", GENESIS, head_of(file), file)
    joined = Replica.open(tmp_path / "joined.sqlite", GENESIS)
    for height, record in replica.blocks(11):
        joined.apply(height, record.time_ms, record.txs)
        joined.commit()
    assert joined.head() == replica.head() and joined.recompute_root() == replica.root
    assert joined.find(ACCOUNTS, ANNA.public) == replica.find(ACCOUNTS, ANNA.public)
    assert joined.events(limit=9)[-1].seq <= replica.events(limit=10**6)[-1].seq == joined.events(limit=10**6)[-1].seq
    assert (joined.fate_of(transfer(0)), joined.fate_of(block(12)[1][0])) == (FORGOTTEN, replica.fate_of(block(12)[1][0]))
    with pytest.raises(ConfigError, match="a ledger already exists"):
        begin_with(tmp_path / "joined.sqlite", GENESIS, head_of(file), file)
    joined.close()
    replica.close()


def test_a_damaged_or_truncated_checkpoint_is_refused_and_nothing_stays(replica: Replica, tmp_path: Path) -> None:
    replica.close()
    whole = (tmp_path / "checkpoints" / "10.checkpoint").read_bytes()
    place, damaged = tmp_path / "new", tmp_path / "damaged"
    place.mkdir()
    at = range(0, len(whole), len(whole) // 12)
    with (tmp_path / "checkpoints" / "10.checkpoint").open("rb") as file:
        places, _ = scan(file)
    between = [whole[: at_piece - 4] for at_piece, _ in places]
    for raw in [*between, *(whole[:length] for length in at), *(flipped(whole, each) for each in at), whole + b"x"]:
        damaged.write_bytes(raw)
        with pytest.raises(FormatError):
            begin(damaged, place / "ledger.sqlite")
        assert not list(place.iterdir())
    damaged.write_bytes(whole)
    begin(damaged, place / "ledger.sqlite")


def begin(source: Path, target: Path) -> None:
    """As `dds ledger restore` does."""
    file = CheckpointFile(source)
    genesis, head = believed(file, {HOST_KEY.public})
    begin_with(target, genesis, head, file)


def flipped(raw: bytes, at: int) -> bytes:
    return raw[:at] + bytes([raw[at] ^ 1]) + raw[at + 1 :]


@asynccontextmanager
async def served(replica: Replica, directory: Path) -> AsyncIterator[LedgerClient]:
    """The ledger behind its host, and a client."""
    async with AsyncExitStack() as stack:
        engine = EmbeddedEngine(replica, now_ms=lambda: replica.time_ms)
        host = LedgerHost(HOST_KEY, engine, GENESIS, keeper=keeper_of(replica, directory))
        port = await host.start(stack)
        yield await stack.enter_async_context(open_ledger(f"{id_text(HOST_KEY.public)}@127.0.0.1:{port}", network=NETWORK))


def test_a_checkpoint_is_called_by_its_own_block_though_others_come_meanwhile(
    replica: Replica, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shelf, keeper = CheckpointDirectory(tmp_path / "checkpoints"), keeper_of(replica, tmp_path)
    shelf.path(10).rename(shelf.path(9))  # as it was called before
    assert not keeper.offers()
    monkeypatch.setattr("dds.ledger_host.keeping.private_directory", lambda _: apply(replica, 11, 11))
    keeper.take_due()
    assert [offer.height for offer in keeper.offers()] == shelf.heights() == [11]
    replica.close()


async def test_a_host_that_stops_gives_up_what_it_was_writing(
    replica: Replica, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reached, shelf = threading.Event(), tmp_path / "checkpoints"
    (shelf / "10.checkpoint").unlink()
    add = CheckpointWriter.add

    def slowly(writer: CheckpointWriter, piece: bytes) -> None:
        reached.set()
        assert keeper._stopping.wait(HANG_S)
        add(writer, piece)

    monkeypatch.setattr(CheckpointWriter, "add", slowly)
    keeper = keeper_of(replica, tmp_path)
    engine = EmbeddedEngine(replica, now_ms=lambda: replica.time_ms)
    async with AsyncExitStack() as stack:
        await LedgerHost(HOST_KEY, engine, GENESIS, keeper=keeper).start(stack)
        assert await asyncio.to_thread(reached.wait, HANG_S)
    async with asyncio.timeout(HANG_S):
        while list(shelf.iterdir()):
            await asyncio.sleep(0.01)


async def test_a_fetch_that_broke_off_goes_on_where_it_was(replica: Replica, tmp_path: Path) -> None:
    def break_off(done: int, _all: int) -> None:
        if done == PARTS // 2:
            raise asyncio.CancelledError

    target, asked = tmp_path / "fetched", list[int]()
    async with served(replica, tmp_path) as client:
        with pytest.raises(asyncio.CancelledError):
            await fetch(client, target, break_off)
        assert not target.exists()
        apply(replica, 11, 12)
        keeper_of(replica, tmp_path).take_due()  # a newer one does not make it begin anew
        ask = client.checkpoint_part

        async def counted(height: int, number: int) -> bytes:
            asked.append(number)
            return await ask(height, number)

        client.checkpoint_part = counted  # type: ignore[method-assign]
        assert (await fetch(client, target)).height == 10
    assert target.read_bytes() == (tmp_path / "checkpoints" / "10.checkpoint").read_bytes()
    assert 2 not in asked and max(asked) == CheckpointFile(target).parts - 1


async def test_a_host_that_sends_another_state_is_found_out_before_the_end(replica: Replica, tmp_path: Path) -> None:
    path = tmp_path / "checkpoints" / "10.checkpoint"
    raw = path.read_bytes()
    path.write_bytes(flipped(raw, len(raw) - 100))
    async with served(replica, tmp_path) as client:
        with pytest.raises(PeerProtocolError, match="sent invalid data"):
            await fetch(client, tmp_path / "fetched")
    assert not list(tmp_path.glob("fetched*"))


def test_a_validator_takes_a_snapshot_and_asks_again_for_what_does_not_hold(replica: Replica, tmp_path: Path) -> None:
    theirs = Snapshots(replica, CheckpointDirectory(tmp_path / "checkpoints"))
    (snapshot,) = theirs.list().snapshots
    new = Replica.open(tmp_path / "new.sqlite", GENESIS)
    ours = Snapshots(new, None)
    assert ours.offer(RequestOfferSnapshot(snapshot=snapshot, app_hash=bytes(32))).status == REJECT
    offer = RequestOfferSnapshot(snapshot=snapshot, app_hash=replica.root)
    genesis_root = new.root
    for stops_at in (3, snapshot.chunks):
        assert ours.offer(offer).status == ACCEPT
        for number in range(stops_at):
            assert (new.height, new.root) == (0, genesis_root)
            chunk = theirs.load(RequestLoadSnapshotChunk(height=10, format=1, chunk=number)).chunk
            bad = ours.apply(RequestApplySnapshotChunk(index=number, chunk=flipped(chunk, len(chunk) // 2), sender="liar"))
            assert (bad.result, list(bad.refetch_chunks), list(bad.reject_senders)) == (RETRY, [number], ["liar"])
            assert ours.apply(RequestApplySnapshotChunk(index=number, chunk=chunk)).result == ACCEPT
    assert new.root == replica.root == new.recompute_root()
    for each in (replica, new):
        apply(each, 11, 12)
    assert new.head() == replica.head() and ours.offer(offer).status == REJECT
    new.close()
    replica.close()


async def test_a_client_that_was_away_for_longer_than_blocks_are_kept_goes_on(replica: Replica, tmp_path: Path) -> None:
    async with served(replica, tmp_path) as client:
        before = await client.find(ACCOUNTS, ANNA.public)
        apply(replica, 11, 13)
        while await asyncio.to_thread(prune_piece, replica.store, 13):
            pass
        done = await client.submit(ANNA, Transfer(BERT.public, 1))
        after = await client.find(ACCOUNTS, ANNA.public)
        assert before is not None and after is not None and done.height == 14
        assert (after.nonce, after.balance) == (before.nonce + 25, before.balance - 25)


def test_another_ledgers_checkpoint_is_told_apart(replica: Replica, tmp_path: Path) -> None:
    file = CheckpointFile(tmp_path / "checkpoints" / "10.checkpoint")
    apply(replica, 11, 11)
    with pytest.raises(IntegrityError, match="does not match"):
        begin_with(tmp_path / "new.sqlite", GENESIS, replica.head(), file)
    replica.close()
