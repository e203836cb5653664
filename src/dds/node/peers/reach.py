"""A node's addresses: configured, of its interfaces, mapped at the router, observed by members, and of its relays.

Keeps the addresses of the node's record, and notices changes. node/pathfinder.py finds the observed ones and the relays,
and port_keeper.py maps ports.

Source: docs/spec/discovery.md, "Addresses"; docs/spec/nat.md.
"""

from __future__ import annotations

import asyncio
import ipaddress
import logging
import os
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from dds.node.part import Part
from dds.placement.subnet import subnet_of
from dds.primitives.errors import ConfigError, DDSError, FormatError, PeerUnreachable
from dds.primitives.ids import NodeID, id_text
from dds.primitives.keys import SigningKey
from dds.protocol.addresses import is_loopback, is_wildcard, parse_ip
from dds.protocol.peers import PeerTable
from dds.protocol.reach import Line, published
from dds.runtime.workers import Wait, Worker
from dds.storage.homes.home import NodeConfig, load_node_config
from dds.transport.client import PeerClient
from dds.transport.interfaces import interface_addresses
from dds.wire.discovery import ADDRESSES_MAX, NodeRecord, format_address, parse_address, relay_route

if TYPE_CHECKING:
    from dds.node.peers.port_keeper import Mapped, PortKeeper

log = logging.getLogger("dds.peers")


def checked_addresses(advertised: Sequence[str]) -> list[str]:
    """Return `advertised` in the form of a node record.

    Raises:
        ConfigError: an address is not dialable, or there are too many.
    """
    hint = "advertise the HOST:PORT that other machines connect to, with an IPv6 address in brackets"
    try:
        addresses = [parse_address(text.lower()) for text in advertised]
    except FormatError as error:
        raise ConfigError(error.message, hint=hint) from None
    if any(is_wildcard(host) for host, _ in addresses):
        raise ConfigError("a wildcard address cannot be advertised", hint=hint)
    if len(addresses) > ADDRESSES_MAX:
        raise ConfigError(f"a node advertises at most {ADDRESSES_MAX} addresses, not {len(addresses)}")
    return [format_address(*address) for address in addresses]


