"""The HTTP client by which sessions reach a local daemon."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import aiohttp

from benchmarks.compare.results import Failed


@asynccontextmanager
async def connected(port: int) -> AsyncIterator[aiohttp.ClientSession]:
    try:
        async with aiohttp.ClientSession(f"http://127.0.0.1:{port}", raise_for_status=True) as http:
            yield http
    except aiohttp.ClientError as error:
        raise Failed(f"failed: {error}") from error
