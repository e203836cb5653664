"""Replaces the operating system under the product: clocks, randomness, threads, file locks, standard streams and sockets.

Apart from tester/sampling.py, this is all that is not the real thing in a simulated run; files are real. The replacement cannot
be undone, so each run has a forked process of its own.
"""

from __future__ import annotations

import asyncio
import fcntl
import io
import os
import pkgutil
import random
import socket
import sqlite3
import sys
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, nullcontext, suppress
from functools import lru_cache, partial
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final, NoReturn, Self, TypeVar

import dds
from dds.apps.cli import main as cli
from dds.client.checks import machine
from dds.engines import replay
from dds.ledger import tree
from dds.ledger.machine import Context
from dds.ledger.state import State
from dds.node.home.lending import ConnectionLender
from dds.node.peers import port_keeper
from dds.platforms import mounts
from dds.platforms.machines import Host, this_host
from dds.primitives import keys
from dds.runtime import http_server, loading, logs, ports, processes, signals
from dds.runtime.tasks import cancel_all
from dds.storage.client_state.sources import directory_identity, source_of, typed_path
from dds.storage.homes import age
from dds.storage.trees import file_cache
from dds.storage.trees.sampling import SampledSource
from dds.transport import (
    connection_pool,
    connections,
    flow,
    incoming,
    interfaces,
    listener,
    open_files,
    splicing,
    tls,
    tls_socket,
)
from dds.transport.dht import DHTNode
from harness.sim.virtual import dht
from harness.sim.virtual import splicing as virtual_splicing
from harness.sim.virtual.network import LOOPBACK, Network
from harness.sim.virtual.process import Scheduler

T = TypeVar("T")
START_S: Final = 1_700_000_000  # long past, so that the real times of files never look old
PID: Final = 1
WORKING_DIRECTORY: Final = "/proc/self/cwd"
LOCK_POLL_S: Final = 0.01
BLOCKS_CACHED_MAX: Final = 512
VERDICTS_CACHED_MAX: Final = 4096
NOT_LOADED: Final = ("devnet", "api", "abci", "nats", "comet", "iroh", "upnp", "warm", "windows", "__main__")


def load_product() -> None:
    """Import the product before forking, so that no run spends time on imports."""
    for found in pkgutil.walk_packages(dds.__path__, "dds."):
        if not any(word in found.name for word in NOT_LOADED):
            import_module(found.name)
    for name in (*cli.COMMANDS, *cli.GROUPS):
        cli.prepared(name)


def hide_place(root: Path) -> None:
    """Keep the name of `root`, and its files' inodes and real times, out of catalogs. Call before `install`.

    They differ in every run, and a catalog's bytes decide which nodes get it.
    """
    real = source_of(root)
    os.chdir(real)

    def hiding(spell: Callable[[str | Path], str]) -> Callable[[str | Path], str]:
        return lambda path: spell(path).replace(real, WORKING_DIRECTORY, 1)

    resolved = hiding(os.path.realpath)
    substitute(
        (source_of, resolved),
        (typed_path, hiding(typed_path)),
        (directory_identity, lambda directory: os.fsencode(resolved(directory))),
        (this_host, lambda: Host("virtual", ())),
    )
    patch(SampledSource, stamps=b"")


def install(scheduler: Scheduler, network: Network, seed: int) -> None:
    _clocks(scheduler)
    _randomness(scheduler, seed)
    _threads(scheduler)
    _files(scheduler)
    _sockets(scheduler, network)
    _streams(scheduler)
    _shared_verdicts()
    _shared_replay()
    substitute(
        (age.encrypt, lambda content, passphrase: content),  # scrypt takes a second
        (age.decrypt, lambda raw, passphrase: raw),
        (loading.loading_modules, nullcontext),
        (processes.find, lambda homes: {}),
        (open_files.need_open_files, lambda at_least, wanted: None),
    )


def patch(owner: object, **values: object) -> None:
    for name, value in values.items():
        setattr(owner, name, value)