class NodeReach(Part):
    """`changed` is called when the node's addresses change."""

    def __init__(
        self,
        config: NodeConfig,
        config_file: Path,
        table: PeerTable,
        ports: Callable[[], tuple[int, int]],
        changed: Callable[[], None],
    ) -> None:
        """`ports` returns the server's and the DHT's ports, once they listen.

        Raises:
            ConfigError: an advertised address is invalid.
        """
        self._config, self._table, self._changed = config, table, changed
        self._ports = ports
        self._config_file, self._config_ns = config_file, _modified_ns(config_file)
        self.advertised = checked_addresses(config.advertised)
        self._hosts = self._interfaces() or [local_host(config.host)]
        self._outer: list[str] = []  # addresses at the router
        self._outer_dht: list[str] = []
        self.lines: dict[int, Line] = {}  # by IP version, as members have observed them
        self._supposed: list[str] = []  # while no member can test them
        self._relays: Mapping[NodeID, Mapping[int, str]] = {}  # their addresses, by IP version
        self._missing: Collection[int] = ()  # the IP versions that they serve
        self._wants_mapping = asyncio.Event()
        self._keeper: PortKeeper | None = None
        self.on_new_address: Callable[[], None] = lambda: None  # what members have observed may be out of date
        self.looked_up: Callable[[NodeID], NodeRecord | None] = lambda node: None  # as `AddressLookup.found`

    def stranger(self, node: NodeID) -> PeerClient:
        """Return an unopened client with a new key that can reach `node`.

        Raises:
            PeerUnreachable: no address of the node is known.
        """
        peer = self.looked_up(node) or self._table.get(node)
        if peer is None or not peer.addresses:
            raise PeerUnreachable("no address of this node is known", peer=id_text(node))
        client = PeerClient(SigningKey(os.urandom(32)), network=self._config.network)
        client.learn(node, [parse_address(address) for address in peer.addresses])
        return client

    def jobs(self) -> Mapping[str, Worker]:
        workers = {"addresses": Worker(self._check, Wait(until=self._has_changed))}
        if self._config.nat == "off":
            return workers
        from dds.node.peers.port_keeper import Port, PortKeeper, default_routers

        port, dht_port = self._ports()
        ports = (Port("TCP", port), Port("UDP", dht_port))
        self._keeper = PortKeeper(ports, self._mapped, default_routers())
        if self._config.nat == "auto":
            self._wants_mapping.set()
        return workers | {"ports": Worker(self._keeper.run, first=Wait(event=self._wants_mapping, clears=False))}

    def try_mapping(self) -> None:
        """Ask the router to forward the ports from now on, if the settings allow it and there is a router."""
        if (line := self.lines.get(4)) is not None and line.host not in self._hosts and not is_loopback(line.host):
            self._wants_mapping.set()

    async def mapping_tried(self) -> None:
        """Wait for the router's first answer, if it is being asked."""
        if self._keeper is not None and self._wants_mapping.is_set():
            await self._keeper.has_tried.wait()

    def _has_changed(self) -> bool:
        if _modified_ns(self._config_file) != self._config_ns:
            return True
        return not self.advertised and self._interfaces() not in ([], self._hosts)

    async def _check(self) -> None:
        self.check_addresses()

    def check_addresses(self) -> None:
        """Follow `advertised` in node.toml and the interfaces. While the machine is offline its last addresses stay."""
        before = self._own()
        if (modified_ns := _modified_ns(self._config_file)) != self._config_ns:
            self._config_ns = modified_ns
            try:
                self.advertised = checked_addresses(load_node_config(self._config_file).advertised)
            except DDSError as error:
                log.warning("ignoring the changes to node.toml: %s", error.message)
        self._hosts = self._interfaces() or self._hosts
        if self._own() != before:
            self._moved()

    def _moved(self) -> None:
        """What members have confirmed was about the former addresses."""
        if self.lines:
            self.lines = {family: line for family, line in self.lines.items() if not line.open_at}
            self.on_new_address()
        self._publish()

    def _publish(self) -> None:
        log.info("this node is now at %s", ", ".join(self.addresses()))
        self._changed()

    def _interfaces(self) -> list[str]:
        return interface_addresses(self._config.host) if is_wildcard(self._config.host) else []

    def adopt(self, lines: Mapping[int, Line]) -> None:
        """Take over what members have observed. An IP version without a result keeps its last one."""
        before = self.addresses(), self.line
        self._supposed = []
        self.lines = dict(sorted((self.lines | dict(lines)).items()))
        # Witnesses locate a relayed node by its calls, so it also calls its peers when only its line has changed.
        if before[0] != self.addresses() or (self._relays and before[1] != self.line):
            self._publish()

    def suppose(self, host: str) -> None:
        """Publish an untested address until members have observed the line. They may have moved too, and need it to find us."""
        before = self.addresses()
        self._supposed = [each for each in self.candidates(host) if parse_address(each)[0] == host]
        if before != self.addresses():
            self._publish()

    def use_relays(self, relays: Mapping[NodeID, Mapping[int, str]], missing: Collection[int]) -> None:
        before = self.addresses(), self.relay_routes
        self._relays = relays
        self._missing = missing
        if before != (self.addresses(), self.relay_routes):
            self._publish()

    def _mapped(self, mapped: list[Mapped]) -> None:
        self._outer = [format_address(each.host, each.external_port) for each in mapped if each.port.protocol == "TCP"]
        self._outer_dht = [format_address(each.host, each.external_port) for each in mapped if each.port.protocol == "UDP"]
        self._moved()

    def addresses(self) -> list[str]:
        """Return the addresses of our record, best first."""
        return published([*self._supposed, *self._confirmed()], list(self._relays.values()), self._missing, self._own())

    def _confirmed(self) -> list[str]:
        """The addresses at which members have reached us, and configured ones that they cannot test."""
        reached = [line.open_at for line in self.lines.values() if line.open_at]
        return reached + ([] if self.is_advertised_tested else self.advertised)

    def _own(self) -> list[str]:
        """The configured addresses, or else the router's and this machine's."""
        return self.advertised or [*self._outer, *(format_address(host, self._ports()[0]) for host in self._hosts)]

    def candidates(self, host: str) -> list[str]:
        """The addresses that a member who sees us at `host` should try."""
        ports = [parse_address(each)[1] for each in (*self._outer, *self.advertised)] + [self._ports()[0]]
        at_host = list(dict.fromkeys(format_address(host, port) for port in ports))[: ADDRESSES_MAX // 2]
        return list(dict.fromkeys([*self.advertised[: ADDRESSES_MAX - len(at_host)], *at_host]))

    def is_known_host(self, host: str) -> bool:
        """Whether it is no news that a member sees us at this IP address."""
        if (line := self.lines.get(6 if ":" in host else 4)) is not None:
            return host == line.host or host in self._hosts
        return host in self._hosts or any(parse_address(each)[0] == host for each in self._own())

    @property
    def line(self) -> list[str]:
        """The IP addresses at which members see us."""
        return [each.host for each in self.lines.values() if each.host]

    @property
    def is_advertised_tested(self) -> bool:
        return any(line.is_advertised for line in self.lines.values())

    @property
    def is_mapped(self) -> bool:
        return any(line.open_at in self._outer for line in self.lines.values())

    @property
    def families(self) -> frozenset[int]:
        """The IP versions in which this machine has an address that the node listens on."""
        if self._config.host == "::" and self._hosts == ["::1"]:  # offline
            return frozenset({4, 6})
        return frozenset(6 if ":" in host else 4 for host in self._hosts)

    def as_others_see(self, caller: str) -> str:
        """A caller's IP address, with this machine's own in place of loopback."""
        if not is_loopback(caller):
            return caller
        hosts = [*self.line, *(parse_address(each)[0] for each in self._own()), *self._hosts]
        return next(host for host in hosts if parse_ip(host) is not None)

    def subnet(self) -> str:
        """The subnet of the observed line, unless the operator has given the node a label of another kind."""
        declared = self._config.subnet
        observed = next(filter(None, map(subnet_of, self.line)), declared)
        return observed if declared == "local" or declared.endswith(("-24", "-48")) else declared

    def dht_address(self) -> str:
        if self._outer_dht and not self.advertised:
            return self._outer_dht[0]
        return format_address(parse_address([*self._confirmed(), *self._own()][0])[0], self._ports()[1])

    @property
    def relay_routes(self) -> list[str]:
        """The relays, as our record names them."""
        return [*map(relay_route, self._relays)]


def _modified_ns(path: Path) -> int | None:
    try:
        return path.stat().st_mtime_ns
    except OSError:
        return None


def local_host(host: str) -> str:
    """Return the address at which this machine dials itself."""
    address = ipaddress.ip_address(host)
    if not address.is_unspecified:
        return host
    return "::1" if address.version == 6 else "127.0.0.1"
