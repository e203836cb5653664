"""A home of rules 9 (tests/homes/README.md) loses nothing when its ledger is converted."""

from __future__ import annotations

import asyncio
import json
import re
import sys
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from dds import Client
from dds.client.session import open_client
from dds.devnet.devnet import Devnet
from dds.devnet.guard import guard
from dds.primitives.cid import parse_cid
from dds.primitives.errors import NotFoundError
from dds.storage.fragments.fsck import fsck
from dds.storage.homes.home import Home
from tests.e2e import killed_protect
from tests.e2e.test_rules_change import POLL_S, set_clock_back
from tests.e2e.test_shared_home import Stored, check_servers, new_home
from tests.e2e.test_stored_homes import ERASING, unpack
from tests.homes.make import write
from tests.homes.make_erasing import DISK, DISK_LINK, ERASED, LARGE, NODE, listed, relink
from tests.homes.make_shared import BUILDER, FILES, dds
from tests.sim.test_working_keys import files_with
from tests.support.patience import HANG_S

pytestmark = pytest.mark.e2e

DATES = ("paid_until", "stored_until", "kept_until")  # in ISO 8601, which sorts as text


@dataclass
class Recorded(Stored):
    large: str
    erased: str
    contracts: dict[str, list[dict[str, Any]]]  # of `dds contract list`, by home

    async def check_dates(self, home: Path) -> None:
        for whose, rows in (await listed(home, "contents", "list")).items():
            now = {row["content"]: row for row in rows}
            assert self.erased not in now
            earlier = [
                (old["name"], date, old[date], now[old["content"]][date])
                for old in self.rows[whose]
                for date in DATES
                if (now[old["content"]][date] or "") < (old[date] or "")
            ]
            assert not earlier, whose

    async def check_dates_and_escrows(self, home: Path) -> None:
        await self.check_dates(home)
        for whose, contracts in (await listed(home, "contracts", "contract", "list")).items():
            escrows = {each["contract"]: each["escrow"] for each in contracts}
            for old in self.contracts[whose]:
                assert escrows[old["contract"]] >= old["escrow"] > 0, whose

    async def finish_erasure(self, home: Path, *, by_daemon: bool) -> None:
        """Nobody repeats the command: the daemon, or else any command, finds the erasure in the catalog. So call this first."""
        async with Client(new_home(home, "before-erasure")) as stranger:
            assert await stranger.read(f"{self.erased}/draft") == FILES[ERASED]["draft"]
        async with open_client(Home.open(home)) as client:
            removed = client.catalog.removed
            content = parse_cid(self.erased)
            assert list(removed.erasures()) == [content] and removed.segments(content)
            await (dds(home, "daemon", "start") if by_daemon else dds(home, "list"))
            try:
                while by_daemon and (removed.erasures() or removed.segments(content)):
                    await asyncio.sleep(POLL_S)
            finally:
                if by_daemon:
                    await dds(home, "daemon", "stop")
        async with Client(new_home(home, "after-erasure")) as stranger:
            with pytest.raises(NotFoundError):
                await stranger.read(f"{self.erased}/draft")

    async def read_from_added_disk(self, home: Path) -> None:
        await dds(home, "devnet", "kill", *(each.name for each in Devnet(Home.open(home)).members() if each.name != NODE))
        async with Client(new_home(home, "one-node")) as stranger:
            assert await stranger.read(self.large) == LARGE


@asynccontextmanager
async def running_at(home: Path, time_s: float, hang_s: float = HANG_S) -> AsyncIterator[None]:
    assert [fsck(store, deep=True).clean for store in home.glob("devnet/nodes/*/store")] == [True] * 4
    with pytest.MonkeyPatch.context() as monkeypatch:
        set_clock_back(home.with_name(f"clock-{time_s}"), int(time.time() - time_s), monkeypatch)
        async with asyncio.timeout(hang_s):
            await dds(home, "devnet", "up")
            yield
            await dds(home, "devnet", "down")


@pytest.fixture
def home(tmp_path: Path) -> Iterator[Path]:
    home = unpack(ERASING, tmp_path)
    relink(home / DISK_LINK, (home / DISK_LINK).resolve())
    with guard(home):
        yield home


