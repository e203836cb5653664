"""Whether a stranger finds content after every holder was replaced: `python -m benchmarks.findable_simulated [NODES [POSTS]]`.

1,000 simulated nodes run the real `Ring` and `Outbox`, and the reader runs the real `Lookup`; messages and disks are
dictionaries. A fifth of the nodes is replaced at a time, until no original node is left. Their copies go to random nodes, as in
a repair. There is no help from a daily refresh, the DHT, co-holders or the ledger. Then a tenth of the nodes dies unnoticed.
Each lookup is by a new reader that knows only the result of one peer exchange.
"""

from __future__ import annotations

import random
import sys
from bisect import bisect_left
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from benchmarks.rows import Row, print_head, print_rows
from dds.client.discovery.connections import SMALL_NETWORK_NODES_MAX
from dds.primitives.ids import NodeID
from dds.protocol.providers import Lookup, Outbox, Ring
from dds.wire.api import PEERS_MAX
from dds.wire.providers import KEY_BYTES, MANIFEST, NEAREST_PER_REPLY_MAX, ProviderKey, bucket_of, entry, indices_in

NODES: Final = 1000
POSTS: Final = 5000
COPIES: Final = 7
WAVES: Final = 5


@dataclass
class _Node:
    outbox: Outbox = field(default_factory=Outbox)
    held: dict[int, set[ProviderKey]] = field(default_factory=dict)  # by bucket
    lists: dict[int, dict[NodeID, bytes]] = field(default_factory=dict)  # of others, by bucket and holder


class _World:
    def __init__(self, count: int, posts: int) -> None:
        self.draw = random.Random(1)
        self.nodes: dict[NodeID, _Node] = {}
        self.holders = {ProviderKey(self.draw.randbytes(KEY_BYTES)): set[NodeID]() for _ in range(posts)}
        self.replace([], count)

    def replace(self, leaving: list[NodeID], joining: int) -> None:
        for node in leaving:
            del self.nodes[node]
        self.nodes |= {NodeID(self.draw.randbytes(32)): _Node() for _ in range(joining)}
        self.ring = Ring(self.nodes)
        for key, holders in self.holders.items():
            holders.difference_update(leaving)
            while len(holders) < COPIES:
                holders.add(node := self.draw.choice(self.ring.members))
                self.nodes[node].held.setdefault(bucket_of(key), set()).add(key)
                self.nodes[node].outbox.changed(bucket_of(key))
        for node in self.nodes:
            self._announce(node)

    def _announce(self, holder: NodeID) -> None:
        node = self.nodes[holder]
        buckets = sorted(node.held)
        node.outbox.follow(self.ring, 0)
        while delivery := node.outbox.take(0):
            for run in delivery.runs():
                for bucket in buckets[bisect_left(buckets, run.start) : bisect_left(buckets, run.stop)]:
                    entries = b"".join(entry(key, MANIFEST) for key in node.held[bucket])
                    self.nodes[delivery.node].lists.setdefault(bucket, {})[holder] = entries
            node.outbox.sent(delivery, run[-1])

    def find(self, key: ProviderKey) -> tuple[int, int]:
        """The wave of requests that first named a live holder (0: none did), and the number of requests."""
        bucket, wave, found_in = bucket_of(key), 0, 0
        lookup = Lookup(bucket, self.draw.sample(self.ring.members, min(PEERS_MAX, len(self.ring.members))))
        while not lookup.is_over:
            wave += 1
            for asked in lookup.next_requests():
                if asked not in self.nodes:
                    lookup.failed(asked)
                    continue
                named = {node for node, entries in self.nodes[asked].lists.get(bucket, {}).items() if indices_in(entries, key)}
                lookup.answered(asked, self.ring.nearest(bucket, NEAREST_PER_REPLY_MAX), has_providers=bool(named))
                if not found_in and named & self.holders[key] & self.nodes.keys():
                    found_in = wave
        return found_in, len(lookup.asked)

    def is_found_blindly(self, key: ProviderKey) -> bool:
        """The baseline without an index: ask as many random nodes as a reader does."""
        return not self.holders[key].isdisjoint(self.draw.sample(self.ring.members, SMALL_NETWORK_NODES_MAX))


def run(count: int = NODES, posts: int = POSTS) -> Iterator[Row]:
    world = _World(count, posts)
    first = list(world.nodes)
    for wave in range(WAVES):
        world.replace(first[wave::WAVES], len(first[wave::WAVES]))
    assert world.nodes.keys().isdisjoint(first)
    waves, requests = zip(*map(world.find, world.holders), strict=True)
    found, blind = sum(map(bool, waves)), sum(map(world.is_found_blindly, world.holders))
    yield Row(f"{count} nodes, all replaced: found without records", blind, "posts", posts, blind / posts)
    yield Row(f"{count} nodes: waves of requests to a holder, mean", sum(waves) / max(found, 1), "")
    yield Row(f"{count} nodes: requests of a whole lookup, mean", sum(requests) / posts, "")
    for node in world.draw.sample(world.ring.members, count // 10):
        del world.nodes[node]
    left = sum(bool(world.find(key)[0]) for key in world.holders)
    yield Row(f"{count} nodes, a tenth just died: found", left, "posts", posts, left / posts)
    yield Row(f"{count} nodes, all replaced: found", found, "posts", posts, found / posts, 1.0)


if __name__ == "__main__":
    print_head()
    print_rows(run(*map(int, sys.argv[1:])))
