"""A devnet's files: the plan in devnet.json, the nodes' keys and configurations, and the ledger's directories.

Names, labels and roles come from shape.py, and settings from parameters.py. Every node's ports are chosen once, below the
system's ephemeral range, so that an outgoing connection cannot take a stopped node's port. This module starts no process.
"""

from __future__ import annotations

import secrets
import shutil
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

import msgspec

from dds.devnet.engines import PORTS_MAX, LedgerProcesses
from dds.devnet.parameters import home_config, node_config
from dds.devnet.shape import HOME_REGION, Member, Shape, Site, places
from dds.engines.programs import require_program
from dds.ledger.params import Params
from dds.primitives.errors import ConfigError, InputError
from dds.primitives.ids import id_text
from dds.primitives.units import human_bytes
from dds.runtime.ports import free_ports
from dds.storage.disk.fileops import write_atomic
from dds.storage.homes.home import (
    PRIVATE_DIRECTORY_MODE,
    ClientConfig,
    Home,
    NodeConfig,
    NodeHome,
    load_client_config,
    load_node_config,
    write_client_config,
    write_node_config,
)
from dds.storage.homes.keyfile import load_or_create_key
from dds.storage.homes.node_roles import with_roles
from dds.wire.codec import UPGRADE_HINT, newer

BOOTSTRAP_NODES_MAX: Final = 24  # a starting node exchanges its peers with each of them
PLAN_VERSION: Final = 1
_NO_LEDGER: Final = b'"ledger":"none"'  # in the stored plan of a devnet that `add_ledger` has yet to convert


class _PlanVersion(msgspec.Struct, frozen=True):
    """Reads only the version of a devnet.json, whatever else it has."""

    version: int


