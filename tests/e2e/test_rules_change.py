"""A home of the last release with filler (tests/homes/README.md) becomes one with rooms, while its S3 server writes."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import time
from contextlib import suppress
from dataclasses import dataclass, field
from io import BytesIO
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from dds.client.session import ClientSession, open_client
from dds.client.sites.sites import show_site
from dds.devnet.devnet import Devnet
from dds.devnet.guard import guard
from dds.primitives.cid import parse_cid
from dds.primitives.errors import UnavailableError
from dds.runtime.tasks import cancel_all
from dds.storage.homes.catalog_mode import CatalogMode, set_catalog_mode
from dds.storage.homes.home import Home
from harness.soak.s3_client import Bucket, served
from tests.e2e.test_stored_homes import SERVED, unpack
from tests.homes import filler
from tests.homes.make import EARLIER_CLOCK, contents
from tests.homes.make_served import DELETED, OBJECTS, POSTS, VERSIONS
from tests.support.patience import HANG_S

pytestmark = pytest.mark.e2e

WRITE_EVERY_S = 1.0
POLL_S = 1.0
ANCHORS = {"default.buckets.log", "posts.log", "site.site.head"}


@dataclass
class Story:
    home: Home
    put: dict[str, Any]
    acknowledged: dict[str, bytes] = field(default_factory=lambda: dict(OBJECTS))
    written: asyncio.Event = field(default_factory=asyncio.Event)

    async def write(self, bucket: Bucket) -> None:
        for number in count():
            with suppress(UnavailableError):
                await bucket.put(key := f"new/{number}", data := os.urandom(500))
                self.acknowledged[key] = data
                self.written.set()
            await asyncio.sleep(WRITE_EVERY_S)

    async def check(self, bucket: Bucket) -> None:
        """After one more write."""
        self.written.clear()
        await self.written.wait()
        await self.check_from(self.home, bucket)

    async def check_from(self, home: Home, bucket: Bucket) -> None:
        objects = dict(self.acknowledged)
        assert {key: await bucket.get(key) for key in objects} == objects and await bucket.get(DELETED) is None
        files = {name: contents()[name] for name in ("small", "tree")} | {name: {"": data} for name, data in POSTS.items()}
        async with open_client(home) as client:
            site = await show_site(client, "site")
            assert site.path == self.put["site"]
            stored = [(parse_cid(self.put[name]), expected) for name, expected in files.items()]
            stored += [(each.content, {"index.html": page}) for each, page in zip(site.versions, VERSIONS[::-1], strict=True)]
            for content, expected in stored:
                for path, data in expected.items():
                    await client.get(content, out := BytesIO(), path=path)
                    assert out.getvalue() == data
            assert {row.name for row in (await client.contents(health=False)).contents} >= files.keys()


def set_clock_back(directory: Path, seconds: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Of this process, and of those that it starts."""
    directory.mkdir()
    (directory / "sitecustomize.py").write_text(EARLIER_CLOCK.format(seconds=seconds))
    monkeypatch.setenv("PYTHONPATH", str(directory), prepend=os.pathsep)
    monkeypatch.setattr(time, "time_ns", lambda real=time.time_ns: real() - seconds * 10**9)
    monkeypatch.setattr(time, "time", lambda: time.time_ns() / 10**9)


async def convert_anchors(story: Story, bucket: Bucket, fragments: list[Path]) -> None:
    async with open_client(story.home) as client:
        await story.check(bucket)
        while any(path.exists() for path in fragments) or not await are_rooms(client):
            await asyncio.sleep(POLL_S)
        await story.check(bucket)


async def are_rooms(client: ClientSession) -> bool:
    return {row.name for row in (await client.contents(health=False)).contents if row.room} >= ANCHORS


async def test_a_home_with_filler_opens_whole_before_and_after_its_holders_convert_the_anchors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home, key_only, console = Home.open(unpack(SERVED, tmp_path)), Home.open(tmp_path / "key-only"), tmp_path / "console.log"
    story, devnet = Story(home, json.loads((home.root / "contents.json").read_text())), Devnet(home)
    fragments = filler.restore(home.root)
    set_clock_back(tmp_path / "clock", int(time.time() - story.put["stopped_s"]), monkeypatch)
    with guard(home.root):
        async with asyncio.timeout(HANG_S):
            await asyncio.to_thread(devnet.up)
            async with served(home.root, console, print) as bucket:
                writing = asyncio.create_task(story.write(bucket))
                try:
                    await convert_anchors(story, bucket, fragments)
                finally:
                    await cancel_all([writing])

            shutil.copy(home.config_file, key_only.config_file)
            shutil.copy(home.identity_file, key_only.identity_file)
            set_catalog_mode(key_only, CatalogMode.RESTORING)
            async with served(key_only.root, console, print) as bucket:
                await story.check_from(key_only, bucket)
