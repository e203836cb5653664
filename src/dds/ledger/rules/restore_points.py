"""An account's restore points. Its key can overwrite heads and logs, but can only append to these.

Source: docs/spec/undo.md, "Restore points".
"""

from __future__ import annotations

from typing import Final

from dds.ledger.faults import require
from dds.ledger.notice import notice_epochs
from dds.ledger.point_records import PointSeries, RestorePoint, point_id, series_id
from dds.ledger.records import NOTICES, POINT_SERIES, RESTORE_POINTS
from dds.ledger.rules.rates import rent_of
from dds.ledger.state import State
from dds.wire.ledger import MarkRestorePoint, Tx

POINTS_MAX: Final = 4096  # of one series: one every five minutes for 14 days
PRUNED_MAX: Final = 16  # points that one transaction deletes


def mark_restore_point(state: State, tx: Tx, body: MarkRestorePoint) -> None:
    name = series_id(tx.sender, body.scope)
    series = state.find(POINT_SERIES, name) or PointSeries()
    period = notice_epochs(state.params, state.find(NOTICES, tx.sender), state.epoch)
    clock = rent_of(state).clock
    first = _prune(state, name, series, clock - period)
    # A full series refuses the new point, so that a flood cannot push out the ones before it.
    require(series.end - first < POINTS_MAX, "too-many-points", f"at most {POINTS_MAX} restore points in one notice period")
    state.put(RESTORE_POINTS, point_id(name, series.end), RestorePoint(state.epoch, body.note, clock, state.time_ms))
    state.put(POINT_SERIES, name, PointSeries(first, series.end + 1))


def _prune(state: State, name: bytes, series: PointSeries, before_clock: int) -> int:
    """Delete the points that were superseded before a value of the rent clock, and return the first that is left."""
    first = series.first
    while first < series.first + PRUNED_MAX:
        successor = state.find(RESTORE_POINTS, point_id(name, first + 1))
        if successor is None or successor.clock >= before_clock:
            break
        state.delete(RESTORE_POINTS, point_id(name, first))
        first += 1
    return first
