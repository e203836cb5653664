"""Make the home of make_erasing.py under a replaced working key, with a job, a kept key and a removal: see README.md."""

from __future__ import annotations

import asyncio
import shutil
import sys
from pathlib import Path
from typing import Any

from tests.e2e import killed_protect
from tests.homes import make_erasing, make_shared
from tests.homes.make import write
from tests.homes.make_shared import dds
from tests.vectors.keystream import keystream

PASSPHRASE = b"correct horse battery"
BACKUP = "keys.age"  # the archive has it inside the home
PUT = ("--term", "1y", "--segment", "--yes")
INHERITED = {
    f"{key}-{kind}": {"file": keystream(f"{key} {kind}", 3_000)}
    for key in ("root", "revoked")
    for kind in ("public", "private")
}
ALBUM = {"first": keystream("the first of an album", 4_000)}
REMOVED = {"letter": keystream("a removed letter", 5_000)}
MANY = {f"{n // 100}/{n % 100}": b"file %d" % n for n in range(4_200)}  # a segment holds 4,096 blocks


async def replace_key(home: Path, scratch: Path) -> dict[str, str]:
    """Returns the links of what the earlier keys have stored."""
    links = {}

    async def put(key: str) -> None:
        for kind in ("public", "private"):
            name = f"{key}-{kind}"
            links[name] = (await dds(home, "put", write(scratch / name, INHERITED[name]), f"--{kind}", *PUT))["link"]

    passphrase = "--passphrase-file", write(scratch / "passphrase", {"": PASSPHRASE})
    await dds(home, "key", "backup", scratch / BACKUP, *passphrase)
    await put("root")
    await dds(home, "key", "protect", "--backup", scratch / BACKUP, *passphrase, "--yes")
    await put("revoked")
    await dds(home, "key", "revoke", "main", "--unused", "--backup", scratch / BACKUP, *passphrase, "--yes")
    return links


async def kill_put(home: Path, source: Path) -> None:
    words = "dds.client.write.job.Job.stored", "put", source, "--public", *PUT, "--home", home
    killed = await asyncio.create_subprocess_exec(sys.executable, "-P", killed_protect.__file__, *words)
    assert await killed.wait() == killed_protect.KILLED


async def fill(home: Path, scratch: Path) -> dict[str, Any]:
    inherited = await replace_key(home, scratch)
    await dds(home, "wallet", "notice", "14d", "--yes")  # a devnet's is two hours
    stored = await make_shared.fill(home, scratch, "--backup", scratch / BACKUP, "--passphrase-file", scratch / "passphrase")
    album = await dds(home, "put", write(scratch / "album", ALBUM), "--keep-key", *PUT)
    await dds(home, "put", write(scratch / "letters", REMOVED), "--public", *PUT)
    await dds(home, "rm", "letters", "--yes")
    await kill_put(home, write(scratch / "many", MANY))
    (job,) = (await dds(home, "job", "list"))["jobs"]
    (removed,) = (row for row in (await dds(home, "list", "--removed"))["removed"] if row["name"] == "letters")
    shutil.copy(scratch / BACKUP, home)
    return stored | {"inherited": inherited, "album": album["link"], "job": job, "removed": removed}


if __name__ == "__main__":
    asyncio.run(make_erasing.main(Path(sys.argv[1]), fill))
