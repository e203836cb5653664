"""How the ledger's costs grow with the network: each measured from 20 to 20,000 nodes, with a fitted exponent.

A cost that grows like nodes^1 doubles with the network; at exponent 0 it is constant. Times are this process's CPU, since rules
do no I/O. Run `python -m benchmarks scale`; `python -m benchmarks.scale 100000` adds that size.

To measure another cost, write a function that takes a `World` and yields the milliseconds of each run, and add it to COSTS.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from math import log
from random import Random
from statistics import fmean, median
from time import process_time
from typing import Final

from msgspec.structs import replace

from benchmarks.rows import Row
from dds.ledger import inventory
from dds.ledger.genesis import Genesis, GenesisAccount, GenesisNode, GenesisOperator, apply_genesis, new_genesis
from dds.ledger.machine import Context, apply_tx, begin_block
from dds.ledger.params import Params
from dds.ledger.records import ACCOUNTS, STANDINGS, Run, Standing, contract_id, number_key
from dds.ledger.rules.witnesses import committee_of
from dds.ledger.state import State
from dds.ledger.tree import BucketTree
from dds.primitives.hashing import sha256
from dds.primitives.money import TOKEN
from dds.primitives.units import MIB
from dds.wire.ledger import AnyBody, OpenContract, Reserve, Tx, WitnessReport

SIZES: Final = (20, 200, 2_000, 20_000)
NODES_AN_OPERATOR: Final = 4
REGIONS: Final = 12
RESERVES: Final = 25
EPOCHS: Final = 5
JUDGED: Final = 400  # epochs of audit history at the start
CREATOR: Final = sha256(b"creator")
CONTRACT: Final = contract_id(CREATOR, "standard")


@dataclass(frozen=True, slots=True)
class Cost:
    """A timed operation and its targets."""

    name: str
    runs: Callable[[World], Iterator[float]]  # ms per run
    exponent_max: float | None = None
    ms_max: float | None = None  # at the largest of SIZES


class World:
    """A ledger in memory in which every node stores something, passes most audits and may be a witness."""

    def __init__(self, nodes: int) -> None:
        self.count, self.epoch = nodes, JUDGED
        self.tree = BucketTree()
        self.state = State(self.tree)
        apply_genesis(self.state, _genesis(nodes))
        self.state.set_chain(epoch=self.epoch)
        rng = Random(nodes)
        for number in range(nodes):
            inventory.set_leaves(self.state, number, sha256(b"%d" % number), 0, 1_600)
            self.state.put(STANDINGS, number_key(number), _standing(rng))
        self.state.keep()
        self.commit()
        self.send(CREATOR, OpenContract("standard", 10, 6, 100, 10**6, 10**6 * TOKEN))
        for _ in range(3):  # until inventories are frozen and can be reported on
            self.end_epoch()

    def send(self, sender: bytes, body: AnyBody) -> None:
        account = self.state.find(ACCOUNTS, sender)
        assert account is not None
        result = apply_tx(self.state, Tx(bytes(32), sender, account.nonce, body))
        assert result.ok, (result.code, result.message)

    def end_epoch(self) -> None:
        self.epoch += 1
        begin_block(self.state, Context(1, self.epoch * self.state.params.epoch_ms))

    def report(self) -> None:
        """Every witness reports that all but a few nodes passed."""
        seen = (1 << self.count) - 1
        for missing in range(0, self.count, 97):
            seen ^= 1 << missing
        passed = seen.to_bytes((seen.bit_length() + 7) // 8, "little")
        for witness in committee_of(self.state, self.epoch):
            self.send(self.state.node(witness).node_id, WitnessReport(self.epoch, passed, [], b"", b""))

    def commit(self) -> None:
        self.tree.update(self.state.changes())
        self.state.committed()


# -- what is measured -------------------------------------------------------------------------------------------------------


def reserve(world: World) -> Iterator[float]:
    """Reserve nodes for one 10+6 segment, without the signature check."""
    for _ in range(RESERVES):
        began = process_time()
        world.send(CREATOR, Reserve(CONTRACT, 1, 16, 6, 6 * MIB))
        yield (process_time() - began) * 1000
        world.commit()


def epoch_end(world: World) -> Iterator[float]:
    """The rules alone: verdicts on all nodes, inventories, prices, budget, the next committee."""
    for _ in range(EPOCHS):
        world.report()
        world.commit()
        began = process_time()
        world.end_epoch()
        yield (process_time() - began) * 1000
        world.commit()


def epoch_commit(world: World) -> Iterator[float]:
    """Encode an epoch change's writes and put them into the tree."""
    for _ in range(EPOCHS):
        world.report()
        world.commit()
        world.end_epoch()
        began = process_time()
        world.commit()
        yield (process_time() - began) * 1000


