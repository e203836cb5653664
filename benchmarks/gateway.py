"""`dds gateway run` on a devnet.

Measures the CPU for serving cached content, against bare aiohttp serving as many bytes from memory; the time to the first byte
of a large uncached file; and memory with many stalled readers.
"""

from __future__ import annotations

import asyncio
import json
import multiprocessing
import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from multiprocessing.connection import Connection
from statistics import median
from typing import Final, NamedTuple

import psutil
import uvloop
from aiohttp import web

from benchmarks.network import Bench, random_file, running_devnet
from benchmarks.rows import Row
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.primitives.cid import cid_text
from dds.primitives.units import GIB, KIB, MIB
from dds.storage.homes.home import Home, write_client_config
from dds.transport.open_files import need_open_files

FILE_BYTES: Final = 24 * MIB  # small enough for the client's memory cache
PAGE_BYTES: Final = 20 * KIB
LARGE_BYTES: Final = GIB
FILES_EACH: Final = 8
PAGES_EACH: Final = 1000
PAIRS: Final = 7
SETTLED_S: Final = 2.0
SLOW_READERS: Final = 1000
FIRSTS: Final = 5  # gateways started, each for one first byte
HOST: Final = "127.0.0.1"


class Served(NamedTuple):
    port: int
    path: str
    process: psutil.Process


def run() -> Iterator[Row]:
    with running_devnet() as bench:
        sizes = {"file.bin": FILE_BYTES, "page.bin": PAGE_BYTES, "large.bin": LARGE_BYTES}
        paths = {name: f"/ipfs/{uvloop.run(_stored(bench, name, size))}?filename=a.bin" for name, size in sizes.items()}
        other = Home.open(bench.scratch / "other")
        write_client_config(other.config_file, bench.home.client_config())
        for whose, home in (("own", bench.home), ("another's", other)):
            ms = 1000 * median(_first_byte_s(home, paths["large.bin"]) for _ in range(FIRSTS))
            yield Row(f"first byte of {whose} file of 1 GiB, new gateway", ms, "ms", target=100)
        with _gateway(bench.home) as (port, process), _bare_server() as bare:
            for what, name, count in (("file of 24 MiB", "file.bin", FILES_EACH), ("page of 20 KiB", "page.bin", PAGES_EACH)):
                ours, theirs = Served(port, paths[name], process), bare._replace(path=f"/{sizes[name]}")
                used, bare_used = _side_by_side(ours, theirs, count)
                each = 1000 / PAIRS / count
                yield Row(f"bare aiohttp / cached {what}, CPU", used * each, "ms", bare_used * each, bare_used / used, 0.7)
            grown = _crowd_bytes(Served(port, paths["large.bin"], process)) / MIB
            yield Row(f"memory for {SLOW_READERS} readers that take nothing, each elsewhere", grown, "MiB")


