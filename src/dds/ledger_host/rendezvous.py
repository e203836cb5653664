"""The latest records of registered nodes, for clients that can reach the ledger but no node.

They are no part of the ledger's state. The host saves them: after a restart it serves them, and asks those nodes whether it is
still a host. Source: docs/spec/discovery.md, "The ledger as a rendezvous".
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds.primitives.errors import DDSError, FormatError, InputError
from dds.storage.homes.known_nodes import load_known_nodes, save_known_nodes
from dds.transport.routes import SEEN_HEADER, Request, Response, Route, message_response, refusal
from dds.wire.api import PEERS_MAX, PEERS_REPLY_BYTES_MAX, PeersReply
from dds.wire.discovery import NODE, NODE_PATH, SIGNED_RECORD_BYTES_MAX, open_record

FORBIDDEN: Final = 403
SAVE_AT_ONCE: Final = 8  # each of the first nodes is saved as it calls
SAVE_EVERY_S: Final = 600.0

IsRegistered = Callable[[bytes], Awaitable[bool]]


class Rendezvous:
    def __init__(self, network: str, file: Path | None = None) -> None:
        self._network, self._file = network, file
        self._records: dict[bytes, bytes] = {}  # by node, the latest caller last
        self._save_s = 0.0
        for record in reversed([] if file is None else load_known_nodes(file)):
            with suppress(FormatError):
                self._records[open_record(record, NODE, network).node_id] = record

    def records(self) -> list[bytes]:
        return list(reversed(self._records.values()))

    def routes(self, is_registered: IsRegistered) -> list[Route]:
        async def put_record(request: Request) -> Response:
            node = open_record(request.body, NODE, self._network).node_id
            if node != request.peer:
                raise InputError("a node may push only its own record")
            if not await is_registered(node):
                return refusal(FORBIDDEN, "not-registered", "this node is not registered on the ledger", hint="dds node join")
            await self._add(node, request.body)
            return Response(headers={SEEN_HEADER: request.address} if request.is_direct else {})

        async def get_records(_request: Request) -> Response:
            return message_response(PeersReply(self.records()))

        return [
            Route("PUT", NODE_PATH, put_record, SIGNED_RECORD_BYTES_MAX, peer_required=True),
            Route("GET", "/v1/peers", get_records, max_reply_bytes=PEERS_REPLY_BYTES_MAX),
        ]

    async def _add(self, node: bytes, record: bytes) -> None:
        is_new = self._records.pop(node, None) is None
        self._records[node] = record
        if len(self._records) > PEERS_MAX:
            del self._records[next(iter(self._records))]
        now_s = asyncio.get_running_loop().time()
        if self._file is not None and (now_s >= self._save_s or (is_new and len(self._records) <= SAVE_AT_ONCE)):
            self._save_s = now_s + SAVE_EVERY_S
            with suppress(DDSError):  # a full disk is reported by the next block
                save_known_nodes(self._file, self.records())
