"""A private archive goes up a home line over two weeks, and comes back to a new machine.

    python -m benchmarks.home_line [SEGMENTS [DAYS]]

The real programs run in virtual time, on seven nodes with production parameters. The laptop sleeps each night, wakes with a new
address, and is killed three times; photos are added, a node dies and one joins. Its user only repeats the same command.

7,500 segments stand for 1 TB. To make that affordable, a segment holds about 35 kB, chunks and read windows are smaller
too, and the clock leaps through each day: so few epochs are audited, and the memory that a terabyte's blocks take does not
show. Shares count fragment bytes, since headers would outweigh them at this size.
"""

from __future__ import annotations

import asyncio
import os
import resource
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

from dds.client.read import dag_host, get, write_behind
from dds.client.read.fetcher import Fetcher
from dds.client.transfer.share import ShareUpload
from dds.client.write import ciphertext, lookahead, private
from dds.content import chunking
from dds.content.reader import Window
from dds.erasure.segment_builder import SegmentBuilder
from dds.primitives.hashing import sha256
from dds.primitives.ids import id_text
from dds.storage.homes.keyfile import load_key
from dds.transport.client import PeerClient
from dds.transport.open_files import need_open_files
from harness.sim.tester import run
from harness.sim.tester.history import Violation
from harness.sim.tester.users import require
from harness.sim.tester.world import DAY_S, HOUR_S, Host, Program, World
from harness.sim.virtual.network import Connection
from harness.sim.virtual.system import load_product, patch

NODES: Final = 7
PHOTO_BYTES: Final = 35_000  # about one for each segment
SEGMENT_BYTES_MIN: Final = 30_000
CHUNK_SCALE: Final = 64
WINDOW_SCALE: Final = 512  # a get then reads two or three segments ahead; at full size, less than half of one
ALBUM_PHOTOS: Final = 50
NIGHT_S: Final = 8 * HOUR_S
KILLS: Final = (0.2, 0.55, 0.9)  # parts of the transfer
FAILURES_MAX: Final = 5  # that the user answers by repeating the command
TWICE_MAX: Final = 0.05
POLL_S: Final = 0.005


class Figures(NamedTuple):
    segments: int
    sent_twice: float
    fetched_twice: float  # blocks that were requested again
    fetched_extra: float  # all fragment bytes beyond the files: also indexes, and what decoding without a holder takes
    photo_requests: int
    failed_puts: int  # other than by a kill
    failed_gets: int


