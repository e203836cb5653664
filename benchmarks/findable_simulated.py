"""Whether strangers find posts on a large network with churn: `python -m benchmarks.findable_simulated [NODES [POSTS]]`.

Nodes, publishers and readers run the real `Ring`, `Lookup` and choice of landmarks; messages and disks are dictionaries. The
first nodes start with a random sample as large as a peer table, and their landmarks. Three times a twentieth of the nodes is
replaced, as on a day between two refreshes. A newcomer knows one peer exchange, and walks the ring once; no other node walks.
A death is noticed one wave later. Each publisher and reader knows only one peer exchange. The DHT, co-holders and the ledger do
not help, and lists are routed at every size. benchmarks/idle_peer.py measures a real peer table at these sizes.
"""

from __future__ import annotations

import gc
import random
import sys
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Final

from benchmarks.rows import Row, print_head, print_rows
from dds.primitives.ids import ID_BYTES, NodeID
from dds.protocol.landmarks import NEIGHBOURS, is_landmark, landmark_buckets
from dds.protocol.peers import PEERS_MAX
from dds.protocol.providers import ASKED_MAX, PROMPT_REPLICAS, REPLICAS, Lookup, Ring
from dds.wire.api import PEERS_MAX as EXCHANGED_MAX
from dds.wire.providers import BUCKETS, NEAREST_PER_REPLY_MAX, bucket_of

NODES: Final = 1000
POSTS: Final = 2000
COPIES: Final = 7
WAVES: Final = 3
REPLACED_PART: Final = 20
SAMPLES: Final = 256  # distinct random samples; nodes share them to save memory

Post = tuple[int, int]  # its bucket, and a number
Index = dict[Post, dict[NodeID, set[NodeID]]]  # the holders that each index node names


class World:
    def __init__(self, count: int, table_size: int = PEERS_MAX, exchanged: int = EXCHANGED_MAX) -> None:
        self.draw, self._exchanged = random.Random(1), exchanged
        self._first = Ring(NodeID(self.draw.randbytes(ID_BYTES)) for _ in range(count))
        self.live = dict.fromkeys(self._first.members)
        tables, self._exchanges = self._samples(table_size), self._samples(exchanged)
        self.tables = {node: self.draw.choice(tables) for node in self.live}
        self._landmarks: dict[NodeID, Ring] = {}
        self._noticed: set[NodeID] = set()  # dead

    def _samples(self, size: int) -> list[Ring]:
        nodes = list(self.live)
        return [Ring(self.draw.sample(nodes, min(size, len(nodes)))) for _ in range(SAMPLES)]

    def _landmarks_of(self, node: NodeID) -> Ring:
        if node not in self._landmarks:
            members, at = self._first.members, bisect_right(self._first.members, node)
            near = {members[(at + step) % len(members)] for step in range(-NEIGHBOURS - 1, NEIGHBOURS)}
            self._landmarks[node] = Ring(
                near.union(*(self._first.nearest(each, NEIGHBOURS) for each in landmark_buckets(node)))
            )
        return self._landmarks[node]

    def _referrals(self, node: NodeID, bucket: int) -> list[NodeID]:
        known = {*self.tables[node].nearest(bucket, 2 * NEIGHBOURS), *self._landmarks_of(node).nearest(bucket, 2 * NEIGHBOURS)}
        return Ring(known - self._noticed).nearest(bucket, NEAREST_PER_REPLY_MAX)

    def kill(self, count: int) -> None:
        for node in self.draw.sample(list(self.live), count):
            del self.live[node]

    def replace(self, count: int) -> None:
        self._noticed = self.tables.keys() - self.live.keys()
        for ring in self._landmarks.values():
            ring.members = [node for node in ring.members if node not in self._noticed]
        self.kill(count)
        for _ in range(count):
            node = NodeID(self.draw.randbytes(ID_BYTES))
            met = {other for bucket in landmark_buckets(node) for other in self.keepers(bucket)}
            for other in met:
                ring = self._landmarks_of(other)
                if is_landmark(other, node, ring.members):
                    ring.update(node, is_member=True)
            self.live[node], self.tables[node] = None, self.draw.choice(self._exchanges)
            self._landmarks[node] = Ring({node, *met})
        self._exchanges = self._samples(self._exchanged)

    def _start(self, bucket: int, width: int) -> Lookup:
        return Lookup(bucket, self.draw.choice(self._exchanges).nearest(bucket, ASKED_MAX), width)

    def _walk(self, lookup: Lookup, bucket: int, is_goal: Callable[[NodeID], object] = lambda _: False) -> bool:
        while not lookup.is_over:
            for node in lookup.next_requests():
                if node not in self.live:
                    lookup.failed(node)
                elif is_goal(node):
                    return True
                else:
                    lookup.answered(node, self._referrals(node, bucket), has_providers=False)
        return False

    def keepers(self, bucket: int) -> list[NodeID]:
        self._walk(lookup := self._start(bucket, 1), bucket)
        return [node for node in lookup.nearest if node in self.live]

    def hint(self, bucket: int, replicas: int) -> list[NodeID]:
        """The nodes that keep a publisher's hint."""
        self._walk(lookup := self._start(bucket, replicas), bucket)
        return [node for node in lookup.asked if node in self.live and node in self._referrals(node, bucket)]

    def find(self, bucket: int, named: dict[NodeID, set[NodeID]]) -> int:
        """The requests until a live holder is named; 0 if none is."""
        lookup = self._start(bucket, 1)
        for _ in ("narrow", "wide"):
            if self._walk(lookup, bucket, lambda node: named.get(node, set()) & self.live.keys()):
                return len(lookup.asked)
            lookup.widen()
        return 0

    def has_address(self, node: NodeID) -> bool:
        self._walk(lookup := self._start(bucket_of(node), 1), bucket_of(node))
        return node in lookup.nearest


