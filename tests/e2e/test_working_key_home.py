"""A home of rules 10 with a replaced working key (tests/homes/README.md) goes on working after its ledger's conversion."""

from __future__ import annotations

import json
import os
import shutil
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from dds import Client
from dds.devnet.guard import guard
from dds.storage.client_state.put_jobs import job_id
from dds.storage.homes.home import Home
from tests.e2e.test_shared_home import check_servers, new_home
from tests.e2e.test_stored_homes import REPLACED, files_of, unpack
from tests.e2e.test_upgraded_home import Recorded, running_at
from tests.homes.make import write
from tests.homes.make_erasing import DISK_LINK, relink
from tests.homes.make_replaced import ALBUM, BACKUP, INHERITED, MANY, PASSPHRASE, PUT, REMOVED
from tests.homes.make_shared import BUILDER, dds
from tests.support.patience import HANG_S

pytestmark = pytest.mark.e2e


@dataclass
class Replaced(Recorded):
    inherited: dict[str, str]  # links, by name
    album: str
    job: dict[str, Any]  # of `dds job list`
    removed: dict[str, Any]  # of `dds list --removed`

    def move_sources(self, home: Path, directory: Path) -> None:
        """The directory that the old release put from is gone, and tests that run at once cannot share it."""
        old = Path(self.job["path"])
        new = directory.resolve() / old.name
        ids = [job_id(str(each), is_private=False) for each in (new, old)]
        albums = [os.fsencode(each.with_name("album")) for each in (new, old)]
        with closing(sqlite3.connect(Home.open(home).catalog_file)) as db, db:
            assert db.execute("UPDATE put_jobs SET path = ?, job = ? WHERE job = ?", [os.fsencode(new), *ids]).rowcount == 1
            assert db.execute("UPDATE job_segments SET job = ? WHERE job = ?", ids).rowcount == 1
            for table in ("kept_salts", "sources"):
                assert db.execute(f"UPDATE {table} SET path = ? WHERE path = ?", albums).rowcount == 1
        self.job["path"] = str(new)

    async def check_unfinished(self, home: Path) -> None:
        (job,) = (await dds(home, "job", "list"))["jobs"]
        assert job.items() >= self.job.items()
        (row,) = (each for each in (await dds(home, "list", "--removed"))["removed"] if each["name"] == "letters")
        assert row["restorable_until_ms"] >= self.removed["restorable_until_ms"]

    async def finish_job(self, home: Path) -> None:
        put = await dds(home, "put", write(Path(self.job["path"]), MANY), "--public", *PUT)
        assert put["reused_bytes"] > put["unique_bytes"] // 10 and put["payment"]["segments"] == 1
        assert not (await dds(home, "job", "list"))["jobs"]
        assert await fetched(home, put["link"]) == MANY

    async def put_under_kept_key(self, home: Path) -> None:
        files = ALBUM | {"second": b"added by a later release"}
        put = await dds(home, "put", write(Path(self.job["path"]).with_name("album"), files), "--private", *PUT)
        assert put["link"].partition("#")[2] == self.album.partition("#")[2]
        assert await fetched(home, put["link"]) == files

    async def restore_removal(self, home: Path) -> None:
        await dds(home, "restore", "letters", "--yes")
        (row,) = (each for each in (await dds(home, "list"))["contents"] if each["name"] == "letters")
        assert row["paid_until_ms"] > self.removed["restorable_until_ms"]
        assert await fetched(home, row["content"]) == REMOVED

    async def read_inherited(self, home: Path) -> None:
        """The links of private objects follow from the secrets that the catalog has inherited."""
        links = {each["link"] for each in (await dds(home, "key", "list"))["contents"]}
        assert links >= {self.inherited["root-private"], self.inherited["revoked-private"], self.album}
        async with Client(home) as client:
            for name, link in self.inherited.items():
                content, mark, key = link.partition("#")
                assert await client.read(f"{content}/file{mark}{key}") == INHERITED[name]["file"]


async def fetched(home: Path, link: str) -> dict[str, bytes]:
    """As a stranger gets it."""
    stranger = new_home(home, link.partition("#")[0])
    await dds(stranger, "get", link, "-o", stranger / "out")
    return files_of(stranger / "out")


async def test_a_home_of_rules_10_keeps_its_job_kept_key_removal_and_what_earlier_keys_stored(tmp_path: Path) -> None:
    home = unpack(REPLACED, tmp_path)
    relink(home / DISK_LINK, (home / DISK_LINK).resolve())
    stored = Replaced(**json.loads((home / "contents.json").read_text()))
    stored.move_sources(home, tmp_path)
    backup = "--backup", shutil.move(home / BACKUP, tmp_path), "--passphrase-file", write(tmp_path / "words", {"": PASSPHRASE})

    with guard(home):
        async with running_at(home, stored.stopped_s, 2 * HANG_S):
            await stored.finish_erasure(home, by_daemon=True)
            await stored.check_dates_and_escrows(home)
            await stored.check_unfinished(home)
            await stored.read_inherited(home)
            await stored.restore_removal(home)
            await stored.finish_job(home)
            await stored.put_under_kept_key(home)
            page = write(tmp_path / "version-4", {"index.html": b"4"})
            assert (await dds(home / BUILDER, "publish", page, "--name", "blog", "--yes"))["version"] == 4
            await stored.check(home, new_home(home, "after"))

            restored = new_home(home, "restored", with_key=True)
            shutil.copy(home / "working-key.json", restored)
            await stored.check_list(restored, ".")
            await stored.read_inherited(restored)
            await check_servers(restored)
            await dds(home, "key", "add", "laptop", *backup)  # the old release's backup still holds the root
            assert (await dds(home, "ledger", "verify"))["holds"]
            await stored.read_from_added_disk(home)
