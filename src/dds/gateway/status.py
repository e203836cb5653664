"""`/healthz` and `/metrics`. Both are public, so they say nothing about money, nodes or single users."""

from __future__ import annotations

import asyncio
from typing import Final

from aiohttp import web

from dds.client.read_probe import ping_nearest, recently_unpaid
from dds.client.recent_work import RecentWork, probe
from dds.client.session import ClientSession
from dds.client.uploads.keeper import Keeper
from dds.gateway.board import Board
from dds.gateway.errors import Refusal
from dds.gateway.interfaces import RouteHandler
from dds.runtime.metrics import Registry
from dds.runtime.proxies import Origin

FRESH_S: Final = 10.0  # between two pings, however many ask
_FRESH: Final = {"Cache-Control": "no-store"}


def status_routes(client: ClientSession, keeper: Keeper | None, board: Board, reading: RecentWork) -> dict[str, RouteHandler]:
    asking, fresh_until_s, has_nodes = asyncio.Lock(), float("-inf"), False

    async def answers() -> bool:
        nonlocal fresh_until_s, has_nodes
        async with asking:
            if asyncio.get_running_loop().time() >= fresh_until_s:
                has_nodes = any(await ping_nearest(client))
                fresh_until_s = asyncio.get_running_loop().time() + FRESH_S
        return has_nodes

    def total(name: str) -> int | None:
        return None if keeper is None or keeper.current is None else int(getattr(keeper.current.owners.total(), name))

    metrics = Registry()
    board.add_metrics(metrics)
    metrics.gauge("dds_gateway_uploads", "Blobs and names that users keep here.", lambda: total("objects"))
    metrics.gauge("dds_gateway_upload_bytes", "Their size, as the quota counts it.", lambda: total("used_bytes"))
    metrics.gauge("dds_gateway_erasures_waiting", "Objects not withdrawn yet.", lambda: len(client.catalog.removed.erasures()))

    async def health(request: web.BaseRequest, origin: Origin) -> web.Response:
        uploads, purse = None if keeper is None else keeper.current, client.network.purse
        check = request.path.removeprefix("/healthz").strip("/") or "reads"
        writing = () if uploads is None else uploads.recent_work
        await probe(reading, *(writing if check == "writes" else ()), unawaited=writing)
        reads = await answers() and not reading.is_failing
        state = {
            "reads": reads,
            "writes": reads and uploads is not None and uploads.is_accepting,
            "budget": purse is None or not (purse.has_spent_half() or recently_unpaid(client)),
        }
        if check not in state:
            raise Refusal(404, "the health checks are /healthz, /healthz/writes and /healthz/budget")
        return web.json_response(state, status=200 if state[check] else 503, headers=_FRESH)

    async def figures(request: web.BaseRequest, origin: Origin) -> web.Response:
        return web.Response(text=metrics.render(), headers=_FRESH)

    return {"healthz": health, "metrics": figures}