class Laptop:
    """Its user, its archive and the network. It takes over the process."""

    def __init__(self, world: World, say: Callable[[str], None] = lambda text: None) -> None:
        self.world = world
        self.say = say
        self.host = world.new_host("laptop")
        self.folder = world.root / "photos"
        self.moved = Counter[str]()  # data bytes, by machine
        self.requests = Counter[str]()
        self.failures = Counter[str]()
        self.blocks = Counter[tuple[str, bytes, int]]()  # requests, by machine, CID and size
        self.photos = 0
        self._dead = set[str]()
        self._addresses = 0
        _shrink_segments()
        self._count_traffic()

    async def begin(self, photos: int, nodes: int = NODES) -> None:
        self.world.network.distance_s = 0.001
        await self.world.found(nodes)
        await asyncio.sleep(1)
        await self.fund(self.host)
        for number in range(photos):
            self.add_photo(number // ALBUM_PHOTOS)

    async def fund(self, host: Host) -> Host:
        self.world.connect(host)
        require(await self.world.pay(id_text(host.home.identity().public)))
        return host

    def add_photo(self, album: int) -> None:
        path = self.folder / f"{album:03}" / f"{self.photos:05}.jpg"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(Random(self.photos).randbytes(PHOTO_BYTES))
        self.photos += 1

    async def reach(self, program: Program, part: float) -> None:
        """Wait until its machine has moved this part of the archive, or it has ended."""
        while program.is_alive and self.moved[program.process.machine.name] < part * self.photos * PHOTO_BYTES:
            await asyncio.sleep(POLL_S)

    async def sleep(self, program: Program, seconds: float) -> None:
        process = program.process
        process.pause()
        await self.world.leap(seconds)
        self._addresses += 1
        process.machine.ip = f"198.19.{self._addresses}.1"
        self.world.network.machines[process.machine.ip] = process.machine
        for each in list(process.ended):
            if isinstance(each, Connection):
                each.abort()
        process.resume()

    async def lose_node(self) -> None:
        host = next(each for each in reversed(self.world.nodes[:NODES]) if each.is_up)
        self.world.power_off(host)
        self._dead.add(id_text(load_key(host.home.node.key_file).public))

    async def add_node(self) -> None:
        member = self.world.new_node()
        host = self.world.nodes[-1]
        self.world.configure_node(host, member)
        await self.fund(host)
        await self.world.start(host).started()
        require(await self.world.dds(host, "node join", "--yes"))

    async def transfer(self, host: Host, days: int, command: str, *words: object) -> Any:
        """Run the command through all mishaps, and return its result."""
        launch = partial(self.world.launch, host, command, *words)
        program = launch()

        async def night(day: int) -> None:
            await self.sleep(program, NIGHT_S)
            if command == "put":
                self.add_photo(Random(day).randrange(self.photos // ALBUM_PHOTOS + 1))
            self.say(f"{command}: day {day + 1} of {days}, {self.moved[host.name] / (self.photos * PHOTO_BYTES):.0%}")

        async def kill() -> None:
            nonlocal program
            program.process.end()
            program = launch()

        async def join() -> None:
            program.process.pause()  # or it would finish meanwhile
            await self.add_node()
            program.process.resume()

        events: list[tuple[float, Callable[[], Awaitable[None]]]] = [(0.35, self.lose_node), (0.7, join)]
        events += [(part, kill) for part in KILLS]
        events += [((day + 0.3) / days, lambda: self.sleep(program, DAY_S - NIGHT_S)) for day in range(days)]
        events += [((day + 0.7) / days, partial(night, day)) for day in range(days)]
        events.sort(key=lambda each: each[0])
        while True:
            await self.reach(program, events[0][0] if events else float("inf"))
            if program.is_alive:
                await events.pop(0)[1]()
            elif (answer := await self.world.finish(program, None)).ok:
                if events:
                    raise Violation(f"the {command} ended before {len(events)} of its mishaps")
                return answer.results[0]
            else:
                self.say(f"{command} failed: {answer.error}")
                self.failures[command] += 1
                if self.failures[command] > FAILURES_MAX:
                    raise Violation(f"repeating the {command} does not finish it")
                program = launch()

    def _count_traffic(self) -> None:
        commit = ShareUpload.commit
        attempt = PeerClient._attempt
        blocks = Fetcher.blocks
        scheduler = self.world.scheduler

        def committing(share: ShareUpload, request: Any, ticket: bytes, record: Any, root: Any) -> Any:
            if id_text(share.node) not in self._dead:  # so small a share travels in its commit
                self.moved[scheduler.current.machine.name] += record.index_offset // record.width
            return commit(share, request, ticket, record, root)

        async def attempting(client: PeerClient, peer: Any, method: str, path: str, *rest: Any, **more: Any) -> Any:
            name = scheduler.current.machine.name
            self.requests[name] += 1
            answer = await attempt(client, peer, method, path, *rest, **more)
            if path.startswith("/v1/fragments/") and name != self.host.name:
                self.moved[name] += len(answer.body)
            return answer

        def fetching(fetcher: Fetcher, segment: Any, entries: Any, *rest: Any, **more: Any) -> Any:
            self.blocks.update((scheduler.current.machine.name, each.cid, each.stored_bytes) for each in entries)
            return blocks(fetcher, segment, entries, *rest, **more)

        patch(Fetcher, blocks=fetching)
        patch(ShareUpload, commit=committing)
        patch(PeerClient, _attempt=attempting)


def _shrink_segments() -> None:
    fits = SegmentBuilder.fits

    def fits_small(builder: SegmentBuilder, stored_bytes: int, *, and_mark: bool = False) -> bool:
        return fits(builder, stored_bytes, and_mark=and_mark) and not (and_mark and builder.stored_bytes >= SEGMENT_BYTES_MIN)

    patch(SegmentBuilder, fits=fits_small)
    patch(lookahead, BATCH_BYTES_MAX=SEGMENT_BYTES_MIN)  # or the put would have read days ahead
    for module in (dag_host, get):
        windows = {name: each for name, each in vars(module).items() if isinstance(each, Window)}
        patch(module, **{name: Window(each.bytes_max // WINDOW_SCALE, each.requests_max) for name, each in windows.items()})
    batches = "BATCH_BYTES", "BULK_BATCH_BYTES", "BULK_STRIPE_BYTES_MAX"
    patch(dag_host, **{name: getattr(dag_host, name) // WINDOW_SCALE for name in batches})
    patch(write_behind, GROUP_BYTES=write_behind.GROUP_BYTES // WINDOW_SCALE)
    for module in (chunking, ciphertext, private):
        patch(module, **{name: size // CHUNK_SCALE for name, size in vars(module).items() if name.startswith("FASTCDC_BYTES")})


async def story(world: World, segments: int, days: int, say: Callable[[str], None] = lambda text: None) -> Figures:
    laptop = Laptop(world, say)
    await laptop.begin(segments)
    words = laptop.folder, "--private", "--yes"
    put = await laptop.transfer(laptop.host, days, "put", *words)
    sent_twice = laptop.moved["laptop"] / put["unique_bytes"] - 1
    say(f"put: {put['segments']:,} segments, {sent_twice:.1%} sent twice")

    world.connect(friend := world.new_host("friend"))
    photo = f"{segments // 2 // ALBUM_PHOTOS:03}/{segments // 2:05}.jpg"
    require(await world.dds(friend, "get", f"{put['link']}/{photo}", "-o", world.root / "photo.jpg"))

    back = world.root / "back"
    await laptop.transfer(await laptop.fund(world.new_host("new")), days, "get", put["link"], "-o", back, "--yes")
    late = [each for each in laptop.folder.rglob("*.jpg") if not (back / each.relative_to(laptop.folder)).exists()]
    for each in late:
        if int(each.stem) >= segments + int(KILLS[-1] * days):  # added behind the last run's back
            each.unlink()
    if {*_files(back)} != {*_files(laptop.folder)}:
        raise Violation("the new machine has other files than the laptop")
    fetched = [(size, times) for (name, _, size), times in laptop.blocks.items() if name == "new"]
    fetched_twice = sum(size * times for size, times in fetched) / sum(size for size, _ in fetched) - 1
    extra = laptop.moved["new"] / put["content_bytes"] - 1
    failures = laptop.failures
    return Figures(
        put["segments"], sent_twice, fetched_twice, extra, laptop.requests["friend"], failures["put"], failures["get"]
    )


def _files(folder: Path) -> list[tuple[Path, bytes]]:
    return [(each.relative_to(folder), sha256(each.read_bytes())) for each in folder.rglob("*") if each.is_file()]


def main(segments: int = 7500, days: int = 14) -> None:
    if os.environ.get("PYTHONHASHSEED") != "0":
        os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": "0"})

    def say(text: str) -> None:
        peak_mb = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1000
        os.write(1, f"[{time.process_time():5.0f} s of CPU, peak of all machines {peak_mb} MB] {text}\n".encode())

    async def play(self: run.Run) -> None:
        found = await story(self._world, segments, days, say)
        say(
            f"{found.segments:,} segments: {found.sent_twice:.1%} sent twice, {found.fetched_twice:.1%} fetched twice, "
            f"{found.fetched_extra:.1%} more fragment bytes fetched than the files have, "
            f"{found.photo_requests} requests for one photo; {found.failed_puts} puts and {found.failed_gets} gets failed"
        )
        if max(found.sent_twice, found.fetched_twice) > TWICE_MAX:
            raise Violation(f"more than {TWICE_MAX:.0%} was moved twice")

    load_product()
    need_open_files(0, 16_384)
    patch(run.Run, play=play)
    root = Path(tempfile.mkdtemp(prefix="dds-home-line-"))
    try:
        report = run.play(1, root, run.Options())
    finally:
        shutil.rmtree(root, ignore_errors=True)
    if report.violation:
        say("\n".join([*report.history[-40:], report.violation]))
    os._exit(bool(report.violation))


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
