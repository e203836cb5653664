"""A relayed node's side of direct connections: it dials a caller that asks, while the caller dials it.

Decides whom the node dials: only the public address that a relayed request came from, and only so many at once. A failed
attempt keeps its place until it times out, so those limits also bound the rate. Source: docs/spec/punching.md.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from dds.node.part import Part
from dds.platforms.shielding import shielded
from dds.primitives.errors import ConfigError, InputError, LimitError, NotFoundError
from dds.runtime.tasks import cancel_all
from dds.transport.punching import dialable, is_public
from dds.transport.routes import Request, Route, rpc_route
from dds.wire.discovery import format_address
from dds.wire.punching import CANDIDATES_MAX, PUNCH_BYTES_MAX, PUNCH_PATH, PunchReply, PunchRequest

if TYPE_CHECKING:
    from dds.transport.direct import Endpoint, SharedEndpoint

CALLERS_MAX: Final = 64  # being dialled or connected
CALLERS_PER_ADDRESS_MAX: Final = 16


class PunchHost(Part):
    """`line` returns the node's public IP addresses, and `adopt` is its server's."""

    serves_requests = True

    def __init__(self, line: Callable[[], Sequence[str]], adopt: Callable[[socket.socket, str], None]) -> None:
        self._line = line
        self._adopt = adopt
        self._endpoint: SharedEndpoint | None = None
        self._callers: dict[asyncio.Task[None], str] = {}  # with their addresses

    def routes(self) -> Sequence[Route]:
        return [rpc_route(PUNCH_PATH, PunchRequest, self._introduce, max_body_bytes=PUNCH_BYTES_MAX)]

    async def stop(self) -> None:
        await cancel_all(list(self._callers))

    async def _introduce(self, request: Request, asked: PunchRequest) -> PunchReply:
        address = request.address
        if request.relay is None or not is_public(address):
            raise InputError("only a relayed caller with a public address is dialled", hint="keep using this connection")
        if len(self._callers) >= CALLERS_MAX or list(self._callers.values()).count(address) >= CALLERS_PER_ADDRESS_MAX:
            raise LimitError("this node has too many direct connections", hint="keep using the relay")
        reply: asyncio.Future[PunchReply | None] = asyncio.get_running_loop().create_future()
        task = asyncio.create_task(self._serve(address, asked, reply))
        self._callers[task] = address
        task.add_done_callback(self._callers.pop)
        if (found := await shielded(reply)) is None:
            raise NotFoundError("this node cannot use iroh", hint="keep using the relay")
        return found

    async def _serve(self, address: str, asked: PunchRequest, reply: asyncio.Future[PunchReply | None]) -> None:
        """Dial the caller, and serve it until it leaves. `reply` is set just before the first packet."""
        from dds.transport import direct

        self._endpoint = self._endpoint or direct.SharedEndpoint()
        port = asked.ipv6_port if ":" in address else asked.ipv4_port
        try:
            async with self._endpoint.use() as endpoint, asyncio.TaskGroup() as connections:
                reply.set_result(PunchReply(endpoint.key, self._candidates(endpoint)))
                await endpoint.meet(
                    asked.endpoint,
                    [format_address(address, port)] if port else [],
                    lambda connection: connections.create_task(direct.serve(connection, address, self._adopt)),
                )
        except ConfigError as error:
            direct.log.info("callers stay on the relay: %s", error.message)
        finally:
            if not reply.done():
                reply.set_result(None)

    def _candidates(self, endpoint: Endpoint) -> tuple[str, ...]:
        """Most routers keep a socket's port, so the line's addresses with that port come first."""
        ports = {host: endpoint.ports.get(6 if ":" in host else 4) for host in self._line()}
        public = [format_address(host, port) for host, port in ports.items() if port]
        return tuple(dict.fromkeys(dialable([*public, *endpoint.addresses])))[:CANDIDATES_MAX]
