"""Gives uploads back to their owners after the store has lost their rows. Source: docs/spec/uploads.md, "Restoring"."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial

from dds.client.buckets.reader import read_points, unreadable_point, whole
from dds.client.buckets.store import open_store
from dds.client.session import ClientSession
from dds.client.uploads.reader import read_uploads
from dds.client.uploads.store import ROOM_BYTES, ROWS_AT_ONCE, in_own_terms
from dds.primitives.cid import CID
from dds.primitives.errors import ConfigError, UnavailableError
from dds.primitives.text import counted
from dds.protocol.buckets.changes import Transaction
from dds.protocol.references import Role
from dds.protocol.uploads import STORE_NAME, Changes, Upload
from dds.wire.buckets import LABEL_ENDING

LostBlob = list[tuple[str, Upload]]  # each of its owners, with that key's upload


async def find_lost(client: ClientSession, at_ms: int) -> list[LostBlob]:
    """Return the blobs that had owners in the restore points from that moment on, have no row now, and are still stored.

    Raises:
        UnavailableError: a point cannot be read, and may record a deletion; or the catalog cannot, and may list a blob.
        ConfigError: the catalog is not on the network, or this home has turned it off. As `open_store`.
    """
    lost: dict[str, LostBlob] = {}
    with in_own_terms():
        async with read_uploads(client) as state:
            present = whole(state)
            notes = await read_points(client, client.logs.key(STORE_NAME + LABEL_ENDING, ROOM_BYTES))
            first = max((number for number, each in enumerate(notes) if each.stored_ms <= at_ms), default=0)
            # The newest index that knows a blob decides, so a deletion or a takedown hides all earlier owners.
            known = present.known_digests()
            for note in reversed(notes[first:]):
                async with read_uploads(client, at=note) as point:
                    if point.unreadable:
                        raise unreadable_point(note, point)
                    for key, upload in point.value.all_uploads():
                        if known.isdisjoint((upload.digest, present.blob_digest(CID(upload.blob.content)))):
                            lost.setdefault(upload.digest, []).append((key, upload))
                    known |= point.value.known_digests()

    def is_stored(blob: LostBlob) -> bool:
        """A sweep has removed a deleted blob from the catalog, even if the record of the deletion is lost."""
        return any(each.role == Role.UPLOAD for each in client.catalog.references(CID(blob[0][1].blob.content)))

    if not lost:
        return []
    is_shared = await client.catalog_sync.is_on()
    doubts = await client.refresh_catalog(to_list=True)
    stored = await asyncio.to_thread(lambda: [*filter(is_stored, lost.values())])
    if len(stored) < len(lost):  # only the current catalog shows that a blob is gone
        problem = f"cannot tell whether {counted(len(lost) - len(stored), 'upload')} can be restored"
        if not is_shared:
            hint = "run 'dds catalog sync' in the gateway's home, and then in this one"
            raise ConfigError(f"{problem} without the catalog on the network", hint=hint)
        if doubts:
            raise UnavailableError(f"{problem}: {doubts[0]}", hint="nothing has changed; try again later")
    return stored


async def restore_owners(client: ClientSession, lost: Sequence[LostBlob]) -> None:
    """Takes over the store, which stops a running gateway. Raises as `open_store`."""

    def restore(some: Sequence[LostBlob], transaction: Transaction) -> None:
        for blob in some:
            Changes(transaction, client.network.now_ms()).restore(blob)

    with in_own_terms():
        async with open_store(client, STORE_NAME, room_bytes=ROOM_BYTES, upkeep=False) as store:
            for at in range(0, len(lost), ROWS_AT_ONCE):
                await store.commit(partial(restore, lost[at : at + ROWS_AT_ONCE]))
