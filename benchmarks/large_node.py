"""The cost of a full paid node: its start, memory, audits, scrub and garbage collection.

The real daemon runs against a real ledger host under production parameters. Each share has 64 fragments of 1 MiB, and belongs
to a 10+6 segment among 100 nodes, of which one has announced an absence. Store (full_store.py) and ledger are written in
bulk, without manifests, and the node begins with a checkpoint of that ledger.
`python -m benchmarks large-node` uses 0.4 and 4 TB (5 GB of disk); `python -m benchmarks.large_node 1000` uses that
many shares.
"""

from __future__ import annotations

import asyncio
import dataclasses
import gc
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

import psutil
from msgspec.structs import replace

from benchmarks import full_store
from benchmarks.rows import Row, print_head, print_rows
from benchmarks.scale import exponent
from dds.engines.checkpoints import take
from dds.engines.embedded import EmbeddedEngine
from dds.engines.replica import Replica
from dds.ledger import inventory
from dds.ledger.genesis import Genesis, GenesisNode, GenesisOperator, genesis_bytes, new_genesis
from dds.ledger.params import Params
from dds.ledger.records import SEGMENTS, STANDINGS, Absence, Assignment, Holding, Segment, SponsorEntry, Standing, number_key
from dds.ledger.state import State
from dds.ledger.tree import BucketTree
from dds.ledger_host.host import LedgerHost
from dds.primitives.hashing import sha256
from dds.primitives.ids import SegmentID, id_text
from dds.primitives.keys import SigningKey
from dds.primitives.money import TOKEN
from dds.primitives.units import MIB
from dds.protocol.neighbours import Neighbours
from dds.protocol.neighbours import Row as HolderRow
from dds.protocol.repair.policy import Urgency
from dds.protocol.repair.queue import RepairQueue
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.homes.home import NodeConfig, NodeHome, private_directory, write_node_config
from dds.storage.homes.keyfile import create_key
from dds.storage.ledger_state.checkpoint_file import written
from dds.storage.ledger_state.node_copy import LedgerCopies
from dds.storage.node_state.holder_files import DIRECTORY, HolderFiles
from dds.storage.node_state.repair_state import load_repair_notes
from dds.wire.ledger_api import sign_head
from dds.wire.segment import leaf_count_of

SIZES: Final = (6_000, 60_000)
NODES: Final = 100
GONE: Final = 1  # the missing node's number; the measured node is 0
BATCH: Final = 10_000
SETTLE_S: Final = 60.0  # from the start until the search for unlisted files is over; the scrub begins a minute later
IDLE_S: Final = 20.0
SCRUBBED: Final = 512  # fragments
SAMPLED: Final = 64  # shares
DAY_S: Final = 86_400
READY_S_MAX: Final = 600.0
QUEUED: Final = 100_000
NETWORK: Final = "large-node"
KEY, HOST_KEY = SigningKey(sha256(b"large node")), SigningKey(sha256(b"its ledger's host"))
PARAMS: Final = Params()


class Cost(NamedTuple):
    ready_s: float  # until it serves and knows the health of every segment
    ready_cpu_s: float
    memory_mb: float  # peak resident memory
    settled_cpu_s: float  # until it has also compared the ledger's inventory with its store, and searched its directories
    idle_percent: float  # of a core; `ready_cpu_s` counts once an epoch and `settled_cpu_s` once a day, as those checks recur


