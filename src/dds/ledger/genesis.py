"""The first state: parameters, funded accounts, bonded operators and the nodes that a network begins with."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from dds.ledger.params import Params
from dds.ledger.records import (
    ACCOUNTS,
    CHAIN,
    LANES,
    NODES,
    NUMBERS,
    OPERATORS,
    PARAMS,
    UPGRADE,
    VERDICTS,
    Account,
    Chain,
    Lane,
    Node,
    NumberOf,
    Operator,
    Upgrade,
    Verdicts,
    known_params,
    number_key,
    params_fields,
)
from dds.ledger.rules import voters
from dds.ledger.rules.upgrade import NEWEST
from dds.ledger.state import State
from dds.primitives.errors import ConfigError, FormatError, UnsupportedVersion
from dds.wire.codec import UPGRADE_HINT, Message, check_version, decode, newer, version_of
from dds.wire.ledger import ID, Amount, Bytes, Epoch, Label
from dds.wire.ledger_api import genesis_hash
from dds.wire.seal import seal

GENESIS_VERSION: Final = 2  # the format for a ledger that begins with rules 1
RULED_GENESIS_VERSION: Final = 3  # the format that names its initial rules
GENESIS_BYTES_MAX: Final = 64 << 20


class GenesisAccount(Message, frozen=True):
    account: ID
    balance: Amount


class GenesisOperator(Message, frozen=True):
    account: ID
    bond: Amount
    regions: tuple[Label, ...]


class GenesisNode(Message, frozen=True):
    node_id: ID
    operator: ID
    payout: ID
    roles: tuple[Label, ...]
    region: Label
    subnet: Label
    capacity_bytes: Bytes
    ask_price: Amount
    term_epochs_max: Epoch
    pool: Amount


class Genesis(Message, frozen=True):
    """The hash of its canonical bytes (`genesis_bytes`) identifies the chain."""

    version: int
    network: Annotated[str, Meta(min_length=1, max_length=64)]
    params: Params
    accounts: tuple[GenesisAccount, ...] = ()
    operators: tuple[GenesisOperator, ...] = ()
    nodes: tuple[GenesisNode, ...] = ()
    rules: int = 1  # version 2 has no such field. A ledger that began with earlier rules needs conversion


def new_genesis(
    network: str,
    params: Params,
    accounts: tuple[GenesisAccount, ...] = (),
    operators: tuple[GenesisOperator, ...] = (),
    nodes: tuple[GenesisNode, ...] = (),
    *,
    rules: int = NEWEST,
) -> Genesis:
    """The genesis of a new network."""
    return Genesis(RULED_GENESIS_VERSION, network, params, accounts, operators, nodes, rules)


def genesis_bytes(genesis: Genesis) -> bytes:
    """The canonical encoding."""
    is_ruled = genesis.version >= RULED_GENESIS_VERSION
    first = genesis.version, genesis.network, params_fields(genesis.params, _spelled_as(genesis))
    rest = genesis.accounts, genesis.operators, genesis.nodes
    return msgspec.msgpack.encode((*first, *rest, genesis.rules) if is_ruled else (*first, *rest))


def _spelled_as(genesis: Genesis) -> int:
    """The rules version whose parameters the encoding includes; format 3 came with rules 2."""
    return max(2, genesis.rules) if genesis.version >= RULED_GENESIS_VERSION else 1


def hash_of(genesis: Genesis) -> bytes:
    """The chain's identifier."""
    return genesis_hash(genesis_bytes(genesis))


def read_genesis(raw: bytes) -> Genesis:
    """Parse a genesis.

    Raises:
        UnsupportedVersion: this release does not know its version or its initial rules.
        FormatError: not a genesis in canonical form.
    """
    found = version_of(raw)
    if found != GENESIS_VERSION:
        check_version(found, RULED_GENESIS_VERSION, "this genesis")
    genesis = decode(raw, Genesis, max_bytes=GENESIS_BYTES_MAX)
    if genesis.rules > NEWEST:
        raise UnsupportedVersion(newer("the ledger's rules", genesis.rules, NEWEST), hint=UPGRADE_HINT)
    if genesis_bytes(genesis) != raw:
        raise FormatError("the genesis is not in canonical form")
    return genesis


