"""The garbage-collection rule for a share that the ledger no longer assigns to a node.

An intact share is deleted only after its replacement has been proven, or some time after its payment has ended. The
share's state is derived from ledger entries alone. node/keep/assignment_tracker.py decides whether to trust the ledger; the
store sets the trash window.

    ledger state                                                      fate       may be deleted
    the share is assigned to this node                                ASSIGNED   no
    the index has no holder, or the new encoding has too few          ALONE      no
    a replacement exists but has not passed an audit, or now fails    UNPROVEN   no
    a working key replaced it, and its notice and prepaid time last   FORMER     no
    every replacement has passed an audit since it was assigned       REPLACED   after release_epochs
    nobody pays for the segment, or it has no entry                   ENDED      as `retention_of` says; for a waiting
                                                                                 upload, after release_epochs

Source: docs/spec/tiering.md, "Garbage collection".
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Final, NamedTuple

from dds.ledger import rent
from dds.ledger.notice import ALL_STRIPES, discard_epoch, expired_epochs, stripes_at
from dds.ledger.params import DEVNET_GRACE_MS, Params
from dds.ledger.records import Assignment, Ended, Holding, Node, NodeStatus, Segment, Standing
from dds.ledger.replaced_records import Replaced, prepaid_end
from dds.ledger.rules.standing import passes_in
from dds.ledger.tiering import open_lease
from dds.protocol.repair.policy import VERDICT_EPOCHS

GRACE_MS: Final = Params().grace_ms
TRIAL_GRACE_MS: Final = DEVNET_GRACE_MS


class Fate(Enum):
    """A share's state according to the ledger. The values are metric labels."""

    ASSIGNED = "assigned"
    ALONE = "alone"
    UNPROVEN = "unproven"
    FORMER = "former"
    REPLACED = "replaced"
    ENDED = "ended"


@dataclass(frozen=True, slots=True)
class Holder:
    """The ledger's entries for a node that replaces this one."""

    node: Node | None
    standing: Standing | None


class Retention(NamedTuple):
    """How long an ended share stays. By default: for the grace period, and then in the trash."""

    is_expired: bool = False  # nobody decided its end, so it stays for `expired_epochs`
    discard_epoch: int | None = None  # the end of its notice, when it goes without grace or trash


@dataclass(frozen=True, slots=True)
class Noted:
    """How long a share has been continuously unassigned."""

    since_epoch: int
    ended_epochs: int = 0  # epochs that the node has seen since the term ended
    retention: Retention = field(default_factory=Retention)


def asked_about(segment: Segment | None, root: bytes, place: int, number: int) -> set[int]:
    """The nodes whose entries `fate_of` needs."""
    is_ours = _is_assigned(segment, root, place, number)
    return set() if is_ours else {each.node for each in _successors(segment, root, place).values()}


def fate_of(
    segment: Segment | None, root: bytes, place: int, number: int, epoch: int, params: Params, holders: Mapping[int, Holder]
) -> Fate:
    """The state of share (`root`, `place`) on node `number`. `holders` must cover the nodes of `asked_about`."""
    if _is_assigned(segment, root, place, number) or _is_awaited_by_move(segment, root, number, epoch):
        return Fate.ASSIGNED
    is_same = segment is not None and segment.segment_root == root
    if segment is None or _has_ended(segment, epoch) or (is_same and not _is_needed(segment, place)):
        return Fate.ENDED
    there = {at: each for at, each in _successors(segment, root, place).items() if _is_held(each, holders)}
    if not there or not (is_same or _is_enough(segment, there)):
        return Fate.ALONE
    return Fate.REPLACED if all(_has_proven(each, holders, epoch, params) for each in there.values()) else Fate.UNPROVEN


def _successors(segment: Segment | None, root: bytes, place: int) -> dict[int, Assignment]:
    """The assignments that replace the share, by index: that of its index, or all of them if the segment was re-encoded."""
    if segment is None:
        return {}
    places = range(len(segment.assignments)) if segment.segment_root != root else [place]
    return {at: each for at in places for each in segment.assignments[at : at + 1] if each.state != Holding.FREED}


def _is_assigned(segment: Segment | None, root: bytes, place: int, number: int) -> bool:
    """Whether the share is assigned to this node: active, draining, or pending its receipt."""
    if segment is None or segment.segment_root != root:
        return False
    return any(each.node == number for each in _successors(segment, root, place).values())


def was_assigned(ended: Ended, root: bytes, place: int, number: int) -> bool:
    """Whether this node held the share when its segment ended."""
    return _is_assigned(ended.segment, root, place, number)


def restorable_fate(replaced: Replaced | None, root: bytes, place: int, number: int, clock: int) -> Fate | None:
    """Overrides `fate_of` for an unassigned share to which its owner can return. Beyond its prepaid time it has expired."""
    segments = [each.segment for each in replaced.encodings] if replaced else []
    ends = [prepaid_end(each) for each in segments if _is_assigned(each, root, place, number)]
    return None if not ends else Fate.FORMER if clock < max(ends) else Fate.ENDED


