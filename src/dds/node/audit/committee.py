"""The reads that a storage node must serve to the epoch's witnesses: leaves to check a doubtful possession proof.

A holder that shows them nothing fails the audit, so these reads must be free.
Source: docs/spec/proofs.md, "Folds for witnesses".
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from dds.node.reads.port import OwedRead
from dds.primitives.ids import NodeID
from dds.primitives.units import MIB
from dds.protocol.possession_round import SEGMENTS_MAX, STRIPES_MAX
from dds.transport.routes import Handler, Request, Response, Route

OWED_BYTES: Final = SEGMENTS_MAX * STRIPES_MAX * MIB * 9 // 8  # per witness and epoch: all that it may check, with paths


class Committee:
    """The witnesses of the last epoch that this node answered."""

    def __init__(self) -> None:
        self._owed_bytes: dict[NodeID, int] = {}

    def seat(self, witnesses: Iterable[NodeID]) -> None:
        self._owed_bytes = dict.fromkeys(witnesses, OWED_BYTES)

    def includes(self, node: NodeID) -> bool:
        return node in self._owed_bytes

    def routes(self, routes: Sequence[Route]) -> list[Route]:
        """Wrap the routes so that witnesses read leaves for free."""
        return [replace(route, handler=self._free(route.handler)) if route.path == "/v1/leaves" else route for route in routes]

    def _free(self, handler: Handler) -> Handler:
        async def handle(request: Request) -> Response:
            owed_bytes, peer = self._owed_bytes, request.peer
            if peer is None or owed_bytes.get(peer, 0) <= 0:
                return await handler(request)
            response = await handler(OwedRead.of(request))
            owed_bytes[peer] -= len(response.body)
            return response

        return handle
