"""The node registry: registration, offers, names and retirement.

Assignments and earnings are handled by other rules.
Source: docs/spec/ledger.md, "Operators, bonds, nodes".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from dds.ledger.faults import require
from dds.ledger.heirs import last_heir
from dds.ledger.money import debit
from dds.ledger.records import (
    ACCOUNTS,
    NAMES,
    NODES,
    NUMBERS,
    OPERATORS,
    Account,
    Node,
    NodeName,
    NodeStatus,
    NumberOf,
    number_key,
)
from dds.ledger.requirements import capacity_least
from dds.ledger.rules import voters
from dds.ledger.rules.locations import survey_of
from dds.ledger.rules.operators import managed_node, require_ascending, require_free, working_operator
from dds.ledger.rules.standing import forgive_misses
from dds.ledger.state import State
from dds.placement.roles import STORAGE_ROLES
from dds.placement.subnet import UNOBSERVED
from dds.primitives.ids import short_id
from dds.primitives.keys import verify_tagged
from dds.primitives.units import human_bytes
from dds.wire.discovery import ROLES
from dds.wire.ledger import CONSENT_TAG, NODES_MAX, NameNode, RegisterNode, RetireNode, SetAsk, SetRoles, Tx

NODES_PER_OPERATOR_MAX: Final = 1024


def register_node(state: State, tx: Tx, body: RegisterNode) -> None:
    operator = working_operator(state, tx.sender)
    _require_roles(body.roles)
    require(state.node_number(body.node_id) is None, "node-known", f"node {short_id(body.node_id)} is already registered")
    number = state.chain.nodes
    require(number < NODES_MAX, "too-many-nodes", f"the ledger has room for {NODES_MAX} nodes")
    require(
        len(operator.nodes) < NODES_PER_OPERATOR_MAX,
        "too-many-nodes",
        f"an operator may have at most {NODES_PER_OPERATOR_MAX} nodes",
    )
    require(
        any(verify_tagged(body.node_id, body.consent, CONSENT_TAG, name, tx.sender) for name in state.signed_networks),
        "no-consent",
        "the node's signature over the operator's account is invalid",
    )
    _require_capacity(state, body.roles, body.capacity_bytes)
    debit(state, last_heir(state, tx.sender), body.pool, "pool-funded", node=number, detail="collateral pool")
    if state.find(ACCOUNTS, body.node_id) is None:  # nodes send transactions of their own
        state.put(ACCOUNTS, body.node_id, Account())
    state.put(OPERATORS, tx.sender, replace(operator, nodes=(*operator.nodes, number)))
    state.put(NUMBERS, body.node_id, NumberOf(number))
    state.set_chain(nodes=number + 1)
    state.put(NODES, number_key(number), _entry(state, tx, number, body))
    voters.update(state, tx.sender, new_nodes=1)
    state.emit("node-registered", node=number, detail=f"{'+'.join(body.roles)} in {body.region}")


def set_ask(state: State, tx: Tx, body: SetAsk) -> None:
    """Also reactivates a faulted node, once all its assignments are freed."""
    node = managed_node(state, tx.sender, body.node)
    require(node.status != NodeStatus.RETIRING, "node-retiring", f"node {node.number} is leaving")
    require(
        body.capacity_bytes >= node.promised_bytes,
        "capacity-promised",
        f"the node holds {human_bytes(node.promised_bytes)}, more than {human_bytes(body.capacity_bytes)}; "
        "'dds node set --capacity' on its machine hands over the excess",
    )
    _require_capacity(state, node.roles, body.capacity_bytes)
    if node.status == NodeStatus.FAULTED and node.assignments == 0:
        require_free(state, state.get(OPERATORS, node.operator, "no-such-operator", "operator"))
        node = replace(node, status=int(NodeStatus.ACTIVE), fault_epoch=-1, fault_ppm=0, fault_reason="")
        forgive_misses(state, node.number)
        state.emit("node-back", node=node.number)
    state.put_node(
        replace(
            node,
            ask_price=body.ask_price,
            capacity_bytes=body.capacity_bytes,
            term_epochs_max=body.term_epochs_max,
        )
    )


def set_roles(state: State, tx: Tx, body: SetRoles) -> None:
    """A node with assignments must keep a storage role, or its daemon would stop serving them and be penalized."""
    node = managed_node(state, tx.sender, body.node)
    _require_roles(body.roles)
    require(
        node.promised_bytes == 0 or not STORAGE_ROLES.isdisjoint(body.roles),
        "still-storing",
        f"node {node.number} holds {human_bytes(node.promised_bytes)} and must keep a storage role until those assignments end",
    )
    _require_capacity(state, body.roles, node.capacity_bytes)
    state.put_node(replace(node, roles=tuple(body.roles)))
    state.emit("node-roles", node=node.number, detail=f"{'+'.join(body.roles)}, before {'+'.join(node.roles)}")


def name_node(state: State, tx: Tx, body: NameNode) -> None:
    """Readers check the name's characters. A rule must not: Unicode's tables differ between versions of Python."""
    named = managed_node(state, tx.sender, body.node)
    if body.name:
        state.put(NAMES, named.node_id, NodeName(body.name))
    elif state.find(NAMES, named.node_id) is not None:
        state.delete(NAMES, named.node_id)


def retire_node(state: State, tx: Tx, body: RetireNode) -> None:
    node = managed_node(state, tx.sender, body.node)
    require(
        node.status == NodeStatus.ACTIVE,
        "node-not-active",
        f"node {node.number} is {NodeStatus(node.status).name.lower()}",
    )
    state.put_node(replace(node, status=int(NodeStatus.RETIRING)))
    state.emit("node-retiring", node=node.number)


def _entry(state: State, tx: Tx, number: int, body: RegisterNode) -> Node:
    return Node(
        number=number,
        node_id=body.node_id,
        operator=tx.sender,
        payout=body.payout,
        roles=tuple(body.roles),
        region=body.region,
        subnet=body.subnet if survey_of(state) is None else UNOBSERVED,
        registered_epoch=state.epoch,
        capacity_bytes=body.capacity_bytes,
        ask_price=body.ask_price,
        term_epochs_max=body.term_epochs_max,
        pool_free=body.pool,
    )


def _require_roles(roles: list[str]) -> None:
    require_ascending(roles, "roles")
    require(ROLES.issuperset(roles), "unknown-role", f"valid roles are {', '.join(sorted(ROLES))}")


def _require_capacity(state: State, roles: Sequence[str], offered: int) -> None:
    least = capacity_least(state.params, roles)
    text = f"a storage node must offer at least {human_bytes(least)} on this network, not {human_bytes(offered)}"
    require(offered >= least, "too-small", text)
