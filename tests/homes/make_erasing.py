"""Make the home of make_shared.py with an added disk, escrows and an interrupted erasure: see README.md."""

from __future__ import annotations

import asyncio
import json
import os
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from dds import Client
from dds.client.session import open_client
from dds.devnet.guard import guard
from dds.runtime.tasks import cancel_all
from dds.storage.homes.home import Home
from tests.homes.make import contents, pack, write
from tests.homes.make_shared import BUILDER, SHAPE, dds, fill

ERASED = "monday"  # its photo must stay, for "tuesday"
NODE = "node-01"  # has the added disk
ESCROW_ECHO = "0.001"  # renews the owner's logs for some months
DISK = "second-disk"
DISK_LINK = f"devnet/nodes/{NODE}/store/disks/2"
LARGE = contents()["large"][""][:600_000]  # only large fragments go to an added disk


async def add_disk(home: Path, scratch: Path) -> None:
    (home / DISK).mkdir()
    (operator := scratch / "operator").mkdir()
    (operator / "node").symlink_to(home / "devnet/nodes" / NODE)
    await dds(operator, "node", "add-disk", home / DISK, "--capacity", "20GiB", "--yes")
    await dds(home, "devnet", "kill", NODE)
    await dds(home, "devnet", "start", NODE)


async def interrupt_erasure(home: Path, content: str) -> None:
    async with Client(home) as client, open_client(Home.open(home)) as watcher:
        erasing = asyncio.create_task(client.remove(content, erase=True))
        while not watcher.catalog.removed.erasures():
            assert not erasing.done(), erasing.result()
            await asyncio.sleep(0)
        await cancel_all([erasing])
        assert watcher.catalog.removed.erasures()


async def listed(home: Path, key: str, *command: str) -> dict[str, list[dict[str, Any]]]:
    return {name: (await dds(home / name, *command))[key] for name in (".", BUILDER)}


async def main(archive: Path, fill: Callable[[Path, Path], Awaitable[dict[str, Any]]] = fill) -> None:
    with tempfile.TemporaryDirectory() as directory, guard(home := Path(directory, "home")):
        scratch = Path(directory)
        await dds(home, "devnet", "up", *SHAPE)
        await add_disk(home, scratch)
        stored = await fill(home, scratch)
        large = write(scratch / "large", {"": LARGE})
        stored["large"] = (await dds(home, "put", large, "--class", "custom", "-k", 1, "-m", 3, "--yes"))["content"]
        assert list((home / DISK).rglob("*.frag"))
        for name, contracts in (await listed(home, "contracts", "contract", "list")).items():
            for contract in contracts:
                await dds(home / name, "contract", "topup", contract["contract"], ESCROW_ECHO, "--yes")
        await dds(home, "renew", "--auto", "off", "--yes")  # so that the owner's dates rest on the escrows
        await dds(home, "catalog", "sync")
        stored["erased"] = stored["links"].pop(ERASED)
        await interrupt_erasure(home, stored["erased"])
        stored["rows"] = await listed(home, "contents", "list")
        stored["contracts"] = await listed(home, "contracts", "contract", "list")
        await dds(home, "devnet", "down")
        (home / "contents.json").write_text(json.dumps(stored | {"stopped_s": time.time()}))
        link = home / DISK_LINK
        relink(link, os.path.relpath(link.resolve(), link.parent))  # tarfile does not extract an absolute link
        pack(home, archive)


def relink(link: Path, target: Path | str) -> None:
    link.unlink()
    link.symlink_to(target)


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1])))
