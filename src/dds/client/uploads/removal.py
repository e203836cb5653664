"""Finds the objects whose removal by the operator would take something from a gateway's users."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from dds.client.session import ClientSession
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError
from dds.protocol.references import Role, stated
from dds.protocol.uploads import STORE_NAME, TAG_BYTES


async def record_uploads(client: ClientSession, contents: Sequence[CID]) -> list[str]:
    """Add the reference of an upload where only the store of owners has it: an older release recorded one reference for each
    object. Returns a sentence if the store cannot be read.
    """
    catalog = client.catalog

    def is_plain_file(content: CID) -> bool:
        listed, roles = (
            catalog.content(content) or catalog.posts.get(content),
            {each.role for each in catalog.references(content)},
        )
        return listed is not None and listed.kind == "file" and roles <= {Role.PUT, Role.VERSION}

    files = await asyncio.to_thread(lambda: [*filter(is_plain_file, contents)])
    if not files or not await asyncio.to_thread(catalog.referred, Role.STORE_LOG, STORE_NAME):
        return []
    from dds.client.uploads.store import read_owners

    try:
        async with read_owners(client) as owners:
            prefix = owners.name_prefix(bytes(TAG_BYTES))  # under any prefix, a blob's row decides when it is swept
            names = {each: prefix + owners.blob_digest(each) for each in files if owners.is_owned(each)}
        await client.pack(list(names))
    except DDSError as error:
        return [f"a user of your gateway may have uploaded the same file, which cannot be checked: {error.message}"]
    for content, name in names.items():
        await asyncio.to_thread(catalog.add_reference, content, stated(Role.UPLOAD, name))
    return harm_to_owners(await asyncio.to_thread(lambda: [each for each in names if catalog.content(each) is None]))


def harm_to_owners(uploads: Sequence[CID]) -> list[str]:
    effect = "was uploaded by a user of your gateway, who loses it (see 'dds gateway block' and 'refuse' instead)"
    return [f"{cid_text(each)} {effect}" for each in uploads]
