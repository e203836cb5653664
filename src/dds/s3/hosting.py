"""Assembles a home's S3 server, keeps it the store's writer or a replica, and mirrors its access keys in the store."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Final, NoReturn

from aiohttp import web

from dds.client.buckets.store import Store, open_store
from dds.client.buckets.usage import describe, uploads_of
from dds.client.payment.late_consents import repeating_consents
from dds.client.results import PutOptions
from dds.client.revoked import revocation_note
from dds.client.session import ClientSession
from dds.client.undo.watch import watching
from dds.ledger.records import PARAMS
from dds.platforms.shielding import shielded
from dds.primitives.errors import ConfigError, DDSError, NotFoundError, RemoteError, UnavailableError
from dds.primitives.units import human_bytes
from dds.protocol.buckets.errors import Damaged, Fenced, Outdated
from dds.protocol.buckets.frames import under
from dds.protocol.store_logs import ROOM_BYTES
from dds.runtime.handover import Gate, Predecessor, Reopen, Restarting
from dds.runtime.http_server import SharedPort, listening
from dds.runtime.logs import TOLD
from dds.runtime.proxies import LOOPBACK, Proxies
from dds.runtime.relay import Relay, receiving
from dds.runtime.tasks import within
from dds.runtime.workers import NOW, Wait, Worker, in_background
from dds.s3.core.rights import AccessKey
from dds.s3.keys import Keys
from dds.s3.server import REQUESTS_MAX, S3Server
from dds.storage.disk.clock import wall_clock_ms
from dds.transport.open_files import CLIENT_OPEN_FILES_WANTED, need_open_files
from dds.wire.buckets import BUCKET, OWNER_SETTING, PART, SETTING, TOTALS, UPLOAD, owner_of

CHECK_EVERY_S: Final = 1.0  # for changed keys and new warnings
TAKE_OVER_EVERY_S: Final = 5.0  # between the attempts of a server that is not the writer
DAMAGED_EVERY_S: Final = 30.0  # the same while the store is damaged: each attempt reads everything that remains
FOLLOW_EVERY_S: Final = 2.0  # between a replica's polls of the log
REVOKED_EVERY_S: Final = 10.0  # between its questions whether the key has an heir: the old log does not show that
BEHIND_S_MAX: Final = 60.0  # without a successful poll; then a replica fails its health check
EXPIRE_EVERY_S: Final = 3600.0  # between searches for abandoned uploads
UPLOAD_IDLE_MS: Final = 7 * 24 * 3600 * 1000  # by default, before an upload counts as abandoned
PRELOAD: Final = [under(each) for each in (BUCKET, SETTING, TOTALS, UPLOAD, PART)]  # objects and pieces are read on demand
TRANSIENT: Final = (RemoteError, UnavailableError)
LAST_MIRROR_S: Final = 20.0  # how long a shutdown waits for the network
OPEN_FILES_WANTED: Final = CLIENT_OPEN_FILES_WANTED + 2 * REQUESTS_MAX  # a connection each, and a temporary file

_log = logging.getLogger(TOLD)


@dataclass(frozen=True, slots=True)
class Settings:
    host: str = "127.0.0.1"
    ports: Sequence[int] = (0,)  # the first free one is used
    domains: Sequence[str] = ()  # BUCKET.DOMAIN addresses a bucket; localhost always works
    options: PutOptions | None = None  # class, term and price limit
    room_bytes: int = ROOM_BYTES  # of the store's log
    trusted_proxies: Sequence[str] = LOOPBACK  # addresses and networks whose X-Forwarded headers count
    drain_s: float = 0  # how long shutdown waits for requests in progress
    is_replica: bool = False  # it serves reads, and never takes over
    upload_idle_ms: int | None = UPLOAD_IDLE_MS  # idle time before a multipart upload is aborted; None: never
    reads_on_demand: bool = False  # the index; lookups in `Hosted.store` then need its `loader`
    port: SharedPort | None = None
    predecessor: Predecessor | None = None  # the running server that this one replaces


class Stores:
    """Opens the store that a server serves, and closes those that it served before."""

    def __init__(self, client: ClientSession, settings: Settings) -> None:
        self._client, self._open, self.settings = client, dict[Store, AsyncExitStack](), settings
        preload = PRELOAD if settings.reads_on_demand else None
        self._opening = partial(open_store, client, options=settings.options, room_bytes=settings.room_bytes, preload=preload)

    async def first(self) -> tuple[Store, DDSError | None]:
        """Opens the store as its writer, or else a snapshot with the reason why that failed."""
        if self.settings.is_replica:
            await self._require_current_key()
            return await self.snapshot(_no_buckets()), None
        if (obstacle := await _ledger_failure(self._client)) is not None:
            return await self._snapshot(obstacle, ask_ledger=False), obstacle
        try:
            return await self.writer(), None
        except TRANSIENT as error:
            await self._require_current_key()
            return await self._snapshot(error, ask_ledger=True), error

    async def _require_current_key(self) -> None:
        """A former key's log stays readable, but lacks all that the heir has written or deleted since."""
        if note := await self.revocation_note():
            raise ConfigError(note)

    def now_ms(self) -> int:
        return self._client.network.now_ms()

    async def revocation_note(self) -> str:
        return await revocation_note(self._client.home, self._client.network.configured_ledger(), has_failed=True)

    async def writer(self) -> Store:
        return await self._enter(self._opening())

    async def snapshot(self, obstacle: DDSError) -> Store:
        return await self._snapshot(obstacle, ask_ledger=await _ledger_failure(self._client) is None)

    async def _snapshot(self, obstacle: DDSError, *, ask_ledger: bool) -> Store:
        store = await self._enter(self._opening(read_only=True, ask_ledger=ask_ledger, partial=True))
        if not store.turn and not store.missing:  # no log was found, which does not prove that there are no buckets
            await self._open.pop(store).aclose()
            raise obstacle
        return store

    async def _enter(self, opening: AbstractAsyncContextManager[Store]) -> Store:
        stack = AsyncExitStack()
        self._open[store := await stack.enter_async_context(opening)] = stack
        return store

    async def mark_last_point(self) -> None:
        """Does nothing after a reload, which has closed the store."""
        for store in [*self._open]:
            await store.mark_last_point()

    async def close(self, *, but: Store | None = None) -> None:
        for store in [each for each in self._open if each is not but]:
            await self._open.pop(store).aclose()


