"""A reachable node carries the connections of members that cannot be dialled.

It dials nobody: a caller is joined only to a connection that the named node has opened to this one. It serves registered nodes,
within the limits below and its own traffic limits. attachment.py is the other side. Source: docs/spec/nat.md, "Relays".
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import socket
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from ipaddress import ip_address
from typing import Final

from dds.node.part import Part
from dds.placement.subnet import subnet_label
from dds.primitives.errors import LimitError, UnavailableError
from dds.primitives.ids import NodeID, id_text
from dds.primitives.units import MIB
from dds.runtime.tasks import cancel_all, wait_for_event
from dds.transport.bandwidth import Bandwidth
from dds.transport.open_files import need_open_files
from dds.transport.routes import SEEN_HEADER, Request, Response, Route, message_response, refusal
from dds.transport.server import PeerServer
from dds.transport.splicing import read_opening, splice
from dds.wire.codec import decode
from dds.wire.relay import (
    CALLS_MAX,
    RELAY_PATH,
    REPLY_BYTES_MAX,
    REQUEST_BYTES_MAX,
    TICKET_BYTES,
    UNREGISTERED,
    Call,
    RelayReply,
    RelayRequest,
)

NODES_MAX: Final = 64
ALL_CALLS_MAX: Final = 1024
CALLS_PER_SUBNET_MAX: Final = 256  # of callers in one /24 or /48
OPEN_FILES_WANTED: Final = 2 * ALL_CALLS_MAX + 1024
PICK_UP_S: Final = 10.0  # for a node to take a call, and to ask for the next ones
SPARE_BYTES_MIN: Final = MIB  # of traffic, to keep a node

_log: Final = logging.getLogger("dds.relay")


@dataclass(frozen=True, slots=True)
class RelayParts:
    """The node's resources that its relay uses."""

    server: Callable[[], PeerServer]
    bandwidth: Bandwidth
    is_registered: Callable[[NodeID], Awaitable[bool]]  # raises DDSError if that is not known
    can_spare: Callable[[int], bool]  # whether the monthly cap leaves this many bytes for unpaid work
    as_others_see: Callable[[str], str]  # a caller's address; that of this machine for its own programs


@dataclass(slots=True)
class _Attached:
    """A node that has asked to be relayed."""

    unannounced: list[Call] = field(default_factory=list)
    news: asyncio.Event = field(default_factory=asyncio.Event)  # ends its latest request
    expiry: asyncio.TimerHandle | None = None  # while it has no request open


