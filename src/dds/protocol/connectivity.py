"""Whether a node is connected to its network, and what its operator can do if not. For /healthz and `dds doctor`."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Problem:
    code: str
    found: str
    todo: str


@dataclass(frozen=True, slots=True)
class Connectivity:
    """Counts are of other nodes."""

    has_bootstrap: bool = False  # a founder has none
    peers: int = 0
    failing: int = 0  # peers whose latest request failed
    answering: int = 0  # peers whose latest request succeeded
    registered: int = 0  # active nodes in a sample of the ledger; 0 if unknown
    registered_known: int = 0  # of these: known and not failing
    is_dht_isolated: bool = False

    def problems(self) -> list[Problem]:
        found = []
        if self.has_bootstrap and self.failing == self.peers:
            todo = "unless the others are down, check this machine's connection and `bootstrap` in node.toml"
            found.append(Problem("no-peers", f"none of its {self.peers} peers answers", todo))
        elif knows_too_few(self.registered_known, self.registered):
            text = f"it is in contact with {self.registered_known} of {self.registered} other registered nodes"
            todo = "unless the others are down, check the firewall and add one of them to `bootstrap` in node.toml"
            found.append(Problem("few-peers", text, todo))
        if self.is_dht_isolated and self.answering:
            text = f"it has no DHT peers: no peer answers over UDP, while {self.answering} answered over TCP at the last check"
            todo = "check this machine's connection; if that works, allow UDP from and to `dht_port` in the firewall and router"
            found.append(Problem("dht-isolated", text, todo))
        return found


def knows_too_few(known: int, registered: int) -> bool:
    """Some registered nodes are always down; a majority missing points at us, or at a partition."""
    return 2 * known < registered
