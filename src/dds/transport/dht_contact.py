"""Keeps a DHT node in contact with others by pinging them, and so knows whether UDP gets through.

OpenDHT uses its bootstrap list only while it has no contact at all, and backs off for minutes. Pings to current addresses also
merge partitions, follow DNS names and rejoin after an outage. Source: docs/spec/discovery.md, "Without UDP".
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from dds.primitives.errors import UnavailableError
from dds.protocol.addresses import Address, is_loopback, parse_ip
from dds.transport.dht import DHTNode
from dds.transport.interfaces import is_local
from dds.transport.race import first_of

PINGED_MAX: Final = 12  # addresses in one round
PING_EVERY_S: Final = 30.0
ROUTINE_PINGS: Final = 3  # a node that is in contact pings the others only if these stay silent for ANSWER_S
ANSWER_S: Final = 0.5
RETRY_S_MIN: Final = 1.0  # doubles up to PING_EVERY_S
RESOLVE_TIMEOUT_S: Final = 2.0


class DhtContact:
    """`addresses` lists other DHT nodes, best first. `on_contact` is called when contact is made or regained."""

    def __init__(
        self, dht: DHTNode, addresses: Callable[[], Sequence[Address]], on_contact: Callable[[], None] = lambda: None
    ) -> None:
        self._dht, self._addresses, self._on_contact = dht, addresses, on_contact
        self.connected = asyncio.Event()
        self._due = asyncio.Event()

    def check_now(self) -> None:
        self._due.set()

    async def run(self) -> None:
        """Keep `connected` and the DHT node's `is_isolated` current, until cancelled."""
        retry_s = RETRY_S_MIN
        while True:
            self._due.clear()
            addresses = self._addresses()[:PINGED_MAX]
            answered = await self._any_answers(addresses)
            self._dht.is_isolated = bool(addresses) and not answered
            if not answered:
                self.connected.clear()
            elif not self.connected.is_set():
                self.connected.set()
                self._on_contact()
            retry_s = min(2 * retry_s, PING_EVERY_S) if self._dht.is_isolated else RETRY_S_MIN
            with suppress(TimeoutError):
                async with asyncio.timeout(retry_s if self._dht.is_isolated else PING_EVERY_S):
                    await self._due.wait()

    async def _any_answers(self, addresses: Sequence[Address]) -> bool:
        """A node on this machine answers whatever the firewall does, so it counts only where there are no others."""
        found = list(dict.fromkeys(each for resolved in await asyncio.gather(*map(_resolve, addresses)) for each in resolved))
        targets = [each for each in found if not is_local(each[0])] or found
        if is_loopback(self._dht.host):
            targets = [each for each in found if is_loopback(each[0])]
        if targets:
            pauses_s = [ANSWER_S if at == ROUTINE_PINGS and self.connected.is_set() else 0.0 for at in range(len(targets))]
            with suppress(UnavailableError):
                await first_of([partial(self._dht.ping, *each) for each in targets], pauses_s, lambda _: None)
                return True
        return False


async def _resolve(address: Address) -> list[Address]:
    host, port = address
    if parse_ip(host) is not None:
        return [address]
    try:
        async with asyncio.timeout(RESOLVE_TIMEOUT_S):
            found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_DGRAM)
    except OSError, UnicodeError:
        return []
    return list({family: (str(each[0]), port) for family, _, _, _, each in reversed(found)}.values())  # one per family
