"""A node's reachability: its advertised or interface addresses, ports mapped at the router, and an iroh endpoint.

Decides which addresses the node's record has, and notices changes. port_keeper.py maps ports, and transport/iroh_link.py runs
iroh.

Source: docs/spec/discovery.md, "Addresses"; docs/spec/nat.md.
"""

from __future__ import annotations

import ipaddress
import logging
import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from dds.node.part import Part
from dds.primitives.errors import ConfigError, DDSError, FormatError, PeerUnreachable
from dds.primitives.ids import NodeID, id_text
from dds.primitives.keys import SigningKey
from dds.protocol.addresses import is_wildcard
from dds.protocol.peers import PeerTable
from dds.runtime.workers import Wait, Worker
from dds.storage.homes.home import NodeConfig, load_node_config
from dds.transport.client import PeerClient
from dds.transport.interfaces import interface_addresses
from dds.wire.discovery import ADDRESSES_MAX, NodeRecord, format_address, parse_address

if TYPE_CHECKING:
    from dds.node.peers.port_keeper import Mapped
    from dds.transport.iroh_link import IrohLink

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
        key: SigningKey,
        config: NodeConfig,
        config_file: Path,
        table: PeerTable,
        client: PeerClient,
        ports: Callable[[], tuple[int, int]],
        changed: Callable[[], None],
    ) -> None:
        """`ports` returns the server's and the DHT's ports, once they listen.

        Raises:
            ConfigError: a configured feature is not installed.
        """
        self._key, self._config, self._table, self._changed = key, config, table, changed
        self._client, self._ports = client, ports
        self._config_file, self._config_ns = config_file, _modified_ns(config_file)
        self._advertised = checked_addresses(config.advertised)
        self._hosts = self._interfaces() or [_own_address(config.host)]
        self._outer: list[str] = []  # addresses at the router
        self._outer_dht: list[str] = []
        self.looked_up: Callable[[NodeID], NodeRecord | None] = lambda node: None  # as `AddressLookup.found`
        self._link = self._make_link() if config.iroh else None

    def _make_link(self) -> IrohLink:
        """Imported here: the library is optional, and 19 MB."""
        from dds.transport.iroh_link import IrohLink

        return IrohLink(self._key, self._hints, relays=self._config.iroh_relays)

    def _hints(self, node: NodeID) -> list[str]:
        peer = self._table.get(node)
        record = self.looked_up(node) or (None if peer is None else peer.record)
        return [] if record is None else record.iroh

    async def start(self) -> None:
        """Make the server reachable, and let the client reach others.

        Raises:
            ConfigError: the address or a relay cannot be used.
        """
        if self._link is not None:
            await self._link.start(self._config.host, self._config.iroh_port)
            self._link.serve((_own_address(self._config.host), self._ports()[0]))
            self._client.add_way(self._link.way_to)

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
        if self._link is not None:
            client.add_way(self._link.way_to)
        return client

    def lacks_way_to(self, node: NodeID) -> bool:
        """Whether `node` is reached over iroh, which this node does not use."""
        return self._link is None and bool(self._hints(node))

    async def stop(self) -> None:
        if self._link is not None:
            await self._link.stop()

    def jobs(self) -> Mapping[str, Worker]:
        workers = {"addresses": Worker(self._check, Wait(until=self._has_changed))}
        if self._config.nat == "off":
            return workers
        from dds.node.peers.port_keeper import Port, PortKeeper, default_routers

        port, dht_port = self._ports()
        ports = (Port("TCP", port), Port("UDP", dht_port))
        return workers | {"ports": Worker(lambda: PortKeeper(ports, self._mapped, default_routers()).run())}

    def _has_changed(self) -> bool:
        return _modified_ns(self._config_file) != self._config_ns or self._interfaces() not in ([], self._hosts)

    async def _check(self) -> None:
        self.check_addresses()

    def check_addresses(self) -> None:
        """Follow `advertised` in node.toml and the interfaces. While the machine is offline its last addresses stay."""
        before = self.addresses()
        if (modified_ns := _modified_ns(self._config_file)) != self._config_ns:
            self._config_ns = modified_ns
            try:
                self._advertised = checked_addresses(load_node_config(self._config_file).advertised)
            except DDSError as error:
                log.warning("ignoring the changes to node.toml: %s", error.message)
        self._hosts = self._interfaces() or self._hosts
        if self.addresses() != before:
            log.info("this node is now at %s", ", ".join(self.addresses()))
            self._changed()

    def _interfaces(self) -> list[str]:
        return interface_addresses(self._config.host) if is_wildcard(self._config.host) and not self._advertised else []

    def _mapped(self, mapped: list[Mapped]) -> None:
        self._outer = [format_address(each.host, each.external_port) for each in mapped if each.port.protocol == "TCP"]
        self._outer_dht = [format_address(each.host, each.external_port) for each in mapped if each.port.protocol == "UDP"]
        self._changed()

    def addresses(self) -> list[str]:
        """Return our addresses, best first: the configured ones, or else the router's and this machine's."""
        own = [format_address(host, self._ports()[0]) for host in self._hosts]
        return self._advertised or list(dict.fromkeys([*self._outer, *own]))[:ADDRESSES_MAX]

    def dht_address(self) -> str:
        if self._outer_dht and not self._advertised:
            return self._outer_dht[0]
        return format_address(parse_address(self.addresses()[0])[0], self._ports()[1])

    @property
    def iroh(self) -> list[str]:
        return [] if self._link is None else self._link.addresses[:ADDRESSES_MAX]


def _modified_ns(path: Path) -> int | None:
    try:
        return path.stat().st_mtime_ns
    except OSError:
        return None


def _own_address(host: str) -> str:
    """Return the address at which this machine dials itself."""
    address = ipaddress.ip_address(host)
    if not address.is_unspecified:
        return host
    return "::1" if address.version == 6 else "127.0.0.1"
