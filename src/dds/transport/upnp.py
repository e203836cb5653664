"""UPnP IGD: asking a home router to pass a port on, through miniupnpc.

Decides how the library is called (it blocks, so it runs in a thread, and what it raises becomes errors of ours), and what is
done about a router that cannot do just what was asked: it knows no leases, or has given the port to somebody else.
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
ENTRIES_MAX: Final = 256  # of a router's list that are looked through
OTHER_PORTS: Final = range(49_152, 65_536)  # nobody's by name
PERMANENT_ONLY: Final = "OnlyPermanentLeasesSupported"  # error 725, in the library's words
CONFLICTS: Final = ("ConflictInMappingEntry", "ConflictWithOtherMechanisms", "Action Failed")  # 718, 729; 501 of older routers
T = TypeVar("T")


class Upnp:
    """The first gateway that is found, kept for later requests."""

    def __init__(self, *, interface: str = "", description_url: str = "") -> None:
        """`interface`: the name or address of the one to search on; empty: the system's choice. `description_url`: of the
        gateway, where it is known; nothing is searched then."""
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
        """Map a port to `internal_port` of this machine, "TCP" or "UDP": `external_port` where nobody else has it. For
        `lifetime_s`; until `unmap` where the router knows no leases.

        Returns:
            the external port.

        Raises:
            UnavailableError, ConfigError
        """
        return await self._run(lambda gateway: _map(gateway, protocol, internal_port, external_port, lifetime_s))

    async def has(self, protocol: str, internal_port: int, external_port: int) -> bool:
        """Whether the mapping is there, as the gateway says.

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
        except Exception as error:  # the library raises bare Exception for everything that a router says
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
        except Exception as error:  # the library's only kind
            problem = str(error)
            if problem == PERMANENT_ONLY and lifetime_s:
                lifetime_s = 0
            elif problem in CONFLICTS:
                external_port = _other_port(gateway, protocol, internal_port, external_port)
            else:
                raise
    raise UnavailableError(f"{MAP_TRIES_MAX} ports were refused, the last with {problem}")


def _other_port(gateway: Any, protocol: str, internal_port: int, taken: int) -> int:
    """Where a node that was killed has left a mapping for good, that one: else each start would leave another."""
    for index in range(ENTRIES_MAX):
        entry = gateway.getgenericportmapping(index)
        if entry is None:
            break
        port, its_protocol, its_target = entry[:3]
        if (its_protocol, its_target) == (protocol, (gateway.lanaddr, internal_port)):
            if port == taken:  # a router that does not let its own entry be renewed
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