class Plan(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """devnet.json."""

    version: int
    network: str
    shape: Shape
    members: tuple[Member, ...]


class DevnetLayout:
    """The devnet files of one home. The constructor does no I/O."""

    def __init__(self, home: Home) -> None:
        self.home = home

    def node_home(self, name: str) -> NodeHome:
        return NodeHome(self.home.devnet_dir / "nodes" / name)

    @property
    def exists(self) -> bool:
        return self._plan_file.exists()

    @property
    def _plan_file(self) -> Path:
        return self.home.devnet_dir / "devnet.json"

    def plan(self) -> Plan:
        try:
            raw = self._plan_file.read_bytes()
            version = msgspec.json.decode(raw, type=_PlanVersion).version
            if version > PLAN_VERSION:
                raise ConfigError(newer(str(self._plan_file), version, PLAN_VERSION), hint=UPGRADE_HINT)
            return msgspec.json.decode(raw.replace(_NO_LEDGER, b'"ledger":"embedded"'), type=Plan)
        except FileNotFoundError:
            raise ConfigError(f"there is no devnet in {self.home.root}", hint="create one: dds devnet up") from None
        except (OSError, msgspec.DecodeError) as error:
            raise ConfigError(f"{self._plan_file}: {error}") from None

    @property
    def ledger(self) -> LedgerProcesses:
        return LedgerProcesses(self.home.devnet_dir / "ledger")

    def create(self, shape: Shape, capacity_bytes: int, founders: int | None = None) -> None:
        laid = places(shape)
        _check_capacity(shape, capacity_bytes)
        require_program(shape.ledger)
        self._check_home_is_free()
        network = f"devnet-{secrets.token_hex(4)}"
        ports = free_ports(shape.total + PORTS_MAX)
        members = [self._new_member(place, port) for place, port in zip(laid, ports, strict=False)]
        ledger = self._lay_out_ledger(network, members, ports[shape.total :], shape, capacity_bytes, founders=founders)
        further = self.ledger.addresses()[1:]
        peers = tuple(f"{member.id}@{member.address}" for member in members[:founders])
        hosts = tuple(member.address for member in members[:founders])
        for member in members:
            port = int(member.address.rpartition(":")[2])
            config = NodeConfig(
                name=member.name,
                public_name=member.name,
                network=network,
                port=port,
                dht_port=port,
                region=member.region,
                operator=member.operator,
                subnet=member.subnet,
                ledger=ledger,
                ledger_hosts=further,
                capacity_bytes=capacity_bytes,
                simulated_rtt_ms=shape.latency_ms,
                bootstrap=tuple(peer for peer in peers[:BOOTSTRAP_NODES_MAX] if not peer.startswith(member.id)),
                dht_bootstrap=tuple(host for host in hosts[:BOOTSTRAP_NODES_MAX] if host != member.address),
            )
            write_node_config(self.node_home(member.name).config_file, node_config(shape, with_roles(config, member.roles)))
        own = ClientConfig(
            network, peers, hosts, ledger=ledger, ledger_hosts=further, region=HOME_REGION, simulated_rtt_ms=shape.latency_ms
        )
        write_client_config(self.home.config_file, home_config(shape, own))
        write_atomic(self._plan_file, msgspec.json.encode(Plan(PLAN_VERSION, network, shape, tuple(members))))

    def add_ledger(self) -> None:
        """Give an embedded ledger to a stopped devnet that was stored without one. Safe to repeat."""
        plan = self.plan()
        if _NO_LEDGER not in self._plan_file.read_bytes():
            return
        members = tuple(replace(each, roles=place.roles) for each, place in zip(plan.members, places(plan.shape), strict=True))
        configs = [load_node_config(self.node_home(each.name).config_file) for each in members]
        taken = {config.port for config in configs}
        ports = [port for port in free_ports(len(taken) + PORTS_MAX) if port not in taken]
        shutil.rmtree(self.ledger.root, ignore_errors=True)  # of an interrupted run; it has never been started
        ledger = self._lay_out_ledger(plan.network, members, ports, plan.shape, configs[0].capacity_bytes, founders=None)
        for member, config in zip(members, configs, strict=True):
            write_node_config(self.node_home(member.name).config_file, replace(config, ledger=ledger, roles=member.roles))
        write_client_config(self.home.config_file, replace(self.home.client_config(), ledger=ledger))
        write_atomic(self._plan_file, msgspec.json.encode(Plan(PLAN_VERSION, plan.network, plan.shape, members)))

    def _new_member(self, place: Site, port: int) -> Member:
        node = self.node_home(place.name)
        node.root.mkdir(mode=PRIVATE_DIRECTORY_MODE, parents=True, exist_ok=True)
        key = load_or_create_key(node.key_file)
        labels = (place.region, place.operator, place.subnet)
        return Member(place.name, id_text(key.public), *labels, place.roles, f"127.0.0.1:{port}")

    def _lay_out_ledger(
        self,
        network: str,
        members: Sequence[Member],
        ports: Sequence[int],
        shape: Shape,
        capacity_bytes: int,
        *,
        founders: int | None,
    ) -> str:
        from dds.devnet.ledger import make_genesis

        genesis = make_genesis(
            self.home,
            network,
            members,
            capacity_bytes=capacity_bytes,
            epoch_ms=shape.epoch_ms,
            production=shape.production,
            founders=founders,
        )
        return self.ledger.lay_out(shape.ledger, genesis, ports)

    def _check_home_is_free(self) -> None:
        """A devnet writes config.toml, so refuse a home that is connected to another network."""
        if self.home.config_file.exists():
            network = load_client_config(self.home.config_file).network
            raise ConfigError(
                f"{self.home.root} is already connected to the network {network!r}",
                hint="give the devnet a home of its own: dds devnet up --home DIR",
            )

    def remove(self) -> None:
        """Remove the network and this home's records of it. The creator's key stays."""
        own = [self.home.node.root] if self._has_daemon() else []
        for path in (self.home.devnet_dir / "nodes", self.ledger.root, self.home.spool_dir, *own):
            shutil.rmtree(path, ignore_errors=True)
        for pattern in ("catalog.sqlite*", "config.toml", self.home.known_nodes_file.name):
            for path in self.home.root.glob(pattern):
                path.unlink()
        self._plan_file.unlink(missing_ok=True)

    def _has_daemon(self) -> bool:
        """Return whether the home's node is only the daemon for this network's content."""
        try:
            config = load_node_config(self.home.node.config_file)
            return config.roles == ("origin",) and config.network == self.home.client_config().network
        except ConfigError:
            return False


def _check_capacity(shape: Shape, capacity_bytes: int) -> None:
    """The genesis does not check the ledger's minimum, but every later change of a node's offer does."""
    least = Params().capacity_bytes_min
    if shape.production and capacity_bytes < least:
        raise InputError(
            f"with production parameters a node must offer at least {human_bytes(least)}, not {human_bytes(capacity_bytes)}",
            hint="raise or omit --capacity; nodes use only the space that they fill",
        )
