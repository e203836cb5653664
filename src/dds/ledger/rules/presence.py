"""Liveness: signs of life, and what follows when they stop.

A holder shows that it is alive by passing audits, a witness by reporting, and any other node by a heartbeat. Only epochs that a
quorum judged count as silence, so an outage of the ledger counts against nobody. Silence costs no money and no score:

    `offline_epochs`   the node is not selected and its ask does not count, until its next sign of life
    `gone_epochs`      its operator's bond no longer votes. A node without shares retires, until it is heard

seats.py handles seats in the committee. Source: docs/spec/ledger.md, "Signs of life".
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from msgspec.structs import replace

from dds.ledger.faults import Refused
from dds.ledger.records import STANDINGS, NodeStatus, Seat, Standing, number_key
from dds.ledger.rules import seats
from dds.ledger.rules.slashing import fault_node
from dds.ledger.rules.standing import is_gone, is_offline, standing_of
from dds.ledger.rules.upgrade import decide
from dds.ledger.state import State
from dds.wire.ledger import Heartbeat, Tx

SILENT: Final = "retired after a long silence"


def is_heartbeat_due(standing: Standing | None, seat: Seat | None, *, is_audited: bool) -> bool:
    """Whether a running node should send a heartbeat. A node that fails its audits rightly counts as offline."""
    return (standing is not None and standing.silent > 0 and not is_audited) or (seat is not None and seat.unheard > 0)


def heartbeat(state: State, tx: Tx, _body: Heartbeat) -> None:
    number = state.node_number(tx.sender)
    if number is None:
        raise Refused("not-a-node", "the sender is not a registered node")
    _hear(state, number)
    seats.hear(state, number)


def count_silence(state: State, heard: Collection[int], node_count: int) -> None:
    """Count a judged epoch for the `node_count` nodes that it began with; those in `heard` passed or reported."""
    params = state.params
    most = max(params.offline_epochs, params.gone_epochs)  # beyond this, a dead node causes no more writes
    counted = [(node.number, standing) for node, _, standing in state.members() if standing.silent < most]
    is_any_gone = False
    for number, standing in counted:
        if number < node_count and number not in heard:
            silent = standing.silent + 1
            state.put(STANDINGS, number_key(number), replace(standing, silent=silent))
            is_any_gone = is_any_gone or silent == params.gone_epochs
            if silent == params.offline_epochs:
                state.emit("node-offline", node=number, detail=f"no sign of life for {silent} epochs")
    for number in sorted(heard):
        _hear(state, number)
    _retire_gone(state)
    if is_any_gone:
        decide(state)


def _retire_gone(state: State) -> None:
    """A holder is faulted by its missed audits. One whose shares were repaired elsewhere is no longer audited."""
    params = state.params
    gone = [node for node, _, standing in state.members() if standing.silent and is_gone(standing, params)]
    for node in gone:
        if node.status == NodeStatus.ACTIVE and not node.assignments:
            fault_node(state, node.number, 0, SILENT)


def _hear(state: State, number: int) -> None:
    standing = standing_of(state, number)
    if is_gone(standing, state.params) and (node := state.node(number)).fault_reason == SILENT:
        state.put_node(replace(node, status=int(NodeStatus.ACTIVE), fault_epoch=-1, fault_reason=""))
        state.emit("node-back", node=number)
    if standing.silent:
        state.put(STANDINGS, number_key(number), replace(standing, silent=0))
    if is_offline(standing, state.params) and not is_offline(replace(standing, silent=0), state.params):
        state.emit("node-online", node=number)
