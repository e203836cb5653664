"""The process of a ledger host: it says when it is ready, stops clean, keeps its port and its promises."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from dds.ledger.records import ACCOUNTS, Account
from dds.ledger_client.client import open_ledger
from dds.ledger_host.engines import open_engine
from dds.primitives.errors import ConfigError
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.ledger_state.ledger_home import LedgerConfig, LedgerHome, create_ledger_home
from dds.wire.ledger import Transfer
from tests.e2e.node_process import _read_within
from tests.support.ledger.ledger_kit import ANNA, BERT, FUNDS, NETWORK, small_genesis
from tests.support.patience import HANG_S


@contextmanager
def daemon(home: LedgerHome, *options: str) -> Iterator[subprocess.Popen[bytes]]:
    """A host that serves; whatever is left of it is killed."""
    ready, told = os.pipe()
    argv = [sys.executable, "-m", "dds.ledger_host.daemon", "--home", str(home.root), "--ready-fd", str(told), *options]
    with subprocess.Popen(argv, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, pass_fds=(told,)) as process:
        os.close(told)
        try:
            said = _read_within(ready, HANG_S)
            assert said == b"1", f"the host did not start: {process.communicate()[1].decode()}"
            yield process
        finally:
            os.close(ready)
            process.kill()


def address_of(home: LedgerHome) -> str:
    state = home.read_state()
    assert state is not None
    return f"{state.id}@{state.address}"


@pytest.fixture
def home(tmp_path: Path) -> LedgerHome:
    return create_ledger_home(tmp_path / "ledger", small_genesis(genesis_ms=wall_clock_ms()))


async def test_what_was_acknowledged_outlives_kill_and_stop(home: LedgerHome) -> None:
    with daemon(home) as process:
        first = address_of(home)
        async with open_ledger(first, network=NETWORK) as ledger:
            await ledger.submit(ANNA, Transfer(BERT.public, 5))
        process.kill()
        process.wait(HANG_S)
    with daemon(home) as process:
        assert address_of(home) == first
        async with open_ledger(first, network=NETWORK) as ledger:
            assert await ledger.find(ACCOUNTS, ANNA.public) == Account(FUNDS - 5, 1)
            await ledger.submit(ANNA, Transfer(BERT.public, 5))
        process.send_signal(signal.SIGTERM)
        assert process.wait(HANG_S) == 0
    assert home.read_state() is None
    assert '"event": "stopped"' in home.log_file.read_text()


async def test_a_host_that_was_off_for_half_a_year_asks_once_which_day_it_is(tmp_path: Path) -> None:
    began_ms = wall_clock_ms() - 183 * 24 * 3_600_000
    home = create_ledger_home(tmp_path / "ledger", small_genesis(genesis_ms=began_ms, epoch_ms=3_600_000))
    argv = [sys.executable, "-m", "dds.ledger_host.daemon", "--home", str(home.root)]
    done = subprocess.run(argv, capture_output=True, timeout=HANG_S, check=False)
    assert (
        done.returncode == 2
        and b"183 days later" in done.stderr
        and f"--today YYYY-MM-DD --home {home.root}".encode() in done.stderr
    )
    with daemon(home, "--today", datetime.now(UTC).date().isoformat()):
        async with open_ledger(address_of(home), network=NETWORK) as ledger:
            await ledger.submit(ANNA, Transfer(BERT.public, 5))
            assert (await ledger.head()).epoch == 183 * 24


def test_a_home_that_cannot_be_used_is_refused_with_a_reason(home: LedgerHome) -> None:
    argv = [sys.executable, "-m", "dds.ledger_host.daemon", "--home", str(home.root)]
    home.genesis_file.write_bytes(b"\x90")
    done = subprocess.run(argv, capture_output=True, timeout=HANG_S, check=False)
    assert done.returncode == 2 and b"genesis.bin" in done.stderr
    with pytest.raises(ConfigError, match="already"):
        create_ledger_home(home.root, small_genesis())


def test_a_configuration_is_written_as_it_is_read(home: LedgerHome) -> None:
    config = replace(home.config(), engine="nats", nats_servers=("nats://127.0.0.1:4222",), port=4100)
    home.write_config(config)
    assert home.config() == config != LedgerConfig()
    home.config_file.write_text('engine = "wishful"\n')
    with pytest.raises(ConfigError, match="engine"):
        home.config()


def test_an_engine_that_is_not_told_where_its_servers_are_says_so(home: LedgerHome) -> None:
    config = replace(home.config(), engine="nats")
    with pytest.raises(ConfigError, match="nats_servers"):
        open_engine(config, home.store_file, home.genesis(), ANNA)
