"""Make a stored home whose objects share segments and packs, with the `dds` on PYTHONPATH: see README.md."""

from __future__ import annotations

import asyncio
import json
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from hashlib import sha256
from pathlib import Path
from typing import Any

import aiohttp

from dds import Client
from dds.client.buckets.store import open_store
from dds.client.session import open_client
from dds.devnet.guard import guard
from dds.storage.homes.home import Home
from harness.soak import commands
from harness.soak.s3_client import served
from tests.homes.make import PRIVATE, pack, write
from tests.homes.make_served import DELETED, LOGGED, PACKED
from tests.support.network.blossom_kit import Person
from tests.vectors.keystream import keystream

SHAPE = ("--nodes", "4", "--regions", "4", "--operators", "4", "--ledger", "embedded", "--epoch", "3600")
PHOTO = keystream("a shared photo", 70_000)
FILES = {
    "monday": {"photo": PHOTO, "draft": keystream("a draft", 9_000)},
    "tuesday": {"photo": PHOTO, "notes": b"kept for ten years"},
    "diary": PRIVATE,
    **{f"{where}-{n}": {"": f"{where} post {n}".encode()} for where in ("packed", "logged") for n in range(3)},
    **{f"version-{n}": {"index.html": f"<h1>{n}</h1>".encode(), "logo": keystream("a logo", 6_000)} for n in (1, 2, 3)},
}
UPLOADS = {  # by user: one that is packed, and one in the log
    "first": (b"uploaded by both", b"a later upload"),
    "second": (b"uploaded by both", FILES["logged-0"][""]),
}
BUILDER = "builder"  # the build server's home, inside the owner's


async def dds(home: Path, *words: object) -> Any:
    process = await commands.start(home, console := home.parent / "console.log", *map(str, words))
    out = await process.stdout.read()
    assert await process.wait() == 0, (words, out, console.read_text())
    process.stdin.close()
    return json.loads(out)


@asynccontextmanager
async def gateway(home: Path) -> AsyncIterator[aiohttp.ClientSession]:
    process = await commands.start(home, home.parent / "console.log", "gateway", "run", "--port", "0", "--uploads", "anyone")
    try:
        port = (await commands.result_of(process))["port"]
        async with aiohttp.ClientSession(f"http://127.0.0.1:{port}", raise_for_status=True) as session:
            yield session
    finally:
        process.terminate()
        await process.wait()


async def fill(home: Path, scratch: Path, *as_root: object) -> dict[str, Any]:
    """`as_root`: the options by which a home with a working key opens its backup."""
    links, paths = {}, {name: write(scratch / name, files) for name, files in FILES.items()}

    async def put(*names: str, **options: Any) -> None:
        async with Client(home) as client:
            for name in names:
                links[name] = (await client.put(paths[name], **options)).link

    async def post(where: str, upload: int, objects: dict[str, bytes], *deleted: str) -> None:
        async with served(home, scratch / "console.log", print) as bucket:
            await bucket.create()
            for key, data in objects.items():
                await bucket.put(key, data)
            for key in deleted:
                await bucket.delete(key)
        await put(*(name for name in FILES if name.startswith(where)), segment=False)
        async with gateway(home) as session:
            for user, blobs in UPLOADS.items():
                token = Person(user).token("upload", sha256(blobs[upload]).hexdigest())
                (await session.put("/upload", data=blobs[upload], headers=token)).release()

    await dds(home, "catalog", "sync")
    await post("packed", 0, PACKED)
    async with open_client(Home.open(home)) as client, open_store(client) as store:
        await store.maintain()
        await client.pack()
    await dds(home, "renew", links["packed-0"], "--term", "2y", "--yes")
    await put("monday", segment=True)
    await put("tuesday", segment=True, term="10y")
    await put("diary", segment=True, private=True, term="1y")
    for name, publisher in (("version-1", home), ("version-2", home), ("version-3", home / BUILDER)):
        if publisher != home:
            await dds(home, "site", "key", "blog", "--budget", "5", "--out", publisher, *as_root)
        site = await dds(publisher, "publish", paths[name], "--name", "blog", "--term", "1y", "--yes")
        links[name] = site["content"]
    await post("logged", 1, LOGGED, DELETED)
    await dds(home, "catalog", "sync")
    rows = {name: (await dds(home / name, "list"))["contents"] for name in (".", BUILDER)}
    return {"links": links, "address": site["address"], "rows": rows}


async def main(archive: Path) -> None:
    with tempfile.TemporaryDirectory() as directory, guard(home := Path(directory, "home")):
        await dds(home, "devnet", "up", *SHAPE)
        stored = await fill(home, Path(directory))
        await dds(home, "devnet", "down")
        (home / "contents.json").write_text(json.dumps(stored | {"stopped_s": time.time()}))
        pack(home, archive)


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1])))