def _is_awaited_by_move(segment: Segment | None, root: bytes, number: int, epoch: int) -> bool:
    """Whether the share belongs to the encoding that an open lease is moving to this node."""
    lease = open_lease(segment, epoch)
    if segment is None or segment.tiering is None or lease is None:
        return False
    return root == segment.tiering.other.segment_root and number in (*lease.chosen, *lease.spares)


def _has_ended(segment: Segment, epoch: int) -> bool:
    """Whether the last paid epoch of every sponsor is closed, even if the segment has not been settled since."""
    return all(entry.end_epoch < epoch for entry in segment.sponsors)


def _is_needed(segment: Segment, place: int) -> bool:
    return rent.stripes_bytes(segment.stripes, place, segment.released) > 0


def _is_held(assignment: Assignment, holders: Mapping[int, Holder]) -> bool:
    """A node that cheated or was offline too long does not count: the next transaction on the segment removes it."""
    node = holders[assignment.node].node
    return node is not None and node.status != NodeStatus.FAULTED


def _is_enough(segment: Segment, there: Mapping[int, Assignment]) -> bool:
    """Whether these indices suffice alone: k fragments plus half of the parity of each paid stripe."""
    paid = [run for number, run in rent.shapes(segment.stripes) if not segment.released >> number & 1]
    return all(sum(at < run.k + run.m for at in there) >= run.k + (run.m + 1) // 2 for run in paid)


def _has_proven(assignment: Assignment, holders: Mapping[int, Holder], epoch: int, params: Params) -> bool:
    """Whether the node has passed an audit since it got the share, and lately: during an outage nobody has."""
    standing = holders[assignment.node].standing
    if standing is None or assignment.state == Holding.PENDING or standing.missed_in_row > params.missed_in_row_free:
        return False
    return has_passed_lately(standing, assignment, epoch, params)


def has_passed_lately(standing: Standing, assignment: Assignment, epoch: int, params: Params) -> bool:
    first = epoch - VERDICT_EPOCHS - params.missed_in_row_free
    return passes_in(standing, max(assignment.first_epoch, first), epoch)[0] > 0


# -- timing -----------------------------------------------------------------------------------------------------------------


def grace_epochs(params: Params) -> int:
    """The epochs that a node must see after a term ends before it deletes the share; they span at least the grace period."""
    return -(-grace_ms(params) // params.epoch_ms) + 1


def grace_ms(params: Params) -> int:
    """How long a node keeps ended content if the ledger does not say why it ended."""
    return params.grace_ms


def retention_of(segment: Segment | None, ended: Ended | None, root: bytes, place: int) -> Retention:
    """For a share whose fate is ENDED.

    Without a lapse it was never registered, or it ended under rules that cannot tell an expiry from an erasure.
    """
    last = segment or (ended.segment if ended else None)
    if last is None:
        return Retention()
    stripes = stripes_at(last, place) if last.segment_root == root else ALL_STRIPES
    is_claimed = any(each.stripes & stripes for each in last.sponsors) or any(each.stripes & stripes for each in last.lapses)
    discard = discard_epoch(segment, ended, stripes)
    return Retention(is_claimed and discard is None, discard)


def epochs_left(noted: Noted, epoch: int, params: Params) -> int:
    """How much longer an ended share stays. A notice runs on while the node is off, because an erasure has a date."""
    is_expired, discard = noted.retention
    if discard is not None:
        return max(0, discard - epoch)
    return max(0, (expired_epochs(params) + 1 if is_expired else grace_epochs(params)) - noted.ended_epochs)


def may_go(fate: Fate, noted: Noted, epoch: int, params: Params, *, is_short: bool) -> bool:
    """Whether the share may be deleted. `is_short`: a paid upload is waiting for its space."""
    if epoch < noted.since_epoch + params.release_epochs:
        return False
    return fate == Fate.REPLACED or (fate == Fate.ENDED and (is_short or not epochs_left(noted, epoch, params)))


def is_due_here(fate: Fate, noted: Noted, params: Params, *, is_short: bool, epoch: int = 0) -> bool:
    """Whether a share in the trash must be restored and announced again.

    One with an unproven replacement stays in the trash: it was removed for a good reason, and is still served.
    """
    if fate == Fate.ENDED:
        return not is_short and epochs_left(noted, epoch, params) > 0
    return fate in (Fate.ASSIGNED, Fate.ALONE, Fate.FORMER)


def is_revivable(
    segment: Segment | None, fate: Fate, noted: Noted | None, params: Params, *, is_short: bool, epoch: int = 0
) -> bool:
    """Whether the node accepts a new payment for a share, or for its released stripes.

    It then keeps the share while its receipt is valid. It signs only while it would keep it anyway, so that requesting
    receipts does not give free storage.
    """
    if segment is not None:
        return fate == Fate.ASSIGNED and bool(segment.released)
    return fate == Fate.ENDED and is_due_here(fate, noted or Noted(0), params, is_short=is_short, epoch=epoch)
