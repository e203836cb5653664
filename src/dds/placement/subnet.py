"""An address's subnet, as a failure domain for placement, which puts at most one fragment of a segment in each.

Providers assign an IPv4 /24 or an IPv6 /48 to one customer or rack. Source: docs/spec/locations.md.
"""

from __future__ import annotations

import ipaddress
from collections import Counter
from collections.abc import Sequence
from typing import Final

IPV4_PREFIX_BITS: Final = 24
IPV6_PREFIX_BITS: Final = 48
UNOBSERVED: Final = "not observed"  # no declared label has a space
# In these ranges an address is drawn at random or derived from a key, so machines in one room differ in any bit.
PLACELESS: Final = tuple(
    ipaddress.ip_network(each)
    for each in (
        "100.64.0.0/10",  # Tailscale, NetBird and carriers' NAT
        "25.0.0.0/8",  # Hamachi
        "26.0.0.0/8",  # Radmin VPN
        "169.254.0.0/16",  # link-local
        *(f"172.{second}.0.0/16" for second in range(22, 31)),  # ZeroTier's preset pools
        *(f"10.{second}.0.0/16" for second in (144, 241, 242, 243, 244)),  # likewise
        "200::/7",  # Yggdrasil
        "400::/7",  # Mycelium
        "fc00::/8",  # cjdns, and ZeroTier's 6PLANE
    )
)

IP = ipaddress.IPv4Address | ipaddress.IPv6Address


def subnet_of(host: str) -> str | None:
    """The label that a node declares. None for a host name or a local address: unrelated hosts use 192.168.1.0/24."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return None
    return subnet_label(address) if address.is_global else None


def _subnet(address: IP) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
    bits = IPV4_PREFIX_BITS if isinstance(address, ipaddress.IPv4Address) else IPV6_PREFIX_BITS
    return next((each for each in PLACELESS if address in each), ipaddress.ip_network((address.packed, bits), strict=False))


def subnet_start(address: IP) -> IP:
    """The first address of its subnet."""
    return _subnet(address).network_address


def subnet_label(address: IP) -> str:
    """`5.9.1.7` -> `5.9.1.0-24`, `2001:db8:1::7` -> `2001.db8.1-48`."""
    subnet = _subnet(address)
    if isinstance(subnet, ipaddress.IPv4Network):
        return f"{subnet.network_address}-{subnet.prefixlen}"
    groups = subnet.network_address.exploded.split(":")[: IPV6_PREFIX_BITS // 16]
    return ".".join(group.lstrip("0") or "0" for group in groups) + f"-{subnet.prefixlen}"


def counted_subnets(subnets: Sequence[str]) -> list[str]:
    """The subnets that these nodes count in: the unobserved ones join the fullest, if any has several nodes.

    As a subnet of their own they would be preferred wherever subnets are scarce, although they are probably offline.
    """
    sizes = Counter(each for each in subnets if each != UNOBSERVED)
    size, fullest = max(((size, each) for each, size in sizes.items()), default=(0, UNOBSERVED))
    return [fullest if each == UNOBSERVED and size > 1 else each for each in subnets]
