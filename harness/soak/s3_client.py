"""A `dds s3 run` process and the few requests that a soak sends it, signed with Signature Version 2."""

from __future__ import annotations

import asyncio
import base64
import hmac
import re
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from email.utils import formatdate
from pathlib import Path
from typing import Any, Final

import aiohttp

from dds.primitives.errors import UnavailableError
from dds.runtime.tasks import cancel_all
from harness.soak import commands

BUCKET: Final = "soak"
CONTENT_TYPE: Final = "application/octet-stream"
REQUEST_S: Final = 600.0  # the server's own limits are shorter


class Bucket:
    """Requests raise UnavailableError unless they succeed or find no such key."""

    def __init__(self, session: aiohttp.ClientSession, server: Any) -> None:
        self._session, self._server = session, server

    async def create(self) -> None:
        await self._request("PUT", "", tolerated=409)

    async def put(self, key: str, data: bytes) -> None:
        await self._request("PUT", key, data)

    async def delete(self, key: str) -> None:
        await self._request("DELETE", key)

    async def get(self, key: str) -> bytes | None:
        return await self._request("GET", key, tolerated=404)

    async def keys(self) -> set[str]:
        """List up to 1,000 keys."""
        return set(re.findall(r"<Key>([^<]*)</Key>", (await self._request("GET", "") or b"").decode()))

    async def _request(self, method: str, key: str, data: bytes = b"", tolerated: int = 0) -> bytes | None:
        server, path, date = self._server, f"/{BUCKET}/{key}", formatdate(usegmt=True)
        digest = hmac.digest(
            server["secret_access_key"].encode(), f"{method}\n\n{CONTENT_TYPE}\n{date}\n{path}".encode(), "sha1"
        )
        authorization = f"AWS {server['access_key_id']}:{base64.b64encode(digest).decode()}"
        headers = {"Date": date, "Content-Type": CONTENT_TYPE, "Authorization": authorization}
        url = f"http://{server['host']}:{server['port']}{path}"
        try:
            async with self._session.request(method, url, data=data, headers=headers) as response:
                body = await response.read()
        except (aiohttp.ClientError, TimeoutError) as error:
            raise UnavailableError(f"the S3 server gave no whole answer: {error!r}") from None
        if response.status == tolerated:
            return None
        if not response.ok:
            said = re.search(r"<Message>([^<]*)", body.decode(errors="replace"))
            raise UnavailableError(f"{response.status} {said[1] if said else response.reason}")
        return body


@asynccontextmanager
async def served(home: Path, console: Path, warn: Callable[[str], None]) -> AsyncIterator[Bucket]:
    """Run the server inside the block, and end it with SIGKILL.

    Raises:
        UnavailableError: it does not start.
    """
    process = await commands.start(home, console, "s3", "run", "--port", "0")

    async def listen() -> None:
        while True:
            warn((await commands.result_of(process))["warning"])

    try:
        server = await commands.result_of(process)
        listening = asyncio.create_task(listen())
        try:
            async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(REQUEST_S)) as session:
                yield Bucket(session, server)
        finally:
            await cancel_all([listening])
    finally:
        await commands.kill(process)