class Relay(Part):
    def __init__(self, parts: RelayParts) -> None:
        self._parts = parts
        self._nodes: dict[NodeID, _Attached] = {}
        self._tickets: dict[bytes, asyncio.Future[socket.socket]] = {}
        self._calls: dict[asyncio.Task[None], tuple[NodeID, str]] = {}  # with the node and the caller's subnet
        self._counts: Counter[NodeID | str] = Counter()  # of calls, for both
        self._is_stopped = False
        self.carried_bytes = 0

    def routes(self) -> Sequence[Route]:
        return [Route("POST", RELAY_PATH, self._poll, REQUEST_BYTES_MAX, REPLY_BYTES_MAX, peer_required=True, parks=True)]

    def health(self) -> Mapping[str, object]:
        return {"relay": {"nodes": len(self._nodes), "connections": len(self._calls), "carried_bytes": self.carried_bytes}}

    def has_traffic_left(self) -> bool:
        return self._parts.can_spare(SPARE_BYTES_MIN)

    async def stop(self) -> None:
        self._is_stopped = True
        for node in list(self._nodes):
            self._detach(node)
        await cancel_all(list(self._calls))

    # -- the nodes ----------------------------------------------------------------------------------------------------------

    async def _poll(self, request: Request) -> Response:
        node, asked = request.peer, decode(request.body, RelayRequest)
        assert node is not None  # the route requires it
        if not request.is_direct:
            return refusal(403, "relayed", "a node that is relayed itself relays for no other")
        if not self.has_traffic_left():
            raise LimitError("this node has no traffic left for relaying this month", hint="use another member")
        is_registered = await self._parts.is_registered(node)
        if self._is_stopped:
            raise UnavailableError("this node is stopping", hint="use another member")
        if node not in self._nodes and len(self._nodes) >= NODES_MAX:
            raise LimitError(f"this node already relays for {NODES_MAX} others", hint="use another member")
        if not is_registered:
            self._detach(node)
            return refusal(403, UNREGISTERED, "this node relays only for registered nodes", hint="run: dds node join")
        reply = RelayReply(await self._wait_for_calls(node, asked.wait_s))
        return replace(message_response(reply), headers={SEEN_HEADER: request.address})

    async def _wait_for_calls(self, node: NodeID, wait_s: int) -> tuple[Call, ...]:
        attached = self._nodes.get(node) or self._attach(node)
        if attached.expiry is not None:
            attached.expiry.cancel()
        attached.news.set()  # an earlier request may be on a connection that has died unnoticed
        news = attached.news = asyncio.Event()
        grace_s = 0.0  # if the node has hung up
        try:
            if not attached.unannounced:
                await wait_for_event(news, wait_s)
            grace_s = PICK_UP_S
        finally:
            if attached.news is news:
                attached.expiry = asyncio.get_running_loop().call_later(grace_s, self._expire, node, attached)
        if attached.news is not news:
            return ()
        calls = tuple(attached.unannounced)
        attached.unannounced.clear()
        return calls

    def _attach(self, node: NodeID) -> _Attached:
        _log.info("relaying for %s", id_text(node))
        if not self._nodes:
            need_open_files(0, OPEN_FILES_WANTED)
            self._parts.server().divert(self._divert)
        return self._nodes.setdefault(node, _Attached())

    def _expire(self, node: NodeID, attached: _Attached) -> None:
        if self._nodes.get(node) is attached:
            self._detach(node)

    def _detach(self, node: NodeID) -> None:
        if (attached := self._nodes.pop(node, None)) is not None:
            _log.info("no longer relaying for %s", id_text(node))
            attached.news.set()
            if not self._nodes:
                self._parts.server().divert(None)

    # -- the calls ----------------------------------------------------------------------------------------------------------

    async def _divert(self, connected: socket.socket, address: str) -> bool:
        opening = await read_opening(connected)
        if opening.ticket:
            taken = self._tickets.pop(opening.ticket, None)
            if taken is None or taken.done():
                connected.close()
            else:
                taken.set_result(connected)
            return True
        if opening.wanted is None or opening.wanted not in self._nodes:
            return False
        node, subnet = opening.wanted, subnet_label(ip_address(address))
        if len(self._calls) >= ALL_CALLS_MAX or self._counts[node] >= CALLS_MAX or self._counts[subnet] >= CALLS_PER_SUBNET_MAX:
            connected.close()
            return True
        call = Call(secrets.token_bytes(TICKET_BYTES), self._parts.as_others_see(address))
        task = asyncio.create_task(self._carry(connected, self._nodes[node], call))
        self._calls[task] = node, subnet
        self._counts.update((node, subnet))
        task.add_done_callback(lambda done: self._ended(done, connected))
        return True

    def _ended(self, task: asyncio.Task[None], caller: socket.socket) -> None:
        caller.close()
        self._counts -= Counter(self._calls.pop(task))

    async def _carry(self, caller: socket.socket, attached: _Attached, call: Call) -> None:
        taken = self._tickets[call.ticket] = asyncio.get_running_loop().create_future()
        attached.unannounced.append(call)
        attached.news.set()
        try:
            await asyncio.wait((taken,), timeout=PICK_UP_S)
            if taken.done():
                with suppress(OSError):  # either side may leave at any time
                    await splice(caller, taken.result(), self._meter)
        finally:
            self._tickets.pop(call.ticket, None)
            if call in attached.unannounced:
                attached.unannounced.remove(call)
            if taken.done():
                taken.result().close()

    async def _meter(self, size_bytes: int) -> None:
        """Every byte is received and sent again, so it counts in both directions."""
        if not self._parts.can_spare(2 * size_bytes):
            raise ConnectionAbortedError("no traffic is left for relaying")
        self.carried_bytes += size_bytes
        for gate in (self._parts.bandwidth.down, self._parts.bandwidth.up):
            gate.count(size_bytes)
            await gate.take(size_bytes)
