"""Chooses the address that a new ledger host binds, and the one that it advertises, which is never a wildcard."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from dds.primitives.errors import InputError
from dds.protocol.addresses import is_wildcard
from dds.runtime.ports import free_ports
from dds.storage.disk.config_file import checked
from dds.storage.homes.addresses import parse_host_port
from dds.storage.homes.home import HostPort
from dds.transport.interfaces import interface_addresses
from dds.wire.discovery import format_address

LEDGER_PORT: Final = 4000


@dataclass(frozen=True, slots=True)
class Endpoint:
    host: str  # bound
    port: int
    advertised: str  # host:port that others dial


def choose_endpoint(host: str | None, port: int, advertise: str | None, *, default_port: int = 0) -> Endpoint:
    """From `--host`, `--port` and `--advertise HOST[:PORT]`; either port is the default of the other.

    Raises:
        InputError: the address is malformed or a wildcard.
    """
    host = host or (None if advertise else "127.0.0.1")
    name, public_port = _split(advertise) if advertise else (_dialable(host or ""), 0)
    if is_wildcard(name):
        raise InputError(
            f"other machines cannot connect to {name}", hint="give --advertise an address or DNS name of this machine"
        )
    port = port or public_port or default_port or free_ports(1)[0]
    return Endpoint(host or _bound_for(name), port, checked(format_address(name, public_port or port), HostPort))


def _split(text: str) -> tuple[str, int]:
    has_port = "]:" in text or text.count(":") == 1
    return parse_host_port(text) if has_port else (text.removeprefix("[").removesuffix("]"), 0)


def _bound_for(name: str) -> str:
    if name == "localhost":
        return "127.0.0.1"
    if name == "::1" or name.startswith("127."):
        return name
    return "::" if ":" in name else "0.0.0.0"  # noqa: S104 - the operator has asked to be reachable


def _dialable(host: str) -> str:
    """Return `host`, or for a wildcard this machine's best address, as a node does."""
    if not is_wildcard(host):
        return host
    return next(iter(interface_addresses(host)), "::1" if ":" in host else "127.0.0.1")
