"""A year of a ledger: old blocks go piece by piece, and the state, the sums and the answers stay."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest

from dds.engines.checkpoints import begin_with, believed, take
from dds.engines.replica import FORGOTTEN, PASSED, Replica
from dds.ledger.events import Event
from dds.ledger.genesis import Genesis, genesis_bytes
from dds.ledger.records import ACCOUNTS, CONTRACTS, SEGMENTS
from dds.ledger_host.keeping import superfluous
from dds.storage.ledger_state.checkpoint_file import CheckpointFile, written
from dds.storage.ledger_state.ledger_pruning import prune_piece
from dds.wire.codec import decode
from dds.wire.ledger_api import sign_head
from tests.support.ledger.ledger_kit import ANNA, BERT, FUNDS
from tests.support.ledger.ledger_moves import play
from tests.support.ledger.ledger_world import World
from tests.support.ledger.ledger_year import (
    BLOCKS_A_DAY,
    GENESIS,
    HEIGHT,
    HOST_KEY,
    TXS_A_BLOCK,
    apply,
    copied,
    keeper_of,
    make_year,
    transfer,
)

KEPT_DAYS = 90
FILES = ("ledger.sqlite", "ledger.sqlite-wal")


@pytest.fixture(scope="module")
def year(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return make_year(tmp_path_factory.mktemp("year"))


@pytest.fixture
def replica(year: Path, tmp_path: Path) -> Iterator[Replica]:
    opened = Replica.open(copied(year, tmp_path) / "ledger.sqlite", GENESIS)
    yield opened
    opened.close()


def sum_of(replica: Replica, genesis: Genesis, account: bytes) -> int:
    """What an account had at genesis and what its events did."""
    granted = sum(entry.balance for entry in genesis.accounts if entry.account == account)
    rows = replica.events(account=account, limit=1_000_000)
    assert [row.seq for row in rows] == sorted({row.seq for row in rows})
    return granted + sum(decode(row.event, Event).delta for row in rows)


def check(replica: Replica, genesis: Genesis, accounts: list[bytes]) -> None:
    """State, root and sums belong together."""
    assert replica.recompute_root() == replica.root
    for account in accounts:
        found = replica.find(ACCOUNTS, account)
        assert found is not None and sum_of(replica, genesis, account) == found.balance


async def test_after_a_year_ninety_days_are_kept_and_the_ledger_goes_on(replica: Replica, tmp_path: Path) -> None:
    root, size = replica.root, (tmp_path / "year" / "ledger.sqlite").stat().st_size
    keeper = keeper_of(replica, tmp_path / "year")
    await keeper.once()
    first = replica.store.kept().first_height
    assert HEIGHT - first == KEPT_DAYS * BLOCKS_A_DAY and keeper.prunable() == first - 1
    assert replica.root == root and [height for height, _ in replica.blocks()] == list(range(first, HEIGHT + 1))
    check(replica, GENESIS, [ANNA.public, BERT.public])
    offers = keeper.offers()
    assert 4 <= len(offers) <= 10 and offers[0].height >= first - 1 and offers[-1].height == HEIGHT
    replica.close()
    assert (tmp_path / "year" / "ledger.sqlite").stat().st_size < size * 0.4
    again = Replica.open(tmp_path / "year" / "ledger.sqlite", GENESIS)
    assert again.root == root and again.block(first - 1) is None
    apply(again, HEIGHT + 1, HEIGHT + 3)
    check(again, GENESIS, [ANNA.public, BERT.public])
    again.close()


def test_a_transaction_sent_again_is_told_its_outcome_or_that_nobody_remembers(replica: Replica) -> None:
    while prune_piece(replica.store, 100):
        pass
    old, kept = transfer(100 * TXS_A_BLOCK - 1), transfer(100 * TXS_A_BLOCK)
    assert replica.fate_of(old) == FORGOTTEN
    found = replica.fate_of(kept)
    assert found is not None and (found.height, found.ok, len(found.events)) == (101, True, 2)
    assert replica.fate_of(transfer(100 * TXS_A_BLOCK, 7)) == PASSED  # another had its nonce, in a block that is there
    assert replica.fate_of(transfer(HEIGHT * TXS_A_BLOCK)) is None


def test_for_ever_is_for_ever_and_the_last_two_checkpoints_bound_the_rest(replica: Replica, tmp_path: Path) -> None:
    assert keeper_of(replica, tmp_path / "year", None).prunable() == 0
    heights = [offer.height for offer in keeper_of(replica, tmp_path / "year").offers()]
    assert keeper_of(replica, tmp_path / "year", 1).prunable() == heights[-2]


def test_old_checkpoints_stay_in_even_distances() -> None:
    taken: list[tuple[int, int]] = []
    for height in range(1, 2_000):
        taken.append((height, height * 3))
        gone = set(superfluous(taken, height * 3, 720))
        taken = [each for each in taken if each[0] not in gone]
    times = [time_ms for _, time_ms in taken]
    assert len(taken) <= 11 and times[0] >= 1999 * 3 - 720 and times[-2:] == [1998 * 3, 1999 * 3]
    assert {later - earlier for earlier, later in pairwise(times[:-2])} == {90}


@pytest.fixture(scope="module")
def world() -> World:
    """Everything that people do with a ledger, for a while."""
    return play(5, 700)


def test_who_looks_for_his_contracts_and_segments_finds_them_after_any_pruning(world: World, tmp_path: Path) -> None:
    replica = Replica.open(tmp_path / "ledger.sqlite", world.genesis)
    for time_ms, raws in world.blocks:
        replica.apply(replica.height + 1, time_ms, raws)
        replica.commit()
    accounts = [key for key, _ in world.all(ACCOUNTS) if replica.find(ACCOUNTS, key)]
    segments = [(key, found) for key, _ in world.all(SEGMENTS) if (found := replica.find(SEGMENTS, key))]
    events, owners = len(replica.events(limit=1_000_000)), ties(replica, accounts)
    assert segments and owners
    for height in (replica.height // 3, replica.height // 2, replica.height):
        while prune_piece(replica.store, height):
            pass
        check(replica, world.genesis, accounts)
        assert ties(replica, accounts) == owners
        for segment, found in segments:
            for sponsor in found.sponsors:
                rows = replica.events(contract=sponsor.contract, limit=1_000_000)
                assert segment in {decode(row.event, Event).segment for row in rows}
    assert len(replica.events(limit=1_000_000)) < events / 10
    with written(tmp_path / "checkpoint") as writer:
        take(replica.store, genesis_bytes(world.genesis), lambda head: sign_head(HOST_KEY, replica.head_of(head)), writer)
    file = CheckpointFile(tmp_path / "checkpoint")
    begin_with(tmp_path / "joined.sqlite", *believed(file, {HOST_KEY.public}), file)
    joined = Replica.open(tmp_path / "joined.sqlite", world.genesis)
    check(joined, world.genesis, accounts)
    contracts = {(found.publisher, key) for key, _ in world.all(CONTRACTS) if (found := joined.find(CONTRACTS, key))}
    assert ties(joined, accounts) == contracts <= owners
    joined.close()
    replica.close()


def ties(replica: Replica, accounts: list[bytes]) -> set[tuple[bytes, bytes]]:
    """Accounts and the contracts that they paid into."""
    rows = [decode(row.event, Event) for each in accounts for row in replica.events(account=each, limit=1_000_000)]
    return {(event.account, event.contract) for event in rows if event.contract and event.node < 0}


class Watched(sqlite3.Connection):
    """Notes what is on the disk before each statement, as a power cut would leave it."""

    path: Path | None = None
    cuts: dict[tuple[bytes, ...], int]

    def _cut(self) -> None:
        if Watched.path is not None:
            files = tuple(Watched.path.with_name(name).read_bytes() for name in FILES)
            Watched.cuts[files] = Watched.cuts.get(files, 0) + 1

    def execute(self, sql: str, *values: object) -> sqlite3.Cursor:
        self._cut()
        return super().execute(sql, *values)  # type: ignore[arg-type]

    def executemany(self, sql: str, *values: object) -> sqlite3.Cursor:
        self._cut()
        return super().executemany(sql, *values)  # type: ignore[arg-type]


def test_a_power_cut_between_any_two_steps_of_pruning_leaves_a_ledger_that_goes_on_with_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dds.storage.ledger_state.ledger_pruning.PIECE_TXS", 30)
    monkeypatch.setattr("dds.storage.ledger_state.ledger_pruning.PIECE_EVENTS", 80)
    replica = Replica.open(tmp_path / "ledger.sqlite", GENESIS, factory=Watched)
    apply(replica, 1, 30)
    root = replica.root
    Watched.path, Watched.cuts = tmp_path / "ledger.sqlite", {}
    while prune_piece(replica.store, 15):
        pass
    Watched.path = None
    kept = replica.store.kept()
    replica.close()
    assert sum(Watched.cuts.values()) > 50 and len(Watched.cuts) > 5
    for number, files in enumerate(Watched.cuts):
        cut = tmp_path / f"cut{number}"
        cut.mkdir()
        for name, raw in zip(FILES, files, strict=True):
            (cut / name).write_bytes(raw)
        opened = Replica.open(cut / FILES[0], GENESIS)
        assert (opened.height, opened.root) == (30, root)
        assert sum_of(opened, GENESIS, ANNA.public) + sum_of(opened, GENESIS, BERT.public) == 2 * FUNDS
        assert all(opened.fate_of(transfer(nonce)) != PASSED for nonce in range(0, 240, 7))
        while prune_piece(opened.store, 15):
            pass
        assert opened.store.kept() == kept and opened.recompute_root() == root
        opened.close()


def test_a_ledger_of_an_earlier_release_is_pruned_and_gives_the_space_back_when_it_is_opened_again(
    year: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dds.storage.ledger_state.ledger_store.COMPACT_BYTES_MIN", 0)
    path = copied(year, tmp_path) / "ledger.sqlite"
    with sqlite3.connect(path, isolation_level=None) as db:  # as that release left it
        for sql in ("DROP TABLE kept", "DROP TABLE past", "PRAGMA auto_vacuum = 0", "PRAGMA journal_mode = DELETE", "VACUUM"):
            db.execute(sql)
    db.close()
    size = path.stat().st_size
    for height, share in ((0, 1.0), (HEIGHT - KEPT_DAYS * BLOCKS_A_DAY, 1.0), (0, 0.4)):
        replica = Replica.open(path, GENESIS)
        while prune_piece(replica.store, height):
            pass
        check(replica, GENESIS, [ANNA.public, BERT.public])
        replica.close()
        assert size * (share - 0.2) < path.stat().st_size <= size * share + 2**16
