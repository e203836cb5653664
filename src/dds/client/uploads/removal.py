"""Finds the objects whose removal by the operator would take something from a gateway's users."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from dds.client.replicated.log.logs import ANCHOR_ENDING
from dds.client.session import ClientSession
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError
from dds.protocol.references import Role, reference_of
from dds.protocol.uploads import STORE_NAME
from dds.wire.buckets import LABEL_ENDING

LOG_NAME: Final = STORE_NAME + LABEL_ENDING + ANCHOR_ENDING  # in the catalog


def is_of_uploads(catalog_name: str) -> bool:
    """Whether this is an upload, or a pack or the log of the store of owners."""
    role, owner, _ = reference_of(catalog_name)
    return role == Role.UPLOAD or (owner == STORE_NAME and role in (Role.PACK, Role.INDEX, Role.STORE_LOG))


async def harm_to_uploads(client: ClientSession, contents: Sequence[CID]) -> list[str]:
    """Describe each loss in a sentence. An older release recorded the upload of an operator's file only in the store."""
    catalog = client.catalog
    listed = await asyncio.to_thread(lambda: [catalog.content(each) or catalog.posts.get(each) for each in contents])
    uploaded = await asyncio.to_thread(
        lambda: [cid for cid in contents if any(each.role == Role.UPLOAD for each in catalog.references(cid))]
    )
    files = [
        each.cid
        for each in listed
        if each and each.kind == "file" and each.cid not in uploaded and not is_of_uploads(each.name)
    ]
    doubts = []
    log = await asyncio.to_thread(catalog.newest_named, LOG_NAME)
    if files and log is not None:
        from dds.client.uploads.store import read_owners

        try:
            async with read_owners(client) as owners:
                uploaded += filter(owners.is_owned, files)
        except DDSError as error:
            doubts.append(f"a user of your gateway may have uploaded the same file, which cannot be checked: {error.message}")
    effect = "was uploaded by a user of your gateway, who loses it (see 'dds gateway block' and 'refuse' instead)"
    return [f"{cid_text(each)} {effect}" for each in uploaded] + doubts
