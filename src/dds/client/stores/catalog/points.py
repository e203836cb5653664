"""The catalog's restore points. Each names the packs that held the whole catalog at one moment.

A replaced pack stays for the notice period like any released object, so nothing is copied. sync.py makes the packs.
Source: docs/spec/undo.md, "Restore points".
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from dds.client.discovery.network import Network
from dds.client.objects.restore_points import Point, RestorePoints
from dds.client.payment.books import read_books
from dds.primitives.errors import FormatError
from dds.primitives.ids import ID_BYTES
from dds.protocol.restoring import tombstone_life_ms
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.working_key import INFO_FILE
from dds.wire.catalog import Pack, PackPointers, Root, decode_pointers, encode

SCOPE: Final = "catalog"
ROUND: Final = "restore-point"
POSTS_ROUND: Final = "posts-point"
INTERVAL_MS: Final = 86_400_000
PLENTY: Final = 1024  # points in a notice period: a quarter of what the ledger takes


class CatalogPoints:
    """All methods raise as `RestorePoints`."""

    def __init__(self, network: Network, catalog: Catalog) -> None:
        self._network = network
        self._catalog = catalog
        self._points = RestorePoints(network, SCOPE)

    async def is_due(self, root: Root | None, *, has_changes: bool, at_once: bool = False) -> bool:
        """Whether the catalog has changed since the last point of any home, and that point or the catalog is a day old."""
        if at_once:
            return has_changes or (root is not None and _differs(root, await self._points.newest()))
        now_ms = self._network.now_ms()
        if root is None or (root.anchor is not None and 0 <= now_ms - root.anchor.put_ms < INTERVAL_MS):
            return False
        if 0 < await asyncio.to_thread(self._catalog.care.due_ms, ROUND) - now_ms <= INTERVAL_MS:
            return False
        newest = await self._points.newest()
        if newest is not None and now_ms < newest.time_ms + INTERVAL_MS:
            await asyncio.to_thread(self._catalog.care.set_due, ROUND, newest.time_ms + INTERVAL_MS)
            return False
        return has_changes or _differs(root, newest)

    async def has_room(self) -> bool:
        """Whether a removal may have a point of its own. The ledger must never refuse a daily one, or an erasure's."""
        return await self._points.count() < PLENTY

    async def mark(self, packs: Sequence[Pack]) -> None:
        await self._points.mark(encode(tuple((each.content, each.entry.holders[:ID_BYTES]) for each in packs)))

    async def mark_before_release(self, root: Root) -> None:
        """The last point must stay readable however long ago it was written: a revocation begins with it."""
        if _differs(replace(root, tail={}), await self._points.newest()):
            await self.mark(root.packs)

    async def prune_tombstones(self) -> None:
        network = self._network
        if (ledger := network.configured_ledger()) is not None:
            books = await read_books(ledger, network.key.public, (), network.now_ms)
            await asyncio.to_thread(self._catalog.deleted.prune, network.now_ms() - tombstone_life_ms(books))

    async def since(self, time_ms: int) -> list[tuple[int, PackPointers]]:
        """The points that were the newest at some moment from a time on, oldest first, each with the last such moment."""
        points = await self._points.read()
        ends_ms = [*(each.time_ms for each in points[1:]), self._network.now_ms()]
        return [(end_ms, _pointers(each.note)) for each, end_ms in zip(points, ends_ms, strict=False) if end_ms >= time_ms]


def are_posts_due(catalog: Catalog, now_ms: int) -> bool:
    """Whether a working key has posts in its log, and has packed none for a restore point within a day."""
    if not catalog.path.with_name(INFO_FILE).exists() or 0 < catalog.care.due_ms(POSTS_ROUND) - now_ms <= INTERVAL_MS:
        return False
    return bool(catalog.posts.unpacked(1))


def _differs(root: Root, newest: Point | None) -> bool:
    marked = [content for content, _ in _pointers(newest.note)] if newest else []
    return any(root.tail.values()) or marked != [each.content for each in root.packs]


def _pointers(note: bytes) -> PackPointers:
    """A note that makes no sense must not hide the points before it."""
    with suppress(FormatError):
        return decode_pointers(note)
    return ()
