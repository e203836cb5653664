"""Which addresses are worth publishing and dialling. Resolves and dials nothing.

Source: docs/spec/discovery.md, "Addresses".
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from dds.wire.discovery import NodeRecord, parse_address, relays_of

Address = tuple[str, int]

PARSED_HOSTS_MAX: Final = 4096  # a node parses its peers' hosts on every incoming call


@lru_cache(maxsize=PARSED_HOSTS_MAX)
def parse_ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """None for a DNS name. An IPv4-mapped IPv6 address is returned as IPv4."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return None
    return (address.ipv4_mapped or address) if isinstance(address, ipaddress.IPv6Address) else address


def is_wildcard(host: str) -> bool:
    address = parse_ip(host)
    return address is not None and address.is_unspecified


def is_loopback(host: str) -> bool:
    address = parse_ip(host)
    return host == "localhost" if address is None else address.is_loopback


def all_loopback(addresses: Iterable[Address]) -> bool:
    return all(is_loopback(host) for host, _ in addresses)


def dial_addresses(record: NodeRecord) -> list[Address]:
    return [parse_address(address) for address in record.addresses]


def dht_addresses(record: NodeRecord) -> list[Address]:
    """The addresses at which to try a node's DHT port.

    The record holds one DHT address, so its port is also tried on every host at which the node is dialled.
    A relayed node has none: no relay carries UDP.
    """
    if not record.dht or relays_of(record):
        return []
    named, port = parse_address(record.dht)
    hosts = dict.fromkeys([named, *(host for host, _ in dial_addresses(record))])
    return [(host, port) for host in hosts if not is_wildcard(host)]


def is_private_daemon(record: NodeRecord) -> bool:
    """Whether the node only works for its own home. Such a node is often behind NAT or switched off."""
    return {"origin", "gateway"}.issuperset(record.roles)


def is_public(host: str) -> bool:
    address = parse_ip(host)
    return address is not None and address.is_global


def translated_ports(addresses: Iterable[Address]) -> list[int]:
    """The ports of the addresses that may be a NAT router's: public IPv4 addresses and DNS names."""
    named = [(parse_ip(host), port) for host, port in addresses if not is_loopback(host)]
    return list(dict.fromkeys(port for ip, port in named if ip is None or (ip.version == 4 and ip.is_global)))


def telling_first(addresses: Iterable[Address]) -> list[Address]:
    """The IP addresses that say most about a node's location first: public ones, then IPv4, then by number.

    Witnesses on the node's LAN or with IPv6 thus find the same one as the others.
    """
    parsed = [(ip, port) for host, port in addresses if (ip := parse_ip(host)) is not None and not ip.is_unspecified]
    parsed.sort(key=lambda each: (not each[0].is_global, each[0].is_loopback, each[0].version, int(each[0]), each[1]))
    return list(dict.fromkeys((str(ip), port) for ip, port in parsed))
