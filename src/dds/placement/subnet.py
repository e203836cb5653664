"""An address's subnet, as a failure domain for placement, which puts at most one fragment of a segment in each.

Providers assign an IPv4 /24 or an IPv6 /48 to one customer or rack. Non-global addresses give no label, since many unrelated
hosts use 192.168.1.0/24. Source: docs/spec/placement.md.
"""

from __future__ import annotations

import ipaddress
from typing import Final

IPV4_PREFIX_BITS: Final = 24
IPV6_PREFIX_BITS: Final = 48


def subnet_of(host: str) -> str | None:
    """`5.9.1.7` -> `5.9.1.0-24`, `2001:db8:1::7` -> `2001.db8.1-48`; None for a host name or a local address."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return None
    if not address.is_global:
        return None
    if isinstance(address, ipaddress.IPv4Address):
        return f"{ipaddress.ip_network((address, IPV4_PREFIX_BITS), strict=False).network_address}-{IPV4_PREFIX_BITS}"
    network = ipaddress.ip_network((address, IPV6_PREFIX_BITS), strict=False).network_address
    groups = network.exploded.split(":")[: IPV6_PREFIX_BITS // 16]
    return ".".join(group.lstrip("0") or "0" for group in groups) + f"-{IPV6_PREFIX_BITS}"
