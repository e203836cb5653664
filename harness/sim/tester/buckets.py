"""Operations on a bucket, through the store of a running `dds s3 run`; and putting that process back to an earlier state."""

from __future__ import annotations

import asyncio
import sqlite3
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from copy import copy, deepcopy
from dataclasses import dataclass
from typing import Any, Final, NoReturn

from dds.client.buckets.loader import Loader
from dds.client.buckets.store import Store
from dds.primitives.amounts import parse_duration_ms
from dds.primitives.errors import DDSError
from dds.protocol.buckets.errors import BucketExists, NoSuchBucket, NoSuchKey
from dds.protocol.buckets.frames import Unread
from dds.s3.hosting import Hosted
from harness.sim.tester.history import Violation
from harness.sim.tester.oracle import Site, Write, instant
from harness.sim.tester.users import LARGE_BYTES, SMALL_BYTES, User, Users
from harness.sim.tester.world import COMMAND_S_MAX, Host, Program

BUCKET: Final = "media"
STREAM_PAUSE_S_MAX: Final = 2.5
WRITER_PACKAGES: Final = ("dds.client.buckets.", "dds.client.replicated.log.", "dds.storage.client_state.bucket_index")


@dataclass(eq=False)
class Server:
    program: Program
    hosted: Hosted
    began: float
    requests: int = 0  # under way


