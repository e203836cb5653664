"""The routes of the web interface, and who may use them.

    /open/CID/path                        the reader; /open/stream.js lets it play what it decrypts
    /page/blocks/CONTENT/CID              one block of an object; for pages of any origin, and for a saved reader
    /page/network  nodes/ID  contents/CID public information; /page/about too
    /page/home/...                        with the token only: the home's status, content, sites and node; storing and changing

The home's list needs the token, because a ContentID is enough to read the content.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

from aiohttp import web

from dds.client.checks.quick import read_status
from dds.client.overview import Observer
from dds.client.read.paths import check_kept
from dds.client.results import PutOptions
from dds.client.session import ClientSession
from dds.content.block import Ref
from dds.gateway import headers
from dds.gateway.address import names_of
from dds.gateway.bodies import invite_body
from dds.gateway.errors import Refusal
from dds.gateway.interfaces import Contents, Refused, RouteHandler
from dds.gateway.page import actions, assets, histories, shares
from dds.gateway.page.changes import Action, Changes
from dds.gateway.page.figures import Figures, Json
from dds.gateway.page.moderation import Moderation
from dds.gateway.page.my_node import my_node
from dds.gateway.page.sites import SITES_SHOWN_MAX, own_sites, site_json
from dds.gateway.page.token import check_token
from dds.gateway.page.uploads import Uploads
from dds.primitives.cid import CID
from dds.primitives.foreign_cid import read_spelled_cid
from dds.primitives.ids import parse_id
from dds.primitives.units import MIB
from dds.runtime.proxies import Origin
from dds.runtime.tasks import cancel_all, within
from dds.runtime.time_parsing import parse_span
from dds.storage.homes.home import Home

PATIENCE_S: Final = 120.0  # for a response, for the client to accept a block, or for an upload's next bytes
FIGURES_AT_ONCE: Final = 4  # concurrent network queries for anonymous visitors
BLOCKS_AT_ONCE: Final = 128  # in memory on their way to browsers
TITLE_CHARS_MAX: Final = 300
_JSON_HEADERS: Final = {"Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"}
# A block may be an upload's, or a share's.
_BLOCK_HEADERS: Final = headers.completed({}, {**_JSON_HEADERS, "Cache-Control": headers.OF_UPLOAD})


@asynccontextmanager
async def page_routes(
    client: ClientSession,
    home: Home,
    contents: Contents,
    refused: Refused,
    about: Json | None = None,
    moderation: Moderation | None = None,
) -> AsyncIterator[dict[str, RouteHandler]]:
    """Yield the routes, keyed by the first component of their paths."""
    uploads, changes = Uploads(client, home.spool_dir), Changes()
    tidying = asyncio.create_task(uploads.run())
    try:
        async with Observer(home, client=client, contents=False) as observer:
            routes = _PageRoutes(client, home, contents, refused, Figures(client, home, observer), uploads, changes)
            routes.about, routes.moderation = about or {}, moderation
            yield {"open": _static, "page": routes.answer}
    finally:
        await cancel_all([tidying])
        await changes.close()


async def _static(request: web.BaseRequest, _origin: Origin) -> web.Response:
    if request.method not in ("GET", "HEAD"):
        raise Refusal(405, "this page is read-only")
    return assets.worker() if request.path == "/open/stream.js" else assets.reader()


class _PageRoutes:
    def __init__(
        self,
        client: ClientSession,
        home: Home,
        contents: Contents,
        refused: Refused,
        figures: Figures,
        uploads: Uploads,
        changes: Changes,
    ) -> None:
        self._client, self._home, self._refused, self._figures, self._uploads = client, home, refused, figures, uploads
        self._contents, self._changes = contents, changes
        self.about: Json = {}
        self.moderation: Moderation | None = None
        self._figuring, self._sending = asyncio.Semaphore(FIGURES_AT_ONCE), asyncio.Semaphore(BLOCKS_AT_ONCE)

    async def answer(self, request: web.BaseRequest, _origin: Origin) -> web.StreamResponse:
        match request.method, request.raw_path.partition("?")[0].split("/")[2:]:
            case _, ["home", *rest]:
                check_token(self._home, request.headers.get("Authorization", ""))
                found = await self._for_owner(request, rest)
            case "GET", ["about"]:
                found = self.about | ({"has_node": True} if self._home.node.config_file.exists() else {})
            case "GET", ["blocks", content, cid]:
                async with self._sending:
                    return await self._block(request, self._served(content), self._served(cid))
            case "GET", names:
                async with asyncio.timeout(PATIENCE_S), self._figuring:
                    found = await self._for_all(names)
            case _:
                raise Refusal(405, "this route is read-only")
        return web.json_response(found, headers=_JSON_HEADERS)

    async def _for_all(self, names: Sequence[str]) -> Json:
        match names:
            case ["network"]:
                return await self._figures.network()
            case ["nodes", node]:
                return await self._figures.node(parse_id(node, "NodeID"))
            case ["contents", content]:
                if self.about.get("only_own"):
                    async with self._contents.reading(self._served(content)):
                        pass
                return await self._figures.content(self._served(content))
        raise Refusal(404, "no such route")

    async def _for_owner(self, request: web.BaseRequest, names: Sequence[str]) -> Json:
        match request.method, names:
            case "GET", ["status"]:
                return (await read_status(self._home)).to_dict()
            case "GET", ["contents"]:
                return await self._figures.home()
            case "GET", ["node"] if self._home.node.config_file.exists():
                return await my_node(self._home.node)
            case "GET", ["links", content]:
                return await shares.own_link(self._client, read_spelled_cid(content)[0])
            case "GET", ["entries", content]:
                async with asyncio.timeout(PATIENCE_S):
                    return await shares.entries(self._client, self._served(content), request.query.get("path", ""))
            case "GET", ["histories", history, version] if (put_ms := _decimal(version)) is not None:
                async with asyncio.timeout(PATIENCE_S):
                    return await histories.compared(self._client, history, put_ms)
            case "GET", ["sites"]:
                async with asyncio.timeout(PATIENCE_S):
                    return {"sites": [site_json(each) for each in await own_sites(self._client, SITES_SHOWN_MAX)]}
            case "GET", ["removed"]:
                async with asyncio.timeout(PATIENCE_S):
                    return await actions.list_removed(self._client)
            case "GET", ["blobs"] if self.moderation is not None:
                return await self.moderation.listing(request.query.get("q", ""))
            case "POST", ["contents" | "histories" | "sites" | "blobs" | "keys" | "times", *_]:
                action, title = self._action(names, request.query), request.query.get("title", "")
                async with asyncio.timeout(PATIENCE_S):
                    return (await self._changes.propose(title[:TITLE_CHARS_MAX], action)).status
            case _, ["changes", *rest]:
                return self._change(request, rest)
        return await self._upload(request, names)

    def _action(self, names: Sequence[str], query: Mapping[str, str]) -> Action:
        term = query.get("term", "")
        match names:
            case ["contents", content, "renew"]:
                return partial(actions.renew, self._client, [read_spelled_cid(content)[0]], term)
            case ["contents", content, "remove"]:
                return partial(actions.remove, self._client, read_spelled_cid(content)[0])
            case ["contents", content, "share"]:
                return partial(shares.share, self._client, self._served(content), query.get("path", ""), term)
            case ["contents", content, "erase"]:
                return partial(shares.erase, self._client, read_spelled_cid(content)[0])
            case ["contents", content, "restore" | "restore-erased" as how]:
                return partial(actions.restore, self._client, [content], erased=how != "restore")
            case ["histories", history, "renew"]:
                return partial(histories.renew, self._client, history, term)
            case ["histories", history, "accept"]:
                return partial(histories.accept, self._client, history, None)
            case ["histories", history, version, "accept"] if (put_ms := _decimal(version)) is not None:
                return partial(histories.accept, self._client, history, put_ms)
            case ["histories", history, "remove"]:
                return partial(histories.remove, self._client, history, None)
            case ["histories", history, version, "remove"] if (put_ms := _decimal(version)) is not None:
                return partial(histories.remove, self._client, history, put_ms)
            case ["times", "restore"]:
                at = parse_span(query.get("at", ""), self._client.network.now_ms())
                return partial(actions.restore, self._client, [], at_ms=at)
            case ["times", time, "restore"] if (at_ms := _decimal(time)) is not None:
                return partial(actions.restore, self._client, [], at_ms=at_ms)
            case ["blobs", digest, "take-down"] if self.moderation is not None:
                return partial(self.moderation.take_down, digest)
            case ["keys", key, "block" | "block-and-erase" as how] if self.moderation is not None:
                return partial(self.moderation.block, key, deletes=how != "block")
            case ["sites", name, "renew"]:
                return partial(actions.renew_site, self._client, name, term)
            case ["sites", name, "remove"]:
                return partial(actions.remove_site, self._client, name)
            case ["sites", name, "rollback", version] if (number := _decimal(version)) is not None:
                return partial(actions.roll_back, self._client, name, number)
        raise Refusal(404, "no such route")

    def _change(self, request: web.BaseRequest, names: Sequence[str]) -> Json:
        match request.method, names:
            case "GET", []:
                return {"changes": self._changes.confirmed()}
            case "GET", [name]:
                return self._changes.named(name).status
            case "POST", [name, "confirm"]:
                self._changes.named(name).confirm(_number(request, "proposal"))
                return self._changes.named(name).status
            case "DELETE", [name]:
                self._changes.forget(name)
                return {}
        raise Refusal(404, "no such route")

    async def _upload(self, request: web.BaseRequest, names: Sequence[str]) -> Json:
        match request.method, names:
            case "GET", ["uploads"]:
                return self._uploads.all()
            case "POST", ["uploads"]:
                return {"upload": self._uploads.begin()}
            case "DELETE", ["uploads", name]:
                upload = self._uploads.named(name)
                await self._uploads.end(name)
                return upload.told  # it may have been stored just before
            case "PUT", ["uploads", name, "files", *path] if path:
                if request.content_length is None:
                    raise Refusal(411, "an upload needs a Content-Length header")
                pieces = _body(request) if path[-1] else None
                await self._uploads.named(name).receive(names_of("/".join(path)), request.content_length, pieces)
            case "POST", ["uploads", name, "public" | "private" | "as-before" as how]:
                private = {"public": False, "private": True}.get(how)
                options = PutOptions(term=request.query.get("term", ""), private=private)
                await self._uploads.named(name).quote(options, request.query.get("site", ""))
            case "POST", ["uploads", name, "store"]:
                self._uploads.named(name).store(_number(request, "quote"))
            case "GET", ["uploads", name]:
                pass
            case _:
                raise Refusal(404, "no such route")
        return self._uploads.named(name).told

    def _served(self, text: str) -> CID:
        cid = read_spelled_cid(text)[0]
        check_kept(cid)
        if (refused := self._refused(cid)) is not None:
            raise Refusal(*refused)
        return cid

    async def _block(self, request: web.BaseRequest, content: CID, cid: CID) -> web.StreamResponse:
        """Fetch the block by its position, so that it is found regardless of what this gateway has read before."""
        async with asyncio.timeout(PATIENCE_S), self._contents.reading(content) as (held, root):
            start = _number(request, "start") if root.start == 0 else None
            block = (await held.fetch([root if cid == content else Ref(cid, start, _number(request, "size"))]))[0]
        response = web.Response(body=block, content_type="application/vnd.ipld.raw", headers=_BLOCK_HEADERS)
        with suppress(TimeoutError, ConnectionError):
            async with asyncio.timeout(PATIENCE_S):
                await response.prepare(request)
                await response.write_eof()
                return response
        if request.transport is not None:
            request.transport.abort()
        return response


def _number(request: web.BaseRequest, name: str) -> int | None:
    return _decimal(request.query.get(name, ""))


def _decimal(text: str) -> int | None:
    return int(text) if text.isascii() and text.isdecimal() and len(text) < 19 else None


async def _body(request: web.BaseRequest) -> AsyncIterator[bytes]:
    await invite_body(request)
    while piece := await within(request.content.read(MIB), PATIENCE_S):
        yield piece
