"""The latest records of registered nodes, for clients that can reach the ledger but no node.

They are kept in memory and are no part of the ledger's state. Source: docs/spec/discovery.md, "The ledger as a rendezvous".
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from dds.primitives.errors import InputError
from dds.transport.routes import Request, Response, Route, message_response, refusal
from dds.wire.api import PEERS_MAX, PEERS_REPLY_BYTES_MAX, PeersReply
from dds.wire.discovery import NODE, NODE_PATH, SIGNED_RECORD_BYTES_MAX, open_record

FORBIDDEN: Final = 403


def rendezvous_routes(network: str, is_registered: Callable[[bytes], Awaitable[bool]]) -> list[Route]:
    records: dict[bytes, bytes] = {}  # by node, the latest caller last

    async def put_record(request: Request) -> Response:
        node = open_record(request.body, NODE, network).node_id
        if node != request.peer:
            raise InputError("a node may push only its own record")
        if not await is_registered(node):
            return refusal(FORBIDDEN, "not-registered", "this node is not registered on the ledger", hint="dds node join")
        records.pop(node, None)
        records[node] = request.body
        if len(records) > PEERS_MAX:
            del records[next(iter(records))]
        return Response()

    async def get_records(_request: Request) -> Response:
        return message_response(PeersReply(list(reversed(records.values()))))

    return [
        Route("PUT", NODE_PATH, put_record, SIGNED_RECORD_BYTES_MAX, peer_required=True),
        Route("GET", "/v1/peers", get_records, max_reply_bytes=PEERS_REPLY_BYTES_MAX),
    ]
