"""What the provider index costs a 4 TB node among 1,000 such nodes: `python -m benchmarks.announce [SHARES]`.

The node holds 3.8 million shares and as many manifests; only its store's index is filled. Measures the CPU time of one full
daily round: sending every list over TLS, with a handshake per request and both ends counted, and storing as many lists from
1,000 other holders. The round runs unpaced, and the pauses that it would have made are added up. The budget is 2 % of a core.
"""

from __future__ import annotations

import asyncio
import random
import resource
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import uvloop

from benchmarks.rows import Row, print_head, print_rows
from dds.node.peers.host import PeerHost
from dds.node.peers.index_node import INDEX_BYTES_MAX, IndexNode
from dds.node.peers.provider_lists import ENTRIES_PER_REQUEST, ListSender, SendingPace
from dds.node.peers.questions import PeerRequests
from dds.primitives.cid import RAW, cid_from_digest
from dds.primitives.ids import NodeID
from dds.primitives.keys import SigningKey
from dds.primitives.units import GIB, MIB
from dds.protocol.peers import FROM_DHT, PeerTable
from dds.protocol.providers import REFRESH_EVERY_MS, REPLICAS
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.disk.sqlite_file import connect
from dds.storage.fragments.fragment_store import FragmentStore, StoreConfig
from dds.storage.node_state.provider_index import ProviderIndex
from dds.transport.client import PeerClient
from dds.transport.routes import Request, Response, Route
from dds.transport.server import PeerServer
from dds.wire.codec import decode, encode
from dds.wire.discovery import NODE, NODE_LIFETIME_MS, RECORD_VERSION, NodeRecord, open_record, sign_record
from dds.wire.providers import (
    BUCKETS,
    ENTRY_BYTES,
    INDEX_FEATURE,
    LISTS_REQUEST_BYTES_MAX,
    PROVIDERS_PATH,
    ProviderKey,
    ProviderList,
    ProviderLists,
)

NETWORK: Final = "bench-announce"
SHARES: Final = 3_800_000
NODES: Final = 1000
LOOKUPS: Final = 200
CPU_PERCENT_MAX: Final = 2.0
DAY_S: Final = REFRESH_EVERY_MS / 1000


@dataclass
class _Round:
    entries: int = 0
    paced_s: float = 0.0
    cpu_s: float = 0.0


def run(shares: int = SHARES) -> Iterator[Row]:
    draw = random.Random(1)
    with tempfile.TemporaryDirectory(prefix="dds-bench-") as folder:
        directory = Path(folder)
        with FragmentStore(directory / "store", StoreConfig(GIB)) as store:
            _fill(store.home.index, shares, draw)
            sent = uvloop.run(_send_all(store, directory, draw))
        index = ProviderIndex(directory / "received.sqlite", INDEX_BYTES_MAX)
        stored_s, lookup_s = _receive_all(index, 2 * shares, draw), _look_up(index, draw)
        index.close()
        disk_bytes = (directory / "received.sqlite").stat().st_size
    assert sent.entries >= 2 * shares * REPLICAS * 0.99, "entries were left out"  # the node's own arc needs no request
    name, daily = f"{shares:,} shares", 100 * (sent.cpu_s + stored_s) / DAY_S
    during = 100 * (sent.cpu_s / sent.paced_s + stored_s / DAY_S)
    yield Row(f"{name}: a paced round takes (lists live 168 h)", sent.paced_s / 3600, "h")
    yield Row(f"{name}: sent in a round", sent.entries * ENTRY_BYTES / MIB, "MiB")
    yield Row(f"{name}: share of a core during a round", during, "%", CPU_PERCENT_MAX, during / CPU_PERCENT_MAX, 1.0)
    yield Row(f"{name}: share of a core over a day", daily, "%", CPU_PERCENT_MAX, daily / CPU_PERCENT_MAX, 1.0)
    yield Row(f"{name}: others' lists on disk", disk_bytes / MIB, "MiB")
    yield Row(f"{name}: one lookup (CPU)", lookup_s * 1000, "ms")
    yield Row(f"{name}: peak memory of this process", resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024, "MiB")


