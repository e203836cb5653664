"""Writes the changes of the index as a layer, and reads layers back. Source: docs/spec/buckets.md, "Checkpoints"."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from contextlib import aclosing
from typing import Final

from dds.client.buckets.packs import BucketPacks, Draft
from dds.client.discovery.upkeep import metadata, upkeep
from dds.primitives.errors import FormatError, RemoteError, UnavailableError, UnsupportedVersion
from dds.protocol.catalog import packs_kept
from dds.storage.client_state.bucket_index import BucketIndex
from dds.wire.buckets import FRAME_LENGTH_BYTES, VERSION, Commit, Root, seal, unseal
from dds.wire.catalog import SALT_BYTES, Changes
from dds.wire.catalog import Pack as Layer

FRAME_ROWS_MAX: Final = 512  # the loop serves requests between frames


class Layers:
    def __init__(self, secret: bytes, index: BucketIndex, packs: BucketPacks) -> None:
        self._secret, self._index, self._packs = secret, index, packs
        self._stamps: dict[bytes, int] = {}  # by layer: it and those below have every change up to this local stamp

    async def load(self, root: Root) -> list[str]:
        """Load these layers into the index, before any commit is applied. Returns a description of each layer that cannot be
        read in full.

        Raises:
            UnsupportedVersion, LocalError
        """
        if [layer.content for layer in root.layers] == [*self._stamps]:
            return []
        self._index.clear()
        self._stamps, missing = {}, []
        with self._index.applying():
            for number, layer in enumerate(root.layers, 1):
                if problem := await self.read(layer.content, lambda changes: self._index.apply(changes, {})):
                    missing.append(f"layer {number} of {len(root.layers)} of the index ({problem})")
                self._stamps[layer.content] = self._index.stamp
        return missing

    @upkeep
    @metadata
    async def read(self, content: bytes, take: Callable[[Changes], None]) -> str:
        """Pass a layer's readable frames to `take`. Returns the reason if the rest is unreadable. Raises as `load`."""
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
            return error.message
        return "it ends in the middle of a frame" if buffer else ""

    @upkeep
    @metadata
    async def is_layer(self, content: bytes, size: int) -> bool:
        """Whether a pack of unknown kind begins with a readable layer frame. Raises as `load`."""
        try:
            head = b"".join([chunk async for chunk in self._packs.read(content, 0, min(size, FRAME_LENGTH_BYTES + 1))])
        except (UnavailableError, RemoteError, FormatError):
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
        after, count = self._top(kept), 0
        while True:
            rows = self._index.changes(after, until, FRAME_ROWS_MAX)
            changes = {key: value for _, key, value in rows if kept or value is not None}
            frame = seal(self._secret, os.urandom(SALT_BYTES), Commit(changes))
            draft.write(len(frame).to_bytes(FRAME_LENGTH_BYTES) + frame)
            count += len(changes)
            if len(rows) < FRAME_ROWS_MAX:
                return kept, count
            after = rows[-1][0]
            await asyncio.sleep(0)

    def note(self, root: Root, content: bytes, until: int) -> None:
        """Record a new layer. Call this before a root that names it may replace `root`."""
        self._stamps = {layer.content: self._stamps[layer.content] for layer in root.layers} | {content: until}

    def _top(self, layers: list[Layer]) -> int:
        return self._stamps[layers[-1].content] if layers else 0
