"""What Python programs see of files, of what they store and of a client without asyncio; on a network: test_paid_put.py."""

from __future__ import annotations

import asyncio
import io
import pickle
import random
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

import dds
from dds.api import results
from dds.api.client import Client
from dds.api.file import File
from dds.api.incoming import as_path, local_path
from dds.api.loop_thread import LoopThread
from dds.api.sync import RawFile, SyncFile
from dds.client.read.opened import OpenedContent
from dds.client.results import PutOptions
from dds.primitives import errors
from dds.primitives.cid import cid_of
from dds.primitives.errors import ConfigError, InputError, NotFoundError
from dds.primitives.money import TOKEN
from dds.storage.homes.home import ClientConfig, Home, write_client_config
from tests.support.patience import HANG_S

DATA = random.Random(1).randbytes(10_000)
BLOCK = 700


class Opened:
    """As an OpenedContent, of DATA. The first `faults` pieces that are asked for do not come."""

    kind, path, cid, size = "file", "", cid_of(DATA), len(DATA)

    def __init__(self, faults: int = 0) -> None:
        self.streams, self.faults = 0, faults

    async def read_range(self, start: int = 0, stop: int | None = None, *, sure: int | None = None) -> AsyncIterator[bytes]:
        self.streams += 1
        for at in range(start - start % BLOCK, len(DATA) if stop is None else stop, BLOCK):
            if self.faults and at >= 5 * BLOCK:
                self.faults -= 1
                raise NotFoundError("away for a moment")
            yield DATA[max(at, start) : at + BLOCK][: None if stop is None else stop - max(at, start)]


def file_of(opened: Opened) -> File:
    return File(cast("OpenedContent", opened))


async def test_a_file_reads_and_seeks_like_any_other() -> None:
    rng, file, model = random.Random(2), file_of(Opened()), io.BytesIO(DATA)
    for _ in range(500):
        if rng.random() < 0.3:
            offset, whence = rng.choice([(rng.randrange(12_000), 0), (rng.randrange(2000), 1), (-rng.randrange(9000), 2)])
            assert await file.seek(offset, whence) == model.seek(offset, whence)
        size = rng.choice([0, 1, 50, BLOCK, 3000, -1])
        assert await file.read(size) == model.read(size)
        assert file.tell() == model.tell()
    with pytest.raises(InputError, match="before the beginning"):
        await file.seek(-1)


async def test_reading_on_with_small_gaps_is_one_stream() -> None:
    opened = Opened()
    file = file_of(opened)
    for _ in range(60):
        await file.read(100)
        await file.seek(40, io.SEEK_CUR)  # within a block
    assert opened.streams == 1


async def test_after_a_failure_a_file_goes_on_where_it_was() -> None:
    file = file_of(Opened(faults=1))
    assert await file.read(100) == DATA[:100]
    with pytest.raises(NotFoundError):
        await file.read()
    assert await file.read() == DATA[100:]


async def test_what_is_given_to_be_stored_becomes_a_path(tmp_path: Path) -> None:
    class Response:
        """As of an HTTP client."""

        def __init__(self) -> None:
            self.body = io.BytesIO(DATA)

        async def read(self, size: int) -> bytes:
            return self.body.read(size)

    async def pieces() -> AsyncIterator[bytes]:
        yield DATA[:5]
        yield b""
        yield DATA[5:]

    for source in (DATA, bytearray(DATA), io.BytesIO(DATA), Response(), pieces()):
        async with as_path(source, tmp_path / "spool", "a name") as path:
            assert path.name == "a name" and path.read_bytes() == DATA
        assert not list((tmp_path / "spool").iterdir())
    async with as_path("site", tmp_path, "") as path:
        assert path == Path("site")
    for wrong, name, what in (
        (io.StringIO("text"), "", "text, not bytes"),
        (17, "", "int cannot be stored"),
        (b"", "../up", "invalid file name"),
    ):
        with pytest.raises(InputError, match=what):
            async with as_path(cast("Any", wrong), tmp_path / "spool", name):
                pass


async def test_a_client_without_asyncio_works_where_a_loop_runs() -> None:
    """As in a notebook."""
    thread = LoopThread()
    with SyncFile(RawFile(file_of(Opened()), thread)) as file:
        assert file.read(10) == DATA[:10] and file.seek(-5, io.SEEK_END) and file.read() == DATA[-5:]
        file.seek(0)
        assert b"".join(file) == DATA
    with pytest.raises(NotFoundError):
        thread.run(file_of(Opened(faults=1)).read())

    async def call_again() -> None:
        thread.run(asyncio.sleep(0))

    with pytest.raises(InputError, match="progress callback"):
        thread.run(call_again())
    thread.close()
    with pytest.raises(InputError, match="closed"):
        thread.run(asyncio.sleep(0))