def apply_genesis(state: State, genesis: Genesis) -> None:
    """Fill an empty state; the caller commits its changes as height 0.

    Raises:
        ConfigError: an unsupported version, a duplicate account, a node without its operator, balances above the cap, or
            an unbonding period shorter than the evidence window.
    """
    version, rules = genesis.version, genesis.rules
    known = GENESIS_VERSION, RULED_GENESIS_VERSION
    _check(version in known, f"it has version {version}, but this release supports versions {known[0]} and {known[1]}")
    newest = 1 if version == GENESIS_VERSION else NEWEST
    _check(1 <= rules <= newest, f"it begins with rules {rules}, but this release supports 1 to {newest} for this version")
    supply = 0
    state.put(PARAMS, b"", known_params(genesis.params, _spelled_as(genesis)))
    for entry in genesis.accounts:
        _check(state.find(ACCOUNTS, entry.account) is None, f"account {entry.account.hex()[:16]} is listed twice")
        state.put(ACCOUNTS, entry.account, Account(entry.balance))
        supply += entry.balance
    for operator in genesis.operators:
        _check(state.find(OPERATORS, operator.account) is None, f"operator {operator.account.hex()[:16]} is listed twice")
        state.put(OPERATORS, operator.account, Operator(operator.bond, regions=operator.regions))
        if state.find(ACCOUNTS, operator.account) is None:
            state.put(ACCOUNTS, operator.account, Account())
        supply += operator.bond
    for number, node in enumerate(genesis.nodes):
        _add_node(state, number, node)
        supply += node.pool
    _check(supply <= genesis.params.supply_cap, "the balances exceed the supply cap")
    leaves, window = genesis.params.unbonding_epochs, genesis.params.evidence_epochs
    _check(
        leaves >= window, f"unbonding takes {leaves} epochs, but evidence is valid for {window}, so it could arrive too late"
    )
    lanes = (Lane(price=genesis.params.price_start, reference=genesis.params.price_start),) * len(LANES)
    name = seal(genesis.network, hash_of(genesis))
    chain = Chain(nodes=len(genesis.nodes), genesis_supply=supply, lanes=lanes, network=name)
    state.put(CHAIN, b"", chain)
    state.put(VERDICTS, b"", Verdicts(0))
    state.put(UPGRADE, b"", Upgrade(rules))
    voters.count_first(state)
    state.keep()


def _add_node(state: State, number: int, node: GenesisNode) -> None:
    operator = state.find(OPERATORS, node.operator)
    _check(operator is not None, f"node {node.node_id.hex()[:16]} has no operator")
    _check(state.find(NUMBERS, node.node_id) is None, f"node {node.node_id.hex()[:16]} is listed twice")
    assert operator is not None
    state.put(OPERATORS, node.operator, Operator(operator.bond, regions=operator.regions, nodes=(*operator.nodes, number)))
    state.put(NUMBERS, node.node_id, NumberOf(number))
    if state.find(ACCOUNTS, node.node_id) is None:  # nodes send transactions of their own
        state.put(ACCOUNTS, node.node_id, Account())
    state.put(
        NODES,
        number_key(number),
        Node(
            number=number,
            node_id=node.node_id,
            operator=node.operator,
            payout=node.payout,
            roles=node.roles,
            region=node.region,
            subnet=node.subnet,
            registered_epoch=0,
            capacity_bytes=node.capacity_bytes,
            ask_price=node.ask_price,
            term_epochs_max=node.term_epochs_max,
            pool_free=node.pool,
            genesis=True,
        ),
    )


def _check(condition: bool, problem: str) -> None:
    if not condition:
        raise ConfigError(f"genesis: {problem}")
