"""Which address a new ledger host binds, and which it hands out. A wildcard address is never handed out."""

from __future__ import annotations

import socket
from dataclasses import dataclass
from ipaddress import ip_address

import psutil

from dds.primitives.errors import InputError
from dds.runtime.ports import free_ports
from dds.storage.addresses import is_wildcard, parse_host_port
from dds.storage.config_file import checked
from dds.storage.home import HostPort
from dds.wire.discovery import format_address


@dataclass(frozen=True, slots=True)
class Endpoint:
    host: str  # bound
    port: int
    advertised: str  # host:port that others dial


def choose_endpoint(host: str | None, port: int, advertise: str | None) -> Endpoint:
    """From `--host`, `--port` and `--advertise HOST[:PORT]`; either port is the default of the other.

    Raises:
        InputError: the address is malformed or a wildcard, or this machine has several and none was named.
    """
    host = host or (None if advertise else "127.0.0.1")
    name, public_port = _split(advertise) if advertise else (_dialable(host or ""), 0)
    if is_wildcard(name):
        raise InputError(f"nobody can dial {name}", hint="give --advertise an address or DNS name of this machine")
    port = port or public_port or free_ports(1)[0]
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
    """`host`, or for a wildcard this machine's only address of that family."""
    if not is_wildcard(host):
        return host
    family, loopback = (socket.AF_INET6, "::1") if ":" in host else (socket.AF_INET, "127.0.0.1")
    own = {ip_address(each.address) for link in psutil.net_if_addrs().values() for each in link if each.family == family}
    usable = sorted(str(each) for each in own if not (each.is_loopback or each.is_link_local))
    if len(usable) > 1:
        hint = f"name the one that others dial: --advertise {usable[0]}"
        raise InputError(f"this machine has several addresses ({', '.join(usable)})", hint=hint)
    return usable[0] if usable else loopback
