"""What a thief does to buckets and uploads with a copied working key."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from dds.client.buckets.reader import scope_of
from dds.client.buckets.store import open_store
from dds.client.keys.stores import USUAL_STORES
from dds.client.objects.restore_points import RestorePoints
from dds.client.replicated.log.keys import LogKey
from dds.client.session import ClientSession
from dds.client.uploads.store import open_uploads
from dds.primitives.errors import DDSError
from dds.protocol.buckets.changes import Transaction
from dds.protocol.uploads import Policy
from dds.wire import buckets as wire
from dds.wire.log import Fence, Report, signed

FORGED: Final = b"forged"
HIGHEST_EPOCH: Final = (1 << 62) - 1


async def attack(client: ClientSession) -> None:
    for deed in ruin_buckets, ruin_uploads:
        with suppress(DDSError):
            await deed(client)
    for name, room_bytes in USUAL_STORES:
        with suppress(DDSError):
            await ruin_log(client, client.logs.key(name + wire.LABEL_ENDING, room_bytes))


async def ruin_buckets(client: ClientSession) -> None:
    async def body() -> AsyncIterator[bytes]:
        yield FORGED

    files = [each.cid for each in client.catalog.contents() if not each.role.is_exclusive]

    def forge(change: Transaction) -> None:
        change.set_setting(wire.ACCESS_KEY_SETTING + "thief", FORGED)
        change.set_setting(wire.OWNER_SETTING, FORGED)
        for bucket in change.buckets():
            change.configure_bucket(bucket, {"acl": b"public-read"})
            planted = replace(change.head(bucket, "planted"), modified_ms=0)
            for key in [*change.changed_keys(bucket, "")]:  # a history in which each key always had the thief's bytes
                former = wire.Former(client.network.now_ms(), wire.encode(planted))
                change.changes[wire.version_key(wire.object_key(bucket, key), 0, 0)] = wire.encode(former)
            change.changes[wire.object_key(bucket, "!garbage")] = FORGED
            for number, content in enumerate([FORGED, *files[:1]]):  # deleting such an object would release its "pack"
                change.changes[wire.PIECE + content] = wire.encode(wire.Piece(len(FORGED), 1, content))
                trap = replace(planted, extents=(wire.Extent(content, 0, len(FORGED)),))
                change.changes[wire.object_key(bucket, f"trap-{number}")] = wire.encode(trap)

    async with open_store(client, upkeep=False) as store:  # so that one checkpoint has all of it
        for bucket in store.buckets():
            keys = [key for key, _ in store.list(bucket).items]
            await store.delete(bucket, keys[::2])
            for key in *keys[1::2], "planted":
                await store.put(bucket, key, await store.receive(body()), {"acl": "public-read"})
        await store.commit(forge)
        await store.maintain()


async def ruin_uploads(client: ClientSession) -> None:
    async with open_uploads(client, Policy()) as uploads:
        for content, _ in [*uploads.owners.needed()]:
            await uploads.take_down(content)
        await uploads.sweep()
        await uploads.store.maintain()


async def ruin_log(client: ClientSession, key: LogKey) -> None:
    log = await client.logs.open(key)
    await log.truncate(log.end, os.urandom(100))
    await log.append(os.urandom(100))
    await log.holders.survey(Report.TAIL, signed(key.signer, client.network.name, Fence(HIGHEST_EPOCH)).raw, thorough=True)
    for note in FORGED, wire.encode(wire.PointNote(0, [])), wire.encode(wire.PointNote(0, [FORGED], FORGED, HIGHEST_EPOCH)):
        await RestorePoints(client.network, scope_of(key)).mark(note)
