"""Finds a file by the SHA-256 of its bytes. One of several blocks does not have that in its ContentID.

Source: docs/spec/uploads.md, "Reading".
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Awaitable, Callable
from contextlib import aclosing

from dds.client.discovery.network import Network
from dds.client.read.labelled import best_value
from dds.client.read.opened import OpenedContent
from dds.primitives.cid import CID, RAW, cid_from_bytes, cid_from_digest, codec_of
from dds.primitives.errors import FormatError, InputError
from dds.protocol._references import Role
from dds.protocol.uploads import BLOB_BYTES_MAX, subject_of
from dds.storage.client_state.catalog import Catalog
from dds.wire.labels import blob_label


def listed_upload(catalog: Catalog, digest: str) -> CID | None:
    """Look among the home's uploads, without the network."""
    if catalog.references(single := cid_from_digest(bytes.fromhex(digest), RAW)):
        return single
    for note in (*catalog.named(f"upload.*.{digest}"), *catalog.other_names(digest)):
        is_named = any(each.role == Role.UPLOAD and subject_of(each.name) == digest for each in note.references)
        if is_named and codec_of(note.cid) != RAW:  # its label has the same name
            return note.cid
    return None


async def search_file(network: Network, open_file: Callable[[CID], Awaitable[OpenedContent]], digest: str) -> CID | None:
    """Anybody can label any file, so this reads all of it. Raises as `best_value`."""

    async def check(_id: CID, value: bytes) -> CID:
        try:
            if (await digest_of(await open_file(content := cid_from_bytes(value)))).hex() != digest:
                raise FormatError("it names a file with another SHA-256")
        except InputError as error:  # not a file
            raise FormatError(error.message) from None
        return content

    return await best_value(network, blob_label(bytes.fromhex(digest)), check)


async def digest_of(opened: OpenedContent) -> bytes:
    """Raises FormatError if it is too large for an upload, and as `OpenedContent.read_range`."""
    if opened.size > BLOB_BYTES_MAX:
        raise FormatError("it names a file that is too large")
    hashed = hashlib.sha256()
    async with aclosing(opened.read_range(0, opened.size)) as pieces:
        async for piece in pieces:
            await asyncio.to_thread(hashed.update, piece)
    return hashed.digest()
