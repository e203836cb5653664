"""This machine's own IP addresses. Sends nothing."""

from __future__ import annotations

import ipaddress
import socket
from pathlib import Path
from typing import Final

PER_FAMILY_MAX: Final = 2  # a node record has room for four addresses
_SHORT_LIVED: Final = 0x01 | 0x20 | 0x40  # IFA_F_TEMPORARY, IFA_F_DEPRECATED, IFA_F_TENTATIVE


def interface_addresses(wildcard: str) -> list[str]:
    """List the addresses at which a socket bound to "0.0.0.0" or "::" can be reached, best first; none while offline."""
    import psutil

    routed = {row[0] for row in _kernel_table("route") if row[1] == "00000000"}
    short_lived = {int(row[0], 16) for row in _kernel_table("if_inet6") if int(row[4], 16) & _SHORT_LIVED}
    up = {name for name, stats in psutil.net_if_stats().items() if stats.isup}
    found = [
        ipaddress.ip_address(entry.address)
        for name, entries in sorted(psutil.net_if_addrs().items(), key=lambda item: (item[0] not in routed, item[0]))
        for entry in entries
        if name in up and entry.family in (socket.AF_INET, socket.AF_INET6)
    ]
    return best_addresses([str(each) for each in found if int(each) not in short_lived], ipv6=":" in wildcard)


def best_addresses(hosts: list[str], *, ipv6: bool) -> list[str]:
    """Put public addresses first. Private ones are kept only for a family without a public one."""
    usable = [each for each in map(ipaddress.ip_address, hosts) if not (each.is_loopback or each.is_link_local)]
    chosen = []
    for version in (4, 6) if ipv6 else (4,):
        family = [each for each in usable if each.version == version]
        chosen += ([each for each in family if each.is_global] or family)[:PER_FAMILY_MAX]
    return [str(each) for each in sorted(chosen, key=lambda each: not each.is_global)]


def is_local(ip: str) -> bool:
    """Whether this machine can bind the address."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in ip else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind((ip, 0))
    except OSError:
        return False
    return True


def _kernel_table(name: str) -> list[list[str]]:
    """Empty on systems other than Linux."""
    try:
        return [line.split() for line in Path("/proc/net", name).read_text().splitlines()]
    except OSError:
        return []
