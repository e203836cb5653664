"""Resolves names that have no head, because gateways store their records for them. Source: docs/spec/uploads.md, "Names"."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from cachetools import FIFOCache

from dds.client.discovery.network import Network
from dds.client.read.labelled import best_value
from dds.primitives.cid import CID
from dds.primitives.errors import IntegrityError, UnavailableError
from dds.primitives.ipns_names import read_key
from dds.wire.ipns import Record, open_record
from dds.wire.labels import name_label, record_id

REMEMBERED_MAX: Final = 4096
HEADLESS_MS: Final = 60_000  # how long a name with uploaded records is not looked up as a head


class _Seen(NamedTuple):
    record: Record
    headless: range  # in milliseconds


class UploadedNames:
    """Wraps `head`, which resolves a head. A session never goes back behind the newest record that it remembers."""

    def __init__(self, network: Network, head: Callable[[str], Awaitable[Record | None]]) -> None:
        self._network, self._head = network, head
        self._seen = FIFOCache[str, _Seen](REMEMBERED_MAX)  # oldest first

    async def resolve(self, name: str) -> Record | None:
        """Raises as `Heads.resolve`."""
        seen, now_ms, problem = self._seen.get(name), self._network.now_ms(), None
        headless = range(now_ms, now_ms + HEADLESS_MS)
        if seen is not None and now_ms in seen.headless:
            headless = seen.headless
        else:
            try:
                if (record := await self._head(name)) is not None:
                    return record
            except UnavailableError as error:
                problem = error
        try:
            record = await self._uploaded(read_key(name) or b"", seen and seen.record)
        except UnavailableError as error:
            record, problem = seen and seen.record, problem or error
        if record is None and problem is not None:
            raise problem
        if record is not None:
            self._seen[name] = _Seen(record, headless)
        return record

    async def _uploaded(self, key: bytes, known: Record | None) -> Record | None:
        async def check(labelled: CID, value: bytes) -> Record:
            if record_id(key, record := open_record(key, value)) != labelled:
                raise IntegrityError("the record is stored under another's rank")
            return record

        return await best_value(
            self._network, name_label(key), check, None if known is None else (record_id(key, known), known)
        )
