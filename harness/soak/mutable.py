"""What a soak writes to logs and heads: a bucket through the S3 server, a site, and posts.

All that was acknowledged must read back, at the end from a home that has only the key. A failed write may have taken effect.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from io import BytesIO
from itertools import count
from pathlib import Path
from random import Random
from typing import Final

from dds.client.results import PutOptions
from dds.client.session import ClientSession, open_client
from dds.client.sites.sites import publish, show_site
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError
from dds.runtime.tasks import gather_all, wait_for_event
from dds.storage.homes.home import Home, write_client_config
from dds.wire.log import LOGGED_CLASS
from harness.soak.record import Record
from harness.soak.s3_client import Bucket, served

KEYS: Final = 200  # keys in the bucket; objects are overwritten and deleted
OBJECT_BYTES_MAX: Final = (2_000, 20_000, 20_000, 500_000, 500_000, 1_200_000)  # some fill the log, some are packs
DELETED_PART: Final = 0.1
WRITES_PER_SERVER: Final = 60  # then it is killed and started again
POST_BYTES_MAX: Final = 30_000
POSTS_KEPT_MAX: Final = 500
SITE: Final = "soak"
SITE_VERSIONS_KEPT: Final = 3
TERM: Final = "8d"  # longer than any soak
OBJECT_EVERY_S, POST_EVERY_S, VERSION_EVERY_S = 1.0, 3.0, 15.0


@dataclass(slots=True)
class Outcomes:
    """By name, the writes that a read may return: the last acknowledged one, and failed ones since. None means absent."""

    allowed: dict[str, set[int | None]] = field(default_factory=dict)

    def of(self, name: str) -> set[int | None]:
        return self.allowed.get(name, {None})

    def begin(self, name: str, number: int | None) -> None:
        self.allowed[name] = self.of(name) | {number}

    def acknowledge(self, name: str, number: int | None) -> None:
        self.allowed[name] = {number}


@dataclass(slots=True)
class Mutable:
    """`home` writes and pays, `scratch` is a directory, and `console` is the S3 servers' log."""

    home: Home
    scratch: Path
    console: Path
    record: Record
    over: asyncio.Event
    has_written: asyncio.Event = field(default_factory=asyncio.Event)  # to all three
    _objects: Outcomes = field(default_factory=Outcomes)
    _site: Outcomes = field(default_factory=Outcomes)
    _posts: dict[CID, int] = field(default_factory=dict)

    async def run(self) -> None:
        """Write until `over` is set."""
        async with open_client(self.home) as client:
            posting = self._again(POST_EVERY_S, lambda number: self._post(client, number))
            publishing = self._again(VERSION_EVERY_S, lambda number: self._publish(client, number))
            await gather_all([self._write_bucket(), posting, publishing])

    async def _again(self, pause_s: float, work: Callable[[int], Awaitable[None]], numbers: range | None = None) -> None:
        for number in numbers or count():
            if self.over.is_set():
                return
            await work(number)
            await wait_for_event(self.over, pause_s)

    @asynccontextmanager
    async def _writing(self, what: str) -> AsyncIterator[None]:
        try:
            yield
        except DDSError as error:
            self.record.refused[f"{what}: {error.message}"] += 1
        else:
            self.record.writes[what] += 1
            if {"object", "post", "site"} <= self.record.writes.keys():
                self.has_written.set()

    @asynccontextmanager
    async def _reading(self, what: str) -> AsyncIterator[None]:
        try:
            yield
        except DDSError as error:
            self.record.problems.append(f"{what} could not be read: {error.message}")

    def _bytes(self, what: str, number: int, *sizes_max: int) -> bytes:
        source = Random(f"{self.record.seed}/{what} {number}")  # noqa: S311 - content to compare with
        return f"{number}\n".encode() + source.randbytes(source.randrange(source.choice(sizes_max)))

    # -- the bucket -------------------------------------------------------------------------------------------------------

    async def _write_bucket(self) -> None:
        chance = Random(f"{self.record.seed}/bucket")  # noqa: S311 - no secret
        for first in count(0, WRITES_PER_SERVER):
            if self.over.is_set():
                return
            async with self._reading("the bucket"), served(self.home.root, self.console, self._warned) as bucket:
                numbers = range(first, first + WRITES_PER_SERVER)
                await self._again(OBJECT_EVERY_S, lambda number: self._change(bucket, chance, number), numbers)

    def _warned(self, warning: str) -> None:
        self.record.refused[f"S3 server: {warning}"] += 1

    async def _change(self, bucket: Bucket, chance: Random, number: int) -> None:
        key, version = f"key-{chance.randrange(KEYS)}", None if chance.random() < DELETED_PART else number
        async with self._writing("object"):
            if not self.record.writes["object"]:
                await bucket.create()
            self._objects.begin(key, version)
            await (bucket.delete(key) if version is None else bucket.put(key, self._object(version)))
            self._objects.acknowledge(key, version)
        if self._objects.allowed:
            await self._check_object(bucket, chance.choice(list(self._objects.allowed)))

    def _object(self, number: int) -> bytes:
        return self._bytes("object", number, *OBJECT_BYTES_MAX)

    async def _check_object(self, bucket: Bucket, key: str) -> None:
        async with self._reading(f"the object {key}"):
            found = await bucket.get(key)
            if found not in [None if each is None else self._object(each) for each in self._objects.of(key)]:
                self.record.problems.append(f"the object {key} is {'missing' if found is None else 'not its last version'}")

    # -- posts and the site -----------------------------------------------------------------------------------------------

    async def _post(self, client: ClientSession, number: int) -> None:
        async with self._writing("post"):
            data = self._bytes("post", number, POST_BYTES_MAX)
            done = await client.put(BytesIO(data), PutOptions(log=True))
            self._posts[done.content] = number
            self.record.writes["post in the log"] += done.class_name == LOGGED_CLASS
        if len(self._posts) > POSTS_KEPT_MAX:
            async with self._writing("removal of a post"):
                del self._posts[oldest := next(iter(self._posts))]
                await client.remove([oldest])

    async def _publish(self, client: ClientSession, number: int) -> None:
        source = self.scratch / "site"
        source.mkdir(exist_ok=True)
        (source / "index.html").write_text(str(number))
        async with self._writing("site"):
            self._site.begin(SITE, number)
            await publish(client, source, SITE, PutOptions(term=TERM), keep=SITE_VERSIONS_KEPT)
            self._site.acknowledge(SITE, number)

    # -- the end ----------------------------------------------------------------------------------------------------------

    async def read_back(self) -> None:
        home = Home.open(self.scratch / "key-only")
        write_client_config(home.config_file, self.home.client_config())
        shutil.copy(self.home.identity_file, home.identity_file)
        async with self._reading("the bucket"), served(home.root, self.console, self._warned) as bucket:
            listed = await bucket.keys()
            for key in sorted(listed | self._objects.allowed.keys()):
                if key not in listed and None not in self._objects.of(key):
                    self.record.problems.append(f"the object {key} is not listed")
                await self._check_object(bucket, key)
        async with open_client(home) as client:
            for content, number in self._posts.items():
                async with self._reading(f"the post {cid_text(content)}"):
                    await client.get(content, out := BytesIO())
                    if out.getvalue() != self._bytes("post", number, POST_BYTES_MAX):
                        self.record.problems.append(f"the post {cid_text(content)} was read back with corrupt data")
            async with self._reading("the site"):
                await client.get(CID((await show_site(client, SITE)).versions[0].content), out := BytesIO(), path="index.html")
                if int(out.getvalue()) not in self._site.of(SITE):
                    self.record.problems.append(f"the site has gone back to version {int(out.getvalue())}")
