"""Publishes a snapshot of a bucket as a site. The site is a public copy: the bucket itself stays encrypted."""

from __future__ import annotations

import asyncio
import gzip
import tempfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import aclosing
from dataclasses import replace
from pathlib import Path
from typing import Final

from dds.client.buckets.store import Store
from dds.client.payment.offers import Confirm, accept
from dds.client.results import PutOptions
from dds.client.session import ClientSession
from dds.client.sites.sites import Publication, publish
from dds.primitives.errors import InputError
from dds.primitives.units import GIB, MIB, human_bytes
from dds.runtime.tasks import finished, gather_all
from dds.storage.disk.fileops import disk_errors
from dds.wire.buckets import Object

READS_AT_ONCE: Final = 8
NAME_BYTES_MAX: Final = 255
DECODED_BYTES_MAX: Final = 5 * GIB  # per object that is stored compressed


async def publish_bucket(
    client: ClientSession,
    store: Store,
    bucket: str,
    name: str,
    prefix: str = "",
    *,
    include: Callable[[str, Object], bool] = lambda key, found: True,
    options: PutOptions | None = None,
    confirm: Confirm = accept,
) -> Publication:
    """Publish the objects under `prefix`, with the prefix stripped, as the site `name`. They are copied to the home's disk
    first. A site has no Content-Encoding, so compressed objects are decompressed.

    Raises:
        InputError: there are none, a key is not a valid path, or an object cannot be decompressed. As `publish`.
    """
    with tempfile.TemporaryDirectory(dir=client.home.spool_dir) as scratch:
        root = Path(scratch, "site")
        objects = (each for each in files_of(store, bucket, prefix) if include(*each))

        async def copy() -> None:
            for key, found in objects:
                path, layers = root / _path_of(key, prefix), _gzip_layers(key, found)
                await _write(store, found, key, path)
                for _ in range(layers):
                    await finished(asyncio.to_thread(_decompress, path, key))

        await gather_all([copy() for _ in range(READS_AT_ONCE)])
        if not await asyncio.to_thread(root.exists):
            raise InputError(f"bucket {bucket!r} has nothing to publish" + (f" under {prefix!r}" if prefix else ""))
        return await publish(
            client, root, name, replace(options or PutOptions(), hidden=True), confirm=confirm, allow_empty=True
        )


def files_of(store: Store, bucket: str, prefix: str) -> Iterator[tuple[str, Object]]:
    """Return the objects under `prefix`, without directory markers."""
    after = ""
    while (page := store.list(bucket, prefix, after=after)).items:
        yield from (each for each in page.items if not each[0].endswith("/"))
        after = page.last


def _path_of(key: str, prefix: str) -> str:
    path = key[len(prefix) :].removeprefix("/" if prefix else "")
    if any(part in ("", ".", "..") or len(part.encode()) > NAME_BYTES_MAX for part in path.split("/")):
        raise InputError(f"the key {key!r} is not a valid path in a site", hint="rename or delete that object")
    return path


async def _write(store: Store, found: Object, key: str, path: Path) -> None:
    with disk_errors(f"writing {path}"):
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            file = path.open("xb")
        except FileExistsError, NotADirectoryError:
            raise InputError(f"the key {key!r} clashes with another one in a site", hint="rename or delete it") from None
        with file:
            async with aclosing(store.read(found)) as chunks:
                async for chunk in chunks:
                    file.write(chunk)


def _gzip_layers(key: str, found: Object) -> int:
    """Count the gzip encodings. Like browsers, ignore values that are not a compression, such as a misplaced "utf-8"."""
    names = [each.strip() for each in found.meta.get("content-encoding", "").lower().split(",")]
    for name in {"br", "zstd", "deflate", "compress"}.intersection(names):
        hint = "store it uncompressed, or with gzip"
        raise InputError(f"the object {key!r} has Content-Encoding: {name}, which a site cannot serve", hint=hint)
    return sum(name in ("gzip", "x-gzip") for name in names)


def _decompress(path: Path, key: str) -> None:
    with disk_errors(f"writing {path}"), gzip.open(path) as stored:
        path.unlink()
        with path.open("xb") as plain:
            try:
                while chunk := stored.read(MIB):
                    plain.write(chunk)
                    if plain.tell() > DECODED_BYTES_MAX:
                        raise InputError(f"the object {key!r} decompresses to more than {human_bytes(DECODED_BYTES_MAX)}")
            except gzip.BadGzipFile, EOFError, zlib.error:
                hint = "correct its Content-Encoding, or store it again"
                raise InputError(f"the object {key!r} has Content-Encoding: gzip, but is not gzip", hint=hint) from None
