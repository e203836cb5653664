"""Finds the IP address at which a node proves its key. Tunnels and relays are not used: they hide where the node is."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property
from ssl import SSLContext

from dds.primitives.ids import NodeID
from dds.protocol.addresses import Address, parse_ip, telling_first
from dds.transport.dialling import AddressBook, Dialler
from dds.transport.limits import ClientLimits
from dds.transport.tls import client_context


class AddressFinder:
    """Dials anonymously, so that a node cannot tell it from a reader by its key."""

    def __init__(self) -> None:
        self._limits = ClientLimits(through_relays=False)

    @cached_property
    def _context(self) -> SSLContext:
        return client_context(None)

    async def answering(self, node: NodeID, addresses: Sequence[Address]) -> str | None:
        """The first IP address that answers, in the order of `telling_first`; None if none does.

        They are tried in turn: in a race, callers in different places would find different ones.
        """
        resolved = [each for found in await asyncio.gather(*map(self._resolve, addresses)) for each in found]
        book = AddressBook(self._limits)
        for address in telling_first(resolved)[: self._limits.addresses_per_peer_max]:
            book.learn(node, [address])
            with suppress(OSError):
                (await Dialler(self._context, book, self._limits, None).dial(node)).close()
                return address[0]
        return None

    async def _resolve(self, address: Address) -> list[Address]:
        host, port = address
        if parse_ip(host) is not None:
            return [address]
        with suppress(OSError, UnicodeError):
            async with asyncio.timeout(self._limits.connect_timeout_s):
                found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
            return [(str(each[4][0]), port) for each in found]
        return []
