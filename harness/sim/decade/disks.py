"""The simulated disks: unequal, and so small that the simulated segments fill them.

The segments are a sample of `STORED_BYTES`, so the ledger sees disks that are smaller by the same factor. protocol/space.py
gets their full sizes, since the geometry follows them.
"""

from __future__ import annotations

from random import Random
from typing import Final

from dds.ledger.params import Params
from dds.ledger.records import NODES, STANDINGS, Standing, number_key
from dds.ledger_client.disks import disk_of
from dds.primitives.units import MIB
from dds.protocol.space import KEPT_PART, SHARE_BYTES_MAX, Disk, Layout, layout, space
from harness.sim.decade.network import Host, Network
from harness.sim.decade.scenario import DISK_SPREAD, FUNDED_PART, STORED_BYTES, Scenario

SMALL_BYTES: Final = 4 * MIB  # on each disk beyond its whole shares, for rooms and small segments


def disk_sizes(scenario: Scenario, rng: Random) -> list[int]:
    """By node. The funded segments take `FUNDED_PART` of the space that is left without the largest disk."""
    parts = scenario.disks or [DISK_SPREAD ** rng.random() for _ in range(scenario.nodes)]
    geometry, sizes = scenario.geometry, sorted(round(each / max(parts) * STORED_BYTES) for each in parts)
    level = (space(geometry, sizes[:-1]) or space(geometry, sizes)) / geometry.k
    largest = scenario.segments / FUNDED_PART * STORED_BYTES / level
    shares = [max(1, round(largest * each / max(parts))) for each in parts]
    return [each * SHARE_BYTES_MAX * KEPT_PART // (KEPT_PART - 1) + SMALL_BYTES for each in shares]


def scale_of(scenario: Scenario) -> int:
    """How many bytes a simulated one stands for."""
    if not scenario.is_filled:
        return 1
    return max(1, STORED_BYTES // (scenario.segments * scenario.geometry.segment_bytes))


def params_of(scenario: Scenario) -> Params:
    """The defaults, with those that are measured in bytes at the simulation's scale."""
    usual, scale = Params(), scale_of(scenario)
    return Params(
        capacity_bytes_min=SHARE_BYTES_MAX if scenario.is_filled else usual.capacity_bytes_min,
        weight_cap_bytes=usual.weight_cap_bytes // scale,
    )


def has_room(network: Network, host: Host, size_bytes: int) -> bool:
    """Beside what the ledger has promised, and the shares that it does not know of yet."""
    node = network.ledger.find(NODES, number_key(host.number))
    rebuilt = (stored.share_bytes for stored in network.stored.values() for holder, _ in stored.provisional if holder is host)
    return node is not None and node.promised_bytes + sum(rebuilt) + size_bytes <= host.capacity_bytes


def read_disks(network: Network) -> list[Disk]:
    """As the ledger has them."""
    ledger = network.ledger
    nodes = ((ledger.find(NODES, key), ledger.find(STANDINGS, key) or Standing()) for key in map(number_key, network.hosts))
    return [disk for node, standing in nodes if node is not None and (disk := disk_of(node, standing, ledger.params))]


def quote(network: Network, data_bytes: int = 0, object_bytes: int | None = None) -> Layout | None:
    """What a client would be told now about a put of so many simulated bytes."""
    scale, disks = scale_of(network.scenario), list[Disk]()
    for disk in read_disks(network):
        size_bytes = disk.size_bytes - SMALL_BYTES  # at full scale, these remainders would seem to hold shares
        disks.append(disk._replace(size_bytes=size_bytes * scale, used_bytes=disk.used_bytes * scale))
    return layout(disks, data_bytes * scale, object_bytes=object_bytes)