COSTS: Final = (
    Cost("one Reserve", reserve, exponent_max=0.3, ms_max=5),
    Cost("an epoch's end", epoch_end, ms_max=300),
    Cost("its changes into the tree", epoch_commit),
)


def run(sizes: Sequence[int] = SIZES) -> Iterator[Row]:
    took: dict[str, list[float]] = {cost.name: [] for cost in COSTS}
    for nodes in sizes:
        world = World(nodes)
        for cost in COSTS:
            ms = median(cost.runs(world))
            took[cost.name].append(ms)
            aim = cost.ms_max if nodes == SIZES[-1] else None
            yield Row(f"scale: {cost.name}, {nodes:,} nodes", ms, "ms", aim, ms / aim if aim else None, 1.0 if aim else None)
    for cost in COSTS:
        power = exponent(sizes, took[cost.name])
        yield Row(f"scale: {cost.name}, grows like nodes to the", power, "", target=cost.exponent_max)


def exponent(sizes: Sequence[int], values: Sequence[float]) -> float:
    """The least-squares slope of log(value) over log(size)."""
    xs, ys = [log(size) for size in sizes], [log(value) for value in values]
    x, y = fmean(xs), fmean(ys)
    return sum((a - x) * (b - y) for a, b in zip(xs, ys, strict=True)) / sum((a - x) ** 2 for a in xs)


# -- the network ------------------------------------------------------------------------------------------------------------


def _genesis(nodes: int) -> Genesis:
    rng = Random(nodes)
    operators = [sha256(b"operator %d" % number) for number in range(max(10, nodes // NODES_AN_OPERATOR))]
    return new_genesis(
        "scale",
        replace(Params(), down_epochs=10_000),
        (GenesisAccount(CREATOR, 10**6 * TOKEN + TOKEN),),
        tuple(GenesisOperator(operator, rng.randrange(110, 190) * TOKEN, ()) for operator in operators),
        tuple(
            GenesisNode(
                node_id=sha256(b"node %d" % number),
                operator=operators[number % len(operators)],
                payout=operators[number % len(operators)],
                roles=("ssn", "witness"),
                region=f"region {rng.randrange(REGIONS)}",
                subnet=f"subnet {number}",
                capacity_bytes=rng.randrange(1 << 40, 1 << 44),
                ask_price=rng.randrange(900, 1_500),
                term_epochs_max=10_000,
                pool=20 * TOKEN,
            )
            for number in range(nodes)
        ),
    )


def _standing(rng: Random) -> Standing:
    """The standing of a node that occasionally missed an epoch."""
    missed = sorted(rng.sample(range(JUDGED - 3), rng.randrange(4)))
    ends = [*missed, JUDGED - 2]
    begins = [0, *(epoch + 1 for epoch in missed)]
    runs = tuple(Run(first, end - first, 1_000_000) for first, end in zip(begins, ends, strict=True) if end > first)
    windows = (1 << 34) - 1
    judged = JUDGED - 2
    return Standing(
        runs, judged - len(missed), judged, 0, 10**9 - rng.randrange(10**8), len(missed) * 10**6, windows, 396, windows
    )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m benchmarks.scale")
    parser.add_argument("more", nargs="*", type=int, help="further numbers of nodes")
    options = parser.parse_args()
    for row in run((*SIZES, *options.more)):
        print(f"{row.name:58} {row.value:10.3f} {row.unit}", flush=True)
