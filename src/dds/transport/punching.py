"""A caller's direct connections to nodes that it reaches through a relay.

Decides which transfers are worth one, how long they wait for it, and when a failure is forgotten. The relay carries everything
else, and everything when no direct connection succeeds. direct.py makes the connections, and is loaded only then.

Source: docs/spec/punching.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from dds.primitives.errors import DDSError, FormatError, PeerUnreachable
from dds.primitives.ids import NodeID, id_text
from dds.primitives.units import KIB, MIB
from dds.protocol.addresses import parse_ip
from dds.wire.discovery import format_address, parse_address
from dds.wire.punching import PunchReply, PunchRequest

if TYPE_CHECKING:
    import iroh

    from dds.transport.direct import DirectPath, Endpoint, SharedEndpoint

log = logging.getLogger(__name__)

BULK_BYTES_MIN: Final = 64 * KIB  # a transfer of this size waits for a direct connection
RELAYED_BYTES_MAX: Final = MIB  # after so much in smaller transfers, one is opened in the background
WAIT_S: Final = 3.0  # from the start of an attempt; then transfers use the relay until it succeeds
WAIT_AFTER_REPLY_S: Final = 1.0  # the same from the node's reply: success takes one more round trip
AFTER_FAILURE_S: Final = 300.0  # until the next attempt
AFTER_BREAK_S: Final = 30.0  # the same, after a connection that has worked
NODES_MAX: Final = 1024  # relayed nodes that are remembered

Introduce = Callable[[NodeID, PunchRequest], Awaitable[PunchReply]]  # through the relay; raises RemoteError


@dataclass(slots=True)
class _Relayed:
    relayed_bytes: int = 0
    retry_s: float = 0.0
    path: DirectPath | None = None
    task: asyncio.Task[None] | None = None  # opens the path, and keeps it
    waited: asyncio.Event = field(default_factory=asyncio.Event)


class Puncher:
    """One client's direct connections."""

    def __init__(self, introduce: Introduce) -> None:
        self._introduce = introduce
        self._nodes: dict[NodeID, _Relayed] = {}
        self._endpoint: SharedEndpoint | None = None

    def path(self, node: NodeID) -> DirectPath | None:
        state = self._nodes.get(node)
        return state.path if state is not None and state.path is not None and state.path.is_open else None

    def note_relayed(self, node: NodeID) -> None:
        """A connection to the node has gone through a relay."""
        if node not in self._nodes and len(self._nodes) >= NODES_MAX:
            unused = next((each for each, state in self._nodes.items() if state.task is None), None)
            if unused is None:
                return
            del self._nodes[unused]
        self._nodes.setdefault(node, _Relayed())

    def expect(self, node: NodeID, size_bytes: int = BULK_BYTES_MIN) -> None:
        """A transfer is queued. If it is worth a direct connection, start one now."""
        state = self._nodes.get(node)
        if state is None or state.task is not None or asyncio.get_running_loop().time() < state.retry_s:
            return
        if size_bytes >= BULK_BYTES_MIN or state.relayed_bytes >= RELAYED_BYTES_MAX:
            state.relayed_bytes = 0
            state.waited = asyncio.Event()
            state.task = asyncio.create_task(self._run(node, state))

    def before_relaying(self, node: NodeID, size_bytes: int) -> asyncio.Event | None:
        """A transfer is about to pass the relay. Returns what it should wait for first, which takes at most WAIT_S."""
        if (state := self._nodes.get(node)) is None:
            return None
        state.relayed_bytes += size_bytes
        self.expect(node, size_bytes)
        is_opening = state.task is not None and not state.waited.is_set()
        return state.waited if is_opening and size_bytes >= BULK_BYTES_MIN else None

    async def close(self) -> None:
        tasks = [state.task for state in self._nodes.values() if state.task is not None]
        for state in self._nodes.values():
            state.waited.set()
        self._nodes.clear()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _run(self, node: NodeID, state: _Relayed) -> None:
        from dds.transport.direct import SharedEndpoint

        loop = asyncio.get_running_loop()
        loop.call_later(WAIT_S, state.waited.set)
        self._endpoint = self._endpoint or SharedEndpoint()
        pause_s = AFTER_FAILURE_S
        try:
            async with self._endpoint.use() as endpoint:
                state.path = await self._open(node, endpoint, state.waited)
                state.waited.set()
                log.info("connected directly to %s", id_text(node))
                pause_s = AFTER_BREAK_S if await state.path.keep() else 0.0
        except DDSError as error:
            log.info("no direct connection to %s, so its relay is used: %s", id_text(node), error.message)
        finally:
            state.path = state.task = None
            state.retry_s = loop.time() + pause_s
            state.waited.set()

    async def _open(self, node: NodeID, endpoint: Endpoint, waited: asyncio.Event) -> DirectPath:
        from dds.transport.direct import DirectPath

        reply = await self._introduce(node, PunchRequest(endpoint.key, endpoint.ports.get(4, 0), endpoint.ports.get(6, 0)))
        asyncio.get_running_loop().call_later(WAIT_AFTER_REPLY_S, waited.set)
        paths: list[DirectPath] = []

        def met(connection: iroh.Connection) -> None:
            if paths:
                connection.close(0, b"spare")
            else:
                paths.append(DirectPath(connection))
                meeting.cancel()

        meeting = asyncio.create_task(endpoint.meet(reply.endpoint, dialable(reply.candidates), met))
        (failure,) = await asyncio.gather(meeting, return_exceptions=True)
        if isinstance(failure, Exception):
            raise failure
        if not paths:
            raise PeerUnreachable("no UDP packet passed the routers", peer=id_text(node))
        return paths[0]


def is_public(host: str) -> bool:
    """Whether this is the IP address of one machine on the internet."""
    address = parse_ip(host)
    return address is not None and address.is_global and not address.is_multicast


def dialable(candidates: Iterable[str]) -> list[str]:
    """Keep the candidates that can be another machine: no names, and no loopback, link-local or multicast addresses."""
    kept = []
    for text in candidates:
        with suppress(FormatError):
            host, port = parse_address(text)
            ip = parse_ip(host)
            if ip is not None and not (ip.is_loopback or ip.is_link_local or ip.is_multicast or ip.is_unspecified):
                kept.append(format_address(str(ip), port))
    return kept
