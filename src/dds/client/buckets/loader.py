"""Reads the frames of the index that a lookup needs. Source: docs/spec/buckets.md, "Reading on demand"."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing, suppress
from typing import Final, TypeVar

from dds.client.buckets.packs import BucketPacks
from dds.client.discovery.upkeep import metadata, upkeep
from dds.client.recent_work import RecentWork
from dds.platforms.shielding import shielded
from dds.primitives.errors import FormatError, RemoteError, UnavailableError, UnsupportedVersion
from dds.protocol.buckets.errors import Damaged
from dds.protocol.buckets.frames import ALL_KEYS, Frame, KeyRange, NotLoaded, adjacent
from dds.runtime.tasks import gather_all
from dds.storage.client_state.bucket_index import BucketIndex
from dds.wire.buckets import FRAME_LENGTH_BYTES, Commit, Directory, unseal

T = TypeVar("T")
RUN_FRAMES_MAX: Final = 64  # in one read
RUNS_AT_ONCE: Final = 8  # for one caller


class Loader:
    """Methods raise Damaged if a frame cannot be read now. A frame that is loaded stays so."""

    def __init__(self, secret: bytes, index: BucketIndex, packs: BucketPacks) -> None:
        self._secret = secret
        self._index = index
        self._packs = packs
        self._reading: dict[Frame, asyncio.Future[Damaged | None]] = {}
        self._failed: set[Frame] = set()
        self.health = RecentWork(self.load_failed)

    @property
    def is_complete(self) -> bool:
        return not self._index.unread

    @property
    def is_damaged(self) -> bool:
        """Whether the last attempt to read some frame failed."""
        return any(frame in self._index.unread for frame in self._failed)

    def has_failed(self, frames: Iterable[Frame]) -> bool:
        return not self._failed.isdisjoint(frames)

    async def lookup(self, look: Callable[[], T]) -> T:
        """Call `look` until the index has all that it reads."""

        async def work() -> T:
            return look()

        return await self.repeat(work)

    async def repeat(self, work: Callable[[], Awaitable[T]]) -> T:
        """As `lookup`. `work` must have had no effect when it raises NotLoaded."""
        ahead = 0
        while True:
            try:
                return await work()
            except NotLoaded as miss:
                frames = miss.frames
                if miss.scanned is not None:  # a long scan reads ever further ahead, or it would be repeated for each frame
                    ahead += 1
                    frames.update(self._index.unread.within(*miss.scanned, ahead, miss.skips))
            await self.load(frames)

    async def load_ranges(self, *ranges: KeyRange) -> None:
        await self.load({frame for each in ranges for frame in self._index.unread.within(*each)})

    async def load_rest(self) -> None:
        """Read all that can be read, one run at a time, which leaves room for requests."""
        for run in adjacent(self._index.unread.within(*ALL_KEYS), RUN_FRAMES_MAX):
            with suppress(Damaged):
                await self._load_run(run)
        await self.load_ranges(ALL_KEYS)

    async def load_failed(self) -> None:
        """Returns only if no part of the index is known to be unreadable."""
        await self.load([*self._failed])

    async def load(self, frames: Iterable[Frame]) -> None:
        runs = [*adjacent(frames, RUN_FRAMES_MAX)]

        async def work() -> None:
            while runs:
                await self._load_run(runs.pop())

        if runs:
            await gather_all([work() for _ in runs[:RUNS_AT_ONCE]])

    async def _load_run(self, run: Sequence[Frame]) -> None:
        while left := [frame for frame in run if frame in self._index.unread]:
            if free := [frame for frame in left if frame not in self._reading]:
                await self._fill(next(adjacent(free, RUN_FRAMES_MAX)))
            elif failure := await shielded(self._reading[left[0]]):  # shared, or the callers' timeouts would add up
                raise failure.with_traceback(None)

    async def _fill(self, run: Sequence[Frame]) -> None:
        done: asyncio.Future[Damaged | None] = asyncio.get_running_loop().create_future()
        self._reading |= dict.fromkeys(run, done)
        failure = None
        try:
            commits = await self._read(Commit, run[0].layer, run[0].offset, [frame.size_bytes for frame in run])
            for frame, commit in zip(run, commits, strict=True):
                self._index.fill(frame, commit.changes)
                self._failed.discard(frame)
                await asyncio.sleep(0)
        except Damaged as error:
            self._failed.update(run)
            self.health.doubt()
            failure = error
            raise
        finally:
            for frame in run:
                del self._reading[frame]
            done.set_result(failure)

    async def directory(self, layer: bytes, offset: int, size_bytes: int) -> Directory:
        return (await self._read(Directory, layer, offset, [size_bytes]))[0]

    @upkeep
    @metadata
    async def _read(self, kind: type[T], layer: bytes, offset: int, sizes: Sequence[int]) -> list[T]:
        found = []
        try:
            async with aclosing(self._packs.read(layer, offset, offset + sum(sizes))) as chunks:
                data = bytearray().join([chunk async for chunk in chunks])
            for size in sizes:
                found.append(unseal(self._secret, kind, bytes(data[FRAME_LENGTH_BYTES:size])))
                del data[:size]
        except UnsupportedVersion:
            raise
        except (UnavailableError, RemoteError, FormatError) as error:
            raise Damaged([f"a part of the index ({error.message})"]) from None
        return found
