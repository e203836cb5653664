"""Writes the changes of the index as a layer, and reads layers back. Source: docs/spec/buckets.md, "Checkpoints"."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from itertools import chain
from typing import Final

from dds.client.buckets.loader import Loader
from dds.client.buckets.packs import BucketPacks, Draft, Health
from dds.client.discovery.upkeep import metadata, upkeep
from dds.client.stores.state import Gap
from dds.primitives.errors import DDSError, FormatError, RemoteError, UnavailableError, UnsupportedVersion
from dds.primitives.units import KIB
from dds.protocol.buckets.errors import Damaged
from dds.protocol.buckets.frames import ALL_KEYS, KeyRange, cut_frames
from dds.protocol.buckets.view import View
from dds.protocol.catalog import packs_kept
from dds.storage.client_state.bucket_index import BucketIndex
from dds.wire.buckets import FORMER, FRAME_LENGTH_BYTES, OWNER_SETTING, VERSION, Commit, Directory, Root, seal, unseal
from dds.wire.catalog import SALT_BYTES, Changes
from dds.wire.catalog import Pack as Layer

FRAME_ROWS_MAX: Final = 512  # a layer with fewer changes is one frame, and has no directory
WHOLE_BYTES_MAX: Final = 64 * KIB  # such a layer is cheaper to read in one go


def first_unsorted(root: Root) -> int:
    """The position of the first large layer that an older release wrote, or else the number of layers."""
    for at, layer in enumerate(root.layers):
        if layer.content not in root.directories and layer.changes > FRAME_ROWS_MAX and _is_large(layer):
            return at
    return len(root.layers)


def directories_with(draft: Draft, root: Root, kept: Sequence[Layer]) -> dict[bytes, tuple[int, int]]:
    """For the root that has a stored draft above the layers `kept`."""
    found = {layer.content: root.directories.get(layer.content) for layer in kept} | {draft.content: draft.directory}
    return {content: place for content, place in found.items() if place is not None}


def described(gaps: Iterable[Gap]) -> list[str]:
    return [f"{each.what} ({each.error.message})" for each in gaps]


def _is_large(layer: Layer) -> bool:
    return layer.entry.size_bytes > WHOLE_BYTES_MAX


class Layers:
    def __init__(self, secret: bytes, index: BucketIndex, packs: BucketPacks) -> None:
        self._secret, self._index, self._packs = secret, index, packs
        self._stamps: dict[bytes, int] = {}  # by layer: it and those below have every change up to this local stamp
        self.whole: set[bytes] = set()  # the layers that `apply` has read to their end
        self.loader = Loader(secret, index, packs)

    async def apply_root(self, root: Root, preload: Sequence[KeyRange] | None = None) -> list[Gap]:
        """Load these layers into the index, before any commit is applied. With `preload`, other keys are left to `loader`.
        Returns each layer that cannot be read in full; the index then has all that can be read.

        Raises:
            UnsupportedVersion, LocalError
        """
        contents = [layer.content for layer in root.layers]
        if contents == [*self._stamps]:
            return []
        if preload is not None:
            large = {layer.content for layer in root.layers if _is_large(layer)}
            with suppress(Damaged):
                gaps = await self.apply(contents, {at: place for at, place in root.directories.items() if at in large})
                await self.loader.load_ranges(*([ALL_KEYS] if gaps else preload))
                return gaps
        return await self.apply(contents)

    async def apply(self, contents: Sequence[bytes], on_demand: Mapping[bytes, tuple[int, int]] | None = None) -> list[Gap]:
        """As `apply_root`. Of a layer in `on_demand`, only the directory at that place is read, or Damaged is raised."""
        self._index.clear()
        self._stamps = {}
        gaps = []
        for number, content in enumerate(contents, 1):
            if on_demand and content in on_demand:
                self._index.reserve(content, await self.loader.directory(content, *on_demand[content]))
            else:
                with self._index.applying():
                    if error := await self._read(content, lambda changes: self._index.apply(changes, {})):
                        gaps.append(Gap(f"layer {number} of {len(contents)} of the index", error))
                    else:
                        self.whole.add(content)
            self._stamps[content] = self._index.stamp
        return gaps

    async def require_readable(self) -> None:
        """Ask the holders of each layer with unread frames, and read it if they have too few fragments. Raises Damaged."""
        unread = self._index.unread.within(*ALL_KEYS)
        for content in dict.fromkeys(frame.layer for frame in unread):
            with suppress(UnavailableError, RemoteError):
                if (await self._packs.check(content))[0] is not Health.LOST:
                    continue
            await self.loader.load(frame for frame in unread if frame.layer == content)

    async def read(self, content: bytes, take: Callable[[Changes], None]) -> str:
        """Pass a layer's readable frames to `take`. Returns the reason if the rest is unreadable. Raises as `apply`."""
        error = await self._read(content, take)
        return "" if error is None else error.message

    @upkeep
    @metadata
    async def _read(self, content: bytes, take: Callable[[Changes], None]) -> DDSError | None:
        buffer = bytearray()
        try:
            async with aclosing(self._packs.read(content, 0, None)) as chunks:
                async for chunk in chunks:
                    buffer += chunk
                    while len(buffer) >= (end := FRAME_LENGTH_BYTES + int.from_bytes(buffer[:FRAME_LENGTH_BYTES])):
                        take(unseal(self._secret, Commit, bytes(buffer[FRAME_LENGTH_BYTES:end])).changes)
                        del buffer[:end]
        except UnsupportedVersion:
            raise
        except (UnavailableError, RemoteError, FormatError) as error:
            return error
        return FormatError("it ends in the middle of a frame") if buffer else None

    @upkeep
    @metadata
    async def is_layer(self, content: bytes, size: int) -> bool:
        """Whether a pack of unknown kind begins with a readable layer frame. Raises as `apply`."""
        try:
            head = b"".join([chunk async for chunk in self._packs.read(content, 0, min(size, FRAME_LENGTH_BYTES + 1))])
        except UnavailableError, RemoteError, FormatError:
            return False
        if head[FRAME_LENGTH_BYTES:] != bytes([VERSION]) or int.from_bytes(head[:FRAME_LENGTH_BYTES]) > size:
            return False
        frames: list[None] = []
        await self.read(content, lambda _: frames.append(None))
        return bool(frames)

    async def write(self, draft: Draft, root: Root, until: int, *, merge_all: bool) -> tuple[list[Layer], int]:
        """Fill `draft` with the changes up to the stamp `until`, merged with the smaller layers. Returns the layers that stay
        below it, and the number of its changes. A row that changes meanwhile may be missing: the log has it."""
        kept = [] if merge_all else root.layers[: packs_kept(root.layers, self._index.count_changes(self._top(root.layers)))]
        kept = kept[: first_unsorted(root)]
        after = self._top(kept)
        # The new layer replaces the merged ones, so it needs every row of theirs.
        await self.loader.load(frame for frame in self._index.unread.within(*ALL_KEYS) if frame.stamp >= after)
        if len(rows := self._index.changes(after, until, FRAME_ROWS_MAX)) < FRAME_ROWS_MAX:
            changes = {key: value for _, key, value in rows if kept or value is not None}
            self._add_frame(draft, Commit(changes))
            return kept, len(changes)
        try:
            while rows:
                self._index.stage({key: value for _, key, value in rows if kept or value is not None})
                await asyncio.sleep(0)
                rows = self._index.changes(rows[-1][0], until, FRAME_ROWS_MAX)
            return kept, await self._write_staged(draft)
        finally:
            self._index.drop_staged()

    async def store_whole(self, until_ms: int) -> Root:
        """Store the index as one layer, and return the root for the packs' writer. Raises as `BucketPacks.store`."""
        with self._packs.draft() as draft:
            _, count = await self.write(draft, Root(), self._index.stamp, merge_all=True)
            pack = await self._packs.store(draft, until_ms, is_urgent=True, is_layer=True)
        writer = self._packs.writer
        layers = [Layer(draft.content, count, pack.entry)]
        is_inherited = View(self._index).setting(OWNER_SETTING) is not None
        return Root(writer.store, writer.turn, layers, pack.is_narrow, directories_with(draft, Root(), []), is_inherited)

    async def _write_staged(self, draft: Draft) -> int:
        first, last = ALL_KEYS
        frames = []
        # The history comes first: a repair judges each object by the history that it has read so far.
        for changes in cut_frames(chain(self._index.staged(FORMER, last), self._index.staged(first, FORMER))):
            frames.append((min(changes), self._add_frame(draft, Commit(changes)), len(changes)))
            await asyncio.sleep(0)
        offset = draft.size
        draft.directory = offset, self._add_frame(draft, Directory({}, frames=frames))
        return sum(rows for _, _, rows in frames)

    def _add_frame(self, draft: Draft, commit: Commit) -> int:
        sealed = seal(self._secret, os.urandom(SALT_BYTES), commit)
        draft.add_block(len(sealed).to_bytes(FRAME_LENGTH_BYTES) + sealed)
        return FRAME_LENGTH_BYTES + len(sealed)

    def note(self, root: Root, content: bytes, until: int) -> None:
        """Record a new layer. Call this before a root that names it may replace `root`."""
        self._stamps = {layer.content: self._stamps[layer.content] for layer in root.layers} | {content: until}

    def _top(self, layers: list[Layer]) -> int:
        return self._stamps[layers[-1].content] if layers else 0
