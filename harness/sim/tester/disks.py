"""Draws unequal disks, and makes their megabytes behave like terabytes. filling.py fills them."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import Final

from dds.node import node
from dds.primitives.units import MIB, SLOT_BYTES_MAX
from dds.protocol import quote, verdict
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.store_home import StoreHome
from harness.sim.tester.small_segments import SEGMENT_BYTES
from harness.sim.virtual.system import patch

FULL_DISKS: Final = "full-disks"
NODES: Final = (4, 4, 5, 6, 6, 7, 8)
SMALL_BYTES: Final = 3 * MIB  # of a disk; it still takes a share of a full segment
LARGE_BYTES: Final = 16 * MIB  # the network can use about as much of each disk, so this decides what a run costs
HUGE_BYTES: Final = 100 * SMALL_BYTES
HUGE_CHANCE: Final = 0.6  # that one disk is
UNCOUNTED_BYTES: Final = 2 * SEGMENT_BYTES  # in a store: for the shares that a killed put had in flight
# A day of audits costs as much as several runs. No random fault lasts for as many audited epochs.
PARAMS: Final = {"capacity_bytes_min": MIB, "down_epochs": 4, "repair_turn_epochs": 1}
# The other kinds need spare nodes, change capacities or leave damage, after which no repair is promised.
KINDS: Final = ("outages", "links", "bad-nodes", "homes", "reverts", "money", "time", "limits", "ledger-host")
SERVERS: Final = ("bucket", "uploads", "undo")  # features whose logs alone would fill such disks


@dataclass(frozen=True, slots=True)
class DiskPlan:
    seed: int

    def stream(self, purpose: str) -> Random:
        return Random(f"disks {purpose} {self.seed}")  # noqa: S311 - it must repeat

    def sizes(self, nodes: int = 0) -> list[int]:
        """The founders' capacities in bytes. `nodes`: instead of what the seed chooses."""
        random = self.stream("sizes")
        sizes = [random.choice((SMALL_BYTES, random.randint(SMALL_BYTES, LARGE_BYTES)))]
        if random.random() < HUGE_CHANCE:
            sizes.append(HUGE_BYTES)
        count = nodes or random.choice(NODES)
        while len(sizes) < count:
            sizes.append(random.randint(LARGE_BYTES // (2 if len(sizes) < NODES[0] else 4), LARGE_BYTES))
        random.shuffle(sizes)
        return sizes


def use_small_disks() -> None:
    """Scale what would be negligible on a real disk. It needs small segments, and cannot be undone."""
    used = FragmentStore._used_estimate
    patch(FragmentStore, _used_estimate=lambda store: used(store) - UNCOUNTED_BYTES)
    patch(StoreHome, index_bytes=lambda home: 0)
    patch(node, STAGED_SHARE_OF_CAPACITY=1)
    patch(verdict, FULL_BYTES=SEGMENT_BYTES)
    patch(quote, STRIPES_PER_SEGMENT_MAX=-(-SEGMENT_BYTES // SLOT_BYTES_MAX))  # a stream reserves the largest share
