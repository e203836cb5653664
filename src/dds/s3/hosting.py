"""Assembles a home's S3 server, and keeps its access keys mirrored in the store."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, NoReturn

from aiohttp import web

from dds.client.buckets.store import ROOM_BYTES, Store, open_store
from dds.client.client import Client
from dds.client.results import PutOptions
from dds.ledger.records import PARAMS
from dds.primitives.errors import DDSError, RemoteError, UnavailableError
from dds.primitives.hashing import tagged_hash
from dds.runtime.http_server import listening
from dds.runtime.logs import TOLD
from dds.s3.core.rights import AccessKey
from dds.s3.keys import Keys
from dds.s3.server import REQUESTS_MAX, S3Server
from dds.storage.disk.clock import wall_clock_ms
from dds.transport.open_files import CLIENT_OPEN_FILES_WANTED, need_open_files

CHECK_EVERY_S: Final = 1.0  # for changed keys and new warnings
TAKE_OVER_EVERY_S: Final = 5.0  # between the attempts of a server that started without the ledger
LAST_MIRROR_S: Final = 20.0  # that a shutdown waits for the network
OPEN_FILES_WANTED: Final = CLIENT_OPEN_FILES_WANTED + 2 * REQUESTS_MAX  # a connection each, and a temporary file

_log = logging.getLogger(TOLD)


@dataclass(frozen=True, slots=True)
class Settings:
    host: str = "127.0.0.1"
    ports: Sequence[int] = (0,)  # the first that is free is taken
    domains: Sequence[str] = ()  # below which BUCKET.DOMAIN addresses a bucket, besides localhost
    options: PutOptions | None = None  # class, term and price limit
    room_bytes: int = ROOM_BYTES  # of the store's log


@dataclass(slots=True)
class Hosted:
    port: int
    server: S3Server
    keys: Keys
    default_key: AccessKey | None
    open_writer: Callable[[], Awaitable[Store]]

    @property
    def store(self) -> Store:
        """A snapshot, until a server that started without the ledger has become the writer."""
        return self.server.store

    async def supervise(self, warn: Callable[[str], None]) -> NoReturn:
        """Becomes the writer if it is not, mirrors changed keys, and reports each warning when it appears.

        Raises:
            Fenced: another server has taken over. DDSError: the store has failed.
        """
        if not self.store.is_writer:
            await self._become_writer(warn)
        reported: list[str] = []
        while True:
            warnings = self.store.status().warnings  # raises why the store has stopped
            try:
                await self.keys.mirror(self.store)
            except DDSError as error:
                warnings.append(f"changes to access keys are not yet saved on the network: {error.message}")
            for warning in warnings:
                if warning not in reported:
                    warn(warning)
            reported = warnings
            with suppress(TimeoutError):
                await asyncio.wait_for(self.store.wait_fenced(), CHECK_EVERY_S)

    async def _become_writer(self, warn: Callable[[str], None]) -> None:
        warn("the ledger does not answer: serving reads only, and writes get 503 until it is back")
        reported = ""
        while True:
            try:
                store = await self.open_writer()
                break
            except (RemoteError, UnavailableError) as error:
                if error.code != reported:
                    warn(f"cannot accept writes yet: {error.message}" + (f"; {error.hint}" if error.hint else ""))
                reported = error.code
            await asyncio.sleep(TAKE_OVER_EVERY_S)
        self.keys.restore(store)
        self.server.store = store
        _log.warning("the ledger is back: accepting writes")

    async def save_keys(self) -> None:
        """At the end."""
        with suppress(DDSError, TimeoutError):
            await asyncio.wait_for(self.keys.mirror(self.store), LAST_MIRROR_S)
        if unsaved := ", ".join(sorted(self.keys.unsaved())):
            _log.warning("the network does not know that these keys are revoked, so other machines accept them: %s", unsaved)


@asynccontextmanager
async def hosting(client: Client, settings: Settings) -> AsyncIterator[Hosted]:
    """Binds the port before it opens the store: a server that cannot listen must not fence one that runs."""
    need_open_files(0, OPEN_FILES_WANTED)
    server: asyncio.Future[S3Server] = asyncio.get_running_loop().create_future()

    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        return await (server.result() if server.done() else await asyncio.shield(server)).handle(request)

    async with AsyncExitStack() as stack:
        listener = await stack.enter_async_context(AsyncExitStack())
        port = await listener.enter_async_context(listening(handle, settings.host, settings.ports))
        keys, stores = Keys(client.home), await stack.enter_async_context(AsyncExitStack())
        stores.enter_context(keys.served())
        opening = partial(open_store, client, options=settings.options, room_bytes=settings.room_bytes)
        if (outage := await _ledger_failure(client)) is None:
            store = await stores.enter_async_context(opening())
        else:
            store = await stores.enter_async_context(opening(read_only=True, ask_ledger=False))
            if not store.turn:  # no log was found, which does not prove that there are no buckets
                raise outage
        stack.push_async_callback(listener.aclose)  # requests end before the store closes
        keys.restore(store)
        default_key = keys.default(wall_clock_ms())
        if store.is_writer:
            await keys.mirror(store)
        domains = ("localhost", *(name.lower().strip(".") for name in settings.domains))
        server.set_result(S3Server(store, keys, owner_id(client), domains))
        hosted = Hosted(port, server.result(), keys, default_key, lambda: stores.enter_async_context(opening()))
        stack.push_async_callback(hosted.save_keys)
        yield hosted


async def _ledger_failure(client: Client) -> DDSError | None:
    try:
        if (ledger := client.network.configured_ledger()) is not None:
            await ledger.find(PARAMS, b"")
    except (RemoteError, UnavailableError) as error:
        return error
    return None


def owner_id(client: Client) -> str:
    """The canonical user ID. Anonymous listings show it, so it does not reveal the account."""
    return tagged_hash(b"dds/s3-owner/v1", client.network.key.seed).hex()