def substitute(*pairs: tuple[object, object]) -> None:
    """Replace the first of each pair with the second, in every product module that has imported it."""
    new = {id(old): replacement for old, replacement in pairs}
    for name, module in list(sys.modules.items()):
        if name.startswith("dds."):
            for key, value in vars(module).items():
                if id(value) in new:
                    setattr(module, key, new[id(value)])


def _shared_verdicts() -> None:
    """Every machine checks the same signatures and proofs. These functions are pure, so each result is computed once."""
    climb = lru_cache(VERDICTS_CACHED_MAX)(tree._climb)
    substitute(
        (keys.verify, lru_cache(VERDICTS_CACHED_MAX)(keys.verify)),
        (tree.bucket_of, lru_cache(VERDICTS_CACHED_MAX)(tree.bucket_of)),
        (tree._climb, lambda bucket, leaf, siblings: climb(bucket, leaf, tuple(siblings))),
    )


def _shared_replay() -> None:
    """Nodes replay the same blocks on the same states, so only the first one runs the rules."""
    stage_block = replay.stage_block
    known: dict[object, tuple[tree.Staged, int]] = {}

    def once(base: tree.BucketTree, _state: State, txs: tuple[bytes, ...], context: Context) -> tuple[tree.Staged, int]:
        key = base.root, txs, context
        if key not in known:
            known[key] = stage_block(base, State(base), txs, context)
            if len(known) > BLOCKS_CACHED_MAX:
                del known[next(iter(known))]
        return known[key]

    patch(replay, stage_block=once)


def _clocks(scheduler: Scheduler) -> None:
    def wall_s() -> float:
        return START_S + scheduler.now_s + scheduler.current.machine.clock_error_s

    def steady_s(*_: object) -> float:
        return scheduler.now_s

    def sleep(seconds: float) -> None:
        scheduler.current.wait(partial(scheduler.current.call_later, seconds))

    patch(time, time=wall_s, time_ns=lambda: int(wall_s() * 1e9), sleep=sleep)
    patch(time, monotonic=steady_s, perf_counter=steady_s, clock_gettime=steady_s)
    patch(machine, RELEASED_UNIX_S=0)  # or `status` and `doctor` would fail for a clock that is older than the product


def _randomness(scheduler: Scheduler, seed: int) -> None:
    source, seed_generator = random.Random(f"entropy {seed}"), random.Random.seed  # noqa: S311 - it must repeat

    def seeded(generator: random.Random, value: Any = None, version: int = 2) -> None:
        seed_generator(generator, source.getrandbits(64) if value is None else value, version)

    def by_age(self: Any) -> int:
        serial: int = self.__dict__.get("_serial") or self.__dict__.setdefault("_serial", next(scheduler.serials))
        return serial

    patch(os, urandom=source.randbytes)
    patch(random, _urandom=source.randbytes)
    patch(random.Random, seed=seeded)
    for kind in (connection_pool.PooledConnection, incoming.Incoming, flow.Flow):  # kept in sets
        patch(kind, __hash__=by_age)
    patch(connections.Connection, __hash__=lambda self: hash(self.address))


def _threads(scheduler: Scheduler) -> None:
    class Runner:
        """Like asyncio's Runner, on the loop of the simulated process."""

        def __init__(self, **_: object) -> None:
            self._process = scheduler.current

        def __enter__(self) -> Self:
            return self

        def __exit__(self, *_: object) -> None:
            if left := sorted(asyncio.all_tasks(self._process), key=hash):
                self.run(cancel_all(left))

        def get_loop(self) -> object:
            return SimpleNamespace(set_default_executor=lambda executor: None)

        def run(self, work: Coroutine[Any, Any, T]) -> T:
            result: T = self._process.block_on(self._process.create_task(work))
            return result

    def from_thread(work: Coroutine[Any, Any, T], loop: Any) -> object:
        return SimpleNamespace(result=partial(loop.block_on, loop.create_task(work)))

    def finalize(generator: AsyncGenerator[Any, Any]) -> None:
        scheduler.current.create_task(generator.aclose())

    patch(asyncio, Runner=Runner, run_coroutine_threadsafe=from_thread)
    sys.set_asyncgen_hooks(finalizer=finalize)


