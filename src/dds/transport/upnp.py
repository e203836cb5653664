"""UPnP IGD: asks a home router to forward a port, using miniupnpc.

The library blocks, so it runs in a thread, and its exceptions are translated. Routers that do not support leases, or have given
the port to another host, are worked around.
Source: UPnP Forum, WANIPConnection:1 and :2, section 2.4 (error codes); docs/spec/nat.md.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import Any, Final, TypeVar

from dds.primitives.errors import ConfigError, UnavailableError
from dds.transport.extras import install_hint

DISCOVER_MS: Final = 2_000  # how long gateways have to answer the search
DESCRIPTION: Final = "dds"
MAP_TRIES_MAX: Final = 8
ENTRIES_MAX: Final = 256  # entries of a router's mapping table that are searched
OTHER_PORTS: Final = range(49_152, 65_536)  # the dynamic range, which has no registered services
PERMANENT_ONLY: Final = "OnlyPermanentLeasesSupported"  # error 725, in the library's words
CONFLICTS: Final = ("ConflictInMappingEntry", "ConflictWithOtherMechanisms", "Action Failed")  # 718, 729; 501 of older routers
T = TypeVar("T")


class Upnp:
    """The first gateway that is found, kept for later requests."""

    def __init__(self, *, interface: str = "", description_url: str = "") -> None:
        """`interface` is the name or address to search on; empty lets the system choose. A known `description_url` of the
        gateway skips the search.
        """
        self._interface, self._url = interface, description_url
        self._gateway: Any = None

    async def external_address(self) -> str:
        """
        Raises:
            UnavailableError: no gateway, or it does not say. ConfigError: miniupnpc is not installed.
        """
        address = await self._run(lambda gateway: gateway.externalipaddress())
        if not address:
            raise UnavailableError("the gateway has no external address")
        return str(address)

    async def map(self, protocol: str, internal_port: int, external_port: int, lifetime_s: int) -> int:
        """Map a "TCP" or "UDP" port to this machine's `internal_port`, preferring `external_port`. The mapping lasts for
        `lifetime_s`, or until `unmap` if the router does not support leases.

        Returns:
            the external port.

        Raises:
            UnavailableError, ConfigError
        """
        return await self._run(lambda gateway: _map(gateway, protocol, internal_port, external_port, lifetime_s))

    async def has(self, protocol: str, internal_port: int, external_port: int) -> bool:
        """Ask the gateway whether the mapping exists.

        Raises:
            UnavailableError, ConfigError
        """
        return await self._run(lambda gateway: _is_ours(gateway, protocol, internal_port, external_port))

    async def unmap(self, protocol: str, external_port: int) -> None:
        """
        Raises:
            UnavailableError, ConfigError
        """
        await self._run(lambda gateway: gateway.deleteportmapping(external_port, protocol))

    async def _run(self, work: Callable[[Any], T]) -> T:
        return await asyncio.to_thread(self._blocking, work)

    def _blocking(self, work: Callable[[Any], T]) -> T:
        try:
            if self._gateway is None:
                self._gateway = _discover(self._interface, self._url)
            return work(self._gateway)
        except Exception as error:  # the library raises a bare Exception for every router error
            if isinstance(error, ConfigError):
                raise
            self._gateway = None  # after a reboot it may answer elsewhere
            raise UnavailableError(f"no UPnP gateway maps a port: {error}") from None


def _map(gateway: Any, protocol: str, internal_port: int, external_port: int, lifetime_s: int) -> int:
    problem = ""
    for _ in range(MAP_TRIES_MAX):
        try:
            gateway.addportmapping(external_port, protocol, gateway.lanaddr, internal_port, DESCRIPTION, "", lifetime_s)
            return external_port
        except Exception as error:  # the library raises no other type
            problem = str(error)
            if problem == PERMANENT_ONLY and lifetime_s:
                lifetime_s = 0
            elif problem in CONFLICTS:
                external_port = _other_port(gateway, protocol, internal_port, external_port)
            else:
                raise
    raise UnavailableError(f"{MAP_TRIES_MAX} ports were refused, the last with {problem}")


def _other_port(gateway: Any, protocol: str, internal_port: int, taken: int) -> int:
    """Reuse a permanent mapping that a killed node left, so that restarts do not pile them up; else pick a random port."""
    for index in range(ENTRIES_MAX):
        entry = gateway.getgenericportmapping(index)
        if entry is None:
            break
        port, its_protocol, its_target = entry[:3]
        if (its_protocol, its_target) == (protocol, (gateway.lanaddr, internal_port)):
            if port == taken:  # this router refuses to renew an existing entry
                gateway.deleteportmapping(port, protocol)
            return int(port)
    return random.SystemRandom().choice(OTHER_PORTS)


def _is_ours(gateway: Any, protocol: str, internal_port: int, external_port: int) -> bool:
    entry = gateway.getspecificportmapping(external_port, protocol)
    return entry is not None and tuple(entry[:2]) == (gateway.lanaddr, internal_port)


def _discover(interface: str, url: str) -> Any:
    try:
        import miniupnpc
    except ImportError:
        hint = f'{install_hint("miniupnpc")}, or set nat = "off"'
        raise ConfigError("miniupnpc is not installed", hint=hint) from None
    found = miniupnpc.UPnP(multicastif=interface) if interface else miniupnpc.UPnP()
    if url:
        found.selectigd(url)
        return found
    found.discoverdelay = DISCOVER_MS
    found.discover()
    found.selectigd()
    return found
