"""Finds the segments of the old key's objects, and signs their manifests with the heir. Source: docs/spec/keys.md."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from dds.client.maintenance.compaction._other_homes import for_each
from dds.client.objects.adoption import find_foreign, publish_manifest
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError
from dds.storage.client_state.term_records import pack_needs
from dds.wire.catalog import Entry

if TYPE_CHECKING:
    from dds.client.keys.succession import Succession


async def inherit_objects(succession: Succession, contents: Sequence[CID]) -> None:
    """Each object ends up in `succession.inherited` or `succession.failed`."""
    network = succession.new.network

    async def inherit(content: CID) -> None:
        try:
            found = await find_foreign(network, succession.new.catalog, content)
            await succession.move(found.needs)
            holders = await publish_manifest(network, found, network.key, min(each.n - each.k for each in found.needs.values()))
        except DDSError as error:
            succession.failed[content] = error
            return
        said = found.manifest
        entry = Entry(cid_text(content), said.content_bytes, said.class_name, said.kind, said.created_ms)
        succession.inherited[content] = replace(entry, holders=b"".join(holders), needs=pack_needs(found.needs))

    await for_each(contents, inherit)
