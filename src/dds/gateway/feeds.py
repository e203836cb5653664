"""Users' IPNS records: accepts them, and lets readers wait for a name's next one.

A record that arrives here wakes its readers at once. The session's watcher learns of those that arrive elsewhere.
Source: the IPFS specification "Delegated Routing V1 HTTP API"; docs/spec/uploads.md, "Names".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from aiohttp import web

from dds.client.replicated.heads.heads import Heads
from dds.client.uploads.keeper import Keeper
from dds.gateway.bodies import Writes, as_refusals, read_body
from dds.gateway.errors import Refusal
from dds.primitives.errors import DDSError, FormatError
from dds.primitives.ipns_names import ed25519_public, key_text, read_key
from dds.wire.ipns import RECORD_BYTES_MAX, Record, open_record
from dds.wire.labels import record_rank

WAIT_S_MAX: Final = 60
WAITERS_MAX: Final = 2048


class Feeds:
    """`keeper` is None on a gateway without uploads."""

    def __init__(self, heads: Heads, keeper: Keeper | None, writes: Writes, clock_ms: Callable[[], int]) -> None:
        self._cache, self._keeper, self._writes, self._clock_ms = heads.names, keeper, writes, clock_ms
        self._watcher = heads.watcher
        self._waiters, self._is_closed = set[asyncio.Event](), False

    async def record(self, name: str) -> Record | None:
        """Return the newer of this gateway's record and the network's. Raises as `NameCache.record`."""
        own = self._own(name)
        try:
            found = await self._cache.record(name)
        except DDSError:
            if own is None:
                raise
            return own
        return max(filter(None, (found, own)), key=record_rank, default=None)

    def _own(self, name: str) -> Record | None:
        uploads = None if self._keeper is None else self._keeper.current
        kept = None if uploads is None else uploads.owners.record(name)
        return None if kept is None else open_record(read_key(name) or b"", kept.raw)

    async def put(self, request: web.BaseRequest, key: bytes) -> None:
        """Return once the record is durable. Raises Refusal."""
        if self._keeper is None:
            raise Refusal(501, "this gateway does not accept records", "its operator can run it with --uploads")
        if ed25519_public(name := key_text(key)) is None:
            raise Refusal(400, "this gateway accepts only records of Ed25519 keys")
        try:
            record = open_record(key, await read_body(request, RECORD_BYTES_MAX))
        except FormatError as error:
            raise Refusal(400, f"the record is invalid: {error.message}") from None
        if record.ends_ms <= self._clock_ms():
            raise Refusal(400, "the record has expired", "sign it with a longer validity")
        with self._writes.one(name, len(record.raw)), as_refusals():
            uploads = await self._keeper.writer()
            uploads.owners.check_access(uploads.policy, name)
            is_news = await self._is_news(name, record)
            await uploads.publish(key, record)
        if is_news:
            self._cache.keep(name, record, self._clock_ms())
        self._cache.on_change(name)  # also if the nodes could not tell: `record` returns the one that is kept here
        self._watcher.wake(name)

    async def _is_news(self, name: str, record: Record) -> bool:
        """Whether it is known to be newer than the network's. Anybody can send a name's old records, a site's too.

        Raises:
            Refusal: it is older.
        """
        try:
            known = await self._cache.record(name)
        except DDSError:
            return False
        if known is not None and record_rank(known) > record_rank(record):
            raise Refusal(409, "this name has a newer record", f"use a sequence above {known.sequence}")
        return known is None or record_rank(known) < record_rank(record)

    async def wait(self, name: str, after: int, wait_s: int) -> None:
        """Wait until the name has a record with a sequence above `after`, or for `wait_s`. Raises Refusal if too many wait."""
        if len(self._waiters) >= WAITERS_MAX:
            raise Refusal(503, "too many readers are waiting", "try again in a moment")
        self._waiters.add(news := asyncio.Event())
        try:
            with suppress(TimeoutError), self._watcher.watching(name, news):
                async with asyncio.timeout(min(wait_s, WAIT_S_MAX)):
                    while not self._is_closed and await self._sequence(name) <= after:
                        await news.wait()
                        news.clear()
        finally:
            self._waiters.discard(news)

    async def _sequence(self, name: str) -> int:
        with suppress(DDSError):
            if (record := await self.record(name)) is not None:
                return record.sequence
        return -1

    async def aclose(self) -> None:
        """Waiting readers get their answer now, so that they do not delay a shutdown."""
        self._is_closed = True
        for news in self._waiters:
            news.set()