def run(sizes: Sequence[int] = SIZES) -> Iterator[Row]:
    costs = []
    for shares in sizes:
        with tempfile.TemporaryDirectory(prefix="dds-large-node-") as directory:
            costs.append(cost := asyncio.run(_measure(Path(directory), shares)))
            yield Row(f"large node, {shares:,} shares: ready", cost.ready_s, "s", 60, cost.ready_s / 60, 1.0)
            yield Row(f"large node, {shares:,} shares: CPU until then", cost.ready_cpu_s, "s")
            yield Row(f"large node, {shares:,} shares: CPU in the first minute", cost.settled_cpu_s, "s")
            yield Row(f"large node, {shares:,} shares: memory", cost.memory_mb, "MB", 500, cost.memory_mb / 500, 1.0)
            yield Row(f"large node, {shares:,} shares: idle", cost.idle_percent, "%", 2, cost.idle_percent / 2, 1.0)
            yield from _store_rows(NodeHome(Path(directory, "node")).store_dir, shares)
    for name in Cost._fields[1:] if len(sizes) > 1 else ():
        grows = exponent(sizes, [getattr(cost, name) for cost in costs])
        yield Row(f"large node: {name} grows like shares to the", grows, "", target=1.0)
    yield Row(f"large node: the queue's part in a repair, {QUEUED:,} queued", _queue_us(QUEUED), "us", _queue_us(1_000))


async def _measure(directory: Path, shares: int) -> Cost:
    files, genesis = NodeHome(private_directory(directory / "node")), _genesis()
    segments = full_store.segments_of(shares)
    replica = Replica.open(directory / "ledger.sqlite", genesis)
    create_key(files.key_file, KEY.seed)
    gc.disable()  # it would scan millions of entries repeatedly
    full_store.fill(files.store_dir, segments)
    _fill_ledger(replica, Neighbours(HolderFiles(files.root / DIRECTORY)), segments)
    gc.enable()
    _begin_copy(replica, LedgerCopies(files.root))
    async with AsyncExitStack() as stack:
        stack.callback(replica.close)
        port = await LedgerHost(HOST_KEY, EmbeddedEngine(replica), genesis).start(stack)
        ledger = f"{id_text(HOST_KEY.public)}@127.0.0.1:{port}"
        write_node_config(files.config_file, NodeConfig("large", NETWORK, capacity_bytes=1 << 42, ledger=ledger))
        began_s = time.monotonic()
        process = subprocess.Popen([sys.executable, "-m", "dds.node.daemon", "--home", str(files.root)])
        stack.push_async_callback(asyncio.to_thread, process.wait)
        stack.callback(process.terminate)
        return await _watch(psutil.Process(process.pid), files, shares, began_s)


async def _watch(node: psutil.Process, files: NodeHome, shares: int, began_s: float) -> Cost:
    def cpu_s() -> float:
        return float(sum(node.cpu_times()[:2]))

    async with asyncio.timeout(READY_S_MAX):
        while (notes := load_repair_notes(files.repairs_file)) is None or files.read_state() is None:
            await asyncio.sleep(0.1)
    ready_s, ready_cpu_s = time.monotonic() - began_s, cpu_s()
    assert notes.health[Urgency.WHOLE.text] == shares, notes.health
    async with asyncio.timeout(READY_S_MAX):
        while "inventory checked" not in files.log_file.read_text():
            await asyncio.sleep(1)
    await asyncio.sleep(max(0.0, began_s + SETTLE_S - time.monotonic()))
    settled_cpu_s = cpu_s()
    await asyncio.sleep(IDLE_S)
    idle = (cpu_s() - settled_cpu_s) / IDLE_S + ready_cpu_s * 1000 / PARAMS.epoch_ms + settled_cpu_s / DAY_S
    peak_kib = Path(f"/proc/{node.pid}/status").read_text().partition("VmHWM:")[2].split()[0]
    return Cost(ready_s, ready_cpu_s, int(peak_kib) * 1024 / 1e6, settled_cpu_s, 100 * idle)


def _genesis() -> Genesis:
    operators = [sha256(b"operator %d" % number) for number in range(NODES)]
    nodes = tuple(
        GenesisNode(
            node_id=sha256(b"node %d" % number) if number else KEY.public,
            operator=operator,
            payout=operator,
            roles=("ssn",),
            region=f"region-{number % 8}",
            subnet=f"subnet-{number}",
            capacity_bytes=1 << 42,
            ask_price=PARAMS.price_start,
            term_epochs_max=10_000,
            pool=20 * TOKEN,
        )
        for number, operator in enumerate(operators)
    )
    bonded = tuple(GenesisOperator(operator, 200 * TOKEN, ()) for operator in operators)
    return new_genesis(NETWORK, replace(PARAMS, genesis_ms=wall_clock_ms()), (), bonded, nodes)


