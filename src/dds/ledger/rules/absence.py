"""Absence: how a node announces one, and how it regains its standing after any.

An announced absence spares the node's score and collateral. Its shares stay only where segments can wait (ledger/danger.py).
A node that does not return pays what it would have paid without the announcement. A declared rebuild is an
absence of the data. Source: docs/spec/ledger.md, "Absence".
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from msgspec.structs import replace

from dds.ledger.faults import require
from dds.ledger.params import EPOCHS_PER_YEAR, Params
from dds.ledger.records import STANDINGS, Absence, NodeStatus, Standing, number_key
from dds.ledger.rules.operators import managed_node
from dds.ledger.rules.slashing import take_unlocked
from dds.ledger.rules.standing import is_offline, is_rebuilding, is_suspended, standing_of
from dds.ledger.state import State
from dds.primitives.amounts import duration_text
from dds.primitives.money import share_ppm
from dds.primitives.units import MIB
from dds.wire.ledger import AnnounceAbsence, DeclareRebuild, PauseIntake, Tx

ABSENCE_EPOCHS_MAX: Final = 14 * 24
YEAR_EPOCHS_MAX: Final = 28 * 24  # of all absences that ended in the last year
COUNTED_EPOCHS_MIN: Final = 24  # for each absence, which bounds their number
REBUILD_LEASE_EPOCHS: Final = 7 * 24  # so a node that vanishes pays before its bond can be released
REBUILT_BYTES_PER_EPOCH: Final = 768 * MIB  # 10 + 6 over 20 Mbit/s
STEADY_EPOCHS: Final = 24  # without a miss or a silence, after which earlier downtime is forgotten


def announce_absence(state: State, tx: Tx, body: AnnounceAbsence) -> None:
    node, standing, params = managed_node(state, tx.sender, body.node), standing_of(state, body.node), state.params
    require(node.status == NodeStatus.ACTIVE, "node-not-active", f"node {node.number} is retired or faulted")
    require(
        not is_rebuilding(standing), "rebuilding", f"node {node.number} is rebuilding, which excuses it for a week at a time"
    )
    if standing.absence is None:
        require(body.epochs > 0, "no-absence", f"node {node.number} has announced no absence")
        is_running = standing.missed_in_row <= params.missed_in_row_free and not is_offline(standing, params)
        require(is_running, "already-absent", "an absence must be announced while the node still passes its audits")
    absence = standing.absence or Absence(state.epoch + 1, 0, node.pool_locked)
    end = state.epoch + 1 + body.epochs if body.epochs else min(state.epoch, absence.end_epoch)
    most = min(ABSENCE_EPOCHS_MAX, epochs_left(standing, absence.first_epoch))
    this, each, year = (duration_text(epochs * params.epoch_ms) for epochs in (most, ABSENCE_EPOCHS_MAX, YEAR_EPOCHS_MAX))
    limits = f"this absence can last {this} at most; the limits are {each} at a time and {year} in a year"
    require(end - absence.first_epoch <= most, "absence-too-long", limits)
    state.put(STANDINGS, number_key(node.number), replace(standing, absence=replace(absence, end_epoch=end)))
    state.emit("absence", node=node.number, detail=f"until epoch {end}")


def declare_rebuild(state: State, tx: Tx, body: DeclareRebuild) -> None:
    """Unlike an absence it may begin late: a node cannot know when its disk will fail, and does not run without it."""
    node = managed_node(state, tx.sender, body.node)
    standing = standing_of(state, node.number)
    require(node.status == NodeStatus.ACTIVE, "node-not-active", f"node {node.number} is retired or faulted")
    absence = standing.absence or Absence(state.epoch, 0, node.pool_locked)
    if not absence.rebuild_limit:
        require(not body.is_finished, "no-absence", f"node {node.number} has declared no rebuild")
        has_allowance = _epochs_used(standing, state.epoch) < YEAR_EPOCHS_MAX + ABSENCE_EPOCHS_MAX
        require(has_allowance, "absence-too-long", f"node {node.number} has been absent or rebuilding too long within a year")
        epochs = min(EPOCHS_PER_YEAR, ABSENCE_EPOCHS_MAX + node.promised_bytes // REBUILT_BYTES_PER_EPOCH)
        absence = replace(absence, rebuild_limit=state.epoch + epochs)
    if body.is_finished:
        end = min(state.epoch, absence.end_epoch)
    else:
        require(state.epoch < absence.rebuild_limit, "absence-too-long", f"the rebuild had until epoch {absence.rebuild_limit}")
        end = min(absence.rebuild_limit, max(absence.end_epoch, state.epoch + REBUILD_LEASE_EPOCHS))
    # A sign of life: its operator keeps its vote.
    state.put(STANDINGS, number_key(node.number), replace(standing, silent=0, absence=replace(absence, end_epoch=end)))
    state.emit("absence", node=node.number, detail=f"rebuilding until epoch {end}")


def epochs_left(standing: Standing, epoch: int) -> int:
    """The part of a year's allowance that past absences have not used."""
    return max(0, YEAR_EPOCHS_MAX - _epochs_used(standing, epoch))


