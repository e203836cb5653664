"""Who votes on rules, hosts and the fund: operators with a node that is not gone, by their bond.

A bond counts only as far as nodes have earned it, so that tokens alone decide nothing.
The list is one entry, so that a client without a ledger can check an appointment with one proof. It follows
bonding and registration at once, and slashes and silence at the end of the epoch. Source: docs/spec/hosts.md, "Voters".
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from typing import Final

from msgspec.structs import replace

from dds.ledger.heirs import is_frozen, last_heir
from dds.ledger.host_records import Hosting, Voters
from dds.ledger.records import HOSTING, OPERATORS, VERDICTS, VOTERS, Node, Standing, Verdicts
from dds.ledger.rules.standing import is_gone
from dds.ledger.state import State

DAY_EPOCHS: Final = 24
FULL_DAYS: Final = 90  # of passed audits, for a node's full weight
NEWCOMER_DAYS: Final = 30  # a node with fewer is a newcomer, unless it is a founder
NEWCOMERS_PERCENT_MAX: Final = 30  # of all votes: too few to block two thirds
FOUNDERS_MAX: Final = 6  # nodes: the three that a network needs are then never outvoted by the rest and the newcomers
FOUNDING_EPOCHS: Final = 7 * DAY_EPOCHS  # from the first node's registration


def bonds_of(state: State) -> tuple[dict[bytes, int], int]:
    """The voters' weights by account, and the number of their nodes.

    Nodes that are gone do not count: over the years their bonds would outweigh those of active ones.
    """
    bonds, nodes = _plain_bonds(state)
    return with_newcomers(*earned_by(state, bonds)), nodes


def _plain_bonds(state: State) -> tuple[dict[bytes, int], int]:
    bonds: dict[bytes, int] = {}
    nodes, params = 0, state.params
    for node, operator, standing in state.members():
        if not is_gone(standing, params):
            bonds[node.operator] = operator.bond if operator else 0
            nodes += 1
    return bonds, nodes


def earned_by(state: State, bonds: dict[bytes, int]) -> tuple[Counter[bytes], Counter[bytes]]:
    """The votes that these operators have through their established nodes, and through newcomers.

    Each node carries up to `bond_min` of its operator's bond, the longest-serving first.
    """
    params, unused, members, newcomers = state.params, dict(bonds), Counter[bytes](), Counter[bytes]()
    first, judged = state.node(0) if bonds else None, (state.find(VERDICTS) or Verdicts(0)).last_epoch
    service = [
        (*_service(node, standing, first or node, judged), node.operator)
        for node, _, standing in state.members()
        if node.operator in bonds and not is_gone(standing, params)
    ]
    for is_member, days, account in sorted(service, reverse=True):
        carried = min(unused[account], max(1, params.bond_min))
        unused[account] -= carried
        (members if is_member else newcomers)[account] += day_votes(carried) * days
    return members, newcomers


def day_votes(bond: int) -> int:
    """The votes that a day of service earns a node that carries this much."""
    return -(-bond // FULL_DAYS)


def newcomers_max(established: int) -> int:
    """The most votes or seats that newcomers get beside so many of the others."""
    return established * NEWCOMERS_PERCENT_MAX // (100 - NEWCOMERS_PERCENT_MAX)


def with_newcomers(members: Counter[bytes], newcomers: Counter[bytes]) -> dict[bytes, int]:
    """Add the newcomers' votes, scaled down to their limit."""
    allowed = newcomers_max(members.total())
    claimed = newcomers.total()
    if 0 < allowed < claimed:
        newcomers = Counter({account: weight * allowed // claimed for account, weight in newcomers.items()})
    return dict(members + newcomers)


def _service(node: Node, standing: Standing, first: Node, judged: int) -> tuple[bool, int]:
    """Whether the node is no newcomer, and its days. It has one without audits, since a quiet network has nothing to prove."""
    is_founder, days = _is_founder(node, first), min(FULL_DAYS, standing.passed // DAY_EPOCHS)
    has_served = is_founder or judged - node.registered_epoch - standing.silent >= DAY_EPOCHS
    return is_founder or days >= NEWCOMER_DAYS, max(days, int(has_served))


def _is_founder(node: Node, first: Node) -> bool:
    """A genesis that has nodes names the founders."""
    is_early = node.number < FOUNDERS_MAX and node.registered_epoch < first.registered_epoch + FOUNDING_EPOCHS
    return node.genesis if first.genesis else is_early


def count_first(state: State) -> None:
    """For a genesis. Its root includes `Hosting.revision`, which counts the plain bonds as a list of their own."""
    _store_bonds(state, *_plain_bonds(state))
    count(state)


def count(state: State, _ending: int = 0, _beginning: int = 0) -> None:
    """Also an epoch step."""
    _store_bonds(state, *bonds_of(state))


def _store_bonds(state: State, bonds: dict[bytes, int], nodes: int) -> None:
    _store(state, tuple(sorted(each for each in bonds.items() if each[1])), nodes)


def update(state: State, account: bytes, new_nodes: int = 0) -> None:
    """Call this after an operator's bond or nodes have changed."""
    operator, bonds = state.find(OPERATORS, account), (state.find(VOTERS) or Voters()).bonds
    assert operator is not None
    at = bisect_left(bonds, (account, 0))
    is_listed = at < len(bonds) and bonds[at][0] == account
    if (is_listed and not new_nodes) or any(number < FOUNDERS_MAX for number in operator.nodes):
        count(state)
    else:  # a new node has no weight yet
        _store(state, bonds, (state.find(HOSTING) or Hosting()).nodes + new_nodes)


def name_signers(state: State, operator: bytes) -> None:
    """Call this when an operator's last heir has changed. A moved root can still sign, and a revoked key cannot."""
    before = state.find(VOTERS) or Voters()
    own = {(operator, key) for key in (operator, last_heir(state, operator)) if not is_frozen(state, key)}
    others = (each for each in before.signers if each[0] != operator)
    state.put(VOTERS, b"", replace(before, signers=tuple(sorted(own.union(others)))))
    hosting = state.find(HOSTING) or Hosting()
    state.put(HOSTING, b"", replace(hosting, revision=hosting.revision + 1))


def _store(state: State, bonds: tuple[tuple[bytes, int], ...], nodes: int) -> None:
    hosting, is_changed = state.find(HOSTING) or Hosting(), bonds != (state.find(VOTERS) or Voters()).bonds
    if is_changed:
        state.put(VOTERS, b"", replace(state.find(VOTERS) or Voters(), bonds=bonds))
    if is_changed or nodes != hosting.nodes:
        state.put(HOSTING, b"", replace(hosting, revision=hosting.revision + is_changed, nodes=nodes))