def _store_rows(path: Path, shares: int) -> Iterator[Row]:
    """The CPU time of samples, scaled to what each row names."""
    with FragmentStore(path, full_store.CONFIG) as store:
        for name, prepare, count, scale, unit in (
            ("scrub of everything", full_store.scrub, SCRUBBED, shares * full_store.FRAGMENTS, "s"),
            ("answer to an audit", full_store.audit, PARAMS.audit_leaves, PARAMS.audit_leaves * 1000, "ms"),
            ("looking up a share", full_store.look_up, SAMPLED, 1000, "ms"),
            ("deleting a share", full_store.collect, SAMPLED, 1000, "ms"),
            ("rewrite of the journal", full_store.rewrite, 10 * SAMPLED, shares, "s"),
        ):
            work = prepare(store, count)
            began_s = time.process_time()
            work()
            yield Row(f"large node, {shares:,} shares: {name}", (time.process_time() - began_s) / count * scale, unit)


def _fill_ledger(replica: Replica, neighbours: Neighbours, segments: Sequence[SegmentID]) -> None:
    """Write the ledger's entries, the node's inventory, and the node's table of holders."""
    store, rng, after = replica.store, Random(1), b""
    tree = BucketTree(store.bucket, store.leaves())
    state = State(tree)
    leaves = full_store.FRAGMENTS * leaf_count_of(MIB)
    held = [Assignment(number, int(Holding.ACTIVE), full_store.FRAGMENTS * MIB, leaves, 0, 0, 10**9) for number in range(NODES)]
    sponsors = (SponsorEntry(sha256(b"contract"), 1, PARAMS.price_start, 0, 8_766, 10**9, 10**8),)
    like = Segment(b"", bytes(32), bytes(32), PARAMS.price_start, 6, (full_store.STRIPES,), 0, (), sponsors, 0)
    state.put(STANDINGS, number_key(GONE), Standing(missed_in_row=100, absence=Absence(0, 336, 0)))
    for at in range(0, len(segments), BATCH):
        rows = {each: HolderRow(each, 10, (0, *rng.sample(range(1, NODES), 15))) for each in segments[at : at + BATCH]}
        for segment, row in rows.items():
            state.put(SEGMENTS, segment, replace(like, segment_root=segment, assignments=tuple(held[n] for n in row.holders)))
            inventory.set_leaves(state, 0, segment, 0, leaves)
        neighbours.replace(after, max(rows), rows)
        after = max(rows)
    inventory.freeze(state, 0, 0)
    state.keep()
    staged, head = tree.stage(state.changes()), store.head()
    assert head is not None
    store.commit(dataclasses.replace(head, root=staged.root), staged.changes, staged.leaves(), None, ())
    replica.start_over()


def _begin_copy(replica: Replica, copies: LedgerCopies) -> None:
    """No blocks lead to a state that was written in bulk, so the node could not replay it from the genesis."""
    replica.apply(1, replica.time_ms, [])
    replica.commit()
    genesis = genesis_bytes(replica.genesis)
    with written(copies.download_path()) as writer:
        take(replica.store, genesis, lambda head: sign_head(HOST_KEY, replica.head_of(head)), writer)
    copies.genesis_file.write_bytes(genesis)
    copies.begin(replica.height)


def _queue_us(length: int) -> float:
    queue, rounds = RepairQueue(), 500
    for number in range(length):
        queue.see(SegmentID(sha256(b"%d" % number)), Urgency.DUE, (number % 4, 4), 0)
    began = time.process_time()
    for _ in range(rounds):
        entry = queue.take(0)
        assert entry is not None
        queue.done(entry.segment_id)
        queue.head(64)
    return (time.process_time() - began) / rounds * 1e6


if __name__ == "__main__":
    print_head()
    print_rows(run([int(argument) for argument in sys.argv[1:]] or SIZES))