def _epochs_used(standing: Standing, epoch: int) -> int:
    return sum(max(COUNTED_EPOCHS_MIN, end - first) for first, end in _recent(standing, epoch))


def _recent(standing: Standing, epoch: int) -> list[tuple[int, int]]:
    return [(first, end) for first, end in standing.past_absences if end + EPOCHS_PER_YEAR > epoch]


def pause_intake(state: State, tx: Tx, body: PauseIntake) -> None:
    number = managed_node(state, tx.sender, body.node).number
    state.put(STANDINGS, number_key(number), replace(standing_of(state, number), is_paused=body.is_paused))
    state.emit("intake", node=number, detail="paused" if body.is_paused else "resumed")


def review_returns(state: State, epoch: int, missed: Collection[int]) -> None:
    """Count a judged epoch for the nodes that are or were absent. One that has no shares shows by heartbeats that it runs."""
    params = state.params
    for node, _, before in [each for each in state.members() if _has_been_absent(each[2])]:
        is_up = node.status != NodeStatus.FAULTED and node.number not in missed and 2 * before.silent <= params.offline_epochs
        after = replace(before, steady=before.steady + 1 if is_up else 0)
        if after.absence is not None:
            after = _reviewed(state, node.number, after, after.absence, epoch)
        if after.steady >= STEADY_EPOCHS:
            if after.windows != after.windows_judged:
                state.emit("downtime-forgotten", node=node.number)
            after = replace(after, steady=0, windows_judged=after.windows, missed_in_row=0)
        if after != before:
            state.put(STANDINGS, number_key(node.number), after)


def _has_been_absent(standing: Standing) -> bool:
    return bool(standing.missed_in_row or standing.steady or standing.absence or standing.windows != standing.windows_judged)


def _reviewed(state: State, number: int, standing: Standing, absence: Absence, epoch: int) -> Standing:
    """End an absence if the node runs after its end, has run for a day after an early return, or is a day overdue."""
    params = state.params
    is_back = standing.steady > 0 if epoch >= absence.end_epoch else absence.has_left and standing.steady >= STEADY_EPOCHS
    if not is_back and epoch < absence.end_epoch + params.down_epochs:
        return replace(standing, absence=replace(absence, has_left=absence.has_left or is_offline(standing, params)))
    if not is_back:  # the shares that it still holds are slashed when they are replaced
        spared = share_ppm(max(0, absence.collateral - state.node(number).pool_locked), params.down_slash_ppm)
        take_unlocked(state, number, spared, reason="not back after an announced absence")
    elif absence.rebuild_limit:  # without shares it has passed no audit, and its next miss must not make it gone
        standing = replace(standing, missed_in_row=0)
    state.emit("absence-ended", node=number, detail="the node is back" if is_back else "the node is overdue")
    past = (*_recent(standing, epoch), (absence.first_epoch, min(absence.end_epoch, epoch)))
    return replace(standing, absence=None, past_absences=past)


def suspended_until(standing: Standing, params: Params, epoch: int) -> int:
    """The latest epoch in which a suspension ends, if the node runs from now on."""
    length, end = params.downtime_window_epochs, epoch
    while is_suspended(standing, params, end):
        end = (end // length + 1) * length
    waits = STEADY_EPOCHS - standing.steady if standing.steady else STEADY_EPOCHS + 2  # two epochs await their verdicts
    return min(end, epoch + waits)
