"""What proofs cost, in CPU time of one core, on a real store. The baseline is SHA-256 of the same bytes."""

from __future__ import annotations

import asyncio
import os
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

from msgspec.structs import replace as changed

from benchmarks.rows import Row
from dds.erasure import reed_solomon
from dds.ledger.params import Params
from dds.node.audit.sealer import Sealer
from dds.primitives.hashing import sha256
from dds.primitives.ids import FragmentRoot
from dds.primitives.merkle import root_of
from dds.primitives.units import GIB, MIB
from dds.proofs.audit import Outcome
from dds.proofs.fold import Fold
from dds.proofs.possession import agreeing
from dds.proofs.scan import salted_hashes
from dds.protocol.audit_round import MessageReceived
from dds.runtime.metrics import Registry
from dds.storage.fragments.fragment_store import FragmentStore, StoreConfig
from dds.wire.segment import ENCODING_TAG, leaf_count_of
from dds.wire.signed import sign
from tests.support.ledger.ledger_storage import Storage
from tests.support.network.audit_kit import HOLDER, NETWORK, answer, runs_of
from tests.support.network.scan_kit import ASKED, ONE, holding, scanned, tell, watching
from tests.support.storage.store_kit import segment_of

FRAGMENTS = 192  # three full shares: 201 MB
MB = FRAGMENTS * MIB / 1e6
SEED = bytes(32)


def cpu_s(work: Callable[[], object]) -> float:
    began = time.process_time()
    work()
    return time.process_time() - began


def fold_all(store: FragmentStore, roots: list[FragmentRoot]) -> None:
    for at in range(0, len(roots), 64):
        fold = Fold(SEED)
        for stripe, root in enumerate(roots[at : at + 64]):
            fold.add(stripe, store.read(root, fresh=True))
        fold.digest()


def possession(store: FragmentStore, roots: list[FragmentRoot]) -> Iterator[Row]:
    fragment = store.read(roots[0])
    hashing, folding = MB / cpu_s(lambda: [sha256(fragment) for _ in roots]), MB / cpu_s(lambda: fold_all(store, roots))
    yield Row("fold, from the disk", folding, "MB/s", hashing, folding / hashing)
    yield Row("prove 130 MB (aim: 200)", 130_000 / folding, "ms")
    slots = [os.urandom(64) for _ in range(16)]
    folds = dict(enumerate([*slots, *reed_solomon.encode(16, 16, slots)]))
    yield Row("verify the 32 folds of a segment (aim: 150)", 1000 * cpu_s(lambda: agreeing(16, 16, folds)), "ms")


def sealing(store: FragmentStore, roots: list[FragmentRoot]) -> Iterator[Row]:
    def scan(some: list[FragmentRoot]) -> float:
        """MB/s"""
        sealed = (store.read_sealed(root, ASKED.node_id, 0, leaf_count_of(MIB)) for root in some)
        return len(some) * MIB / 1e6 / cpu_s(lambda: [root_of(salted_hashes(ASKED, each)) for each in sealed])

    lazy = scan(roots[:8])
    seal = MB / cpu_s(lambda: [store.seal(root, ASKED.node_id) for root in roots])
    yield Row("seal, check and replace (aim: 2.5)", seal, "MB/s")
    yield Row("read sealed (aim: 18)", MB / cpu_s(lambda: [len(store.read(root)) for root in roots]), "MB/s")
    honest = scan(roots)
    yield Row("scan (aim: 300; baseline: sealing on demand)", honest, "MB/s", lazy, honest / lazy, 50)
    month_mb = 720 * min(1e6 / Params().scan_epochs, Params().scan_shares_max * 64 * MIB / 1e6)
    yield Row("1 TB: sealing it once, CPU", 1e6 / seal / 3600, "h")
    yield Row("1 TB: scans of 30 days, CPU (baseline: on demand)", month_mb / honest / 3600, "h", month_mb / lazy / 3600)


def witnessing(directory: Path) -> Row:
    """Time the verification of messages, without TLS or challenge lookups."""
    asked = replace(ASKED, targets=tuple(ONE.target(at // 10, at % 10 // 5, at % 5) for at in range(20)))
    with holding(directory) as store:
        scan, leaves = scanned(store), answer(map(ONE.statement, asked.targets))
        root = scan.root()
        openings = scan.open(tell(watching(), root, [])[0].reply.draw)

    def hear() -> None:
        machine = watching(asked)
        machine.step(MessageReceived(1, asked.node_id, leaves))
        tell(machine, root, [])
        tell(machine, root, openings)
        assert machine.outcome(asked.node_id) is Outcome.PASS

    return Row("a witness judges 1,000 archive nodes (aim: 60)", cpu_s(lambda: [hear() for _ in range(1000)]), "s")


async def beside_puts(store: FragmentStore) -> Row:
    """The share of a store's CPU that goes to sealing while fragments arrive continuously."""
    ledger, share = Storage(), [os.urandom(MIB // 32) for _ in range(64)]
    ledger.open()
    ledger.store()
    encoding = replace(segment_of(share), index_offset=2 * MIB - 100, index_bytes=100)
    store.commit(bytes(16), b"owner", encoding, sign(HOLDER, ENCODING_TAG, NETWORK, encoding.encode()), 0, share)

    async def find_many(keys: list) -> list:
        return [ledger.state.find(*key) for key in keys]

    def put() -> float:
        began = time.thread_time()
        for _ in range(400):
            store.stage(bytes(16), b"owner", os.urandom(MIB))
        return time.thread_time() - began

    sealer = Sealer(ASKED.node_id, store, SimpleNamespace(find_many=find_many), Registry(), lambda: False)
    sealer.on_entries(
        {encoding.segment_id: changed(ledger.segment(), role="asn", segment_root=encoding.root(), stripes=runs_of(encoding))}
    )
    began, task = time.process_time(), asyncio.create_task(sealer.seal_heard())
    part = 1 - await asyncio.to_thread(put) / (time.process_time() - began)
    assert task.cancel(), "it had work all along"
    await sealer.stop()
    return Row("CPU that sealing takes beside puts (aim: 10)", 100 * part, "%")


def run() -> Iterator[Row]:
    with tempfile.TemporaryDirectory() as directory, FragmentStore(Path(directory) / "store", StoreConfig(GIB)) as store:
        roots = [store.stage(bytes(16), b"owner", os.urandom(MIB)) for _ in range(FRAGMENTS)]
        yield from possession(store, roots)
        yield witnessing(Path(directory) / "small")
        yield asyncio.run(beside_puts(store))
        yield from sealing(store, roots)
