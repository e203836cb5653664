"""Publishing a snapshot of a bucket as a site. It is a public copy: the bucket itself stays encrypted."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Callable, Iterator
from contextlib import aclosing
from dataclasses import replace
from pathlib import Path
from typing import Final

from dds.client.buckets.store import Store
from dds.client.client import Client
from dds.client.pay.offers import Confirm, accept
from dds.client.results import PutOptions
from dds.client.sites.sites import Publication, publish
from dds.primitives.errors import InputError
from dds.runtime.tasks import gather_all
from dds.storage.disk.fileops import disk_errors
from dds.wire.buckets import Object

READS_AT_ONCE: Final = 8
NAME_BYTES_MAX: Final = 255


async def publish_bucket(
    client: Client,
    store: Store,
    bucket: str,
    name: str,
    prefix: str = "",
    *,
    include: Callable[[str, Object], bool] = lambda key, found: True,
    options: PutOptions | None = None,
    confirm: Confirm = accept,
) -> Publication:
    """Make the objects under `prefix`, without it, the newest version of the site `name`. Needs room for them in the home.

    Raises:
        InputError: there are none, or a key is no path. As `publish`.
    """
    with tempfile.TemporaryDirectory(dir=client.home.spool_dir) as scratch:
        root = Path(scratch, "site")
        objects = (each for each in files_of(store, bucket, prefix) if include(*each))

        async def copy() -> None:
            for key, found in objects:
                await _write(store, found, key, root / _path_of(key, prefix))

        await gather_all([copy() for _ in range(READS_AT_ONCE)])
        if not await asyncio.to_thread(root.exists):
            raise InputError(f"bucket {bucket!r} has nothing to publish" + (f" under {prefix!r}" if prefix else ""))
        return await publish(client, root, name, replace(options or PutOptions(), hidden=True), confirm=confirm)


def files_of(store: Store, bucket: str, prefix: str) -> Iterator[tuple[str, Object]]:
    """The objects under `prefix`, without those that stand for directories."""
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
        except (FileExistsError, NotADirectoryError):
            raise InputError(f"the key {key!r} clashes with another one in a site", hint="rename or delete it") from None
        with file:
            async with aclosing(store.read(found)) as chunks:
                async for chunk in chunks:
                    file.write(chunk)