def test_an_interrupt_ends_what_is_under_way() -> None:
    program = """
import asyncio, os, signal, threading
from dds.api.loop_thread import LoopThread
thread = LoopThread()
async def work():
    try:
        signal.pthread_kill(threading.get_ident(), signal.SIGINT)  # at this thread: it wakes no wait of the other
        await asyncio.sleep(3600)
    finally:
        await asyncio.sleep(0)
        print("cleaned up")
try:
    thread.run(work())
except KeyboardInterrupt:
    print("interrupted")
thread.close()
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=HANG_S, check=False)
    assert (done.stdout, done.stderr) == ("cleaned up\ninterrupted\n", "")


def test_a_forked_process_is_told_to_open_files_again() -> None:
    program = """
import asyncio, multiprocessing
from dds.api.loop_thread import LoopThread
from dds.primitives.errors import InputError
thread = LoopThread()
def work():
    try:
        thread.run(asyncio.sleep(0))
    except InputError as error:
        print(error.hint)
child = multiprocessing.get_context("fork").Process(target=work)
child.start()
child.join()
thread.close()
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=HANG_S, check=False)
    assert done.stdout == "open it again in this process\n"


async def test_a_client_says_what_is_missing(tmp_path: Path) -> None:
    with pytest.raises(ConfigError) as caught:
        async with Client(tmp_path / "none"):
            pass
    assert caught.value.hint and "dds devnet up" in caught.value.hint
    assert caught.value.__notes__ == [f"hint: {caught.value.hint}"]  # Python shows them
    with pytest.raises(InputError, match="not open"):
        await Client(tmp_path).read("any")
    before = set(threading.enumerate())  # some may be of earlier tests, and about to end
    with pytest.raises(ConfigError):
        dds.SyncClient(tmp_path / "none")
    assert set(threading.enumerate()) <= before


async def test_a_price_is_accepted_by_the_limit_or_by_the_home(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """And a path is waited for as the home is set to, while bytes have to be on the network."""
    asked: list[tuple[str, bool]] = []

    class Core:
        async def post(self, *_: object) -> None:
            """No log is open."""

        async def put(self, path: Path, options: PutOptions, progress: object, *, confirm: Callable[[Any], bool]) -> None:
            asked.append((options.ack, confirm(SimpleNamespace(total=TOKEN // 2))))
            raise NotFoundError("enough seen")

    home = Home.open(tmp_path)
    client = Client(tmp_path)
    client._core, client._home = cast("Any", Core()), home
    for accept_quotes, limit, source in ((True, None, "site"), (False, "0.5", b"bytes"), (False, TOKEN // 2, b"bytes")):
        write_client_config(home.config_file, ClientConfig("net", accept_quotes=accept_quotes, ack="fast"))
        with pytest.raises(NotFoundError):
            await client.put(source, max_cost=limit)
    assert asked == [("fast", True), ("all", True), ("all", True)]
    for limit, what in (
        (None, "at most 0.5 ECHO"),
        ("0.4", "max_cost is 0.4 ECHO"),
        (0, "max_cost is 0 ECHO"),
        (0.5, "a string or an integer"),
    ):
        with pytest.raises(InputError, match=what):
            await client.put("site", max_cost=cast("Any", limit))
    with pytest.raises(InputError, match="no such option: days"):
        await client.put("site", **cast("Any", {"days": 3}))
    for option in ("term", "class_name", "exclude", "key_of"):
        with pytest.raises(InputError, match=f"{option} must be"):
            await client.put("site", **cast("Any", {option: 30}))
    with pytest.raises(InputError) as refused:
        await client.put("site", max_cost=1)
    assert "an integer is in base units" in str(refused.value.hint)
    with pytest.raises(NotFoundError):
        await client.put("site", term="6m", max_cost="1")
    assert "6 months write 6mo" in caplog.text


def test_a_tilde_is_the_home_directory_unless_a_file_is_called_so(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "/home/ann")
    monkeypatch.chdir(tmp_path)
    assert local_path("~/site") == Path("/home/ann/site")
    (tmp_path / "~").touch()
    assert local_path("~") == Path("~")


def test_the_package_exports_what_its_clients_return_and_raise() -> None:
    for name in set(dds.__all__) - {"__version__"}:
        assert getattr(dds, name).__name__ == name
    own = {name: each for name, each in vars(results).items() if isinstance(each, type) and each.__module__ == results.__name__}
    public = {name: each for name, each in own.items() if not name.startswith("_")}
    assert public == {name: getattr(dds, name) for name in public}
    assert {name for name in dir(Client) if name[0] != "_"} <= set(vars(dds.SyncClient))


def test_every_error_survives_pickling() -> None:
    made = [
        errors.RemoteError("gone", peer="node", hint="retry", tries=3),
        errors.PeerRefused("no", peer="node", status=429, remote_code="busy"),
        errors.LedgerRefused("insufficient-balance", "too little", hint="add some"),
        errors.LongBlockError([b"cid"]),
        errors.NoEntryError("no such path", hint="list it"),
    ]
    for error in made:
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))


def test_importing_the_package_imports_next_to_nothing() -> None:
    program = "import sys, dds; print(len([name for name in sys.modules if name.startswith('dds')]), 'asyncio' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=HANG_S, check=True)
    assert done.stdout == "1 False\n"
