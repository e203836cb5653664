"""The garbage-collection rule for a share that the ledger no longer assigns to a node: an intact share is deleted only after
its replacement has been proven, or after its content has ended and the grace period is over.

Derives a share's state from ledger entries alone, and from that state and its age whether the share may be deleted.
node/keep/assignment_tracker.py decides whether to trust the ledger; the store sets the trash window.

    what the ledger says                                                        fate       may go
    it counts on the share here                                                 ASSIGNED   no
    nobody holds the index, or too few hold the encoding that came after        ALONE      no
    somebody does, but an audit has not been passed yet, or not lately          UNPROVEN   no
    everybody who does has passed an audit since he has it                      REPLACED   after release_epochs
    nobody pays for the content any more, or there is no entry of it            ENDED      after its grace; where space is short
                                                                                           after release_epochs

Source: docs/spec/tiering.md, "Letting go".
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Final

from dds.ledger import rent
from dds.ledger.params import DEVNET_GRACE_MS, Params
from dds.ledger.records import Assignment, Holding, Node, NodeStatus, Segment, Standing
from dds.ledger.rules.standing import passes_in
from dds.ledger.tiering import open_lease

GRACE_MS: Final = Params().grace_ms
TRIAL_GRACE_MS: Final = DEVNET_GRACE_MS


class Fate(Enum):
    """What has become of a share, as the ledger has it. The values are metrics' labels."""

    ASSIGNED = "assigned"
    ALONE = "alone"
    UNPROVEN = "unproven"
    REPLACED = "replaced"
    ENDED = "ended"


@dataclass(frozen=True, slots=True)
class Holder:
    """What the ledger says of a node that holds something in this one's place."""

    node: Node | None
    standing: Standing | None


@dataclass(frozen=True, slots=True)
class Noted:
    """How long a share has been unassigned, without a break."""

    since_epoch: int
    ended_epochs: int = 0  # of those that the node saw: since its content's end


def asked_about(segment: Segment | None, root: bytes, place: int, number: int) -> set[int]:
    """The nodes that `fate_of` needs to know of."""
    is_ours = _is_assigned(segment, root, place, number)
    return set() if is_ours else {each.node for each in _successors(segment, root, place).values()}


def fate_of(
    segment: Segment | None, root: bytes, place: int, number: int, epoch: int, params: Params, holders: Mapping[int, Holder]
) -> Fate:
    """Of the share (encoding's root, index) at node `number`. `holders`: by number, at least those of `asked_about`."""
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
    """By index, who has or is to have what the share was for: the index's holder; where the segment was encoded anew, everybody
    who holds some of that."""
    if segment is None:
        return {}
    places = range(len(segment.assignments)) if segment.segment_root != root else [place]
    return {at: each for at in places for each in segment.assignments[at : at + 1] if each.state != Holding.FREED}


def _is_assigned(segment: Segment | None, root: bytes, place: int, number: int) -> bool:
    """Whether the ledger counts on the share here: active, draining, or pending its receipt."""
    if segment is None or segment.segment_root != root:
        return False
    return any(each.node == number for each in _successors(segment, root, place).values())


def _is_awaited_by_move(segment: Segment | None, root: bytes, number: int, epoch: int) -> bool:
    """Whether the share is of the encoding that an open lease is bringing here."""
    lease = open_lease(segment, epoch)
    if segment is None or segment.tiering is None or lease is None:
        return False
    return root == segment.tiering.other.segment_root and number in (*lease.chosen, *lease.spares)


def _has_ended(segment: Segment, epoch: int) -> bool:
    """Its last sponsor's last epoch is closed, whether or not somebody has had it settled since."""
    return all(entry.end_epoch < epoch for entry in segment.sponsors)


def _is_needed(segment: Segment, place: int) -> bool:
    return rent.stripes_bytes(segment.stripes, place, segment.released) > 0


def _is_held(assignment: Assignment, holders: Mapping[int, Holder]) -> bool:
    """A node that was caught, or has been away for too long, is as good as gone: it is let go at the next touch."""
    node = holders[assignment.node].node
    return node is not None and node.status != NodeStatus.FAULTED


def _is_enough(segment: Segment, there: Mapping[int, Assignment]) -> bool:
    """Whether these indices carry the content by themselves: of each stripe k fragments and half of the spare ones."""
    paid = [run for number, run in rent.shapes(segment.stripes) if not segment.released >> number & 1]
    return all(sum(at < run.k + run.m for at in there) >= run.k + (run.m + 1) // 2 for run in paid)


def _has_proven(assignment: Assignment, holders: Mapping[int, Holder], epoch: int, params: Params) -> bool:
    """Whether its node passed an audit that could ask for it, and does not fail now. Only closed epochs have passes."""
    standing = holders[assignment.node].standing
    if standing is None or assignment.state == Holding.PENDING or standing.missed_in_row > params.missed_in_row_free:
        return False
    return passes_in(standing, assignment.first_epoch, epoch)[0] > 0


# -- in time ----------------------------------------------------------------------------------------------------------------


def grace_epochs(params: Params) -> int:
    """How many epochs a node has to see after a content's end before it lets go of it: so many last at least the grace."""
    return -(-grace_ms(params) // params.epoch_ms) + 1


def grace_ms(params: Params) -> int:
    """How long a node with room keeps content after its end."""
    return params.grace_ms


def may_go(fate: Fate, noted: Noted, epoch: int, params: Params, *, is_short: bool) -> bool:
    """`is_short`: the node has hardly any space left; what is paid for comes first then."""
    if epoch < noted.since_epoch + params.release_epochs:
        return False
    return fate == Fate.REPLACED or (fate == Fate.ENDED and (is_short or noted.ended_epochs >= grace_epochs(params)))


def is_due_here(fate: Fate, noted: Noted, params: Params, *, is_short: bool) -> bool:
    """Whether a share that lies in the trash is to be held and announced again. One whose replacement has yet to prove itself
    waits there: it was let go for a good reason, and is still read."""
    if fate == Fate.ENDED:
        return not is_short and noted.ended_epochs < grace_epochs(params)
    return fate in (Fate.ASSIGNED, Fate.ALONE)


def is_revivable(segment: Segment | None, fate: Fate, noted: Noted | None, params: Params, *, is_short: bool) -> bool:
    """Whether the node agrees to be paid again for a share, or for its released stripes. It then keeps the share while its
    receipt holds; it signs only during the grace, so that asking for receipts is no free storage."""
    if segment is not None:
        return fate == Fate.ASSIGNED and bool(segment.released)
    return fate == Fate.ENDED and is_due_here(fate, noted or Noted(0), params, is_short=is_short)
