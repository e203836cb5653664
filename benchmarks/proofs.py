"""What proofs cost, in CPU time of one core, on a real store. The baseline is SHA-256 of the same bytes."""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from benchmarks.rows import Row
from dds.erasure import reed_solomon
from dds.primitives.hashing import sha256
from dds.primitives.ids import FragmentRoot
from dds.primitives.units import GIB, MIB
from dds.proofs.fold import Fold
from dds.proofs.possession import agreeing
from dds.storage.fragment_store import FragmentStore, StoreConfig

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


def run() -> Iterator[Row]:
    with tempfile.TemporaryDirectory() as directory, FragmentStore(Path(directory) / "store", StoreConfig(GIB)) as store:
        roots = [store.stage(bytes(16), b"owner", os.urandom(MIB)) for _ in range(FRAGMENTS)]
        yield from possession(store, roots)