def run(count: int = NODES, posts: int = POSTS) -> Iterator[Row]:
    return measure(World(count), posts)


def measure(world: World, posts: int) -> Iterator[Row]:
    count, nodes = len(world.live), list(world.live)
    holders = {(world.draw.randrange(BUCKETS), number): world.draw.sample(nodes, COPIES) for number in range(posts)}

    def hints(replicas: int) -> Index:
        return {post: {node: set(its) for node in world.hint(post[0], replicas)} for post, its in holders.items()}

    def lists(keepers: Callable[[NodeID, int], list[NodeID]]) -> Index:
        index: Index = {post: defaultdict(set) for post in holders}
        for post, its in holders.items():
            for holder in filter(world.live.__contains__, its):
                for node in keepers(holder, post[0])[:REPLICAS]:
                    index[post][node].add(holder)
        return index

    def found(name: str, index: Index, target: float | None = 1.0) -> Iterator[Row]:
        requests = [each for post, named in index.items() if (each := world.find(post[0], named))]
        yield Row(f"{count} nodes, {name}: found", len(requests), "posts", posts, len(requests) / posts, target)
        yield Row("  requests until a holder is named, mean", sum(requests) / max(1, len(requests)), "")

    yield from found("lists sent by the table alone", lists(lambda node, bucket: world.tables[node].nearest(bucket)), None)
    packed = hints(REPLICAS)
    for _ in range(WAVES):
        world.replace(count // REPLACED_PART)
    yield from found("a pack's hints from before the churn", packed)
    yield from found("fresh hints", fresh := hints(PROMPT_REPLICAS))
    yield from found("routed lists", listed := lists(lambda _, bucket: world.keepers(bucket)))
    addresses = sum(map(world.has_address, world.draw.choices(list(world.live), k=posts)))
    yield Row(f"{count} nodes: addresses found", addresses, "nodes", posts, addresses / posts, 1.0)
    world.kill(count // 10)
    yield from found("a tenth just died, fresh hints", fresh, None)
    yield from found("a tenth just died, routed lists", listed)


if __name__ == "__main__":
    gc.disable()  # it would scan millions of list items again and again
    print_head()
    print_rows(run(*map(int, sys.argv[1:])))
