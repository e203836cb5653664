"""A soak's workload: workers put, read and renew objects, and remove old ones.

The soak's seed chooses the operations. Every read is compared byte by byte, and a failed or wrong read is a problem; a put may
fail as long as it says so. Load is bounded: each worker rests as long as it worked.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from io import BytesIO
from random import Random
from typing import Final

from dds.client.results import PutOptions
from dds.client.session import ClientSession, open_client
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError
from dds.runtime.tasks import gather_all, wait_for_event
from dds.storage.homes.home import Home
from harness.soak.record import Record

KEPT_MAX: Final = 40  # objects at a time
LASTING: Final = 16  # the first objects are never removed, so that they live through every fault
SIZES: Final = (20_000, 20_000, 300_000, 3_000_000)  # at most; large ones have fragments in files of their own
READERS: Final = 2
FRESH_PART: Final = 0.5  # fraction of reads that use a new client
REST_MIN_S, REST_MAX_S = 0.2, 5.0  # bounds on a worker's rest, which lasts as long as its last operation
RENEW_EVERY_S: Final = 15.0


@dataclass(slots=True)
class Stored:
    """One object. `readers` tracks the reads in progress."""

    number: int
    content: CID
    readers: int = 0


@dataclass(slots=True)
class Work:
    """`home` puts and pays, `reader` reads."""

    home: Home
    reader: Home
    record: Record
    stored: dict[CID, Stored] = field(default_factory=dict)
    over: asyncio.Event = field(default_factory=asyncio.Event)  # workers finish their current operation and stop

    def bytes_of(self, number: int) -> bytes:
        """Generate object `number`: incompressible, unique and reproducible."""
        source = Random(f"{self.record.seed}/{number}")  # noqa: S311 - content to compare with
        return source.randbytes(source.randrange(1, source.choice(SIZES)))

    async def run(self) -> None:
        """Work until `over` is set."""
        readers = [Random(f"{self.record.seed}/reader {number}") for number in range(READERS)]  # noqa: S311 - no secret
        async with open_client(self.home) as client:
            putting = self._again(lambda number: self._put(client, number))
            renewing = self._again(lambda _: self._renew(client), pause_s=RENEW_EVERY_S)
            await gather_all([putting, renewing, *(self._read_again(chance) for chance in readers)])

    async def _again(self, work: Callable[[int], Awaitable[None]], pause_s: float = 0.0) -> None:
        number = 0
        while not self.over.is_set():
            began = time.monotonic()
            await work(number)
            number += 1
            await self._rest(pause_s or _rest_after(began))

    async def _rest(self, seconds: float) -> None:
        await wait_for_event(self.over, seconds)

    # -- putting ----------------------------------------------------------------------------------------------------------

    async def _put(self, client: ClientSession, number: int) -> None:
        data, began = self.bytes_of(number), time.monotonic()
        try:
            done = await client.put(BytesIO(data), PutOptions(class_name="standard"))
        except DDSError as error:
            self._refused("put", error)
            return
        self.record.puts.append(time.monotonic() - began)
        self.record.put_bytes += len(data)
        self.stored[done.content] = Stored(number, done.content)
        try:
            await client.stat(done.content)
        except DDSError as error:
            self.record.problems.append(f"{cid_text(done.content)} was just put but cannot be found: {error.message}")
        if len(self.stored) > KEPT_MAX:
            await self._remove(client)

    async def _remove(self, client: ClientSession) -> None:
        oldest = next((each for each in list(self.stored.values())[LASTING:] if not each.readers), None)
        if oldest is None:
            return
        del self.stored[oldest.content]
        try:
            await client.remove([oldest.content])
        except DDSError as error:
            self._refused("removal", error)
        else:
            self.record.removed += 1

    async def _renew(self, client: ClientSession) -> None:
        if not self.stored:
            return
        content = next(iter(self.stored))
        try:
            result = await client.renew([content], "1d")
        except DDSError as error:
            self._refused("renewal", error)
        else:
            self.record.renewed += len(result.contents)

    def _refused(self, what: str, error: DDSError) -> None:
        self.record.refused[f"{what}: {error.message}"] += 1

    # -- reading ----------------------------------------------------------------------------------------------------------

    async def _read_again(self, chance: Random) -> None:
        while not self.over.is_set():
            try:
                async with open_client(self.reader) as client:
                    await self._read_on(client, chance)
            except DDSError as error:
                self.record.problems.append(f"a reader cannot reach the network: {error.message}")

    async def _read_on(self, client: ClientSession, chance: Random) -> None:
        """One session's reads."""
        while not self.over.is_set():
            began = time.monotonic()
            if self.stored:
                await self.read(client, chance.choice(list(self.stored.values())))
            await self._rest(_rest_after(began))
            if chance.random() < FRESH_PART:
                return

    async def read(self, client: ClientSession, stored: Stored) -> bool:
        """Read an object, and return whether it came back byte for byte."""
        began, out = time.monotonic(), BytesIO()
        stored.readers += 1
        try:
            await client.get(stored.content, out)
        except DDSError as error:
            self.record.problems.append(f"{cid_text(stored.content)} could not be read: {error.message}")
            return False
        finally:
            stored.readers -= 1
        if out.getvalue() != self.bytes_of(stored.number):
            self.record.problems.append(f"{cid_text(stored.content)} was read back with corrupt data")
            return False
        self.record.reads.append(time.monotonic() - began)
        self.record.read_bytes += len(out.getvalue())
        return True


def _rest_after(began_s: float) -> float:
    return min(REST_MAX_S, max(REST_MIN_S, time.monotonic() - began_s))
