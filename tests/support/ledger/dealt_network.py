"""A ledger with a few hundred nodes and no blocks: for tests of draws in a network that is too large to look at everybody."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from msgspec.structs import replace

from dds.ledger.genesis import Genesis, GenesisAccount, GenesisNode, GenesisOperator, apply_genesis, new_genesis
from dds.ledger.machine import Context, begin_block
from dds.ledger.params import Params
from dds.ledger.rules.weights import Wanted
from dds.ledger.state import State
from dds.primitives.hashing import sha256
from dds.primitives.money import TOKEN
from dds.primitives.units import MIB

PRICE = 1_325
WANTED = Wanted("ssn", MIB, PRICE, 100)
OPERATORS, REGIONS = 60, 6


def genesis(capacities: Sequence[int], *, operators: int = OPERATORS, regions: int = REGIONS, account: bytes = b"") -> Genesis:
    """A node of each capacity, the operators and regions in turn; `account` has money."""
    names = [sha256(b"operator %d" % number) for number in range(operators)]
    nodes = tuple(
        GenesisNode(
            node_id=sha256(b"node %d" % number),
            operator=names[number % operators],
            payout=names[number % operators],
            roles=("ssn",),
            region=f"region {number % regions}",
            subnet=f"net {number}",
            capacity_bytes=capacity,
            ask_price=PRICE,
            term_epochs_max=1_000,
            pool=50 * TOKEN,
        )
        for number, capacity in enumerate(capacities)
    )
    bonded = tuple(GenesisOperator(name, 5_000 * TOKEN, ()) for name in names)
    accounts = (GenesisAccount(account, 1_000 * TOKEN),) if account else ()
    return new_genesis("dealt", Params(), accounts, bonded, nodes)


def network(capacities: Sequence[int], *, epoch: int = 1, **changes: Any) -> State:
    """The same as a ledger in which `epoch` has begun."""
    state = State({})
    apply_genesis(state, genesis(capacities, **changes))
    begin_block(state, Context(1, epoch * state.params.epoch_ms))
    return state


def fill(state: State, numbers: Iterable[int]) -> State:
    """These nodes have no room any more, since the epoch began."""
    for number in numbers:
        node = state.node(number)
        state.put_node(replace(node, promised_bytes=node.capacity_bytes))
    state.keep()
    return state
