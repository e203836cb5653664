"""Make the home of make_shared.py with a backup, a share and a second home of its key: see README.md."""

from __future__ import annotations

import asyncio
import json
import os
import runpy
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from dds.devnet.guard import guard
from tests.homes.make import EARLIER_CLOCK, pack, write
from tests.homes.make_replaced import BACKUP, PASSPHRASE
from tests.homes.make_shared import BUILDER, SHAPE, dds, fill
from tests.vectors.keystream import keystream

LAPTOP = "laptop"  # the second home, inside the first
AGE_S = 400 * 86_400  # of the home when it is made, so that its test never runs at the real time
PAPERS = {f"papers/{n}": keystream(f"a paper {n}", 1_500) for n in range(4)}
KEPT = {".hidden": b"a setting", "letters/to-anna": keystream("a shared letter", 2_000)}
VERSIONS = (  # of the backup "documents", with the home that ran it
    (".", KEPT | PAPERS),
    (".", KEPT | PAPERS | {"notes": b"added at the desk"}),
    (LAPTOP, KEPT | PAPERS | {"notes": b"changed on the laptop"}),
    (".", KEPT | {"notes": b"changed on the laptop"}),  # much smaller, so the one before it is held
)
EXCLUDED = {"draft.tmp": b"never stored"}
SHARED = "letters/to-anna"
TWICE = {"map": keystream("a map in both homes", 6_000)}
REPORTS = {
    "list": ("list",),
    "versions": ("versions", "documents"),
    "shares": ("share", "--list"),
    "wallet": ("wallet", "show"),
    "contracts": ("contract", "list"),
    "operator": ("wallet", "show", "--wallet", "operator-0"),
}


async def back_up(home: Path, scratch: Path, files: dict[str, bytes], *options: object) -> dict[str, Any]:
    """Changes only the files that differ, as a user does."""
    folder, files = scratch / "documents", files | EXCLUDED
    present = {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}
    for name in present.keys() - files.keys():
        (folder / name).unlink()
    return await dds(home, "backup", write(folder, dict(files.items() - present.items())), "--yes", *options)


async def reports(home: Path) -> dict[str, Any]:
    """What each of the two homes shows. Only the first has the operators' wallets."""
    asked = [(whose, name) for whose in (".", LAPTOP) for name in REPORTS if (whose, name) != (LAPTOP, "operator")]
    asked.sort(key=lambda each: each[1] not in ("wallet", "operator", "contracts"))  # before any upkeep that costs money
    return {f"{whose}/{name}": await dds(home / whose, *REPORTS[name]) for whose, name in asked}


async def use_two_homes(home: Path, scratch: Path) -> dict[str, Any]:
    passphrase = "--passphrase-file", write(scratch / "passphrase", {"": PASSPHRASE})
    await dds(home, "key", "backup", scratch / BACKUP, *passphrase)
    await dds(home / LAPTOP, "key", "restore", scratch / BACKUP, *passphrase)
    (scratch / BACKUP).rename(home / BACKUP)
    backups = []
    for whose, files in VERSIONS:
        options = () if backups else ("--exclude", "*.tmp", "--keep-last", len(VERSIONS))
        backups.append((await back_up(home / whose, scratch, files, *options))["link"])
    share = await dds(home, "share", f"documents/{SHARED}", "--term", "90d", "--yes")
    for whose, name, term in ((".", "desk-map", "60d"), (LAPTOP, "laptop-map", "3y")):
        twice = await dds(home / whose, "put", write(scratch / name, TWICE), "--public", "--segment", "--term", term, "--yes")
    for whose in (".", LAPTOP, "."):
        await dds(home / whose, "catalog", "sync")
    return {"backups": backups, "share": share["link"], "twice": twice["content"]}


async def main(archive: Path, ledger: str) -> None:
    with tempfile.TemporaryDirectory() as directory, guard(home := Path(directory, "home")):
        scratch = Path(directory)
        clock = write(scratch / "clock/sitecustomize.py", {"": EARLIER_CLOCK.format(seconds=AGE_S).encode()})
        os.environ["PYTHONPATH"] += f"{os.pathsep}{clock.parent}"
        runpy.run_path(str(clock))
        await dds(home, "devnet", "up", *SHAPE, "--ledger", ledger)
        stored = await fill(home, scratch) | await use_two_homes(home, scratch)
        stored["rows"] = {whose: (await dds(home / whose, "list"))["contents"] for whose in (".", BUILDER)}
        stored["reports"] = await reports(home)
        await dds(home, "devnet", "down")
        (home / "contents.json").write_text(json.dumps(stored | {"stopped_s": time.time()}))
        pack(home, archive)


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), sys.argv[2]))