@dataclass(slots=True)
class Hosted:
    port: int
    server: S3Server
    keys: Keys
    default_key: AccessKey | None
    stores: Stores
    obstacle: DDSError | None = None  # why it is not the writer
    gate: Gate = field(default_factory=Gate)
    _seen: int = 0  # while it is not the writer: the log's newest position
    _loaded: int = 0  # `_seen` before the snapshot was read; one holder may show a record that never counted
    _is_quiet: bool = False  # `_seen` has not grown since the look before

    @property
    def store(self) -> Store:
        """A snapshot while the server cannot be the writer. `supervise` replaces it."""
        return self.server.store

    async def open_writer(self) -> Store:
        return await self.stores.writer()

    async def supervise(self, warn: Callable[[str], None]) -> NoReturn:
        """Becomes the writer if it is not, mirrors changed keys, aborts abandoned uploads, and reports each warning when it
        appears. A replica follows the writer instead.

        Raises:
            Fenced: another server has taken over, or the key is revoked. DDSError: the store has failed.
        """
        worker = self._follower(warn) if self.stores.settings.is_replica else Worker(partial(self._write, warn), NOW)
        await worker()
        raise AssertionError("the worker has no end")

    async def _write(self, warn: Callable[[str], None]) -> None:
        if self.obstacle is not None:
            self._seen = self._loaded = 0
            looking = Worker(self.look_for_changes, Wait(FOLLOW_EVERY_S), tolerate=logging.DEBUG)
            async with in_background({"s3-changes": looking}):  # an attempt hangs if the ledger does
                await self._become_writer(warn)
        try:
            await self._watcher(warn)()
        except Outdated as error:
            self.obstacle = error
        except Fenced:
            raise Fenced(await self.stores.revocation_note()) from None

    def _watcher(self, warn: Callable[[str], None]) -> Worker:
        reported = list[str]()
        expire_at = time.monotonic()

        async def watch() -> Wait:
            nonlocal reported, expire_at
            warnings = self.store.status().warnings  # raises why the store has stopped
            try:
                await self.keys.mirror(self.store)
            except DDSError as error:
                warnings.append(f"changes to access keys are not yet saved on the network: {error.message}")
            if time.monotonic() >= expire_at:
                expire_at = time.monotonic() + min(EXPIRE_EVERY_S, (self.stores.settings.upload_idle_ms or inf) / 1000)
                await self.abort_abandoned(warn)
            for warning in warnings:
                if warning not in reported:
                    warn(warning)
            reported = warnings
            return Wait(CHECK_EVERY_S, self.store.stopped, clears=False)

        return Worker(watch)

    async def abort_abandoned(self, warn: Callable[[str], None]) -> None:
        if (idle_ms := self.stores.settings.upload_idle_ms) is None:
            return
        store, before_ms = self.store, self.stores.now_ms() - idle_ms
        old = [(name, each) for name in store.buckets() for each in uploads_of(store, name) if each.created_ms < before_ms]
        for bucket, upload in old:
            with suppress(DDSError):  # it has ended meanwhile, or the next search finds it again
                if (found := describe(store, bucket, upload)).active_ms < before_ms:
                    await store.abort_upload(bucket, upload.key, upload.id)
                    warn(f"aborted the abandoned upload of {bucket}/{upload.key} ({human_bytes(found.size_bytes)})")

    def _follower(self, warn: Callable[[str], None]) -> Worker:
        current_at = asked_at = time.monotonic()

        def pause() -> Wait:
            return Wait(DAMAGED_EVERY_S if self.store.missing else FOLLOW_EVERY_S)

        async def follow() -> Wait:
            nonlocal current_at, asked_at
            if time.monotonic() - asked_at >= REVOKED_EVERY_S:
                if note := await self.stores.revocation_note():
                    raise Fenced(note)
                asked_at = time.monotonic()
            try:
                await self.catch_up()
            except TRANSIENT as error:
                if not self.server.is_behind and time.monotonic() - current_at > BEHIND_S_MAX:
                    self.server.is_behind = True
                    warn(f"cannot follow the writer, so changes and revocations do not apply here: {error.message}")
            else:
                current_at = time.monotonic()
                self.server.is_behind = False
            return pause()

        return Worker(follow, first=pause())

    async def catch_up(self) -> None:
        """Updates a replica. It keeps a complete snapshot rather than a newer one with parts missing."""
        end = self.store.position
        if not await self.store.catch_up():
            newer = await self.stores.snapshot(_no_buckets())
            if newer.missing and not self.store.missing:
                await self.stores.close(but=self.store)
                raise Damaged(newer.missing)
            await self._serve(newer)
        elif self.store.position != end:
            self.keys.restore(self.store)

    async def look_for_changes(self) -> None:
        """For a server that waits to take over: stop answering once another one has written. Raises NotEnoughNodes."""
        position = await self.store.newest_position()
        self._is_quiet = position <= self._seen
        self._seen = max(self._seen, position)
        self._judge()

    def _judge(self) -> None:
        self.server.is_outdated = not self.store.is_writer and self._seen > max(self._loaded, self.store.position)

    async def _become_writer(self, warn: Callable[[str], None]) -> None:
        reported = ""
        while (obstacle := self.obstacle) is not None:
            if (reason := obstacle.message if isinstance(obstacle, Damaged) else obstacle.code) != reported:
                hint = f"; {obstacle.hint}" if obstacle.hint and not isinstance(obstacle, Outdated) else ""
                warn(f"cannot accept writes yet: {obstacle.message}{hint}")
            if reported:
                await asyncio.sleep(DAMAGED_EVERY_S if isinstance(obstacle, Damaged) else TAKE_OVER_EVERY_S)
            reported = reason
            await self._try_writing()
            if self.obstacle is not None and (note := await self.stores.revocation_note()):
                raise Fenced(note)
        _log.warning("accepting writes")

    async def _try_writing(self) -> None:
        try:
            await self._serve(await self.open_writer())
            self.obstacle = None
        except TRANSIENT as error:
            self.obstacle = error
            if self.store.missing or self.store.failure is not None or (self.server.is_outdated and self._is_quiet):
                with suppress(*TRANSIENT):
                    seen = self._seen
                    newer = await self.stores.snapshot(error)
                    self._loaded = seen
                    await self._serve(newer)

    async def _serve(self, store: Store) -> None:
        self.keys.restore(store)
        self.server.store = store
        self._judge()
        await self.stores.close(but=store)

    async def close_store(self) -> Reopen | None:
        """For a successor, which also mirrors any keys that are left. Downloads that have begun do not need the store."""
        if not self.store.is_writer:
            return None
        await self.stores.close()
        self.obstacle = Restarting()
        return self._try_writing

    async def save_keys(self) -> None:
        """Mirrors the keys into the store at shutdown."""
        if self.gate.relieved.is_set():
            return
        with suppress(DDSError, TimeoutError):
            await within(self.keys.mirror(self.store), LAST_MIRROR_S)
        if unsaved := ", ".join(sorted(self.keys.unsaved())):
            _log.warning("the network does not know that these keys are revoked, so other machines accept them: %s", unsaved)


