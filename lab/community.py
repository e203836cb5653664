"""A paid network on lab hosts, set up with the commands of docs/manual/network.md.

community = found(lab, 4)
ann = community.creator("ann", Link(up_mbit=2))
content = ann.dds("put", "site", "--yes")
community.stranger("bob").dds("get", content, "-o", "copy")
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from lab.network import Host, Lab, Link, in_parallel

NETWORK: Final = "village"
GIFT_TOKENS: Final = 200


@dataclass
class Community:
    """`nodes[0]` is the founder, who has the tokens. After `power_on`, `dds service start` brings a host back."""

    lab: Lab
    nodes: list[Host]
    invitation: str  # without a gift, printed after the last node joined

    def gifts(self, count: int) -> list[str]:
        return self.nodes[0].dds("network", "invite", "--gift", GIFT_TOKENS, "--count", count, "--yes").split()

    def grow(self, nodes: int | Sequence[Host], *, by_name: bool = False) -> None:
        """Add paid nodes: a number of new hosts, or the given ones. `by_name` advertises DNS names."""

        def join(invited: tuple[Host, str]) -> None:
            host, invitation = invited
            host.dds("network", "join", invitation, "--node", "--yes", *_advertise(host, by_name))

        if hosts := _hosts(self.lab, nodes, len(self.nodes)):
            in_parallel(join, zip(hosts, self.gifts(len(hosts)), strict=True))
            self.nodes += hosts
            self.invitation = self.nodes[0].dds("network", "invite")
        self.lab.say(f"{NETWORK} has {len(self.nodes)} paid nodes")

    def creator(self, name: str, link: Link | None = None) -> Host:
        """A new host that has joined and has tokens."""
        host = self.lab.host(name, link)
        host.dds("network", "join", *self.gifts(1))
        return host

    def stranger(self, name: str, link: Link | None = None) -> Host:
        """A new host that has nothing but the public invitation."""
        host = self.lab.host(name, link)
        host.dds("network", "join", self.invitation)
        return host


def found(lab: Lab, nodes: int | Sequence[Host], *, by_name: bool = False) -> Community:
    """Create a network on a number of new hosts, or on the given ones. A ledger of NETWORK on the first host is reused."""
    first, *others = _hosts(lab, nodes, 0)
    community = Community(lab, [first], first.dds("network", "create", NETWORK, *_advertise(first, by_name)))
    community.grow(others, by_name=by_name)
    return community


def _hosts(lab: Lab, nodes: int | Sequence[Host], first: int) -> list[Host]:
    return [lab.host(f"node{number}") for number in range(first, first + nodes)] if isinstance(nodes, int) else list(nodes)


def _advertise(host: Host, by_name: bool) -> list[str]:
    return ["--advertise", host.dns_name] if by_name else []
