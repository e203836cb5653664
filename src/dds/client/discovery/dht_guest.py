"""A client's own DHT node, and how long to wait for it when UDP may be blocked."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from dds.primitives.errors import ConfigError
from dds.protocol.addresses import Address, all_loopback, parse_ip
from dds.transport.dht import DHTNode, is_installed
from dds.transport.dht_contact import DhtContact
from dds.transport.interfaces import is_local

log = logging.getLogger(__name__)

CONTACT_WAIT_S_MIN: Final = 1.5  # OpenDHT repeats a lost ping after 1 s
CONTACT_WAIT_S_MAX: Final = 4.0
WAIT_AGAIN_S: Final = 20.0  # after a timeout, callers do not wait again for this long


class DhtGuest:
    """Joins the DHT on first use. `addresses` returns DHT nodes, best first; `pinged` how this machine reaches them."""

    def __init__(
        self, network: str, addresses: Callable[[], Sequence[Address]], pinged: Callable[[], Sequence[Address]] | None = None
    ) -> None:
        self._dht, self._addresses = DHTNode(network, is_guest=True), addresses
        self.contact = DhtContact(self._dht, pinged or addresses)
        self._task: asyncio.Task[None] | None = None
        self._wait_until_s = -math.inf

    async def node(self, request_s: float, wait_s_min: float = 0.0) -> DHTNode | None:
        """Return the DHT node, or None while no other node answers, and without OpenDHT.

        `request_s`: how long a TCP request took on this link. `wait_s_min`: the minimum wait, for callers that need the DHT.
        """
        if not self.contact.connected.is_set() and self._addresses() and is_installed():
            self._task = self._task or asyncio.create_task(self._run())
            await asyncio.sleep(0)  # loading OpenDHT is not part of the wait
            now_s = asyncio.get_running_loop().time()
            if now_s >= self._wait_until_s + WAIT_AGAIN_S:
                self._wait_until_s = now_s + min(CONTACT_WAIT_S_MIN + request_s, CONTACT_WAIT_S_MAX)
                self.contact.check_now()
            with suppress(TimeoutError):
                async with asyncio.timeout_at(max(self._wait_until_s, now_s + wait_s_min)):
                    await self.contact.connected.wait()
        return self._dht if self.contact.connected.is_set() else None

    async def _run(self) -> None:
        try:
            await self._dht.start(_bind_host(self._addresses()))
        except ConfigError as error:
            log.warning("cannot join the DHT: %s", error.message)
        else:
            await self.contact.run()

    async def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        await self._dht.stop()


def _bind_host(addresses: Sequence[Address]) -> str:
    if all_loopback(addresses):
        return "::1" if all(":" in host for host, _ in addresses) else "127.0.0.1"
    may_be_ipv6 = any(":" in host or parse_ip(host) is None for host, _ in addresses)
    return "::" if may_be_ipv6 and is_local("::") else "0.0.0.0"  # noqa: S104 - replies come from other machines