@asynccontextmanager
async def hosting(client: ClientSession, settings: Settings) -> AsyncIterator[Hosted]:
    """Binds the port before it opens the store: a server that cannot listen must not fence one that runs."""
    need_open_files(0, OPEN_FILES_WANTED)
    proxies = Proxies(settings.trusted_proxies)
    server: asyncio.Future[S3Server] = asyncio.get_running_loop().create_future()
    gate = Gate()
    predecessor = settings.predecessor

    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        ready = server.result() if server.done() else await shielded(server)
        try:
            found = await gate.answer(request, lambda: ready.handle(request))
            return await found.forward(request) if isinstance(found, Relay) else found
        except UnavailableError:
            response = web.Response(status=503)  # which clients repeat
            response.force_close()
            return response

    async with AsyncExitStack() as stack:
        listener = await stack.enter_async_context(AsyncExitStack())
        inner = "" if predecessor is None else await listener.enter_async_context(receiving(handle, settings.drain_s))
        listen = listening(handle, settings.host, settings.ports, settings.drain_s, settings.port)
        is_served = predecessor is not None and settings.port is not None and settings.port.sockets
        port = None if is_served else await listener.enter_async_context(listen)
        keys, stores = Keys(client.home), Stores(client, settings)
        if not settings.is_replica:
            stack.enter_context(keys.served())
        stack.callback(server.cancel)  # requests that wait for a store that fails to open
        stack.push_async_callback(stores.close)
        if predecessor is not None:
            await predecessor.release()  # first, or taking over would fail its uploads in progress
        store, obstacle = await stores.first()
        stack.push_async_callback(stores.mark_last_point)
        stack.push_async_callback(listener.aclose)  # requests end before the store closes
        keys.restore(store)
        default_key = None if settings.is_replica else keys.default(wall_clock_ms())
        if store.is_writer:
            with suppress(*TRANSIENT):  # `supervise` tries again
                await keys.mirror(store)
        domains = ("localhost", *(name.lower().strip(".") for name in settings.domains))
        owner = (store.setting(OWNER_SETTING) or b"").hex() or owner_id(client)
        server.set_result(S3Server(store, keys, owner, domains, proxies=proxies, is_replica=settings.is_replica))
        if port is None:
            port = await listener.enter_async_context(listen)
        hosted = Hosted(port, server.result(), keys, default_key, stores, obstacle, gate)
        hosted.server.port = port
        gate.close_store = hosted.close_store
        if not settings.is_replica:
            stack.push_async_callback(hosted.save_keys)
        await stack.enter_async_context(watching(client))
        await stack.enter_async_context(repeating_consents(client.network, client.catalog))
        if predecessor is not None:
            await predecessor.relieve(inner)
        yield hosted


def _no_buckets() -> DDSError:
    return NotFoundError("no buckets of this identity were found", hint="start the writer first: dds s3 run")


async def _ledger_failure(client: ClientSession) -> DDSError | None:
    try:
        if (ledger := client.network.configured_ledger()) is not None:
            await ledger.find(PARAMS, b"")
    except TRANSIENT as error:
        return error
    return None


def owner_id(client: ClientSession) -> str:
    """The canonical user ID, unless the store is inherited."""
    return owner_of(client.network.key.seed).hex()
