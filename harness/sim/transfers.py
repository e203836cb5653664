"""Seeded scenarios of one upload and one read, with as many faulty nodes as they must survive.

The seed chooses sizes and faults. The runs check each step of the production state machines; this module checks only the
result. Source: docs/why/transfers.md.
"""

from __future__ import annotations

from random import Random
from typing import Final

from dds.protocol.download import Ready, Wanted
from dds.protocol.upload import Finished
from harness.sim.download_run import Reader, ReadPlan, holders_of
from harness.sim.nodes import Fault, Latency, SimNode, break_nodes, network
from harness.sim.upload_run import UploadPlan, UploadReport, UploadRun, require

FAULTS: Final = tuple(fault for fault in Fault if fault is not Fault.NONE)
JITTER: Final = Latency(usual_s=0.05, spread=1.0, tail_chance=0.05, tail_s=4.0)
GEOMETRIES: Final = ((10, 6), (10, 6), (1, 6), (1, 1), (2, 1), (6, 6), (16, 16), (20, 12))
READS: Final = 3  # consecutive reads by one reader, which keeps its ranking


def play_upload(seed: int) -> None:
    """Run an upload, which must finish because there are enough spares for the faulty nodes.

    Raises:
        Violation: it did not, or broke another promise on its way.
    """
    rng = Random(seed)  # noqa: S311 - replayable
    n, spares = rng.choice((1, 2, 3, 7, 12, 16)), rng.randrange(9)
    nodes = network(rng, n + spares, rng.choice((Latency(), JITTER)))
    for node in rng.sample(nodes, rng.randrange(spares + 1)):
        break_nodes(rng, [node], rng.choice(FAULTS))
    outcome = upload(nodes, n, rng, some_upload(rng)).outcome
    require(isinstance(outcome, Finished), "an upload finishes when no more nodes are bad than there are spares")


def play_read(seed: int) -> None:
    """Run reads, in which every stripe must become ready because at most m holders are faulty.

    Raises:
        Violation: one was not, or another promise was broken on the way.
    """
    rng = Random(seed)  # noqa: S311 - replayable
    plan = some_read(rng)
    nodes = network(rng, plan.k + plan.m, rng.choice((Latency(), JITTER)))
    for node in rng.sample(nodes, rng.randrange(plan.m + 1)):
        break_nodes(rng, [node], rng.choice(FAULTS))
    holders = holders_of(rng, nodes, plan.k + plan.m, rng.choice((0.0, 0.5)))
    reader = Reader({node.node_id: node for node in nodes}, holders, plan)
    for _ in range(READS):
        outcome = reader.read(some_wants(rng, reader)).outcome
        require(isinstance(outcome, Ready), "a stripe is ready when at most m of its holders are bad")


# -- random scenarios -------------------------------------------------------------------------------------------------------


def upload(nodes: list[SimNode], n: int, rng: Random, plan: UploadPlan | None = None) -> UploadReport:
    """The first n nodes are chosen, the rest are spares."""
    ids = [node.node_id for node in nodes]
    return UploadRun({node.node_id: node for node in nodes}, ids[:n], ids[n:], plan or UploadPlan(), rng).run()


def some_upload(rng: Random) -> UploadPlan:
    return UploadPlan(
        stripes=rng.choice((1, 1, 2, 5, 12)),
        fragment_bytes=rng.choice((4096, 1 << 20)),
        window=rng.choice((1, 2, 4)),
        encode_s=rng.choice((0.001, 0.05)),
        timeout_s=rng.choice((5.0, 30.0)),
    )


def some_read(rng: Random) -> ReadPlan:
    k, m = rng.choice(GEOMETRIES)
    return ReadPlan(k, m, hedge_s=rng.choice((None, None, 0.1, 1.0)), timeout_s=rng.choice((5.0, 30.0)))


def some_wants(rng: Random, reader: Reader) -> list[Wanted]:
    return rng.choice((reader.whole(), _byte_range(rng, reader.plan), _scattered(rng, reader.plan)))


def _byte_range(rng: Random, plan: ReadPlan) -> list[Wanted]:
    """What a byte range needs of a stripe: whole slots, or the end of one, some whole ones and the beginning of one."""
    first = rng.randrange(plan.k)
    last = rng.randrange(first, plan.k)
    size = plan.slot_bytes
    lo, hi = rng.choice(((0, size), (rng.randrange(size), size), (0, rng.randrange(1, size))))
    if first == last:
        return [Wanted(first, lo, hi)]
    middle = [Wanted(slot, 0, size) for slot in range(first + 1, last)]
    return [Wanted(first, lo, size), *middle, Wanted(last, 0, rng.randrange(1, size))]


def _scattered(rng: Random, plan: ReadPlan) -> list[Wanted]:
    """Choose arbitrary columns of arbitrary slots, as when reading many small files packed into a stripe."""
    slots = rng.sample(range(plan.k), rng.randrange(1, plan.k + 1))
    ranges = [sorted(rng.sample(range(plan.slot_bytes + 1), 2)) for _ in slots]
    return [Wanted(slot, lo, hi) for slot, (lo, hi) in zip(slots, ranges, strict=True)]
