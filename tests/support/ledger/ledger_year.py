"""A year of a small ledger, with the checkpoints that its host took on the way: made once, copied by each test."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from dds.engines.replica import Replica
from dds.ledger_host.keeping import Keeper
from dds.primitives.keys import SigningKey
from dds.storage.ledger_state.checkpoint_file import CheckpointDirectory
from tests.support.ledger import ledger_kit
from tests.support.ledger.ledger_kit import START_MS, sealed_name, small_genesis

DAY_MS = 86_400_000
DAYS = 365
BLOCKS_A_DAY = 1
TXS_A_BLOCK = 8
HOST_KEY = SigningKey(b"h" * 32)
GENESIS = small_genesis(epoch_ms=3_600_000)  # 8,760 epochs
HEIGHT = DAYS * BLOCKS_A_DAY

transfer = partial(ledger_kit.transfer, network=sealed_name(GENESIS))


def block(height: int) -> tuple[int, Sequence[bytes]]:
    """Its time and transactions."""
    first = (height - 1) * TXS_A_BLOCK
    return START_MS + height * DAY_MS // BLOCKS_A_DAY, [transfer(first + each) for each in range(TXS_A_BLOCK)]


def apply(replica: Replica, first: int, last: int) -> None:
    for height in range(first, last + 1):
        assert all(result.ok for result in replica.apply(height, *block(height)).results)
        replica.commit()


def keeper_of(replica: Replica, directory: Path, keep_ms: int | None = 90 * DAY_MS) -> Keeper:
    return Keeper(replica, GENESIS, HOST_KEY, CheckpointDirectory(directory / "checkpoints"), keep_ms)


def make_year(directory: Path) -> Path:
    """Nothing is pruned yet."""
    replica = Replica.open(directory / "ledger.sqlite", GENESIS)
    keeper = keeper_of(replica, directory)
    step = 15 * BLOCKS_A_DAY
    for height in range(0, HEIGHT, step):
        apply(replica, height + 1, min(height + step, HEIGHT))
        keeper.take_due()
    replica.close()
    return directory


def copied(year: Path, directory: Path) -> Path:
    return shutil.copytree(year, directory / "year")