class Buckets:
    """One user's buckets. Every server is started with `term`."""

    def __init__(self, users: Users, user: User, term: str) -> None:
        self._users, self._world, self._random, self._user, self.term = users, users.world, users.random, user, term
        self._bucket = user.promises.bucket
        self.server: Server | None = None  # the one that clients use
        self._starting = asyncio.Lock()
        self._hosted: dict[object, asyncio.Future[Hosted]] = {}  # by process
        supervise = Hosted.supervise

        async def announced(hosted: Hosted, warn: Callable[[str], None]) -> NoReturn:
            self._hosted[asyncio.get_running_loop()].set_result(hosted)
            await supervise(hosted, warn)

        setattr(Hosted, "supervise", announced)  # noqa: B010 - mypy refuses the assignment

    # -- servers ------------------------------------------------------------------------------------------------------------

    async def start(self, home: Host, *words: object) -> Server | None:
        """Start a server that clients use from now on. An earlier one must notice this by itself."""
        async with self._starting:
            began, began_ms = instant(), self._world.now_ms()
            options = *words, *self._users.options("s3 run"), *self._users.any_class()
            program = self._world.launch(home, "s3 run", "--term", self.term, "--hide-keys", *options)
            hosted = self._hosted[program.process] = self._world.kernel.create_future()
            await asyncio.wait([hosted, program.exited], timeout=COMMAND_S_MAX, return_when=asyncio.FIRST_COMPLETED)
            self._bucket.until_ms = self._bucket.until_ms or began_ms + parse_duration_ms(self.term)
            if not hosted.done():
                program.process.end()
                self._world.history.note(f"  {program.process.name} fails: {self._world.answer_of(program).error}")
                return None
            is_writer = hosted.result().store.is_writer
            self._world.history.note(f"  {program.process.name} serves {'reads and writes' if is_writer else 'reads'}")
            self.server = Server(program, hosted.result(), began)
            return self.server

    async def stop(self) -> None:
        if self.server is not None:
            await self.server.program.stop()

    async def restart(self) -> None:
        """Restart in any home. The current server is stopped, killed or left running."""
        how = self._random.choice(("stop", "kill", "leave"))
        if self.server is not None and how != "leave":
            self._world.history.note(f"{self.server.program.process.name} gets a {how}")
            if how == "stop":
                await self.server.program.stop()
            self.server.program.process.end()
        if server := await self.start(self._random.choice(self._user.homes)):
            await self.check(server)

    async def _request(self, what: str, work: Callable[[Store], Awaitable[object]], *writes: Write[bytes | None]) -> None:
        async def handle(server: Server) -> None:
            store = server.hosted.store
            if BUCKET not in store.buckets():
                with suppress(BucketExists):  # another request was faster
                    await store.create_bucket(BUCKET)
            await work(store)

        async with self._starting:
            server = self.server if self.server is not None and self.server.program.is_alive else None
        if (server := server or await self.start(self._random.choice(self._user.homes))) is None:
            return
        server.requests += 1
        operation, calm = f"S3 {what.split()[0]}", self._users.calm()
        self._world.history.counts[operation] += 1
        try:
            await server.program.call(handle(server))
        except DDSError as error:
            self._world.history.note(f"  S3 {what} fails: {error.message}")
            if not isinstance(error, NoSuchKey):
                self._users.request_failed(self._user, operation, error.message, calm)
        else:
            self._world.history.note(f"  S3 {what} ok")
            self._world.history.counts["acknowledged S3 requests"] += 1
            for write in writes:
                write.acknowledge()
        finally:
            server.requests -= 1

    # -- writing ------------------------------------------------------------------------------------------------------------

    def _key(self, *, is_known: bool = False) -> str:
        """Choose a key, usually a new one: overwriting would hide a loss."""
        count = len(self._bucket.keys)
        return f"key-{self._random.randrange(count) if count and (is_known or self._random.random() < 1 / 4) else count}"

    async def put(self, sizes: tuple[int, ...] = SMALL_BYTES * 2 + LARGE_BYTES, *, is_known: bool = False) -> None:
        key, data = self._key(is_known=is_known), self._users.data(sizes)

        async def put(store: Store) -> None:
            await store.put(BUCKET, key, await store.receive(_chunks(data)))

        await self._request(f"put {key} ({len(data)} bytes)", put, self._bucket.key(key).begin(data))

    async def overwrite(self) -> None:
        await self.put(is_known=True)

    async def put_small(self) -> None:
        await self.put(SMALL_BYTES[2:5])

    async def stream(self) -> None:
        """Write small objects one after another, while other operations continue."""
        for _ in range(self._random.randint(4, 12)):
            await self.put_small()
            await asyncio.sleep(self._random.uniform(0, STREAM_PAUSE_S_MAX))

    async def delete(self) -> None:
        key = self._key(is_known=True)
        await self._request(f"delete {key}", lambda store: store.delete(BUCKET, [key]), self._bucket.key(key).begin(None))

    async def copy(self) -> None:
        source, key = self._key(is_known=True), self._key()
        register = self._bucket.key(key)
        write = register.begin(register.allowed()[0])  # until the source is read, nothing changes

        async def copy(store: Store) -> None:
            found = store.head(BUCKET, source)
            write.value = b"".join([chunk async for chunk in store.read(found)])
            await store.copy(found, BUCKET, key, {})

        await self._request(f"copy {source} to {key}", lambda store: store.loader.repeat(lambda: copy(store)), write)

    async def upload_in_parts(self) -> None:
        key, data = self._key(), self._users.data(SMALL_BYTES + LARGE_BYTES)

        async def upload(store: Store) -> None:
            made = await store.create_upload(BUCKET, key)
            part = await store.put_part(BUCKET, key, made.id, 1, await store.receive(_chunks(data)))
            await store.complete_upload(BUCKET, key, made.id, [(1, part.etag)])

        await self._request(f"multipart upload {key}", upload, self._bucket.key(key).begin(data))

    async def maintain(self) -> None:
        """Run the checkpoint and upkeep that a fuller log would trigger."""
        await self._request("checkpoint", lambda store: store.maintain())

    async def start_unread(self) -> None:
        """Change a row on a new server that has not read it."""
        await self.put_small()
        await self.maintain()
        await self.start(self._random.choice(self._user.homes))
        await self._random.choice((self.overwrite, self.delete, self.copy, self.maintain))()

    async def repair(self) -> None:
        """Run a repair. Nothing is missing, so it must not drop anything."""
        if self.server is not None:
            await self.server.program.stop()
            home = self._random.choice(self._user.homes)
            await self._users.dds(home, "s3 repair", "--term", self.term, *self._users.any_class(), "--yes")

    async def publish(self) -> None:
        """Publish the bucket. The site must have at least the objects that were not written meanwhile."""
        site, began = self._user.promises.sites.setdefault(BUCKET, Site(name=BUCKET)), instant()
        files: dict[str, bytes] = {}
        is_valid = any(all(each.allowed()) for each in self._bucket.keys.values())
        write, now_ms = site.shows.begin(files), self._world.now_ms()
        answer = await self._users.dds(
            self._random.choice(self._user.homes),
            "s3 publish",
            BUCKET,
            *self._users.any_class(),
            "--term",
            "2y",
            "--public",
            "--yes",
            is_valid=is_valid,
        )
        if answer.ok and self._bucket.is_promised(now_ms):
            values = {key: register.allowed(began) for key, register in self._bucket.keys.items()}
            files |= {key: allowed[0] for key, allowed in values.items() if len(allowed) == 1 and allowed[0] is not None}
            site.address, site.until_ms = answer.results[0]["address"], answer.results[0]["stored"]["payment"]["until_ms"]
            write.acknowledge()

    # -- reading ------------------------------------------------------------------------------------------------------------

    async def check(self, server: Server) -> str:
        """Compare the bucket with what was acknowledged. Returns why something could not be read, if so."""
        began, problem = instant() if server.hosted.store.is_writer else server.began, ""
        for key, register in list(self._bucket.keys.items()) if self._bucket.is_promised(self._world.now_ms()) else ():
            try:
                found = await server.program.call(_read(server.hosted.store, key))
            except DDSError as error:
                problem = problem or f"the bucket's {key} cannot be read: {error.message}"
                continue
            if found not in register.allowed(began):
                what = "is missing" if found is None else f"has {len(found)} bytes that were replaced, deleted or never written"
                raise Violation(f"the bucket's {key} {what}")
        for (bucket, key), body in self._bucket.set_aside.items() if self._bucket.is_promised(self._world.now_ms()) else ():
            try:
                if await server.program.call(_read(server.hosted.store, key, bucket)) != body:
                    raise Violation(f"{key}, which a revocation has put into {bucket}, is missing or has changed")
            except DDSError as error:
                problem = problem or f"{key} in {bucket} cannot be read: {error.message}"
        return problem

    async def follow_revocation(self, home: Host, told: str) -> str:
        """A key may have an earlier body again, if the latest is in a bucket that `told` names. Returns as `check`."""
        if not (self._bucket.keys and self._bucket.is_promised(self._world.now_ms())):
            return ""
        if (server := await self.start(home)) is None:
            return "the S3 server does not start after a revocation"
        try:
            for key in self._bucket.keys:
                await server.program.call(self._follow_key(server.hosted.store, key, told))
        except DDSError as error:
            return f"the bucket cannot be read after a revocation: {error.message}"
        return ""

    async def _follow_key(self, store: Store, key: str, told: str) -> None:
        register = self._bucket.key(key)
        found = await _read(store, key)
        if found in (allowed := register.allowed()):
            return
        if found not in register.ever():
            raise Violation(f"after a revocation, the bucket's {key} has bytes that were never written")
        named = [each for each in store.buckets() if each != BUCKET and each in told]
        aside = {(each, key): body for each in named if (body := await _read(store, key, each)) is not None}
        aside = {place: body for place, body in aside.items() if body in allowed}
        if not aside and None not in allowed:
            raise Violation(f"a revocation has dropped the latest body of the bucket's {key}")
        self._bucket.set_aside |= aside
        self._world.history.counts["keys of a bucket that a revocation has set back"] += 1
        register.begin(found).acknowledge()

    # -- a virtual machine restored from a memory snapshot ----------------------------------------------------------------

    def save_memory(self) -> Callable[[], bool]:
        """Return a function that restores the idle server's store, log writer and index, and reports whether it could."""
        server = self.server
        if server is None or server.requests or not server.program.is_alive:
            return lambda: False
        store = server.hosted.store
        steps = list(_saved(store, set()))

        def restore() -> bool:
            if server.requests or not server.program.is_alive or server.hosted.store is not store:
                return False
            for step in steps:
                step()
            return True

        return restore


