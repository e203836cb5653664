"""The two calls of Kubo's RPC API that deployment tools need, behind the gateway's token.

    POST /api/v0/version
    POST /api/v0/dag/import     CAR files as multipart/form-data; stored and paid for as by `dds import --yes`

Source: https://docs.ipfs.tech/reference/kubo/rpc/
"""

from __future__ import annotations

import asyncio
import json
import shutil
from contextlib import aclosing, suppress
from pathlib import Path
from typing import Final
from urllib.parse import unquote

from aiohttp import BodyPartReader, web
from aiohttp.http_exceptions import HttpProcessingError

from dds import __version__
from dds.client.session import ClientSession
from dds.gateway.bodies import invite_body
from dds.gateway.errors import Refusal
from dds.gateway.page.routes import PATIENCE_S
from dds.gateway.page.token import check_token
from dds.gateway.page.uploads import FREE_BYTES_MIN
from dds.primitives.errors import DDSError
from dds.primitives.units import MIB
from dds.runtime.proxies import Origin
from dds.runtime.tasks import cancel_all, within
from dds.storage.disk.fileops import disk_errors
from dds.storage.disk.scratch import make_scratch
from dds.storage.homes.home import Home

KUBO_VERSION: Final = "0.40.1"  # the emulated version; clients choose their encoding by it
IMPORTS_AT_ONCE_MAX: Final = 8
FILES_MAX: Final = 10_000  # in one request
NAME_CHARS_MAX: Final = 60  # characters; at four bytes each, a name fits any file system
KEEP_ALIVE_S: Final = 20.0  # between blank lines during an import, so that proxies do not time out
_HEADERS: Final = {"Content-Type": "application/json", "Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"}

Event = dict[str, object]


class KuboRpc:
    """The routes below /api."""

    def __init__(self, client: ClientSession, home: Home, keep_alive_s: float = KEEP_ALIVE_S) -> None:
        self._client, self._home, self._keep_alive_s = client, home, keep_alive_s
        self._imports = 0

    async def __call__(self, request: web.BaseRequest, _origin: Origin) -> web.StreamResponse:
        try:
            check_token(self._home, request.headers.get("Authorization", ""))
            if request.method != "POST":
                raise Refusal(405, "the RPC API takes POST requests only")
            match request.path.rstrip("/"):
                case "/api/v0/version":
                    version: Event = {"Version": f"{KUBO_VERSION}+dds", "System": f"dds/{__version__}"}
                    return web.Response(body=_lines([version]), headers=_HEADERS)
                case "/api/v0/dag/import":
                    return await self._import(request)
            raise Refusal(501, "this gateway supports only the commands 'version' and 'dag import'")
        except (Refusal, DDSError) as error:
            status = error.status if isinstance(error, Refusal) else 500
            return web.Response(status=status, body=_lines([_error(error)]), headers=_HEADERS)

    async def _import(self, request: web.BaseRequest) -> web.StreamResponse:
        if not _flag(request, "pin-roots", default=True):
            raise Refusal(400, "DDS keeps no unpinned blocks", "leave out --pin-roots=false; send all CAR files in one command")
        if self._imports >= IMPORTS_AT_ONCE_MAX:
            raise Refusal(429, f"{IMPORTS_AT_ONCE_MAX} imports are already in progress", "try again when one has finished")
        with disk_errors(f"writing to {self._home.spool_dir}"):
            scratch = make_scratch(self._home.spool_dir)
        self._imports += 1
        try:
            files = await _receive(request, scratch)
            storing = asyncio.create_task(self._store(files, with_stats=_flag(request, "stats", default=False)))
            try:
                return await self._answer(request, storing)
            finally:
                await cancel_all([storing])
        finally:
            self._imports -= 1
            await asyncio.to_thread(shutil.rmtree, scratch, ignore_errors=True)

    async def _store(self, files: list[Path], *, with_stats: bool) -> list[Event]:
        """Return an event for each root. A later error is appended as the last event, since the earlier roots are paid for."""
        events: list[Event] = []
        blocks = size = 0
        try:
            async with aclosing(self._client.import_car(files)) as roots:
                async for root in roots:
                    events.append({"Root": {"Cid": {"/": root.root_text}, "PinErrorMsg": ""}})
                    blocks, size = blocks + root.blocks, size + root.result.unique_bytes
        except DDSError as error:
            return [*events, _error(error)]
        return [*events, {"Stats": {"BlockCount": blocks, "BlockBytesCount": size}}] if with_stats else events

    async def _answer(self, request: web.BaseRequest, storing: asyncio.Task[list[Event]]) -> web.StreamResponse:
        """Waits for the end of the import even if the client has gone."""
        response = web.StreamResponse(headers={**_HEADERS, "X-Chunked-Output": "1"})
        while not (await asyncio.wait([storing], timeout=self._keep_alive_s))[0]:
            with suppress(ConnectionError):
                await response.prepare(request)
                await response.write(b"\n")
        events = storing.result()
        if not response.prepared and "Message" in events[0]:
            return web.Response(status=500, body=_lines(events), headers=_HEADERS)
        with suppress(ConnectionError):
            await response.prepare(request)
            await response.write(_lines(events))
        return response


async def _receive(request: web.BaseRequest, scratch: Path) -> list[Path]:
    """Save the request's files under their own names, which the catalog will show."""
    if request.content_type != "multipart/form-data":
        raise Refusal(400, "CAR files must be sent as multipart/form-data", "with curl: -F file=@site.car")
    files: list[Path] = []
    try:
        await invite_body(request)
        parts = await request.multipart()
        while (part := await within(parts.next(), PATIENCE_S)) is not None:
            if len(files) == FILES_MAX or not isinstance(part, BodyPartReader):
                raise Refusal(400, f"an import takes up to {FILES_MAX:,} files, and no directories")
            files.append(scratch / str(len(files)) / _file_name(part.filename or ""))
            await _copy(part, files[-1])
    except (
        ValueError,
        AssertionError,
        HttpProcessingError,
        ConnectionError,
        TimeoutError,
    ):  # aiohttp asserts on a truncated body
        raise Refusal(400, "the upload is malformed or incomplete; nothing was stored") from None
    if not files:
        raise Refusal(400, "the request has no CAR file")
    return files


async def _copy(part: BodyPartReader, path: Path) -> None:
    with disk_errors(f"receiving {path.name}"):
        path.parent.mkdir()
        path.touch()
    while not part.at_eof():
        await asyncio.to_thread(_append, path, await within(part.read_chunk(MIB), PATIENCE_S))


def _append(path: Path, piece: bytes) -> None:
    with disk_errors(f"receiving {path.name}"), path.open("ab") as file:
        if shutil.disk_usage(path).free < FREE_BYTES_MIN:
            raise Refusal(507, "not enough disk space on the gateway", "use 'dds import', which needs no temporary copy")
        file.write(piece)


def _file_name(sent: str) -> str:
    name = "".join(filter(str.isprintable, unquote(sent).rpartition("/")[2]))[:NAME_CHARS_MAX]
    return name if name.strip(".") else "import.car"


def _flag(request: web.BaseRequest, name: str, *, default: bool) -> bool:
    given = request.query.get(name)
    return default if given is None else given.lower() not in ("false", "f", "0")


def _error(error: Refusal | DDSError) -> Event:
    return {"Message": f"{error.message}; {error.hint}" if error.hint else error.message, "Code": 0, "Type": "error"}


def _lines(events: list[Event]) -> bytes:
    return "".join(json.dumps(event) + "\n" for event in events).encode()