async def test_a_home_of_rules_9_keeps_its_dates_escrows_disk_erasure_and_build_key(home: Path, tmp_path: Path) -> None:
    stored = Recorded(**json.loads((home / "contents.json").read_text()))
    (fragment,) = (home / DISK).rglob("*.frag")

    async with running_at(home, stored.stopped_s):
        await stored.finish_erasure(home, by_daemon=False)
        await stored.check_dates_and_escrows(home)
        await stored.check(home, new_home(home, "before"))
        stopped_s = time.time()

    async with running_at(home, stopped_s):
        await stored.check_dates_and_escrows(home)
        page = write(tmp_path / "version-4", {"index.html": b"4"})
        assert (await dds(home / BUILDER, "publish", page, "--name", "blog", "--yes"))["version"] == 4
        await stored.check(home, new_home(home, "after"))
        await stored.check_list(home / BUILDER, BUILDER)
        await stored.check_list(restored := new_home(home, "restored", with_key=True), ".")
        await check_servers(restored)
        assert (await dds(home, "ledger", "verify"))["holds"]
        await stored.read_from_added_disk(home)
    assert fragment.exists()


STEPS = (
    *(f"payment.executor.Executor.{each}" for each in ("add_key", "revoke_key", "move_segments")),
    *(f"keys.{each}" for each in ("objects.inherit_catalog", "sites.prepare_sites", "posts.inherit_posts")),
    *(f"keys.{each}" for each in ("sites.hand_over", "stores.PlannedStores.run")),
    *(f"keys.objects.{each}" for each in ("inherit_unlisted", "release_obsolete")),
    "keys.journal.Journal.finish",
    "keys.switching.write_key_info",
    "keys.switching.write_atomic",
)


async def test_a_home_of_rules_9_moves_to_a_working_key_although_killed_after_each_step(home: Path, tmp_path: Path) -> None:
    stored = Recorded(**json.loads((home / "contents.json").read_text()))
    root = Home.open(home).identity()
    passphrase = "--passphrase-file", write(tmp_path / "passphrase", {"": b"correct horse battery"})
    async with running_at(home, stored.stopped_s, len(STEPS) * HANG_S):
        await dds(home, "key", "backup", tmp_path / "keys.age", *passphrase)
        words = "key", "protect", "--backup", tmp_path / "keys.age", *passphrase, "--yes", "--home", home
        wrong = "--passphrase-file", write(tmp_path / "wrong", {"": b"another passphrase"})
        refused = await asyncio.create_subprocess_exec(
            sys.executable, "-P", killed_protect.__file__, f"dds.client.{STEPS[0]}", *words, *wrong
        )
        assert await refused.wait() == 2
        for step in STEPS:
            killed = await asyncio.create_subprocess_exec(
                sys.executable, "-P", killed_protect.__file__, f"dds.client.{step}", *words
            )
            assert await killed.wait() == killed_protect.KILLED, step
        assert not files_with(root.seed, home)
        # The heir has its own heads, logs and indexes.
        stored.rows["."] = [row for row in stored.rows["."] if not (row["name"].endswith(".log") or "-index/" in row["name"])]
        for row in stored.rows["."]:
            row["name"] = re.sub(r"^(bucket/.*-)\d+$", r"\g<1>0", row["name"])  # an inherited pack has turn 0
        await stored.check_dates(home)
        page = write(tmp_path / "version-4", {"index.html": b"4"})
        assert (await dds(home / BUILDER, "publish", page, "--name", "blog", "--yes"))["version"] == 4
        await stored.check(home, new_home(home, "after"))
        await dds(restored := tmp_path / "restored", "key", "restore", tmp_path / "keys.age", *passphrase)
        assert not files_with(root.seed, restored)
        links = [each["link"] for each in (await dds(restored, "key", "list"))["contents"]]
        assert links == [each for each in stored.links.values() if "#" in each]
        await stored.check_list(restored, ".")
        await check_servers(restored)
        assert (await dds(home, "ledger", "verify"))["holds"]
