"""Two homes of one key with a backup and a share (tests/homes/README.md) show what release 0.4 showed, and go on working."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from dds import Client, get_all
from dds.devnet.guard import guard
from dds.engines.nats_net import CONFIG_NAME
from dds.runtime import processes
from tests.e2e.test_shared_home import Stored, check_servers, new_home
from tests.e2e.test_stored_homes import files_of, unpack
from tests.e2e.test_upgraded_home import running_at
from tests.homes.make import write
from tests.homes.make_backups import LAPTOP, SHARED, TWICE, VERSIONS, back_up, reports
from tests.homes.make_replaced import BACKUP, PASSPHRASE
from tests.homes.make_shared import BUILDER, dds
from tests.support.archives import extract
from tests.support.patience import HANG_S

pytestmark = pytest.mark.e2e

EMBEDDED = Path(__file__).parents[1] / "homes" / "68cee4a2.tar.xz"
ON_NATS = EMBEDDED.with_name("68cee4a2-nats.tar.xz")
UNSTABLE = {"looked_ms", "health", "live", "time", "notes", "erase", "restore"}  # by the clock, its zone, or the home's path


def without_forecasts(listing: dict[str, Any]) -> dict[str, Any]:
    def prepaid(row: dict[str, Any]) -> dict[str, Any]:
        skipped = ("kept_until", "stored_until", *(("renews", "todo") if row.get("name", "").startswith("share/") else ()))
        return {key: value for key, value in row.items() if not key.startswith(skipped)}

    histories = [each | {"summary": prepaid(each["summary"])} for each in listing["histories"]]
    return listing | {"contents": {row["content"]: prepaid(row) for row in listing["contents"]}, "histories": histories}


def changed(old: Any, new: Any, path: str = "") -> Iterator[str]:
    """A later release may add fields."""
    if isinstance(old, dict) and isinstance(new, dict):
        for key in old.keys() - UNSTABLE:
            yield from changed(old[key], new.get(key, "absent"), f"{path}/{key}")
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for index, pair in enumerate(zip(old, new, strict=True)):
            yield from changed(*pair, f"{path}/{index}")
    elif old != new:
        yield f"{path}: {old!r} became {new!r}"


@dataclass
class BackedUp(Stored):
    backups: list[str]  # the links of VERSIONS
    share: str
    twice: str  # the ContentID that both homes have put
    reports: dict[str, Any]

    async def check_versions(self, home: Path) -> None:
        """Each by its date, and with the key that the home knows."""
        versions = (await dds(home, "versions", "documents"))["versions"][: -len(VERSIONS) - 1 : -1]
        for version, link, (_, files) in zip(versions, self.backups, VERSIONS, strict=True):
            assert link.startswith(version["content"])
            await dds(home, "get", "documents", "--at", version["time"], "-o", out := home / version["content"])
            assert files_of(out) == files

    async def continue_backup(self, home: Path, scratch: Path) -> None:
        """From another path, under the same key and with the stored options."""
        files = VERSIONS[-1][1] | {"later": b"added by a later release"}
        made = await back_up(home, scratch, files)
        assert made["link"].partition("#")[2] == self.backups[0].partition("#")[2]
        await dds(home, "get", "documents", "-o", scratch / "newest")
        assert files_of(scratch / "newest") == files

    async def remove_one_name(self, home: Path) -> None:
        """The laptop's name keeps the content, and its three years."""
        await dds(home, "rm", "desk-map", "--yes")
        (row,) = (await dds(home / LAPTOP, "list", self.twice))["contents"]
        (old,) = (each for each in self.rows["."] if each["content"] == self.twice)
        assert (row["name"], row["paid_until_ms"]) == ("laptop-map", old["paid_until_ms"])


def move_nats(home: Path) -> None:
    for config in home.glob(f"devnet/ledger/nats-*/{CONFIG_NAME}"):
        store = config.with_name("js")
        assert store.is_dir()
        config.write_text(re.sub(r'store_dir: "[^"]*"', f'store_dir: "{store}"', config.read_text()))


@pytest.mark.parametrize("archive", [EMBEDDED, ON_NATS], ids=["embedded", "nats"])
async def test_two_homes_of_one_key_keep_their_balances_dates_backup_and_share(archive: Path, tmp_path: Path) -> None:
    home = unpack(archive, tmp_path)
    move_nats(home)
    stored = BackedUp(**json.loads((home / "contents.json").read_text()))
    for whose in (".", LAPTOP):  # 0.4 compared neighbouring versions, also across homes
        desks_last, laptops, *_ = stored.reports[f"{whose}/versions"]["versions"]
        desks_last["changes"] |= {"changed": 1, "examples": ["notes", "papers/0", "papers/1"]}
        laptops |= {"change": "oldest", "changes": None}
        # Its forecast of a contract left out the renewal budget, which that of the objects counted.
        (contract,) = stored.reports[f"{whose}/contracts"]["contracts"]
        (contract["renewed_until"],) = {row["kept_until"] for row in stored.reports[f"{whose}/list"]["contents"]}
    with guard(home):
        async with running_at(home, stored.stopped_s, 3 * HANG_S):
            shown = await reports(home)
            (share,) = (row for row in shown[f"{LAPTOP}/list"]["contents"] if row["name"].startswith("share/"))
            assert not share["renews"] and share["stored_until_ms"] == share["paid_until_ms"]
            for each in (
                stored.reports,
                shown,
            ):  # the first home's list has ended the share's renewal, and so the forecasts differ
                each[f"{LAPTOP}/list"] = without_forecasts(each[f"{LAPTOP}/list"])
            assert list(changed(stored.reports, shown)) == []
            if archive == ON_NATS:  # the other host has the same ledger, and writes alone
                (host,) = processes.find([home / "devnet/ledger/host-0"]).values()
                processes.kill([host])
            await stored.continue_backup(home / LAPTOP, tmp_path)
            await stored.check_versions(home)
            await stored.remove_one_name(home)
            page = write(tmp_path / "version-4", {"index.html": b"4"})
            assert (await dds(home / BUILDER, "publish", page, "--name", "blog", "--yes"))["version"] == 4

            await stored.check(home, stranger := new_home(home, "stranger"))
            async with Client(stranger) as client:
                assert await client.read(stored.share) == VERSIONS[-1][1][SHARED]
                assert await client.read(f"{stored.twice}/map") == TWICE["map"]
            await check_servers(home)
            assert (await dds(home, "ledger", "verify", "--all"))["holds"]


def test_the_key_backup_and_the_stopped_nodes_give_every_version(tmp_path: Path) -> None:
    extract(EMBEDDED, tmp_path)
    how = {"backup": shutil.move(tmp_path / "home" / BACKUP, tmp_path), "passphrase": PASSPHRASE.decode()}
    result = get_all(
        tmp_path / "out", home=tmp_path / "none", stores=[tmp_path / "home/devnet/nodes"], all_versions=True, **how
    )
    trees = *sorted(tmp_path.glob("out/*/documents~*"), key=lambda each: each.name[-18:]), tmp_path / "out/objects/documents"
    assert [*map(files_of, trees)] == [files for _, files in VERSIONS]
    assert not result.missing and (tmp_path / "out/shares/to-anna").read_bytes() == VERSIONS[-1][1][SHARED]
