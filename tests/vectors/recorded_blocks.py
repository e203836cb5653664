"""Blocks as a release applied them, with what came of each. They do not change with the generators that once played them.

    python -m tests.vectors.recorded_blocks SEED tests/vectors/blocks/NAME.msgpack.xz

A NAME that ends with `-swings` is a history in which prices swing.

A file is never made anew under the same name: new rules get one more.
"""

from __future__ import annotations

import lzma
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec

from dds.ledger.genesis import apply_genesis, genesis_bytes, read_genesis
from dds.ledger.machine import Context, apply_block
from dds.ledger.state import State
from dds.ledger.tree import BucketTree

STEPS = 900


class Block(msgspec.Struct):
    time_ms: int
    txs: list[bytes]
    codes: list[str]  # empty where the transaction did what it says
    root: bytes


class Recording(msgspec.Struct):
    genesis: bytes
    blocks: list[Block]


def read(path: Path) -> Recording:
    return msgspec.msgpack.decode(lzma.decompress(path.read_bytes()), type=Recording)


def applied(raw_genesis: bytes, blocks: Iterable[tuple[int, list[bytes]]]) -> Iterator[Block]:
    """What the present program makes of these (time, transactions)."""
    genesis, tree = read_genesis(raw_genesis), BucketTree()
    state = State(tree)
    apply_genesis(state, genesis)
    for height, (time_ms, txs) in enumerate(blocks, start=1):
        results = apply_block(state, txs, Context(height, time_ms)).results
        tree.update(state.changes())
        state.committed()
        yield Block(time_ms, txs, [each.code for each in results], tree.root)


def record(seed: int, path: Path) -> None:
    from tests.support.ledger.ledger_moves import play, play_price_swings

    world = (play_price_swings if "-swings." in path.name else play)(seed, STEPS)
    genesis = genesis_bytes(world.genesis)
    blocks = list(applied(genesis, world.blocks))
    assert blocks[-1].root == world.root
    with path.open("xb") as file:
        file.write(lzma.compress(msgspec.msgpack.encode(Recording(genesis, blocks))))


if __name__ == "__main__":
    record(int(sys.argv[1]), Path(sys.argv[2]))
