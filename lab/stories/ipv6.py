"""Dual-stack nodes serve IPv4-only and IPv6-only clients; IPv6-only nodes join them."""

from __future__ import annotations

from lab.checks import doctor_failures, expect, read_back, store
from lab.community import found
from lab.network import Lab


def run(lab: Lab) -> None:
    community = found(lab, [lab.host(f"dual{number}", ipv6=True) for number in range(3)], by_name=True)
    four, six = community.creator("four"), lab.host("six", ipv4=False, ipv6=True)
    six.dds("network", "join", *community.gifts(1))
    read_back(six, store(four, "--class", "custom", "-k", 2, "-m", 1))
    read_back(four, store(six, "--class", "custom", "-k", 2, "-m", 1))
    lab.say("an IPv4-only and an IPv6-only client read each other's content")

    only = [lab.host(f"only{number}", ipv4=False, ipv6=True) for number in range(2)]
    community.grow(only)
    stored = store(six, "--class", "custom", "-k", 2, "-m", 3)
    for host in (four, six, community.nodes[0], only[0]):
        failures = doctor_failures(host)
        expect(not failures, f"doctor to pass on {host.name}, not {failures}")
    for host in community.nodes[:3]:
        host.power_off()
    read_back(six, stored)
    lab.say("the IPv6-only nodes serve it alone")
