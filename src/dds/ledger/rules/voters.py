"""Who votes on rules and hosts: operators with a node that is not gone, by their bond.

From rules 8 on the list is one entry, so that a client without a ledger can check an appointment with one proof. It follows
bonding and registration at once, and slashes and silence at the end of the epoch. Source: docs/spec/hosts.md, "Voters".
"""

from __future__ import annotations

from bisect import bisect_left

from msgspec.structs import replace

from dds.ledger.host_records import Hosting, Voters
from dds.ledger.records import HOSTING, OPERATORS, VOTERS
from dds.ledger.rules.standing import is_gone
from dds.ledger.state import State
from dds.ledger.versions import Rules


def bonds_of(state: State) -> tuple[dict[bytes, int], int]:
    """The voters' bonds by account, and the number of their nodes.

    From rules 7 on, nodes that are gone do not count: over the years their bonds would outweigh those of active ones.
    """
    bonds: dict[bytes, int] = {}
    nodes, params = 0, state.params
    for node, operator, standing in state.members():
        if not is_gone(standing, params):
            bonds[node.operator] = operator.bond if operator else 0
            nodes += 1
    return bonds, nodes


def recount(state: State, _ending: int = 0, _beginning: int = 0) -> None:
    """An epoch step."""
    if state.rules >= Rules.V8:
        count(state)


def count(state: State) -> None:
    bonds, nodes = bonds_of(state)
    _store(state, tuple(sorted(each for each in bonds.items() if each[1])), nodes)


def update(state: State, account: bytes, new_nodes: int = 0) -> None:
    """Call this after an operator's bond or nodes have changed."""
    if state.rules < Rules.V8:
        return
    operator, bonds = state.find(OPERATORS, account), (state.find(VOTERS) or Voters()).bonds
    assert operator is not None
    at = bisect_left(bonds, (account, 0))
    is_listed = at < len(bonds) and bonds[at][0] == account
    has_node = any(not is_gone(standing, state.params) for _, _, standing in state.members_of(operator.nodes))
    own = ((account, operator.bond),) if has_node and operator.bond else ()
    _store(state, bonds[:at] + own + bonds[at + is_listed :], (state.find(HOSTING) or Hosting()).nodes + new_nodes)


def _store(state: State, bonds: tuple[tuple[bytes, int], ...], nodes: int) -> None:
    hosting, is_changed = state.find(HOSTING) or Hosting(), bonds != (state.find(VOTERS) or Voters()).bonds
    if is_changed:
        state.put(VOTERS, b"", Voters(bonds))
    if is_changed or nodes != hosting.nodes:
        state.put(HOSTING, b"", replace(hosting, revision=hosting.revision + is_changed, nodes=nodes))