def _files(scheduler: Scheduler) -> None:
    """Make a process release its locks and databases when it ends."""
    flock, connect = fcntl.flock, sqlite3.connect
    owners: dict[int, object] = {}  # by descriptor

    def lock(file: Any, how: int) -> None:
        descriptor, process = file if isinstance(file, int) else file.fileno(), scheduler.current
        while True:
            try:
                flock(descriptor, how | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                if how & fcntl.LOCK_NB:
                    raise
                time.sleep(LOCK_POLL_S)
        owners[descriptor], process.ended[descriptor] = process, partial(unlock, descriptor, process)

    def unlock(descriptor: int, process: object) -> None:
        if owners[descriptor] is process:
            with suppress(OSError):  # closed since
                flock(descriptor, fcntl.LOCK_UN)

    def open_database(*arguments: Any, **options: Any) -> sqlite3.Connection:
        db: sqlite3.Connection = connect(*arguments, **options)
        scheduler.current.ended[db] = db.close
        return db

    patch(file_cache, is_settled=lambda times_ns, now_ns: True)  # files have real times, and a command outlasts their tick
    patch(mounts, _WITH_MAPPED_TIMES=mounts._WITH_CHANGE_TIMES, _IN_MEMORY=frozenset())  # memory stands in for a disk
    patch(fcntl, flock=lock)
    patch(sqlite3, connect=open_database)
    patch(os, getpid=lambda: PID, chdir=lambda path: None, fsync=lambda file: None, fdatasync=lambda file: None)


def _sockets(scheduler: Scheduler, network: Network) -> None:
    def refuse(*_: object, **__: object) -> NoReturn:
        raise AssertionError("a simulated process opened a real socket")

    @asynccontextmanager
    async def no_http(*_: object) -> AsyncIterator[int]:
        yield network.free_port()

    patch(socket.socket, __init__=refuse)
    patch(ConnectionLender, jobs=lambda self: {})  # over a Unix socket
    substitute(
        (tls_socket.connect, network.connect),
        (tls_socket.start_tls, network.start_tls),
        (listener._listen, network.listen),
        (splicing.read_opening, virtual_splicing.read_opening),
        (splicing.present_ticket, virtual_splicing.present_ticket),
        (splicing.splice, virtual_splicing.splice),
        (port_keeper.default_routers, list),  # no simulated router maps ports
        (tls.client_context, lambda key: key),
        (tls.server_context, lambda key, is_relayed=False: key),
        (tls.peer_of, lambda connection: connection.peer.identity),
        (DHTNode, partial(dht.Node, dht.Table(network))),
        (interfaces.is_local, lambda ip: ip in (LOOPBACK, scheduler.current.machine.ip)),
        (interfaces.interface_addresses, lambda wildcard: [scheduler.current.machine.ip]),
        (ports.free_ports, lambda count: [network.free_port() for _ in range(count)]),
        (http_server.listening, no_http),
        (signals.reload_requests, lambda *numbers: asyncio.Event()),
    )


class _Stream(io.TextIOBase):
    def __init__(self, of_process: Callable[[], io.StringIO]) -> None:
        self._of_process = of_process

    def write(self, text: str) -> int:
        return self._of_process().write(text)

    @property
    def buffer(self) -> SimpleNamespace:
        """Commands print paths as bytes."""
        return SimpleNamespace(write=lambda data: self.write(data.decode(errors="surrogateescape")), flush=self.flush)


def _streams(scheduler: Scheduler) -> None:
    patch(sys, stdin=io.StringIO(), stdout=_Stream(lambda: scheduler.current.stdout))
    patch(sys, stderr=_Stream(lambda: scheduler.current.stderr))
    substitute((logs.log_to_file, lambda path, level: None), (logs.stop_logging, lambda handler: None))