def _fill(index_file: Path, shares: int, draw: random.Random) -> None:
    def spread() -> Iterator[bytes]:
        step = (1 << 256) // shares
        return ((number * step + draw.getrandbits(200)).to_bytes(32, "big") for number in range(shares))

    db = connect(index_file)
    db.execute("BEGIN")
    db.executemany("INSERT INTO holds(segment, segment_root, idx) VALUES(?1, ?1, 3)", zip(spread()))
    contents = (cid_from_digest(digest, RAW) for digest in spread())
    db.executemany("INSERT INTO manifests VALUES(?1, zeroblob(32), 0, 0, 0, 0, 0)", zip(contents))
    db.execute("COMMIT")
    db.close()


def _record(key: SigningKey) -> NodeRecord:
    now_ms, fields = wall_clock_ms(), (["127.0.0.1:1"], ["ssn"], "", "", "", 0, 0, 0, INDEX_FEATURE, "", [])
    return NodeRecord(RECORD_VERSION, NETWORK, key.public, *fields, now_ms, now_ms + NODE_LIFETIME_MS)


async def _send_all(store: FragmentStore, directory: Path, draw: random.Random) -> _Round:
    """One server stands in for all index nodes; it checks the lists and drops them."""
    done, (own, other) = _Round(), (SigningKey(draw.randbytes(32)) for _ in range(2))

    async def take(request: Request) -> Response:
        message = decode(request.body, ProviderLists)
        open_record(message.record, NODE, NETWORK)
        done.entries += sum(len(each.entries) for each in message.lists) // ENTRY_BYTES
        done.paced_s += SendingPace().pause_s(message.lists)
        return Response()

    async def send(_: NodeID, lists: ProviderLists) -> None:
        await client.post(NodeID(other.public), PROVIDERS_PATH, encode(lists), max_bytes=0, timeout_s=60)
        client._lines.close_idle()

    server = PeerServer(other, network=NETWORK, routes=[Route("POST", PROVIDERS_PATH, take, LISTS_REQUEST_BYTES_MAX)])
    table = PeerTable(NETWORK, NodeID(own.public), b"s" * 32)
    for key in (SigningKey(draw.randbytes(32)) for _ in range(NODES - 1)):
        table.offer(sign_record(key, NODE, _record(key)), FROM_DHT, wall_clock_ms())
    async with PeerClient(own, network=NETWORK) as client:
        client.learn(NodeID(other.public), [("127.0.0.1", await server.start())])
        asking = PeerRequests(client, table, lambda: peers)
        peers = PeerHost(own, table, probe=asking.probe, fetch_peers=asking.fetch_peers, describe=lambda: _record(own))
        index = IndexNode(directory, INDEX_BYTES_MAX, peers)
        await index.start()
        began_s = time.process_time()
        await ListSender(store, index, peers, send, SendingPace(request_s=0, entries_per_s=1e12)).send_due()
        done.cpu_s = time.process_time() - began_s
        await asyncio.gather(index.stop(), server.stop(0))
    return done


def _receive_all(index: ProviderIndex, entries: int, draw: random.Random) -> float:
    """CPU seconds for storing one arc of every node's lists."""
    arc, per_list, cpu_s = BUCKETS * REPLICAS // NODES, max(1, entries // BUCKETS), 0.0
    per_request = ENTRIES_PER_REQUEST // per_list + 1
    for _ in range(NODES):
        holder, record = NodeID(draw.randbytes(32)), draw.randbytes(300)
        lists = [ProviderList(bucket, draw.randbytes(per_list * ENTRY_BYTES)) for bucket in range(arc)]
        began_s = time.process_time()
        for at in range(0, arc, per_request):
            index.put(holder, record, lists[at : at + per_request], wall_clock_ms(), is_proven=True)
        cpu_s += time.process_time() - began_s
    return cpu_s


def _look_up(index: ProviderIndex, draw: random.Random) -> float:
    began_s = time.process_time()
    for bucket in range(LOOKUPS):
        index.find(ProviderKey(bucket.to_bytes(2, "big") + draw.randbytes(6)), wall_clock_ms())
    return (time.process_time() - began_s) / LOOKUPS


if __name__ == "__main__":
    print_head()
    print_rows(run(*map(int, sys.argv[1:])))