def _saved(thing: Any, seen: set[int]) -> list[Callable[[], object]]:
    """Return steps that restore the value, and all writer objects that it refers to. Running tasks are not restored."""
    if id(thing) in seen or isinstance(thing, Loader):  # its state is that of running reads
        return []
    seen.add(id(thing))
    if isinstance(thing, sqlite3.Connection):
        image = sqlite3.connect(":memory:")
        thing.backup(image)
        return [lambda: image.backup(thing)]
    if isinstance(thing, Unread):
        unread = deepcopy(vars(thing))
        return [lambda: vars(thing).update(unread)]
    if not (type(thing).__module__.startswith(WRITER_PACKAGES) and hasattr(thing, "__dict__")):
        return []
    fields = {name: value for name, value in vars(thing).items() if not isinstance(value, asyncio.Future)}
    saved = {name: copy(value) if isinstance(value, list | dict | set | deque) else value for name, value in fields.items()}
    return [lambda: vars(thing).update(saved), *(step for value in fields.values() for step in _saved(value, seen))]


async def _chunks(data: bytes) -> AsyncIterator[bytes]:
    yield data


async def _read(store: Store, key: str, bucket: str = BUCKET) -> bytes | None:
    return await store.loader.repeat(lambda: _read_loaded(store, key, bucket))


async def _read_loaded(store: Store, key: str, bucket: str) -> bytes | None:
    with suppress(NoSuchBucket, NoSuchKey):
        found = store.head(bucket, key)
        if key not in dict(store.list(bucket).items):
            raise Violation(f"the bucket's {key} is not listed")
        return b"".join([chunk async for chunk in store.read(found)])
    return None
