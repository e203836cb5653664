"""A copied key against its owner's catalog, restore points and log of posts."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from dds.client.objects.home_terms import all_contents
from dds.client.objects.restore_points import RestorePoints
from dds.client.replicated.heads.heads import VALIDITY_MS
from dds.client.replicated.heads.holders import Poll
from dds.client.results import PutOptions
from dds.client.session import ClientSession
from dds.client.stores.catalog.points import SCOPE
from dds.client.stores.catalog.reading import LABEL
from dds.client.write.storing import BytesSource
from dds.primitives.errors import DDSError
from dds.protocol.heads import Replica
from dds.protocol.listings import converted_references, listing_of
from dds.storage.client_state.sync_state import SyncState
from dds.wire.catalog import OBJECT_KEY, REMOVED_KEY, SALT_BYTES, Changes, Root, encode, seal
from dds.wire.heads import NOTHING, SEQUENCE_MAX, Numbered
from dds.wire.ipns import sign_record

FAR_MS: Final = 1 << 46


async def attack(client: ClientSession) -> None:
    """The thief's clock is set back, so the restore points claim to be from before the theft."""
    key = client.heads.key(LABEL)
    entries = SyncState(client.catalog.database).entries(each.cid for each in all_contents(client.catalog))
    forged: Changes = {OBJECT_KEY + b"no ContentID": b"no entry"}
    for content, entry in entries.items():
        lie = replace(entry, name="forged", references=(), needs=b"", private=None, promised_ms=FAR_MS, keep_term="100y")
        forged[OBJECT_KEY + content] = encode(listing_of(lie, converted_references(content, lie)))
        forged |= {REMOVED_KEY + each.id: b"" for each in client.catalog.wanted.of(content)}
    sealed = seal(key.signer.seed, os.urandom(SALT_BYTES), forged)
    notes = [encode(()), b"no pointers", *(encode(((content, b""),)) for content in [*entries][:2])]
    with suppress(DDSError):
        pack = await client.storing.put_blocks("forged", BytesSource(sealed), len(sealed), PutOptions())
        notes.append(encode(((pack.content, b""),)))
    for note in notes:
        with suppress(DDSError):
            await RestorePoints(client.network, SCOPE).mark(note)
    with suppress(DDSError):
        log = await client.posts.log.open()
        await log.truncate(await log.append(b"no post"))
    empty = seal(key.signer.seed, os.urandom(SALT_BYTES), Root(b"forged"))
    raw = sign_record(key.signer, "/ipfs/x", SEQUENCE_MAX, ends_ms=client.network.now_ms() + VALIDITY_MS, ttl_s=1, note=empty)
    offer = Replica(NOTHING, Numbered(SEQUENCE_MAX, raw))
    await Poll(client.network, key.anchor.segment, key.signer.public, offer).search(lambda: False)
