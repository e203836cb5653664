"""Counts a node's traffic into its history, and enforces the monthly cap. Source: docs/manual/node.md, "Traffic"."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from dds.node.context import NodeContext
from dds.node.reads.port import OwedRead
from dds.primitives.errors import UnavailableError
from dds.primitives.units import human_bytes
from dds.protocol._node_history import Cap, NodeHistory, cap_reached, day_of, month_around, start_ms
from dds.protocol._verdict import STORE, Finding
from dds.storage.homes.home import NodeConfig
from dds.transport.routes import Request, Response, Route

UPLOADS: Final = ("/v1/uploads/{upload}", "/v1/uploads/{upload}/{root}", "/v1/commit", "/v1/commit/paid", "/v1/tickets")
READS: Final = ("/v1/content/{cid}", "/v1/fragments/{root}", "/v1/read", "/v1/blocks/{cid}", "/v1/edge/read", "/v1/leaves")
EFFECTS: Final = {
    Cap.NEW_DATA: "accepts no new data",
    Cap.READS: "accepts no new data and serves no readers",
    Cap.REPAIRS: "only answers audits",
}


class Traffic:
    def __init__(self, node: NodeContext, history: NodeHistory) -> None:
        self._own, self._gates, self._history = node.key.public, node.bandwidth, history
        self._sent = self._received = 0  # of the gates' counts, what the history has
        self._cap_bytes = self._earlier_bytes = self._until_ms = 0

    @property
    def counted_bytes(self) -> int:
        """Since the start."""
        return self._gates.up.counted_bytes + self._gates.down.counted_bytes

    @property
    def used_bytes(self) -> int:
        """In this month."""
        return self._earlier_bytes + self.counted_bytes

    def reached(self) -> Cap:
        return cap_reached(self.used_bytes, self._cap_bytes)

    def record(self, config: NodeConfig, now_ms: int) -> None:
        sent, received = self._gates.up.counted_bytes, self._gates.down.counted_bytes
        self._history.add(now_ms, sent_bytes=sent - self._sent, received_bytes=received - self._received)
        self._sent, self._received, self._cap_bytes = sent, received, config.monthly_traffic_bytes
        self._earlier_bytes = self._history.traffic_bytes(now_ms, config.traffic_reset_day) - self.counted_bytes
        self._until_ms = start_ms(month_around(day_of(now_ms), config.traffic_reset_day)[1])

    def findings(self) -> list[Finding]:
        if not (reached := self.reached()):
            return []
        used = f"{reached} % of the monthly traffic cap of {human_bytes(self._cap_bytes)} is used"
        found, todo = (
            f"{used}, so the node {EFFECTS[reached]} until {day_of(self._until_ms)}",
            "to raise it: dds node set --traffic SIZE",
        )
        if reached == Cap.NEW_DATA:
            return [Finding("traffic-low", found, todo, STORE, is_problem=False, until_ms=self._until_ms)]
        return [Finding("traffic-cap", found, todo, STORE, until_ms=self._until_ms)]

    def routes(self, routes: Sequence[Route]) -> list[Route]:
        """Wrap these before the routes that recognize witnesses and repairers do."""
        return [self._capped(route) if route.path in (*UPLOADS, *READS) else route for route in routes]

    def _capped(self, route: Route) -> Route:
        async def handle(request: Request) -> Response:
            if self._cap_bytes and request.peer != self._own and self._refuses(route, request):
                raise UnavailableError("this node has reached its monthly traffic cap", hint="use another node")
            return await route.handler(request)

        return replace(route, handler=handle)

    def _refuses(self, route: Route, request: Request) -> bool:
        if route.path in UPLOADS:
            return self.reached() >= Cap.NEW_DATA
        if isinstance(request, OwedRead):
            return self.reached() >= Cap.REPAIRS and route.path != "/v1/leaves"
        return self.reached() >= Cap.READS
