"""How a node is reached: which address it adopts, whether it needs relays, whom it asks, and what its record lists.

No I/O; node/pathfinder.py asks the members. A family is an IP version, 4 or 6. Source: docs/spec/nat.md.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import NodeID
from dds.protocol.addresses import Address, dial_addresses, is_loopback, is_private_daemon, parse_ip
from dds.protocol.peers import PeerTable
from dds.wire.discovery import ADDRESSES_MAX, NodeRecord, relays_of

RELAYS_MAX: Final = 2
OBSERVERS_MAX: Final = 3
RELAY_OFFERED: Final = "relay-offered"  # a way in /healthz: the node will be relayed once it has registered
IPV6_ONLY_FEATURE: Final = "+v6only"  # in the record's `software`


@dataclass(frozen=True, slots=True)
class Sighting:
    """What one member saw of this node in one family."""

    operator: str
    host: str  # where our connection came from
    open_at: str = ""  # the address on that host at which it reached us; empty if there is none
    is_advertised: bool = False  # a configured address leads to that host


@dataclass(frozen=True, slots=True)
class Line:
    """What most members agree on. The fields are those of `Sighting`; `host` is empty if they see different ones."""

    host: str
    open_at: str = ""
    is_advertised: bool = False


def line_of(sightings: Sequence[Sighting]) -> Line | None:
    """The address that more than half of the answering operators saw; None if none has answered.

    It is open only if more than half of those reached it: needless relays cost little, and missing ones the node's pay. A
    member that sees a private address is behind the same router, and counts only if no other sees a public one.
    """
    widest = max((_scope(each.host) for each in sightings), default=0)
    latest = {each.operator: each for each in sightings if _scope(each.host) == widest}.values()
    if not latest:
        return None
    ((host, count),) = Counter(each.host for each in latest).most_common(1)
    if 2 * count <= len(latest):  # as behind a carrier's NAT with a pool of addresses
        return Line("")
    agreeing = [each for each in latest if each.host == host]
    reached = [each.open_at for each in agreeing if each.open_at]
    open_at = reached[0] if 2 * len(reached) > count else ""
    return Line(host, open_at, any(each.is_advertised for each in agreeing))


@dataclass(frozen=True, slots=True)
class Member:
    """A peer that may be dialled without a relay."""

    node_id: NodeID
    operator: str
    addresses: tuple[Address, ...]


def _scope(host: str) -> int:
    """From how far a host can be dialled: this machine, a private network, or everywhere."""
    address = parse_ip(host)
    return 0 if is_loopback(host) else 2 if address is None or address.is_global else 1


def dialable_members(table: PeerTable) -> list[Member]:
    """The peers that could observe this node or relay for it, the most promising first.

    Only addresses of the network's widest scope count, or a neighbour behind the same router would pass for a way in. The order
    differs between nodes, which spreads them over the relays.
    """
    found = []
    for peer in table:
        if (record := peer.record) is None or is_private_daemon(record):
            continue
        relays = relays_of(record)
        borrowed = {address for each in filter(None, map(table.get, relays)) for address in _recorded(each.record)}
        own = [each for each in dial_addresses(record) if each not in borrowed]
        order = bool(relays), peer.failures > 0, tagged_hash(b"dds/member-order/v1", table.own_id, peer.node_id)
        found.append((order, Member(peer.node_id, record.operator, tuple(own))))
    widest = max((_scope(host) for _, member in found for host, _ in member.addresses), default=0)
    members = []
    for (has_relays, *_), member in sorted(found, key=lambda each: each[0]):
        least = 2 if has_relays else widest  # a private address beside relays is one behind a router
        if addresses := tuple(each for each in member.addresses if _scope(each[0]) >= least):
            members.append(Member(member.node_id, member.operator, addresses))
    return members


def _recorded(record: NodeRecord | None) -> list[Address]:
    return [] if record is None else dial_addresses(record)


def other_operators_first(members: Iterable[Member], taken: Collection[str]) -> list[Member]:
    """Keep the order, but put off the members whose operator is in `taken` or has come before."""
    seen = Counter(taken)
    ranked = []
    for member in members:
        ranked.append((seen[member.operator], member))
        seen[member.operator] += 1
    return [member for _, member in sorted(ranked, key=lambda each: each[0])]


def needed_families(records: Iterable[NodeRecord]) -> frozenset[int]:
    """The families in which these peers must be able to reach a node. IPv4 serves all that have it."""
    return frozenset(6 if IPV6_ONLY_FEATURE in each.software else 4 for each in records)


def sole_relays(records: Iterable[NodeRecord]) -> Counter[NodeID]:
    """For each member, how many nodes have no other relay, and so fail with it."""
    return Counter(relays[0] for relays in map(relays_of, records) if len(relays) == 1)


def published(
    confirmed: Sequence[str], relayed: Sequence[Mapping[int, str]], missing: Collection[int], own: Sequence[str]
) -> list[str]:
    """The addresses of a node's record, best first.

    `relayed` has each relay's addresses by family, and `missing` the families in which the node cannot be dialled. Its `own`
    unconfirmed ones follow the relays, for its neighbours and in case the observers were wrong.
    """
    needed = [relay[family] for family in sorted(missing) for relay in relayed if family in relay]
    spare = [address for relay in relayed for address in relay.values() if not confirmed]
    return list(dict.fromkeys([*confirmed, *needed, *own[:1], *spare, *own]))[:ADDRESSES_MAX]
