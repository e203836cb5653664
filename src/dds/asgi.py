"""Serves a stored file from an ASGI application, with ranges: `return dds.asgi.FileResponse(client, "CONTENTID/photo.jpg")`.

Source: docs/manual/python.md, "Serving files".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import aclosing
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Final

from dds.api.checking import RULES, argument, wrong_type
from dds.api.client import Client
from dds.api.reading import Opening
from dds.primitives.errors import ContentRefused, DDSError, FormatError, InputError, IntegrityError, NotFoundError
from dds.protocol.file_responses import INERT, RangeOutside, lists_etag, read_range
from dds.runtime.tasks import cancel_all

__all__ = ["FileResponse"]

log = logging.getLogger(__name__)

Receive = Callable[[], Awaitable[Mapping[str, Any]]]
Send = Callable[[Any], Awaitable[None]]

# FastAPI turns whatever is not one of Starlette's responses into JSON.
_Base: Any = import_module("starlette.responses").Response if find_spec("starlette") else object
_ALWAYS: Final = {"x-content-type-options": "nosniff", "content-security-policy": INERT, "cache-control": "private, no-cache"}


class FileResponse(_Base):  # type: ignore[misc]  # the base is chosen at run time
    """An ASGI application, and a response for Starlette and FastAPI. A browser runs no script in what it sends.

    `content` is a link, and may be a visitor's text. `media_type` replaces the file's own. `headers` are sent with the file,
    and replace those of the same name. `max_cost` is as in `Client.open`.
    """

    def __init__(
        self,
        client: Client,
        content: str,
        *,
        media_type: str | None = None,
        headers: Mapping[str, str] | None = None,
        max_cost: str | int | None = None,
    ) -> None:
        if not isinstance(client, Client):
            raise wrong_type("client", "a Client", client, "async with Client() as client: ...")
        client._opened()  # or every request would get 404
        self._opening = Opening(client, argument("content", content, RULES["content"]), max_cost=max_cost, finds_type=False)
        self.media_type, self.status_code = media_type, 200
        self.background: Callable[[], Awaitable[None]] | None = None
        self.raw_headers = _encoded(headers or {})

    async def __call__(self, scope: Mapping[str, Any], receive: Receive, send: Send) -> None:
        async def until_disconnected() -> None:  # servers go on accepting a body that nobody reads
            while (await receive())["type"] != "http.disconnect":  # noqa: ASYNC110 - `receive` need not suspend
                await asyncio.sleep(0)

        if scope["type"] != "http":
            return
        tasks = [asyncio.create_task(self._respond(scope, send)), asyncio.create_task(until_disconnected())]
        try:
            for task in (await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED))[0]:
                task.result()
        finally:
            await cancel_all(tasks)
        if self.background is not None:
            await self.background()

    async def _respond(self, scope: Mapping[str, Any], send: Send) -> None:
        asked = {name.decode("latin-1").lower(): value.decode("latin-1") for name, value in scope["headers"]}
        has_begun = False

        async def begin(status: int, made: Mapping[str, str], body: bytes = b"", *, more: bool = False) -> None:
            nonlocal has_begun
            has_begun, own = True, self.raw_headers if status < 400 else []
            headers = [each for each in _encoded({**_ALWAYS, **made}) if each[0] not in dict(own)] + own
            await send({"type": "http.response.start", "status": status, "headers": headers})
            await send({"type": "http.response.body", "body": body, "more_body": more})

        try:
            file = await self._opening
            if file.kind != "file":
                raise InputError("this is not a file")
            made = {"etag": f'"{file.content}"', "accept-ranges": "bytes"}
            if lists_etag(asked.get("if-none-match", ""), made["etag"]):
                return await begin(304, made)
            span = read_range(asked.get("range", ""), asked.get("if-range", ""), made["etag"], file.size)
            start, stop = span or (0, file.size)
            made |= {"content-type": self.media_type or await file._find_type(), "content-length": str(stop - start)}
            made |= {"content-range": f"bytes {start}-{stop - 1}/{file.size}"} if span else {}
            if scope["method"] == "HEAD":
                return await begin(206 if span else 200, made)
            async with aclosing(file.read_range(start, stop)) as pieces:
                await begin(206 if span else 200, made, await anext(pieces, b""), more=True)
                async for piece in pieces:
                    await send({"type": "http.response.body", "body": piece, "more_body": True})
            await send({"type": "http.response.body"})
        except RangeOutside as error:
            await begin(416, {"content-range": f"bytes */{error.size}", "content-length": "0"})
        except DDSError as error:
            if has_begun:  # the server cuts the connection, so that no reader takes a part for the whole
                raise
            is_missing = isinstance(error, InputError | NotFoundError | ContentRefused | FormatError)
            if is_missing and not isinstance(error, IntegrityError) and "cost" not in error.fields:
                return await begin(404, {"content-length": "0"})
            log.warning("a file cannot be served: %s", error.message)
            await begin(503, {"content-length": "0"})


def _encoded(headers: Mapping[str, str]) -> list[tuple[bytes, bytes]]:
    return [(name.lower().encode("latin-1"), value.encode("latin-1")) for name, value in headers.items()]
