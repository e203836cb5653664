"""Counts how often a day each object is opened at this node: its manifest is served, or its root block.

Counts by segment (popularity.py) cannot tell one post from the others in its pack or log. The rates decay within days, so they
are kept only in memory. Source: docs/spec/tiering.md, "Read rates".
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from http import HTTPStatus
from typing import Final

from dds.primitives.cid import parse_cid
from dds.protocol.popularity import CONTENTS_MAX, RATE_HALF_LIFE_MS, READ, Popularity
from dds.storage.disk.clock import wall_clock_ms
from dds.transport.routes import Request, Response, Route, rpc_route
from dds.wire.api import PROBED_HOLDERS, encode_frames, is_probe, is_upkeep
from dds.wire.codec import decode
from dds.wire.retrieval import READ_RATES_BYTES_MAX, READ_RATES_PATH, EdgeReadRequest, ReadRatesReply, ReadRatesRequest

Opened = Callable[[Request, Response], bytes | None]  # the ContentID that an exchange opened, if any

_MISS: Final = encode_frames([None])


def with_read_rates(routes: Sequence[Route], clock_ms: Callable[[], int] = wall_clock_ms) -> list[Route]:
    """Return a node's routes with counting added, and the route that reports the counts."""
    counts = Popularity(CONTENTS_MAX, RATE_HALF_LIFE_MS)

    def counting(route: Route, opened: Opened) -> Route:
        async def handle(request: Request) -> Response:
            response, query = await route.handler(request), request.query_string
            if response.status == HTTPStatus.OK and not is_upkeep(query) and (content := opened(request, response)):
                counts.add(content, READ // PROBED_HOLDERS if is_probe(query) else READ, clock_ms())
            return response

        return replace(route, handler=handle)

    async def report(_request: Request, message: ReadRatesRequest) -> ReadRatesReply:
        now_ms = clock_ms()
        return ReadRatesReply([counts.reads(content, now_ms) for content in message.contents])

    most = READ_RATES_BYTES_MAX
    counted = (counting(route, _OPENING[route.path]) if route.path in _OPENING else route for route in routes)
    return [*counted, rpc_route(READ_RATES_PATH, ReadRatesRequest, report, max_body_bytes=most, max_reply_bytes=most)]


def _named(request: Request, _response: Response) -> bytes:
    return parse_cid(request.params["cid"])


def _root_served(request: Request, response: Response) -> bytes | None:
    message = decode(request.body, EdgeReadRequest)
    return message.content if message.blocks == [message.content] and response.body != _MISS else None


_OPENING: Final[dict[str, Opened]] = {"/v1/content/{cid}": _named, "/v1/blocks/{cid}": _named, "/v1/edge/read": _root_served}
