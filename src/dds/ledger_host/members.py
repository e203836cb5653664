"""A ledger host's key and addresses, and which sets of them can work together. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from dds.ledger.host_records import HOSTS_MIN
from dds.primitives.errors import InputError
from dds.primitives.ids import NodeID, id_text
from dds.protocol.addresses import is_wildcard
from dds.storage.disk.config_file import checked
from dds.storage.homes.addresses import LEDGER_HOSTS_MAX, parse_node_address
from dds.storage.homes.home import Host
from dds.wire.discovery import format_address

MEMBERS_MIN: Final = {engine: least for engine, least in HOSTS_MIN.items() if least > 1}
PORT_MAX: Final = 65_534  # replication uses the next one


@dataclass(frozen=True, slots=True)
class Member:
    node_id: NodeID
    host: str
    port: int
    other_port: int = 0  # for replication, if that is not the next one

    @classmethod
    def parse(cls, text: str) -> Member:
        node_id, host, port = parse_node_address(text)
        if is_wildcard(checked(host, Host)) or port > PORT_MAX:
            raise InputError(f"a ledger host cannot be reached at {host} on ports {port} and {port + 1}")
        return cls(node_id, host, port)

    def __str__(self) -> str:
        return f"{id_text(self.node_id)}@{format_address(self.host, self.port)}"

    @property
    def replication_port(self) -> int:
        return self.other_port or self.port + 1

    @property
    def replication_address(self) -> str:
        return format_address(self.host, self.replication_port)

    @property
    def is_loopback(self) -> bool:
        return self.host.startswith("127.") or self.host in ("::1", "localhost")


def checked_members(engine: str, addresses: Sequence[str]) -> tuple[Member, ...]:
    """A later address of the same NodeID replaces the earlier one.

    Raises:
        InputError: too few or too many, or they could not reach each other.
    """
    members = tuple({member.node_id: member for member in map(Member.parse, addresses)}.values())
    if engine not in MEMBERS_MIN:
        raise InputError(f"a ledger on engine {engine} has one host", hint="for several, choose --engine nats or --engine abci")
    if not MEMBERS_MIN[engine] <= len(members) <= LEDGER_HOSTS_MAX:
        raise InputError(
            f"a ledger on {engine} needs {MEMBERS_MIN[engine]} to {LEDGER_HOSTS_MAX} hosts, not {len(members)}",
            hint="run 'dds ledger prepare' on each other host, and pass what it prints with --peer",
        )
    if len({member.is_loopback for member in members}) > 1:
        raise InputError("other machines cannot reach a host on loopback", hint="give every host its address with --advertise")
    if len({(member.host, port) for member in members for port in (member.port, member.replication_port)}) < 2 * len(members):
        raise InputError("two hosts at one address share a port", hint="each host uses its port and the next one")
    return members
