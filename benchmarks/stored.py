"""How the ledger's costs grow with the stored data: a thousand to a hundred thousand segments, with a fitted exponent.

Segments are written directly with their rates and dates, without receipts and signatures, which `ledger-bytes` counts. Their
terms end one after another, as on a long-running ledger, and the ledger renews them. Times are this process's CPU. Run `python
-m benchmarks stored`; `python -m benchmarks.stored 1000000` adds that size.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from random import Random
from statistics import fmean, median
from time import process_time
from typing import Final

from benchmarks.rows import Row
from benchmarks.scale import CONTRACT, CREATOR, World, exponent
from dds.ledger import rent
from dds.ledger.records import Assignment, Holding, Segment, SponsorEntry
from dds.ledger.rules.rates import keep, rent_of
from dds.ledger.tree import Bucket, BucketTree
from dds.primitives.hashing import sha256
from dds.primitives.units import KIB, MIB
from dds.wire.codec import encode
from dds.wire.ledger import CollectPay, SetContract, StripeRun
from dds.wire.ledger_api import BUCKET_COUNT

SIZES: Final = (1_000, 10_000, 100_000)
NODES: Final = 200
TERM: Final = 720  # epochs: a month
PRICE: Final = 1_325
STRIPES: Final = (StripeRun(1, 10, 6, MIB),)  # 10 MiB of content
BATCH: Final = 50_000  # segments written at once
EPOCHS: Final = 9
FIRST: Final = 3  # epochs until the first term ends
ENTRIES: Final = (10**6, 10**7, 10**8, 10**9)  # of a ledger whose proofs are measured
KEY_BYTES: Final = 33


def run(sizes: Sequence[int] = SIZES) -> Iterator[Row]:
    ends, collections = [], []
    for segments in sizes:
        world = filled(segments)
        ended_ms, collected_ms = median(_epoch_ends(world)), median(_collections(world))
        ends.append(ended_ms)
        collections.append(collected_ms)
        yield Row(f"stored: an epoch's end, {segments:,} segments", ended_ms, "ms")
        yield Row(f"stored: a node collects its pay, {segments:,} segments", collected_ms, "ms")
    yield Row("stored: an epoch's end, grows like segments to the", exponent(sizes, ends), "")
    yield Row("stored: collecting, grows like segments to the", exponent(sizes, collections), "", target=0.1)
    for entries in ENTRIES:
        yield Row(f"stored: a proof among {entries:,} entries", _proof_bytes(entries) / KIB, "KiB")


def filled(segments: int) -> World:
    """A ledger of 200 nodes, each of which holds a share of 8% of the segments."""
    world = World(NODES)
    world.send(CREATOR, SetContract(CONTRACT, TERM, 10**6))
    clock = rent_of(world.state).clock
    for number in range(segments):
        keep(world.state, sha256(b"segment %d" % number), _segment(number, clock, clock + FIRST + number % TERM))
        if number % BATCH == BATCH - 1:
            world.state.keep()
            world.commit()
    world.state.keep()
    world.commit()
    return world


def _segment(number: int, clock: int, end: int) -> Segment:
    """A segment that is paid until `end` on the rent clock."""
    size = rent.stripes_bytes(STRIPES, 0)
    holders = Random(number).sample(range(NODES), 16)
    amount = rent.rent(16 * size, PRICE, end - clock)
    return Segment(
        segment_root=sha256(b"root %d" % number),
        encoding_hash=sha256(b"record %d" % number),
        reservation=sha256(b"reservation %d" % number),
        price=PRICE,
        loss_tolerance=6,
        stripes=STRIPES,
        released=0,
        assignments=tuple(Assignment(node, int(Holding.ACTIVE), size, 256, 3, 3, 10**9) for node in holders),
        sponsors=(SponsorEntry(CONTRACT, 1, PRICE, clock, end, amount, amount // 10),),
        registered_epoch=3,
        charged=clock,
    )


def _epoch_ends(world: World) -> Iterator[float]:
    """Time each epoch's end: verdicts, prices and the rest, plus the renewal of one segment in 720."""
    for turn in range(EPOCHS):
        world.report()
        world.commit()
        began = process_time()
        world.end_epoch()
        if turn >= FIRST:
            yield (process_time() - began) * 1000
        world.commit()


def _collections(world: World) -> Iterator[float]:
    for number in range(25):
        began = process_time()
        world.send(world.state.node(number).node_id, CollectPay(number))
        yield (process_time() - began) * 1000
        world.commit()


class _Full(BucketTree):
    """A tree with buckets as full as in a ledger of `entries`; finding real keys that share a bucket would take minutes."""

    def __init__(self, entries: int) -> None:
        super().__init__()
        rng = Random(entries)
        self.one: Bucket = dict(sorted((rng.randbytes(KEY_BYTES), rng.randbytes(32)) for _ in range(entries // BUCKET_COUNT)))

    def _bucket(self, number: int) -> Bucket:
        return self.one


def _proof_bytes(entries: int) -> float:
    tree = _Full(entries)
    return fmean(len(encode(tree.prove(key))) for key in list(tree.one)[:100])


if __name__ == "__main__":
    more = [int(argument) for argument in sys.argv[1:]]
    for row in run((*SIZES, *more)):
        print(f"{row.name:58} {row.value:10.3f} {row.unit}", flush=True)
