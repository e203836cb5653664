"""Connects to a node: chooses which of its addresses to dial, and when to try the next.

Addresses are tried in parallel (RFC 8305, "happy eyeballs"), under one timeout. An attempt succeeds only when the dialled
NodeID proves its key, so a host that accepts and stalls, or has another key, does not block the others.
Source: docs/spec/identity.md.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from cachetools import FIFOCache

from dds.primitives.errors import InputError
from dds.primitives.ids import NodeID
from dds.protocol.addresses import translated_ports
from dds.transport.certificate import host_name
from dds.transport.connection_pool import PooledConnection
from dds.transport.limits import ClientLimits
from dds.transport.punching import Puncher, is_public
from dds.transport.race import WrongGuess, first_of
from dds.transport.tls_socket import connect, start_tls

Address = tuple[str, int]
Distance = Callable[[NodeID], float]  # extra round-trip time to a node, in seconds

NEXT_ADDRESS_S: Final = 0.25  # delay before the next address is tried as well (RFC 8305, section 5)
OVERDUE_S: Final = 2.0  # without a connection: the node may have moved, and callers often give up before the timeout
CONNECTING_ROUND_TRIPS: Final = 2  # TCP's and TLS 1.3's handshakes
BACKOFF_FACTOR_MAX: Final = 4  # times the connect timeout, for a host that accepts connections but is slow to complete TLS
_HOST_CHARS_MAX: Final = 253


class AddressBook:
    """The last known addresses of nodes."""

    def __init__(self, limits: ClientLimits) -> None:
        self._limits = limits
        self.on_unreachable: Callable[[NodeID], None] = lambda node: None  # its addresses may be stale
        self.find: Callable[[NodeID], Awaitable[None]] | None = None  # may `learn` a node without an address
        self._addresses = FIFOCache[NodeID, tuple[Address, ...]](self._limits.peers_max)

    def learn(self, node_id: NodeID, addresses: Sequence[Address]) -> None:
        """Replace a node's addresses. They are tried in order."""
        for host, port in addresses:
            if not 0 < port < 0x10000 or not 0 < len(host) <= _HOST_CHARS_MAX:
                raise InputError(f"invalid address: {host[:64]!r} port {port}")
        self._addresses[node_id] = tuple(addresses[: self._limits.addresses_per_peer_max])

    async def complete(self, node_id: NodeID) -> None:
        """Look the node up if it has no address."""
        if self.find is not None and node_id not in self._addresses:
            await self.find(node_id)

    def nodes(self) -> Collection[NodeID]:
        return self._addresses.keys()

    def known(self, node_id: NodeID) -> tuple[Address, ...]:
        return self._addresses.get(node_id, ())


class Dialler:
    """A handshake that times out on an accepted connection doubles the node's next timeout: one end is overloaded or the link
    is congested, and starting again with the same limit would add load and never succeed."""

    def __init__(
        self,
        context: ssl.SSLContext,
        book: AddressBook,
        limits: ClientLimits,
        distance: Distance | None,
        puncher: Puncher | None = None,
    ) -> None:
        self._puncher = puncher
        self._context, self._book, self._limits, self._distance = context, book, limits, distance
        self._backoff = FIFOCache[NodeID, int](self._limits.peers_max)

    async def dial(self, node: NodeID) -> PooledConnection:
        """
        Raises:
            OSError: a TimeoutError without errno if the node does not respond; an SSLError if another key answers.
        """
        name = host_name(node) if self._limits.through_relays else host_name(node).upper()  # relays ignore capitals
        if self._distance is not None:
            await asyncio.sleep(CONNECTING_ROUND_TRIPS * self._distance(node))
        if (direct := await self._connect_directly(node, name)) is not None:
            return direct
        accepted = asyncio.Event()
        attempts = [partial(self._reach, name, address, accepted) for address in self._book.known(node)]
        if self._limits.through_relays and (ports := translated_ports(self._book.known(node))):
            attempts.append(partial(self._reach_here, name, ports, accepted))
        pauses_s = [NEXT_ADDRESS_S] * len(attempts)
        factor = self._backoff.get(node, 1)
        timeout_s = factor * self._limits.connect_timeout_s
        overdue = asyncio.get_running_loop().call_later(OVERDUE_S, self._book.on_unreachable, node)
        try:
            if not attempts:
                raise OSError("no address of this node is known")
            async with asyncio.timeout(timeout_s):
                line = await first_of(attempts, pauses_s, PooledConnection.close)
        except OSError as error:
            self._backoff.pop(node, None)
            if isinstance(error, TimeoutError) and accepted.is_set():
                self._backoff[node] = min(2 * factor, BACKOFF_FACTOR_MAX)
            self._book.on_unreachable(node)
            raise
        finally:
            overdue.cancel()
        self._backoff.pop(node, None)
        if line.has_distant_relay and self._puncher is not None:
            self._puncher.note_relayed(node)
        return line

    async def _connect_directly(self, node: NodeID, name: str) -> PooledConnection | None:
        """Use the node's direct path, if it has one. A path that fails is closed, which leaves the relay."""
        if self._puncher is None or (path := self._puncher.path(node)) is None:
            return None
        plain, tunnel_info = path.connect()
        line = PooledConnection(tunnel_info)
        try:
            async with asyncio.timeout(self._limits.connect_timeout_s):
                await start_tls(plain, self._context, line, server_name=name)
        except OSError:
            path.close()
            return None
        return line

    async def _reach(self, name: str, address: Address, accepted: asyncio.Event) -> PooledConnection:
        """Connect to the node at an IP address, or at a host name that may resolve to several."""
        host, port = address
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
        targets = dict.fromkeys((each[0], each[4]) for each in found)
        attempts = [partial(self._shake_hands, name, family, target, accepted) for family, target in targets]
        return await first_of(attempts, [NEXT_ADDRESS_S] * len(attempts), PooledConnection.close)

    async def _reach_here(self, name: str, ports: Sequence[int], accepted: asyncio.Event) -> PooledConnection:
        """The node or its relay may run on this machine, behind a router that does not let it dial its own public address.

        Whatever else listens here cannot prove the node's key.
        """
        for port in () if accepted.is_set() else ports:
            with suppress(OSError):
                return await self._shake_hands(name, socket.AF_INET, ("127.0.0.1", port), asyncio.Event())
        raise WrongGuess

    async def _shake_hands(self, name: str, family: int, target: tuple[Any, ...], accepted: asyncio.Event) -> PooledConnection:
        line, plain = PooledConnection(), await connect(family, target)
        accepted.set()
        await start_tls(plain, self._context, line, server_name=name)
        # A relay on our own network adds no trip over the internet, and does not see our public address.
        line.has_distant_relay = line.is_relayed and is_public(target[0])
        return line
