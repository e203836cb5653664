"""What peer discovery costs an idle node on a large network: `python -m benchmarks.idle_peer [NODES]`.

One real `PeerTable` gets signed records for a simulated day, in which 15 % of the nodes are replaced;
the second half is measured. The timers of the peer host and the ring walk are modelled here. The node is assumed to answer as
many requests as it sends, each on a new connection, and to get each record from the DHT once. Provider lists and OpenDHT's
upkeep are not counted.
"""

from __future__ import annotations

import pickle
import random
import sys
import tracemalloc
from collections.abc import Iterator
from typing import Final

from benchmarks.rows import Row, print_head, print_rows
from dds.node.peers.host import PeerHostConfig
from dds.node.peers.ring_walk import PAUSE_S_MAX
from dds.primitives.ids import NodeID
from dds.primitives.keys import SigningKey
from dds.primitives.units import GIB, KIB, MIB
from dds.protocol.landmarks import NEIGHBOURS, landmark_buckets
from dds.protocol.peers import FROM_CALLER, FROM_DHT, FROM_RING, PeerTable, Verdict, long_lifetime_ms
from dds.protocol.providers import Ring
from dds.wire.api import PEERS_MAX
from dds.wire.discovery import NODE, NODE_LIFETIME_MS, RECORD_VERSION, NodeRecord, sign_record
from dds.wire.providers import INDEX_FEATURE

NODES: Final = 1000
NETWORK: Final = "bench"
DAY_S: Final = 86_400
TICK_S: Final = 30
DAILY_CHURN: Final = 0.15
CONNECTION_BYTES: Final = 3 * KIB  # assumed for TCP, TLS and HTTP
LOOKUP_REQUESTS: Final = 4  # more than benchmarks/findable_simulated.py measures


class _IdleNode:
    def __init__(self, count: int) -> None:
        self.draw, self.keys, self.ring = random.Random(1), dict[NodeID, SigningKey](), Ring()
        for _ in range(count):
            self.join()
        self.table = PeerTable(NETWORK, NodeID(self.draw.randbytes(32)), bytes(32))
        self._lifetime_ms = long_lifetime_ms(count)
        self.now_s = self.requests = self.moved_bytes = 0
        self._config, self._pause_s, self._exchanged_s = PeerHostConfig(), 0.0, 0

    def join(self) -> None:
        key = SigningKey(self.draw.randbytes(32))
        self.keys[NodeID(key.public)] = key
        self.ring.update(NodeID(key.public), is_member=True)

    def leave(self) -> None:
        del self.keys[node := self.draw.choice(self.ring.members)]
        self.ring.update(node, is_member=False)

    def _record(self, node: NodeID) -> bytes:
        address, now_ms = "192.0.2.100:4433", self.now_s * 1000
        fields = [address], ["ssn"], "region", "operator", "subnet", GIB, GIB, 0, INDEX_FEATURE, address, []
        record = NodeRecord(RECORD_VERSION, NETWORK, node, *fields, now_ms, now_ms + self._lifetime_ms)
        return sign_record(self.keys[node], NODE, record)

    def _receive(self, node: NodeID, source: bytes) -> bool:
        raw = self._record(node)
        self.moved_bytes += len(raw) * (1 if source == FROM_DHT else 2)
        return self.table.offer(raw, source, self.now_s * 1000) is Verdict.ADDED

    def _probe(self, node: NodeID, source: bytes) -> None:
        self.requests += 1
        if node in self.keys:
            self.moved_bytes += 2 * CONNECTION_BYTES
            self._receive(node, source)
            self._receive(self.draw.choice(self.ring.members), FROM_CALLER)
        self.table.outcome(node, node in self.keys, self.now_s * 1000)

    def _walk(self) -> None:
        for bucket in landmark_buckets(self.table.own_id):
            nearest = self.ring.nearest(bucket, NEIGHBOURS)
            self.requests += LOOKUP_REQUESTS
            self.moved_bytes += 2 * LOOKUP_REQUESTS * (CONNECTION_BYTES + sum(len(self._record(each)) for each in nearest))
            for node in nearest:
                if (peer := self.table.get(node)) is None or not peer.answers:
                    self._probe(node, FROM_RING)

    def tick(self) -> None:
        table, config, now_ms = self.table, self._config, self.now_s * 1000
        if self.now_s % PAUSE_S_MAX == 0:
            self._walk()
        if self.now_s % (config.publish_every_s * self._lifetime_ms // NODE_LIFETIME_MS) == 0 and not table.is_partial:
            for node in self.keys:
                self._receive(node, FROM_DHT)
        if (stalest := table.stalest(now_ms)) or self.now_s - self._exchanged_s >= self._pause_s:
            peer = stalest or self.draw.choice(self.ring.members)
            self._probe(peer, peer)
            named = self.draw.sample(self.ring.members, min(PEERS_MAX, len(self.keys))) if peer in self.keys else []
            learned = sum(self._receive(node, peer) for node in named)
            self._pause_s = config.exchange_every_s if learned else min(2 * self._pause_s + 1, config.exchange_pause_s_max)
            self._exchanged_s = self.now_s
        for node in table.due_probes(now_ms, len(table)):
            self._probe(node, node)
        table.expire(now_ms)
        self.now_s += TICK_S


def run(count: int = NODES) -> Iterator[Row]:
    node, replaced = _IdleNode(count), 0
    while node.now_s < DAY_S:
        if node.now_s == DAY_S // 2:
            node.requests = node.moved_bytes = 0
        while replaced < DAILY_CHURN * count * node.now_s / DAY_S:
            node.leave()
            node.join()
            replaced += 1
        node.tick()
    saved = pickle.dumps(node.table)
    tracemalloc.start()
    table = pickle.loads(saved)
    table_bytes = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    yield Row(f"{count} nodes: requests sent", node.requests / 12, "/h")
    yield Row(f"{count} nodes: traffic, both ways", node.moved_bytes / KIB / (DAY_S / 2), "KiB/s")
    yield Row(f"{count} nodes: a table of {len(table)} peers", table_bytes / MIB, "MiB")


if __name__ == "__main__":
    print_head()
    print_rows(run(*map(int, sys.argv[1:])))
