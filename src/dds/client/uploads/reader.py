"""The one reader of a gateway's uploads, whose owners are rows of a bucket store. Source: docs/spec/uploads.md, "Owners"."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

from dds.client.buckets.reader import read_store
from dds.client.session import ClientSession
from dds.client.stores.state import State
from dds.client.uploads.store import ROOM_BYTES
from dds.protocol.buckets.frames import KeyRange
from dds.protocol.uploads import NEEDED_KEYS, STORE_NAME, Owners
from dds.wire.buckets import PointNote


@asynccontextmanager
async def read_uploads(
    client: ClientSession,
    *,
    at: PointNote | None = None,
    salvage: bool = False,
    preload: Sequence[KeyRange] | None = None,
) -> AsyncIterator[State[Owners]]:
    """As `read_store`. A blob's bytes are an ordinary object or a post, under `Blob.content`."""
    preload = None if preload is None else [*NEEDED_KEYS, *preload]
    async with read_store(client, STORE_NAME, ROOM_BYTES, at=at, salvage=salvage, preload=preload) as state:
        owners = Owners(state.value)
        needs = {content: f"the upload {subject}" for content, subject in owners.needed()}
        yield State(owners, state.needs | needs, state.unreadable, state.doubts)
