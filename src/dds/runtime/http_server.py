"""Listens for plain HTTP/1.1 from browsers and other foreign clients, with bounded request lines and headers."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Final

from aiohttp import web

from dds.primitives.errors import ConfigError
from dds.primitives.units import KIB

BACKLOG: Final = 1024  # connections that wait to be accepted
IDLE_S: Final = 75.0  # of a connection without a request
LINE_BYTES_MAX: Final = 8 * KIB
HEADERS_MAX: Final = 100

_QUIET_LOG: Final = logging.getLogger(__name__)  # malformed requests of strangers, with tracebacks
_QUIET_LOG.setLevel(logging.CRITICAL)

Handler = Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]


@asynccontextmanager
async def listening(handle: Handler, host: str, ports: Sequence[int]) -> AsyncIterator[int]:
    """Serve on the first of the ports that is free; gives it.

    Raises:
        ConfigError: the address cannot be bound.
    """
    server = web.Server(
        handle,
        access_log=None,
        auto_decompress=False,
        keepalive_timeout=IDLE_S,
        max_line_size=LINE_BYTES_MAX,
        max_field_size=LINE_BYTES_MAX,
        max_headers=HEADERS_MAX,
        logger=_QUIET_LOG,
    )
    runner = web.ServerRunner(server, shutdown_timeout=1.0)
    await runner.setup()
    try:
        yield await _bound(runner, host, ports)
    finally:
        await runner.cleanup()


async def _bound(runner: web.ServerRunner, host: str, ports: Sequence[int]) -> int:
    for port in ports:
        try:
            await web.TCPSite(runner, host, port, backlog=BACKLOG).start()
        except OSError as error:
            if port != ports[-1]:
                continue
            raise ConfigError(
                f"cannot listen on {host}, port {port}: {error.strerror or error}", hint="--port 0 picks a free port"
            ) from None
        return int(runner.addresses[0][1])
    raise AssertionError("no port is given")
