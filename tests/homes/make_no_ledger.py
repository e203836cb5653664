"""Make the stored homes of a network without a ledger, with the program of release 0.4: see README.md."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import aiohttp

from dds.client.replicated.log.keys import derive_log_key
from dds.protocol.store_logs import ROOM_BYTES
from dds.storage.homes.home import Home
from harness.soak.s3_client import Bucket
from tests.homes import filler
from tests.homes.make import CLASS, PRIVATE, contents, pack, write
from tests.homes.make_served import DELETED, LOGGED, PACKED, POSTS, VERSIONS, OldProgram
from tests.vectors.keystream import keystream

NETWORK = "village"
NODES = ("node-0", "node-1", "node-2", "node-3")
OWNER, LATE = "owner", "late"
FILES = {
    OWNER: {"tree": contents()["tree"], "diary": PRIVATE, **{name: {"": data} for name, data in POSTS.items()}},
    LATE: {"letter": {"": keystream("a letter", 40_000)}, "diary": {"page": b"written before a long journey"}},
}
PHOTO = keystream("a photo", 30_000)
BACKUPS = ({"photo": PHOTO, "notes": b"monday"}, {"photo": PHOTO, "notes": b"tuesday"})
CHECKPOINT = """
import asyncio
from dds.client.buckets.store import open_store
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.storage.homes.home import Home

async def main():
    options = PutOptions(class_name="custom", k=2, m=1)
    async with open_client(Home.open()) as client, open_store(client, options=options) as store:
        await store.maintain()

asyncio.run(main())
"""


async def serve(dds: OldProgram, objects: dict[str, bytes], *deleted: str) -> None:
    words, pipe = ("s3", "run", "--port", "0", *CLASS), asyncio.subprocess.PIPE
    server = await asyncio.create_subprocess_exec(*dds.command, *words, env=dds.environment, stdout=pipe)
    try:
        async with aiohttp.ClientSession() as session:
            bucket = Bucket(session, json.loads(await server.stdout.readline()))
            await bucket.create()
            for key, data in objects.items():
                await bucket.put(key, data)
            for key in deleted:
                await bucket.delete(key)
    finally:
        server.terminate()
        await server.wait()


def fill(dds: OldProgram, owner: str, scratch: Path) -> dict[str, Any]:
    links = {}
    for name, files in FILES[owner].items():
        put = dds("put", *CLASS, *(["--private"] if name == "diary" else []), write(scratch / name, files))
        links[name] = put.get("link") or put["content"]
    for page in VERSIONS:
        site = dds("publish", *CLASS, write(scratch / "site", {"index.html": page + owner.encode()}), "--name", "site")
    if owner == OWNER:
        for files in BACKUPS:
            dds("backup", *CLASS, write(scratch / "documents", files), "--keep-last", "5")
        asyncio.run(serve(dds, PACKED))
        subprocess.run([sys.executable, "-P", "-c", CHECKPOINT], env=dds.environment, check=True)
    asyncio.run(serve(dds, LOGGED, DELETED))
    dds("catalog", "sync")
    return {"links": links, "address": site["address"], "rows": dds("list")["contents"]}


def main(checkout: Path, archive: Path) -> None:
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory) / "home"
        programs = {name: OldProgram(checkout, root / name) for name in (*NODES, OWNER, LATE)}
        with ExitStack() as running:
            peers: list[str] = []
            for name in NODES:
                labels = ("--region", name, "--operator", name, "--subnet", name, "--capacity", "2GiB")
                made = programs[name]("node", "init", "--network", NETWORK, *labels, *peers)
                peers += ["--bootstrap", made["address"]]
                programs[name]("service", "start")
                running.callback(programs[name], "service", "stop")
            invitation, stored = programs[NODES[-1]]("network", "invite")["invitation"], {}
            for owner in FILES:
                programs[owner]("network", "join", invitation)
                stored[owner] = fill(programs[owner], owner, Path(directory) / owner)
        (root / "contents.json").write_text(json.dumps(stored))
        keys = [derive_log_key(Home.open(root / owner).identity(), NETWORK, "default.buckets", ROOM_BYTES) for owner in FILES]
        filler.remove(root, [(key.signer.public.hex(), key.room_bytes, 2, 1) for key in keys])
        pack(root, archive)


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]))