def _crowd_bytes(served: Served) -> int:
    """The gateway's peak memory growth when all stalled readers ask at once."""
    need_open_files(SLOW_READERS, 2 * SLOW_READERS)
    most = before = served.process.memory_info().rss
    with ExitStack() as stack:
        starts = (number * LARGE_BYTES // SLOW_READERS for number in range(SLOW_READERS))
        for reader in [stack.enter_context(_reader(served.port, served.path, start)) for start in starts]:
            _await_answer(reader)
            most = max(most, served.process.memory_info().rss)
        return max(most, _settled_rss(served.process)) - before


def _settled_rss(process: psutil.Process) -> int:
    """The process's memory once it has not grown for SETTLED_S, so that all buffers of stalled readers are full."""
    most, since = process.memory_info().rss, time.monotonic()
    while time.monotonic() < since + SETTLED_S:
        time.sleep(0.1)
        if (now := process.memory_info().rss) > most:
            most, since = now, time.monotonic()
    return most


async def _stored(bench: Bench, name: str, size: int) -> str:
    async with open_client(bench.home) as client:
        return cid_text((await client.put(random_file(bench.scratch / name, size), PutOptions())).content)


@contextmanager
def _gateway(home: Home) -> Iterator[tuple[int, psutil.Process]]:
    command = [sys.executable, "-m", "dds.apps.cli.main", "--json", "gateway", "run", "--port", "0"]
    environment = {**os.environ, "DDS_HOME": str(home.root)}
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        try:
            yield json.loads(process.stdout.readline())["port"], psutil.Process(process.pid)
        finally:
            process.terminate()


def _side_by_side(ours: Served, theirs: Served, count: int) -> tuple[float, float]:
    """The CPU seconds that the gateway and the bare server need for `count` responses per round, alternating."""
    used = [0.0, 0.0]
    with _asker(ours) as ask_ours, _asker(theirs) as ask_theirs:
        for number in range(PAIRS + 1):
            for at, (server, ask) in enumerate(((ours, ask_ours), (theirs, ask_theirs))):
                began = _cpu_s(server.process)
                ask(count)
                used[at] += (_cpu_s(server.process) - began) * (number > 0)  # the first round warms up
    return used[0], used[1]


def _cpu_s(process: psutil.Process) -> float:
    times = process.cpu_times()
    return float(times.user + times.system)


@contextmanager
def _asker(served: Served) -> Iterator[Callable[[int], None]]:
    """Yield a function that sends sequential requests on one connection and discards the responses."""
    buffer = bytearray(MIB)
    request = f"GET {served.path} HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode()
    with socket.create_connection((HOST, served.port)) as connection:

        def ask(count: int) -> None:
            for _ in range(count):
                connection.sendall(request)
                head = b""
                while b"\r\n\r\n" not in head:
                    head += connection.recv(64 * KIB)
                lines, _, start = head.partition(b"\r\n\r\n")
                left = int(lines.lower().partition(b"content-length: ")[2].split()[0]) - len(start)
                while left:
                    left -= connection.recv_into(buffer, min(left, len(buffer)))

        yield ask


def _first_byte_s(home: Home, path: str) -> float:
    with _gateway(home) as (port, _):
        began = time.perf_counter()
        with _reader(port, path, 0) as reader:
            _await_answer(reader)
            return time.perf_counter() - began


def _await_answer(reader: socket.socket) -> None:
    """The gateway sends no headers before it has the first block."""
    assert reader.recv(12) == b"HTTP/1.1 206"


@contextmanager
def _reader(port: int, path: str, start: int) -> Iterator[socket.socket]:
    """A reader that requests the rest of a file and consumes only the first bytes."""
    connection = socket.socket()
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 * KIB)
    with connection:
        connection.connect((HOST, port))
        connection.sendall(f"GET {path} HTTP/1.1\r\nHost: {HOST}\r\nRange: bytes={start}-\r\n\r\n".encode())
        yield connection


@contextmanager
def _bare_server() -> Iterator[Served]:
    here, there = multiprocessing.get_context("spawn").Pipe()
    process = multiprocessing.get_context("spawn").Process(target=_serve_bare, args=(there,), daemon=True)
    process.start()
    there.close()
    try:
        yield Served(int(here.recv()), "", psutil.Process(process.pid))
    finally:
        here.close()
        process.join(10)


def _serve_bare(pipe: Connection) -> None:
    """Serve bytes from memory in pieces of 1 MiB with a plain aiohttp handler."""
    pieces = [os.urandom(MIB) for _ in range(FILE_BYTES // MIB)]

    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        left = int(request.path[1:])
        response = web.StreamResponse(headers={"Content-Type": "application/octet-stream"})
        response.content_length = left
        await response.prepare(request)
        for piece in pieces[: -(-left // MIB)]:
            await response.write(piece[:left])
            left -= min(left, MIB)
        return response

    async def serve() -> None:
        runner = web.ServerRunner(web.Server(handle, access_log=None))
        await runner.setup()
        await web.TCPSite(runner, HOST, 0).start()
        pipe.send(runner.addresses[0][1])
        await asyncio.to_thread(_until_closed, pipe)
        await runner.cleanup()

    uvloop.run(serve())


def _until_closed(pipe: Connection) -> None:
    try:
        pipe.recv()
    except EOFError:
        return
