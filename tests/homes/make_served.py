"""Make a stored home that also has a bucket, a site, posts and its catalog on the network: see README.md."""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import aiohttp

from dds.client.replicated.log.keys import derive_log_key
from dds.primitives.units import MIB
from dds.protocol.store_logs import ROOM_BYTES
from dds.storage.homes.home import Home
from harness.soak.s3_client import Bucket
from tests.homes import filler
from tests.homes.make import contents, pack, write
from tests.vectors.keystream import keystream

SHAPE = ("--nodes", "4", "--regions", "4", "--operators", "4", "--ledger", "embedded", "--epoch", "2")
GEOMETRY = (1, 2)  # the default on four nodes
LOGS = {"default.buckets": ROOM_BYTES, "posts": MIB}
PACKED = {f"packed/{number}": keystream(f"an object {number}", 700) for number in range(12)}
LOGGED = {"logged": b"only in the log", "packed/0": b"overwritten in the log", "empty": b""}
DELETED = "packed/1"  # in the log
OBJECTS = {key: data for key, data in (PACKED | LOGGED).items() if key != DELETED}
POSTS = {f"post-{number}.txt": f"post number {number}".encode() for number in range(3)}
VERSIONS = (b"<h1>first</h1>", b"<h1>second</h1>")
CHECKPOINT = """
import asyncio
from dds.client.buckets.store import open_store
from dds.client.client import open_client
from dds.storage.homes.home import Home

async def main():
    async with open_client(Home.open()) as client, open_store(client) as store:
        await store.maintain()

asyncio.run(main())
"""


class OldProgram:
    def __init__(self, checkout: Path, home: Path) -> None:
        self.environment = {**os.environ, "DDS_HOME": str(home), "PYTHONPATH": f"{checkout}/src"}
        self.command = [sys.executable, "-P", "-m", "dds.apps.cli.main", "--json"]

    def __call__(self, *argv: object) -> Any:
        done = subprocess.run([*self.command, *map(str, argv)], env=self.environment, check=True, stdout=subprocess.PIPE)
        return json.loads(done.stdout)

    async def serve(self, objects: dict[str, bytes], *deleted: str) -> None:
        words, pipe = ("s3", "run", "--port", "0"), asyncio.subprocess.PIPE
        server = await asyncio.create_subprocess_exec(*self.command, *words, env=self.environment, stdout=pipe)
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


def fill(dds: OldProgram, scratch: Path) -> dict[str, str]:
    put = {name: dds("put", "--segment", write(scratch / name, contents()[name]))["content"] for name in ("small", "tree")}
    asyncio.run(dds.serve(PACKED))
    subprocess.run([sys.executable, "-P", "-c", CHECKPOINT], env=dds.environment, check=True)
    asyncio.run(dds.serve(LOGGED, DELETED))
    for page in VERSIONS:
        put["site"] = dds("publish", write(scratch / "site", {"index.html": page}), "--name", "site")["address"]
    for name, data in POSTS.items():
        put[name] = dds("put", "--append-log", write(scratch / name, {"": data}))["content"]
    dds("catalog", "sync")
    return put


def main(checkout: Path, archive: Path) -> None:
    with tempfile.TemporaryDirectory() as directory:
        home = Home.open(Path(directory) / "home")
        dds = OldProgram(checkout, home.root)
        dds("devnet", "up", *SHAPE)
        try:
            put = fill(dds, Path(directory))
        finally:
            dds("devnet", "down")
        (home.root / "contents.json").write_text(json.dumps(put | {"stopped_s": time.time()}))
        keys = [derive_log_key(home.identity(), home.client_config().network, *each) for each in LOGS.items()]
        filler.remove(home.root, [(key.signer.public.hex(), key.room_bytes, *GEOMETRY) for key in keys])
        pack(home.root, archive)


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("checkout", type=Path)
    parser.add_argument("archive", type=Path)
    arguments = parser.parse_args()
    main(arguments.checkout.resolve(), arguments.archive)
