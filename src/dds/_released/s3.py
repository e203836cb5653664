"""Released constructors of the S3 server."""

from collections.abc import AsyncIterator, Awaitable, Callable
from types import SimpleNamespace
from typing import NoReturn, cast

from dds.client.buckets.store import Store
from dds.primitives.errors import DDSError, UnavailableError
from dds.s3.calls.call import Call, Exchange
from dds.s3.core.errors import S3Error
from dds.s3.core.request import Request
from dds.s3.core.rights import AccessKey
from dds.s3.core.signatures import ChunkVerifier
from dds.s3.hosting import Hosted, Settings, Stores
from dds.s3.keys import Keys
from dds.s3.server import S3Server


def call(
    self: Call,
    request: Request,
    store: Store,
    owner: str,
    caller: AccessKey | None,
    verifier: ChunkVerifier | None,
    raw_body: Callable[[], AsyncIterator[bytes]],
    hold: Callable[[int], None],
) -> None:
    async def form() -> NoReturn:
        raise S3Error("NotImplemented", "This server does not accept forms.")

    exchange = SimpleNamespace(body=raw_body, hold=hold, form=form, download=lambda span: span.read(span.start, span.stop))
    Call.__init__(self, request, store, owner, caller, verifier, cast("Exchange", exchange), "http")


def hosted(
    self: Hosted,
    port: int,
    server: S3Server,
    keys: Keys,
    default_key: AccessKey | None,
    open_writer: Callable[[], Awaitable[Store]],
) -> None:
    """It aborts no uploads and opens no snapshots."""

    async def close(but: Store) -> None:
        """The caller closes the stores that it has opened."""

    async def snapshot(obstacle: DDSError) -> NoReturn:
        raise obstacle

    stores = SimpleNamespace(settings=Settings(upload_idle_ms=None), writer=open_writer, close=close, snapshot=snapshot)
    obstacle = None if server.store.is_writer else UnavailableError("the store is a snapshot")
    Hosted.__init__(self, port, server, keys, default_key, cast("Stores", stores), obstacle)
