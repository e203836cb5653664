"""A home whose objects share segments and packs (tests/homes/README.md) stays whole, and paid as long, while it is used."""

from __future__ import annotations

import asyncio
import json
import shutil
import time
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from dds import Client
from dds.client.session import open_client
from dds.client.sites.sites import show_site
from dds.devnet.guard import guard
from dds.primitives.cid import cid_text, parse_cid
from dds.storage.fragments.fsck import fsck
from dds.storage.homes.catalog_mode import CatalogMode, set_catalog_mode
from dds.storage.homes.home import Home
from harness.soak.s3_client import served
from tests.e2e.test_rules_change import set_clock_back
from tests.e2e.test_stored_homes import SHARED, unpack
from tests.homes.make import write
from tests.homes.make_served import OBJECTS
from tests.homes.make_shared import BUILDER, FILES, PHOTO, UPLOADS, dds, gateway
from tests.support.network.blossom_kit import Person
from tests.support.patience import HANG_S

pytestmark = pytest.mark.e2e


@dataclass
class Stored:
    """What the old release reported, less what has been removed since."""

    links: dict[str, str]
    address: str
    rows: dict[str, list[dict[str, Any]]]  # of `dds list`, by home
    stopped_s: float

    async def check(self, home: Path, stranger: Path) -> None:
        """A stranger has no records of its own, so its dates are the ledger's."""
        await self.check_list(home, ".")
        async with Client(stranger) as client:
            for name, link in self.links.items():
                content, mark, key = link.partition("#")
                assert {path: await client.read(f"{content}/{path}{mark}{key}") for path in FILES[name]} == FILES[name]
        async with open_client(Home.open(stranger)) as session:
            for row in (row for rows in self.rows.values() for row in rows if row["class_name"] != "log" and not row["room"]):
                assert (await session.stat(parse_cid(row["content"]))).paid_until_ms >= row["paid_until_ms"], row["name"]

    async def check_list(self, home: Path, whose: str) -> None:
        async with open_client(Home.open(home)) as client:
            now = {cid_text(row.content): row for row in (await client.contents(health=False)).contents}
            site = await show_site(client, "blog")
        assert (site.path, site.has_build_key) == (self.address, True)
        assert [cid_text(each.content) for each in site.versions[-3:]] == [self.links[f"version-{n}"] for n in (3, 2, 1)]
        for old in self.rows[whose]:
            row = now[old["content"]]
            assert (row.name, row.size_bytes, row.private) == (old["name"], old["size_bytes"], old["private"])
            assert row.paid_until_ms >= old["paid_until_ms"], row.name
            assert row.renews or not old["renews"] or row.name.startswith("share/"), row.name

    async def remove(self, client: Client, name: str) -> None:
        await client.remove(content := self.links.pop(name))
        self.rows["."] = [row for row in self.rows["."] if row["content"] != content]


async def check_servers(home: Path) -> None:
    async with served(home, home.parent / "console.log", print) as bucket:
        assert {key: await bucket.get(key) for key in await bucket.keys()} == OBJECTS
    async with gateway(home) as session:
        for user, blobs in UPLOADS.items():
            listed = [each["sha256"] for each in await (await session.get(f"/list/{Person(user).key}")).json()]
            found = {digest: await (await session.get(f"/{digest}")).read() for digest in listed}
            assert found == {sha256(blob).hexdigest(): blob for blob in blobs}


def new_home(beside: Path, name: str, *, with_key: bool = False) -> Path:
    old, new = Home.open(beside), Home.open(beside.with_name(name))
    shutil.copy(old.config_file, new.config_file)
    if with_key:
        shutil.copy(old.identity_file, new.identity_file)
        set_catalog_mode(new, CatalogMode.RESTORING)
    return new.root


async def test_a_home_of_rules_8_opens_whole_and_no_date_becomes_earlier(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = unpack(SHARED, tmp_path)
    stored = Stored(**json.loads((home / "contents.json").read_text()))
    set_clock_back(tmp_path / "clock", int(time.time() - stored.stopped_s), monkeypatch)
    assert [fsck(store, deep=True).clean for store in home.glob("devnet/nodes/*/store")] == [True] * 4
    with guard(home):
        async with asyncio.timeout(HANG_S):
            await dds(home, "devnet", "up")
            await stored.check(home, new_home(home, "before"))
            await stored.check_list(new_home(home, "restored-before", with_key=True), ".")
            await check_servers(home)

            async with Client(home) as client:
                other = await client.put(write(tmp_path / "wednesday", {"photo": PHOTO}), term="2d")
                await client.put(write(tmp_path / "tuesday", FILES["tuesday"]), term="2d")
                await client.remove(other.content)
                for name in ("monday", "packed-1", "logged-1"):
                    await stored.remove(client, name)
            await stored.check(home, new_home(home, "after-removing"))

            compacted = await dds(home, "compact", "--purge", "--yes")
            assert compacted["released"] and not compacted["problems"]
            page = write(tmp_path / "version-4", {"index.html": b"4"})
            assert (await dds(home / BUILDER, "publish", page, "--name", "blog", "--yes"))["version"] == 4
            await stored.check(home, new_home(home, "after-compacting"))
            await stored.check_list(home / BUILDER, BUILDER)
            await stored.check_list(restored := new_home(home, "restored", with_key=True), ".")
            await check_servers(restored)
            assert (await dds(home, "ledger", "verify"))["holds"]
