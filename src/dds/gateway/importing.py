"""Imports the folder of another Blossom server: `dds gateway import`. The files are only read."""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from dds.client.results import Progress
from dds.client.session import ClientSession
from dds.client.uploads.access import Decisions
from dds.client.uploads.store import PHOTO_PUTS_MAX, Uploads, open_uploads
from dds.content.media_types import UNKNOWN, type_by_name, uploaded_type
from dds.gateway.bodies import PIECE_BYTES_MAX, spooled
from dds.gateway.owner_lists import read_owner_list
from dds.primitives.encoding import decode_text
from dds.primitives.errors import InputError
from dds.primitives.text import counted
from dds.primitives.units import CHUNK_BYTES, MIB, human_bytes
from dds.protocol.uploads import BLOB_BYTES_MAX, Policy, UploadRefused
from dds.runtime.tasks import gather_all
from dds.storage.disk.fileops import disk_errors
from dds.wire.nostr import HEX_32

OWNERS_BYTES_MAX: Final = 512 * MIB  # about four million lines
UNLIMITED: Final = Policy(is_open=True, blob_bytes_max=BLOB_BYTES_MAX, key_bytes_max=1 << 62, total_bytes_max=1 << 62)


@dataclass(frozen=True, slots=True)
class _Blob:
    path: Path
    size: int
    modified_ms: int
    owners: list[str]


@dataclass(frozen=True, slots=True)
class Found:
    blobs: dict[str, _Blob]  # by SHA-256
    notes: list[str]
    understood: list[str]  # how the list of owners was read

    @property
    def size_bytes(self) -> int:
        return sum(each.size for each in self.blobs.values())


def survey(folder: Path, owners: Path) -> Found:
    """Match the files with their owners.

    Raises:
        InputError: either cannot be read, the list is ambiguous, or no file has an owner.
    """

    def fail(error: OSError) -> None:
        raise error

    files = dict[str, _Blob]()
    try:
        for path in (Path(directory, name) for directory, _, names in os.walk(folder, onerror=fail) for name in names):
            is_named = HEX_32.fullmatch(digest := path.name.partition(".")[0].lower()) and path.is_file()
            if is_named and (digest not in files or _digest_of(path) == digest):  # a thumbnail or metadata may lie beside it
                files[digest] = _Blob(path, (about := path.stat()).st_size, int(1000 * about.st_mtime), [])
        with owners.open("rb") as file:
            if len(raw := file.read(OWNERS_BYTES_MAX + 1)) > OWNERS_BYTES_MAX:
                raise InputError(f"{owners} is larger than {human_bytes(OWNERS_BYTES_MAX)}", hint="import it in parts")
    except OSError as error:
        raise InputError(f"cannot read {error.filename}: {error.strerror}") from None
    listed = read_owner_list(decode_text(raw, str(owners)).replace("\r\n", "\n").replace("\r", "\n"), files)
    unmatched = listed.unmatched
    for digest, keys in listed.owners.items():
        files[digest].owners.extend(keys)
    if not (owned := {digest: each for digest, each in files.items() if each.owners}):
        message = f"no line of {owners} gives an owner for one of the {counted(len(files), 'blob')} in {folder}"
        raise InputError(message, hint="name each file by its SHA-256, and write SHA256,KEY on each line")
    notes = [
        f"leaving out {counted(len(files) - len(owned), 'file')} without an owner, first {each}"
        for each in sorted(files.keys() - owned.keys())[:1]
    ]
    notes += [f"ignoring {counted(len(unmatched), 'line')} without a file or a key, first line {at}" for at in unmatched[:1]]
    return Found(owned, notes, listed.describe())


def _digest_of(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


async def import_found(client: ClientSession, found: Found, progress: Callable[[Progress], None]) -> tuple[int, list[str]]:
    """Return the number of blobs that are stored, and what was skipped and why. Raises as `Uploads.add`."""
    skipped, done_bytes, total_bytes = list[str](), 0, found.size_bytes
    small, large = (
        iter([each for each in found.blobs.items() if (each[1].size > CHUNK_BYTES) == is_large]) for is_large in (False, True)
    )

    async def work(uploads: Uploads, is_large: bool) -> None:
        nonlocal done_bytes
        for digest, blob in large if is_large else small:
            for key in blob.owners:
                try:
                    if uploads.owners.upload(key, digest) is None:
                        await _add(client, uploads, key, digest, blob)
                except UploadRefused as error:
                    skipped.append(f"{blob.path} of {key[:12]}: {error.message}")
            done_bytes += blob.size
            progress(Progress("sending", done_bytes, total_bytes))

    async with open_uploads(client, UNLIMITED) as uploads:
        await Decisions(client.home).apply(uploads)
        await gather_all([work(uploads, not number) for number in range(PHOTO_PUTS_MAX)])
        return sum(bool(blob and blob.owners) for blob in map(uploads.owners.blob, found.blobs)), skipped


async def _add(client: ClientSession, uploads: Uploads, key: str, digest: str, blob: _Blob) -> None:
    async def pieces() -> AsyncIterator[bytes]:
        with disk_errors(f"reading {blob.path}"), blob.path.open("rb") as file:
            while piece := await asyncio.to_thread(file.read, PIECE_BYTES_MAX):
                yield piece

    uploads.check(key, blob.size)
    if (row := uploads.owners.blob(digest)) is not None and not row.owners:
        raise UploadRefused("it has been deleted here")
    async with spooled(
        pieces(), partial(uploaded_type, type_by_name(blob.path.name) or UNKNOWN), client.home.spool_dir
    ) as copy:
        if copy.digest != digest:
            raise UploadRefused("its bytes do not have the SHA-256 in its name")
        await uploads.add(key, copy, uploaded_ms=max(1, min(blob.modified_ms, client.network.now_ms())))
