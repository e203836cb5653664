"""Keeps a node's ports mapped at its router, so that a node at home can be dialled.

Tries NAT-PMP, which responds at once or never, and then UPnP. Decides the lease time, when to renew a mapping (a restarted
router has lost it), and which addresses to advertise. Failures are logged and retried; the node keeps running, and is reached
through relays meanwhile.
Source: docs/spec/nat.md; RFC 6886, sections 3.3, 3.6 and 3.7.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from dds.primitives.errors import DDSError, UnavailableError
from dds.transport.nat_pmp import TCP, UDP, NatPmp, default_gateway
from dds.transport.upnp import Upnp
from dds.wire.discovery import format_address

log = logging.getLogger("dds.nat")

LIFETIME_S: Final = 7200  # what RFC 6886 recommends
RETRY_S_MAX: Final = 600.0  # between attempts while no router maps anything
RENEW_S_MIN: Final = 30.0  # the minimum renewal interval, and the first retry delay
LOOK_S: Final = 180.0  # between checks that the router still has the mappings
LOOK_PAUSE_S: Final = 1.0  # before each check, which bounds the cost of a flood of announcements
RELEASE_S: Final = 3.0


@dataclass(frozen=True, slots=True)
class Port:
    """A port to map."""

    protocol: str  # "TCP" or "UDP"
    number: int


@dataclass(frozen=True, slots=True)
class Mapped:
    port: Port
    host: str  # the router's external address
    external_port: int
    lifetime_s: int


class Router(Protocol):
    """A port mapping protocol."""

    async def map(self, port: Port) -> Mapped: ...

    async def unmap(self, mapped: Mapped) -> None: ...

    async def keeps(self, mapped: Mapped) -> bool:
        """Whether the router still forwards the port. Raises UnavailableError if it does not answer."""
        ...

    async def news(self) -> None:
        """Wait until there is a reason to call `keeps`, possibly forever."""
        ...


class PmpRouter:
    """NAT-PMP at the current default gateway, since a node may start before its network."""

    def __init__(self, find_gateway: Callable[[], str | None] = default_gateway) -> None:
        self._find_gateway = find_gateway
        self._pmp: NatPmp | None = None
        self._restarts: dict[Port, int] = {}  # the router's restart count when it mapped the port

    def _gateway(self) -> NatPmp:
        """
        Raises:
            UnavailableError: no default gateway is known.
        """
        gateway = self._find_gateway()
        if gateway is None:
            raise UnavailableError("no default gateway is known")
        if self._pmp is None or self._pmp.gateway != gateway:
            self._pmp = NatPmp(gateway)
            self._restarts.clear()
        return self._pmp

    async def map(self, port: Port) -> Mapped:
        pmp = self._gateway()
        host = await pmp.external_address()
        restarts = pmp.restarts
        granted = await pmp.map(_opcode(port), port.number, port.number, LIFETIME_S)
        self._restarts[port] = restarts
        return Mapped(port, host, granted.external_port, granted.lifetime_s)

    async def unmap(self, mapped: Mapped) -> None:
        await self._gateway().map(_opcode(mapped.port), mapped.port.number, 0, 0)

    async def keeps(self, mapped: Mapped) -> bool:
        pmp = self._gateway()
        host = await pmp.external_address()
        return (host, pmp.restarts) == (mapped.host, self._restarts.get(mapped.port))

    async def news(self) -> None:
        try:
            await self._gateway().announced()
            self._restarts.clear()  # its uptime alone does not reveal two restarts in quick succession
        except (OSError, UnavailableError) as error:
            log.debug("cannot listen for router announcements: %s", error)
            await asyncio.Event().wait()


class UpnpRouter:
    """UPnP, at any gateway that answers."""

    def __init__(self, upnp: Upnp) -> None:
        self._upnp = upnp
        self._listed: set[Port] = set()  # not all routers list their mappings

    async def map(self, port: Port) -> Mapped:
        host = await self._upnp.external_address()
        external = await self._upnp.map(port.protocol, port.number, port.number, LIFETIME_S)
        if await self._upnp.has(port.protocol, port.number, external):
            self._listed.add(port)
        return Mapped(port, host, external, LIFETIME_S)

    async def unmap(self, mapped: Mapped) -> None:
        await self._upnp.unmap(mapped.port.protocol, mapped.external_port)

    async def keeps(self, mapped: Mapped) -> bool:
        if await self._upnp.external_address() != mapped.host:
            return False
        port = mapped.port
        return port not in self._listed or await self._upnp.has(port.protocol, port.number, mapped.external_port)

    async def news(self) -> None:
        await asyncio.Event().wait()


class PortKeeper:
    """Use `run` as a background job; cancelling it releases the mappings."""

    def __init__(self, ports: Sequence[Port], changed: Callable[[list[Mapped]], None], routers: Sequence[Router]) -> None:
        """`changed` receives the mappings whenever they change."""
        self._ports, self._changed, self._routers = tuple(ports), changed, tuple(routers)
        self.mapped: list[Mapped] = []
        self.has_tried = asyncio.Event()
        self._router: Router | None = None
        self._retry_s = RENEW_S_MIN

    async def run(self) -> None:
        try:
            while True:
                pause_s = await self._renew()
                self.has_tried.set()
                await self._rest(pause_s)
        finally:
            await self._release()

    async def _rest(self, pause_s: float) -> None:
        """Wait until the mappings are due for renewal, or the router has lost one."""
        loop = asyncio.get_running_loop()
        due_s, look_s = loop.time() + pause_s, LOOK_S
        while (left_s := due_s - loop.time()) > 0:
            if self._router is None:
                await asyncio.sleep(left_s)
                return
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(min(left_s, look_s)):
                    await self._router.news()
            await asyncio.sleep(LOOK_PAUSE_S)
            try:
                for mapped in self.mapped:
                    if not await self._router.keeps(mapped):
                        log.info("the router no longer forwards port %d; mapping it again", mapped.port.number)
                        return
                look_s = LOOK_S
            except DDSError as error:
                log.info("cannot check the router's port mappings: %s", error.message)
                look_s = RENEW_S_MIN  # it may be restarting

    async def _renew(self) -> float:
        """Map or renew all ports. Returns the seconds until the next renewal."""
        for router in self._routers if self._router is None else (self._router,):
            mapped: list[Mapped] = []
            try:
                for port in self._ports:
                    mapped.append(await router.map(port))
            except DDSError as error:
                log.info("no port is mapped: %s", error.message)
                await self._give_back(router, mapped)
                continue
            if (problem := _why_not_public(mapped)) is not None:
                log.warning("the router maps ports, but %s", problem)
                await self._give_back(router, mapped)
                continue
            before, self.mapped = _outside(self.mapped), mapped
            self._router, self._retry_s = router, RENEW_S_MIN
            if _outside(mapped) != before:
                log.info("externally reachable at %s", ", ".join(format_address(e.host, e.external_port) for e in mapped))
                self._changed(mapped)
            return max(RENEW_S_MIN, min(each.lifetime_s for each in mapped) / 2)
        if self._router is not None:  # the previous router failed: search again
            self._router = None
            if self.mapped:
                self.mapped = []
                self._changed([])
        pause_s, self._retry_s = self._retry_s, min(2 * self._retry_s, RETRY_S_MAX)
        return pause_s

    async def _release(self) -> None:
        mapped, self.mapped = self.mapped, []
        if self._router is not None:
            await self._give_back(self._router, mapped)

    async def _give_back(self, router: Router, mapped: Sequence[Mapped]) -> None:
        for each in mapped:
            with contextlib.suppress(DDSError, TimeoutError):
                async with asyncio.timeout(RELEASE_S):
                    await router.unmap(each)


def _outside(mapped: Sequence[Mapped]) -> list[tuple[str, int]]:
    return [(each.host, each.external_port) for each in mapped]


def _why_not_public(mapped: Sequence[Mapped]) -> str | None:
    """Explain why this address is not public. A router behind another router still maps ports."""
    for host in {each.host for each in mapped}:
        try:
            if not ipaddress.ip_address(host).is_global:
                return f"its external address {host} is private, so it is behind another router"
        except ValueError:
            return f"it reports its external address as {host[:64]!r}"
    return None


def _opcode(port: Port) -> int:
    return TCP if port.protocol == "TCP" else UDP


def default_routers() -> list[Router]:
    return [PmpRouter(), UpnpRouter(Upnp())]
