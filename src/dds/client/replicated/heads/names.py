"""Resolves names for readers: caches records for their TTL, and turns a link with a name into a link to content.

Source: docs/spec/heads.md, "Reading".
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import replace
from typing import Any, Final

from cachetools import FIFOCache

from dds.client.named_links import NamedLink
from dds.platforms.shielding import shielded
from dds.primitives.cid import CID
from dds.primitives.errors import FormatError, NotFoundError, UnavailableError
from dds.primitives.ipns_names import ed25519_public
from dds.runtime.tasks import cancel_all
from dds.wire.heads import anchor_of
from dds.wire.ipns import Record

TTL_S: Final = 60
TTL_S_MAX: Final = 86_400
ABSENT_S: Final = 5  # how long the absence of a record is cached
RECHECK_MS: Final = 2_000  # at least, between two early lookups of one name
CACHED_MAX: Final = 1024
LOOKUPS_MAX: Final = 64  # at once: a gateway's visitors can make up names
STEPS_MAX: Final = 8  # in a chain of names


class NameCache:
    """A session's cache of records. Concurrent requests for one name share a lookup."""

    def __init__(self, resolve: Callable[[str], Coroutine[Any, Any, Record | None]], clock_ms: Callable[[], int]) -> None:
        self._resolve, self._clock_ms = resolve, clock_ms
        self._cached = FIFOCache[str, tuple[Record | None, range]](
            CACHED_MAX
        )  # with its validity in milliseconds; oldest first
        self._lookups: dict[str, asyncio.Task[tuple[Record | None, range]]] = {}
        self._rechecked_ms: dict[str, int] = {}  # only the recent ones
        self.on_change: Callable[[str], None] = lambda name: None  # its cached record has been replaced or withdrawn

    async def record(self, name: str, *, is_fresh: bool = False) -> Record | None:
        """Return a name's record, with the remaining TTL as its `ttl_s`. `is_fresh` looks it up even if it is cached.

        Raises:
            UnavailableError: no record is known and too few holders answer, or too many lookups are running.
        """
        record, valid = self._cached.get(name, (None, range(0)))
        if is_fresh or self._clock_ms() not in valid:
            record, valid = await shielded(self._lookups.get(name) or self._start(name))
        return record and replace(record, ttl_s=max(1, (valid.stop - self._clock_ms()) // 1000))

    async def recheck(self, name: str) -> None:
        """Look a cached name up before its TTL ends, unless that was just done. Raises as `record`."""
        now_ms = self._clock_ms()
        recent = range(now_ms - RECHECK_MS + 1, now_ms + 1)
        if name not in self._lookups:
            if name not in self._cached or self._rechecked_ms.get(name, recent.stop) in recent:
                return
            self._rechecked_ms = {each: at_ms for each, at_ms in self._rechecked_ms.items() if at_ms in recent}
            self._rechecked_ms[name] = now_ms
        await self.record(name, is_fresh=True)

    def _start(self, name: str) -> asyncio.Task[tuple[Record | None, range]]:
        if len(self._lookups) >= LOOKUPS_MAX:
            raise UnavailableError("too many names are being resolved at once", hint="try again in a moment")
        task = self._lookups[name] = asyncio.create_task(self._look_up(name))
        task.add_done_callback(lambda done: (self._lookups.pop(name), done.cancelled() or done.exception()))
        return task

    async def _look_up(self, name: str) -> tuple[Record | None, range]:
        began_ms = self._clock_ms()
        return self.keep(name, await self._resolve(name), began_ms)

    def keep(self, name: str, record: Record | None, began_ms: int) -> tuple[Record | None, range]:
        """Cache a record that was the newest at that time, unless a newer one has arrived since."""
        if record is not None and (known := self._cached.get(name, (None,))[0]) and known.sequence > record.sequence:
            record = known
        ttl_s = ABSENT_S if record is None else min(record.ttl_s or TTL_S, TTL_S_MAX)
        if (before := self._cached.pop(name, None)) is not None and before[0] != record:
            self.on_change(name)
        found = self._cached[name] = record, range(began_ms, began_ms + 1000 * ttl_s)
        return found

    def forget(self, name: str) -> None:
        self._cached.pop(name, None)
        self.on_change(name)

    async def follow(self, named: NamedLink, record_of: Callable[[str], Awaitable[Record | None]] | None = None) -> str:
        """Return the link to the content that a name currently leads to. `record_of` takes the place of `record`.

        Raises:
            NotFoundError: the name has no record, or an expired one. FormatError: it leads to no content. As `record`.
        """
        name, base = named.name, ""
        for _ in range(STEPS_MAX):
            record = await (record_of or self.record)(name)
            if record is None or record.ends_ms <= self._clock_ms():
                raise NotFoundError(
                    f"nothing is published under {name} on this network",
                    hint="check the address; its owner may have removed the site, or its term may have ended",
                )
            kind, _, rest = record.path.removeprefix("/").partition("/")
            name, _, below = rest.partition("/")
            base = f"/{below}{base}" if below else base
            if kind == "ipfs" and name.isalnum():
                return named.at(name, base)
            if kind != "ipns" or ed25519_public(name) is None:
                break
        raise FormatError(f"{named.name} does not lead to content", hint="ask its publisher to publish it again")

    async def anchors(self, name: str) -> list[CID]:
        """The anchors of the heads that `follow` passes. Raises as `record`."""
        found = list[CID]()
        while len(found) < STEPS_MAX and (public := ed25519_public(name)) and (record := await self.record(name)):
            found.append(anchor_of(public).content)
            name = record.path.removeprefix("/ipns/").partition("/")[0]
        return found

    async def close(self) -> None:
        await cancel_all(self._lookups.values())
