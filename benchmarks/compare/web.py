"""The HTTP client by which sessions reach a daemon."""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager

import aiohttp

from benchmarks.compare.results import Failed


def connected(port: int) -> AbstractAsyncContextManager[aiohttp.ClientSession]:
    return connected_to(f"http://127.0.0.1:{port}")


@asynccontextmanager
async def connected_to(url: str, tls: ssl.SSLContext | None = None) -> AsyncIterator[aiohttp.ClientSession]:
    connector = aiohttp.TCPConnector(ssl=tls or True)
    try:
        async with aiohttp.ClientSession(url, connector=connector, raise_for_status=True) as http:
            yield http
    except aiohttp.ClientError as error:
        raise Failed(f"failed: {error}") from error
