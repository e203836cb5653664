"""Runs the cases on one network. Every object is new, is read once, and is compared with what was put."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Final, TypeVar

import psutil
import uvloop

from benchmarks.compare import usage, work
from benchmarks.compare.contents import random_directory, random_file, require_same, size_of
from benchmarks.compare.meter import Meter
from benchmarks.compare.programs import COMMAND_TIMEOUT_S
from benchmarks.compare.results import Failed, Figures, Invalid
from benchmarks.compare.system import Session, Spread, System
from dds.runtime import processes

OUTAGE_TIMEOUT_S: Final = 30.0
SESSION_TIMEOUT_S: Final = 300.0
WARM_BYTES: Final = 10**6
WARM_POSTS: Final = 4
LARGE_BYTES: Final = 5 * 10**8
SETTLED_S: Final = 20.0  # a network's minimum age for a large case: new nodes are busy joining until then

Item = TypeVar("Item")
Result = TypeVar("Result")


class Cases:
    def __init__(self, system: System, scratch: Path, amounts: work.Amounts, record: Callable[[str, Figures], None]) -> None:
        self._system, self._scratch, self._amounts, self._record = system, scratch, amounts, record
        self._began_s = time.monotonic()
        self._doing = ""  # the workload that figures or a failure belong to
        self._stored_at: dict[int, float] = {}  # when an object of that size was put

    def warm(self) -> None:
        """Do the one-time work before measuring: keys, a contract, the list of nodes, compiled modules."""
        with TemporaryDirectory(dir=self._scratch) as folder:
            source, copy = random_file(Path(folder, "warm"), WARM_BYTES), Path(folder, "copy")
            self._system.get(self._system.put(source), copy)
            require_same(source, copy)

    def play(self, case: str) -> None:
        try:
            with TemporaryDirectory(dir=self._scratch) as folder:
                self._play(case, Path(folder))
        except Failed as failure:
            self._record(self._doing, Figures(problem=str(failure)))

    def _play(self, case: str, folder: Path) -> None:
        match case:
            case "files":
                files = self._amounts.files
                self._put_and_get(f"{files:,} files", [random_directory(folder / "files", files, work.POST_BYTES)])
            case "hung" | "lost":
                self._outage(case, folder)
            case "idle" | "idle-hour":
                self._doing = work.IDLE if case == "idle" else work.IDLE_HOUR
                self._idle(folder)
            case "session":
                self._doing = work.in_session("put", 1)
                uvloop.run(self._in_session(self._posts))
            case "first-byte":
                self._doing = work.FIRST_BYTE
                uvloop.run(self._in_session(self._first_byte))
            case _:
                size, repeats = work.SIZES_BYTES[case], self._amounts.repeats or work.REPEATS[case]
                if size >= LARGE_BYTES:
                    time.sleep(max(0.0, self._began_s + SETTLED_S - time.monotonic()))
                self._put_and_get(case, [random_file(folder / f"{case}-{at}", size) for at in range(repeats)])

    def _record_read(self, figures: Figures) -> None:
        if figures.wire_bytes < figures.payload_bytes:
            raise Invalid(f"{self._system.name}, {self._doing}: fewer bytes crossed the wire than were read")
        self._record(self._doing, figures)

    # -- by command -------------------------------------------------------------------------------------------------------

    def _put_and_get(self, what: str, sources: list[Path]) -> None:
        self._doing = f"put {what}"
        before = usage.disk_bytes(self._system.root)
        names, figures = self._commands(self._system.put, sources)
        self._stored_at[figures.payload_bytes] = time.monotonic()
        figures.disk_bytes = (usage.disk_bytes(self._system.root) - before) / len(sources)
        self._record(self._doing, figures)
        self._doing = f"get {what}"
        self._get(dict(zip(sources, names, strict=True)))

    def _get(self, names: dict[Path, str]) -> None:
        _, figures = self._commands(lambda source: self._system.get(names[source], source.with_suffix(".copy")), list(names))
        for source in names:
            require_same(source, source.with_suffix(".copy"))
        self._record_read(figures)

    def _commands(self, command: Callable[[Path], Result], sources: list[Path]) -> tuple[list[Result], Figures]:
        results, walls_s, size = [], [], size_of(sources[0])
        meter = Meter(self._system)
        for source in sources:
            began = time.perf_counter()
            results.append(command(source))
            walls_s.append(time.perf_counter() - began)
        return results, meter.stop(len(sources), size, median(walls_s))

    def _outage(self, how: str, folder: Path) -> None:
        system, size = self._system, self._amounts.outage_size
        assert isinstance(system, Spread)
        self._doing = f"get {size}, {work.NODES_OUT} nodes {how}"
        system.wait_for_nodes()
        source = random_file(folder / how, work.SIZES_BYTES[size])
        name = system.put(source)
        out = [psutil.Process(pid) for pid in set(system.data_holders(name)[: work.NODES_OUT])]
        if len(out) < work.NODES_OUT:
            raise Invalid(f"{system.name} has not stored {size} as {work.NEEDED} of {work.TOTAL}")
        system.programs.timeout_s = OUTAGE_TIMEOUT_S
        try:
            for node in out:
                processes.send(node, signal.SIGSTOP)
            if how == "lost":
                processes.kill(out)
            self._get({source: name})
        finally:
            system.programs.timeout_s = COMMAND_TIMEOUT_S
            for node in out:
                processes.send(node, signal.SIGCONT)

    def _idle(self, folder: Path) -> None:
        size = work.SIZES_BYTES[self._amounts.idle_size]
        if size not in self._stored_at:
            self._system.put(random_file(folder / "kept", size))
            self._stored_at[size] = time.monotonic()
        time.sleep(max(0.0, self._stored_at[size] + self._system.idle_wait_s - time.monotonic()))
        meter = Meter(self._system)
        time.sleep(self._system.idle_window_s)
        figures = meter.stop(1, 0, time.perf_counter() - meter.began)
        figures.payload_bytes = size
        self._record(self._doing, figures)

    # -- in a session -----------------------------------------------------------------------------------------------------

    async def _in_session(self, play: Callable[[Session], Awaitable[None]]) -> None:
        try:
            async with asyncio.timeout(SESSION_TIMEOUT_S), self._system.session() as session:
                for data in map(os.urandom, [WARM_BYTES, *[work.POST_BYTES] * WARM_POSTS]):
                    await _read(session, await session.put(data), data)
                await play(session)
        except TimeoutError:
            raise Failed(f"over {SESSION_TIMEOUT_S:.0f} s") from None

    async def _posts(self, session: Session) -> None:
        for at_once in (1, work.AT_ONCE):
            posts = [os.urandom(work.POST_BYTES) for _ in range(self._amounts.posts)]
            self._doing = work.in_session("put", at_once)
            names, figures = await self._calls(session.put, posts, at_once)
            self._record(self._doing, figures)
            self._doing = work.in_session("get", at_once)
            _, figures = await self._calls(lambda pair: _read(session, *pair), list(zip(names, posts, strict=True)), at_once)
            self._record_read(figures)

    async def _calls(
        self, call: Callable[[Item], Awaitable[Result]], items: Sequence[Item], at_once: int
    ) -> tuple[list[Result], Figures]:
        room = asyncio.Semaphore(at_once)

        async def one(item: Item) -> Result:
            async with room:
                return await call(item)

        meter = await asyncio.to_thread(Meter, self._system, in_process=True)
        results = await asyncio.gather(*map(one, items))
        wall_s = (time.perf_counter() - meter.began) / len(items)
        return results, await asyncio.to_thread(meter.stop, len(items), work.POST_BYTES, wall_s)

    async def _first_byte(self, session: Session) -> None:
        size = work.SIZES_BYTES["1MB"]
        stored = {await session.put(data): data for data in map(os.urandom, [size] * work.FIRST_BYTE_REPEATS)}
        meter = await asyncio.to_thread(Meter, self._system, in_process=True)
        waits_s = [await _read(session, name, data) for name, data in stored.items()]
        self._record_read(await asyncio.to_thread(meter.stop, len(stored), size, median(waits_s)))


async def _read(session: Session, name: str, expected: bytes) -> float:
    """Read the whole object; return the seconds until its first byte."""
    began = time.perf_counter()
    came = [(time.perf_counter(), piece) async for piece in session.read(name) if piece]
    if b"".join(piece for _, piece in came) != expected:
        raise Invalid(f"{name} is not what was put")
    return came[0][0] - began
