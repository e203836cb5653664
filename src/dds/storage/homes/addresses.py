"""Parses addresses from configuration files and command lines, without resolving or connecting to them."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dds.primitives.errors import InputError
from dds.primitives.ids import NodeID, parse_id

LEDGER_HOSTS_MAX: Final = 16
NO_LEDGER_HINT: Final = (
    "run 'dds network join INVITATION', with --node on a node's machine. If the network has no ledger yet, one operator first "
    "runs 'dds ledger init --fund identity=1000000 --advertise HOST:4000' and 'dds network create NAME', and invites the "
    "others; then each publisher runs 'dds recover'. Stored data is kept meanwhile"
)


def no_ledger() -> InputError:
    """The error for a home that tries more than reading."""
    return InputError("this home names no ledger, so it can only read", hint=NO_LEDGER_HINT)


@dataclass(frozen=True, slots=True)
class LedgerAccess:
    """How to reach one ledger, and whose signed heads to accept. False if it names no host."""

    hosts: tuple[str, ...] = ()  # NODEID@host:port, in order of preference
    genesis: bytes | None = None  # the pinned genesis hash; None: that of the first head
    contacts: tuple[str, ...] = ()  # nodes, as NODEID@host:port, that can tell who the hosts are now
    directory: Path | None = None  # where changes of the hosts are remembered (known_hosts.py)

    @classmethod
    def of(cls, first: str, further: tuple[str, ...] = (), genesis_hex: str = "") -> LedgerAccess:
        """From the keys `ledger`, `ledger_hosts` and `ledger_genesis`."""
        return cls(tuple(dict.fromkeys((first, *further))) if first else (), bytes.fromhex(genesis_hex) or None)

    def __bool__(self) -> bool:
        return bool(self.hosts)

    @property
    def signers(self) -> frozenset[bytes]:
        return frozenset(parse_node_address(host)[0] for host in self.hosts)


def parse_node_address(text: str) -> tuple[NodeID, str, int]:
    """Split `NODEID@host:port`; an IPv6 host is in square brackets, returned without them.

    Raises:
        InputError: not of that form.
    """
    name, at, address = text.partition("@")
    if not at:
        raise InputError(f"invalid node address: {text[:80]!r}", hint="use NODEID@host:port")
    host, port = parse_host_port(address)
    return NodeID(parse_id(name, "NodeID")), host, port


def parse_host_port(text: str) -> tuple[str, int]:
    """Split `host:port`.

    Raises:
        InputError: not of that form.
    """
    host, colon, port = text.rpartition(":")
    bare = host[1:-1] if host.startswith("[") and host.endswith("]") else host
    if not colon or not bare or (":" in bare) != (bare is not host) or not port.isascii() or not port.isdigit():
        raise InputError(f"invalid address: {text[:80]!r}", hint="use host:port, or [host]:port for IPv6")
    if not 0 < int(port) < 65_536:
        raise InputError(f"invalid port: {port[:16]}", hint="use a number from 1 to 65535")
    return bare, int(port)
