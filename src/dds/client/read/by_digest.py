"""Finds a file by the SHA-256 of its bytes. One of several blocks does not have that in its ContentID.

Source: docs/spec/uploads.md, "Reading".
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import aclosing
from typing import Any, Final

from dds.client.discovery.network import Network
from dds.client.read.labelled import best_value
from dds.client.read.opened import OpenedContent
from dds.platforms.shielding import shielded
from dds.primitives.cid import CID, RAW, cid_from_bytes, cid_from_digest, codec_of
from dds.primitives.errors import FormatError, InputError, UnavailableError
from dds.protocol.references import Role
from dds.protocol.uploads import BLOB_BYTES_MAX, subject_of
from dds.runtime.tasks import cancel_all
from dds.storage.client_state.catalog import Catalog
from dds.wire.labels import blob_label

HEAD_START_S: Final = 0.25  # for the search of a single block; most blobs are one


def listed_upload(catalog: Catalog, digest: str) -> CID | None:
    """Look among the home's uploads, without the network."""
    if catalog.references(single := cid_from_digest(bytes.fromhex(digest), RAW)):
        return single
    for note in (*catalog.named(f"upload.*.{digest}"), *catalog.other_names(digest)):
        is_named = any(each.role == Role.UPLOAD and subject_of(each.name) == digest for each in note.references)
        if is_named and codec_of(note.cid) != RAW:  # its label has the same name
            return note.cid
    return None


async def first_found(
    network: Network, single: Coroutine[Any, Any, CID], search: Callable[[], asyncio.Task[CID | None]]
) -> CID:
    """Look for a file as a single block and, soon after, also by its label. The caller owns the task that `search` returns.

    Raises:
        The error of the search; if that found nothing, the error of `single`.
    """
    small = asyncio.create_task(single)
    try:
        await asyncio.wait([small], timeout=network.connections.wait_s(HEAD_START_S))
        if small.done() and small.exception() is None:
            return small.result()
        large = search()
        await asyncio.wait([small, large], return_when=asyncio.FIRST_COMPLETED)
        if large.done() and large.exception() is None and (found := large.result()):
            return found
        try:
            return await small
        except UnavailableError:
            if (found := await shielded(large)) is not None:
                return found
            raise
    finally:
        await cancel_all([small])


async def search_file(network: Network, open_file: Callable[[CID], Awaitable[OpenedContent]], digest: str) -> CID | None:
    """Anybody can label any file, so this reads all of it. Raises as `best_value`."""

    async def hash_file(content: CID) -> bytes:
        return await digest_of(await labelled_file(open_file(content)))

    return await search_hashing(network, hash_file, digest)


async def search_hashing(network: Network, hash_file: Callable[[CID], Awaitable[bytes]], digest: str) -> CID | None:
    """As `search_file`, for a caller that reads and pays by itself."""

    async def check(_id: CID, value: bytes) -> CID:
        if (await hash_file(content := cid_from_bytes(value))).hex() != digest:
            raise FormatError("it names a file with another SHA-256")
        return content

    return await best_value(network, blob_label(bytes.fromhex(digest)), check)


async def labelled_file(opening: Awaitable[OpenedContent]) -> OpenedContent:
    """Raises FormatError, which rejects the label, unless it names a public file that is small enough for an upload."""
    try:
        opened = await opening
    except InputError as error:
        raise FormatError(error.message) from None
    if opened.kind != "file" or opened.size > BLOB_BYTES_MAX:
        raise FormatError("it names nothing that could be an upload")
    return opened


async def digest_of(opened: OpenedContent) -> bytes:
    """Raises FormatError if it is too large for an upload, and as `OpenedContent.read_range`."""
    if opened.size > BLOB_BYTES_MAX:
        raise FormatError("it names a file that is too large")
    hashed = hashlib.sha256()
    async with aclosing(opened.read_range(0, opened.size)) as pieces:
        async for piece in pieces:
            await asyncio.to_thread(hashed.update, piece)
    return hashed.digest()
