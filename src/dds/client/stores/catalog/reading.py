"""The one reader of a catalog on the network: at its head or at a restore point, for any key. It converts version 1.

Where a pack is unreadable, the value lacks its changes, so it may also show entries that this pack removes.
Source: docs/spec/catalog.md, "Format".
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from msgspec.structs import replace

from dds.client.replicated.heads.heads import Heads
from dds.client.replicated.heads.keys import HeadKey
from dds.client.stores.state import Gap, State
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, FormatError
from dds.protocol.catalog import overlay
from dds.protocol.listings import converted
from dds.wire.catalog import Changes, Pack, Root, decode_pointers, open_pack, open_root

LABEL: Final = "catalog"
WHOLE: Final = "the catalog"
PART: Final = "a part of the catalog"

Fetch = Callable[[CID, bytes], Awaitable[bytes]]  # a pack's bytes, given the concatenated NodeIDs of likely holders


def read_root(key: HeadKey, note: bytes) -> Root:
    """Raises as `open_root`."""
    root = open_root(key.signer.seed, note)
    return replace(root, tail=converted(root.tail))


class CatalogReader:
    """`key` is that of the head with `LABEL`. `heads` and `fetch` may be those of another identity."""

    def __init__(self, key: HeadKey, heads: Heads, fetch: Fetch) -> None:
        self._key = key
        self._heads = heads
        self._fetch = fetch

    async def root(self, *, thorough: bool = False) -> State[Root | None]:
        """Read only the head. None without a gap: it was never stored, or has expired. If too few holders answer, the value
        is the newest that any of them shows, with a doubt. `thorough`: see `Heads.resolve`.
        """
        try:
            found = await self._heads.look_up(self._key.name, allow_stale=True, thorough=thorough)
            root = None if found.seen is None else read_root(self._key, found.seen.note)
        except DDSError as error:
            return State(None, unreadable=[Gap(WHOLE, error)])
        gaps = [] if found.doubt is None else [Gap(WHOLE, found.doubt)]
        if root is None:
            return State(None, unreadable=gaps)
        return State(root, {self._key.anchor.content: WHOLE} | {CID(each.content): PART for each in root.packs}, doubts=gaps)

    async def at_head(self, *, thorough: bool = False) -> State[Changes | None]:
        """As `root`, with all entries."""
        head = await self.root(thorough=thorough)
        if head.value is None:
            return State(None, head.needs, head.unreadable)
        packs = await self.layers(head.value.packs)
        return State(overlay([*packs.value, head.value.tail], is_complete=True), head.needs, packs.unreadable, head.doubts)

    async def at_point(self, note: bytes) -> State[Changes]:
        try:
            pointers = decode_pointers(note)
        except FormatError as error:
            return State({}, unreadable=[Gap("a restore point of the catalog", error)])
        packs = await self.packs(pointers)
        return State(overlay(packs.value, is_complete=True), packs.needs, packs.unreadable)

    async def layers(self, packs: Iterable[Pack]) -> State[list[Changes]]:
        """The changes of some packs of a root, in order."""
        return await self.packs((each.content, each.entry.holders) for each in packs)

    async def packs(self, pointers: Iterable[tuple[bytes, bytes]]) -> State[list[Changes]]:
        """As `layers`, for the pointers of a restore point."""
        state: State[list[Changes]] = State([])
        for content, holders in dict(pointers).items():
            try:
                sealed = await self._fetch(CID(content), holders)
                state.value.append(await asyncio.to_thread(self._open_pack, sealed))
            except DDSError as error:
                state.unreadable.append(Gap(PART, error))
            else:
                state.needs[CID(content)] = PART  # only now: a forged point may name any object
        return state

    def _open_pack(self, sealed: bytes) -> Changes:
        return converted(open_pack(self._key.signer.seed, sealed))
