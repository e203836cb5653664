"""Applies a path's checks against publishing by mistake to a stream, as far as its file or its bytes show what it is.

Source: docs/manual/private.md, "Who can read it".
"""

from __future__ import annotations

import asyncio
import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Any, BinaryIO

from dds.client.results import PutOptions
from dds.client.write.consent import check_readers, check_unknown_origin
from dds.client.write.stoppable_input import read_ahead
from dds.primitives.errors import InputError
from dds.primitives.keys import SigningKey
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.key_texts import SEARCHED_BYTES_MAX, has_key


async def checked_stream(catalog: Catalog, key: SigningKey, source: Path | BinaryIO, options: PutOptions) -> Path | BinaryIO:
    """Return what to store in place of a stream, or of the temporary file that holds one. Raises as `check_opened`."""
    if options.is_private:
        return source
    if isinstance(source, Path):
        await asyncio.to_thread(_check_file, source, key)
        return source
    await asyncio.to_thread(check_opened, catalog, key, source, options)
    data, stream = await read_ahead(source, SEARCHED_BYTES_MAX)
    check_bytes("", data or b"", key)
    return stream


def check_opened(catalog: Catalog, key: SigningKey, stream: object, options: PutOptions) -> None:
    """Check the file that a stream reads, if there is one. Blocks.

    Raises:
        InputError: the put would publish a key, or by default what may come from a private source.
    """
    if options.is_private or (opened := _status_of(stream)) is None:
        return
    if stat.S_ISREG(opened.st_mode) and (path := _path_of(stream, opened)) is not None:
        check_readers(catalog, path, options)
        _check_file(path, key)
    elif stat.S_ISFIFO(opened.st_mode) or (stat.S_ISREG(opened.st_mode) and opened.st_nlink):  # a deleted file is in no source
        check_unknown_origin(catalog, options)


def reveals_key(name: str, data: bytes, key: SigningKey) -> bool:
    """Without its name, a key file looks like any hash, unless it is the home's own."""
    return has_key(name, data) or (len(data) <= SEARCHED_BYTES_MAX and key.seed.hex().encode() in data)


def _check_file(path: Path, key: SigningKey) -> None:
    with suppress(OSError), path.open("rb") as file:  # a folder's files are checked as they are read
        check_bytes(path.name, file.read(SEARCHED_BYTES_MAX + 1), key)


def check_bytes(name: str, data: bytes, key: SigningKey) -> None:
    if reveals_key(name, data, key):
        raise InputError(
            "the data is a private key, or contains one: anyone who reads it gains control of its account",
            hint="store its file privately with: dds backup",
        )


def _status_of(stream: Any) -> os.stat_result | None:
    if getattr(stream, "name", None) is None:  # asking a spooled file for its descriptor would write it to disk
        return None
    with suppress(OSError, ValueError, TypeError, AttributeError):
        return os.fstat(stream.fileno())
    return None


def _path_of(stream: Any, opened: os.stat_result) -> Path | None:
    """The file that it was opened from. Only Linux tells that of a redirected standard input."""
    for each in f"/dev/fd/{stream.fileno()}", stream.name:
        with suppress(OSError, ValueError, TypeError):
            path = Path(os.path.realpath(os.fsdecode(each)))
            if not path.is_relative_to("/dev/fd") and os.path.samestat(opened, path.stat()):
                return path
    return None
