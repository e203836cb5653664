"""Decides which holders of a head or a log may vote, and when a non-voting holder has caught up. No I/O.

A new holder has no vote. A restarted one is in doubt, since it cannot tell whether its disk was restored from a backup. It
compares its state with every holder that answers in time. That finds every acknowledged write unless all its copies are lost or
unreachable; the rules here add a margin. Source: docs/spec/heads.md, "Who counts".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Final, NamedTuple, Protocol, TypeVar

from dds.ledger.records import Holding, Segment, receipt_contract
from dds.primitives.ids import NodeID
from dds.wire.ledger import StripeRun
from dds.wire.standing import UNDATED, Seat, Standing

FIRST: Final = b""  # the assignment of a holder that has had its share since the anchor was stored
UNNOTICED_MAX: Final = 3  # holders that may be reverted to a snapshot at once, however late the others answer


class Voice(Protocol):
    """The part of a holder's answer that describes the holder."""

    @property
    def joined(self) -> bytes: ...

    @property
    def standing(self) -> Standing: ...


V = TypeVar("V", bound=Voice)


class Holder(NamedTuple):
    share: int  # its fragment index
    node: NodeID
    assignment: bytes = FIRST


class Encoding(NamedTuple):
    """One registration of an anchor on the ledger."""

    root: bytes = b""
    epoch: int = UNDATED
    copies: int = 0  # m + 1

    def has(self, seat: Seat) -> bool:
        return seat.root == self.root and seat.epoch in (self.epoch, UNDATED)


class Group(NamedTuple):
    """The holders of an anchor of `width` shares. `former_width` is its width before a re-encoding, or 0."""

    width: int
    holders: tuple[Holder, ...]
    former_width: int = 0
    encoding: Encoding | None = None  # None: membership rests on the nodes' own claims
    former: Encoding | None = None

    @property
    def nodes(self) -> list[NodeID]:
        return list(dict.fromkeys(each.node for each in self.holders))

    def place_of(self, node: bytes) -> Holder | None:
        return next((each for each in self.holders if each.node == node), None)

    def voters(self, answers: Mapping[NodeID, V]) -> list[tuple[int, V]]:
        """The share and answer of each original or caught-up holder, including those in doubt."""
        answered = ((each, answers[each.node]) for each in self.holders if each.node in answers)
        return [(each.share, answer) for each, answer in answered if may_vote(each, answer)]

    def votes(self, answers: Mapping[NodeID, V], is_yes: Callable[[V], bool] = lambda answer: True) -> int:
        """Count the shares with a yes vote. A holder in doubt counts only if all answer, since it then has nothing to learn."""
        voters = self.voters(answers)
        is_complete = self.encoding is not None and len(voters) == self.width
        return len({share for share, answer in voters if (is_complete or answer.standing.is_sure) and is_yes(answer)})

    def should_compare(self, node: NodeID, answer: Voice) -> bool:
        """Whether comparing with the others may give this holder the vote that it lacks."""
        place = self.place_of(node)
        return place is not None and not (may_vote(place, answer) and answer.standing.is_sure)


def may_vote(holder: Holder, answer: Voice) -> bool:
    return holder.assignment in (FIRST, answer.joined) and not answer.standing.is_retired


def is_heard(copies: int, silent: int) -> bool:
    """Whether a writer may stop waiting for `silent` unreachable holders, if each acknowledged write has `copies` copies."""
    return not silent or copies - silent > UNNOTICED_MAX


def has_caught_up(
    group: Group, quorum: int, former_quorum: int, answers: Mapping[NodeID, Voice], *, is_overdue: bool = False
) -> bool:
    """Whether a holder may vote once it has copied everything from these nodes.

    `answers` includes its own, and `group` was read before they were requested. `is_overdue`: it has tried for so long that a
    bare quorum of nodes in doubt must suffice.
    """

    def suffices(voices: Iterable[tuple[object, Voice]], width: int, needed: int) -> bool:
        kept = [(share, answer) for share, answer in voices if answer.standing.seat is not None or answer.standing.is_sure]
        sure = {share for share, answer in kept if answer.standing.is_sure}
        return len(sure) >= needed or _has_margin(len({share for share, _ in kept}), width, needed, is_overdue)

    voters = group.voters(answers)
    if suffices(voters, group.width, quorum):
        return True
    present = len({each.share for each in group.holders if each.node in answers})
    if not _has_margin(present, group.width, quorum, is_overdue):  # the absent holders may have accepted writes
        return False
    seated = _seated(group.encoding, answers)
    if suffices(seated, group.width, quorum) or (present == group.width and (voters or seated)):
        return True
    if not group.former_width:
        return False
    formers = [*_seated(group.former, answers), *_unseated_formers(group, answers)]
    stayed = [(-1 - share, answer) for share, answer in voters if group.former and group.former.root in answer.standing.roots]
    formers += [each for each in stayed if all(each[1] is not other for _, other in formers)]  # their former seats are replaced
    if suffices(formers, group.former_width, former_quorum):
        return True
    # The anchor moved again before a quorum of the former holders had caught up.
    stored = sum(group.former is not None and group.former.root in answer.standing.roots for answer in answers.values())
    if not _has_margin(stored, group.former_width, former_quorum, is_overdue):
        return False
    earlier = _earlier_seat(group, answers.values())
    return bool(formers) or (
        earlier is not None and suffices(_seated(Encoding(earlier.root, earlier.epoch), answers), earlier.width, earlier.quorum)
    )


def is_handed_over(group: Group, quorum: int, answers: Mapping[NodeID, Voice]) -> bool:
    """Whether a former holder may delete its replica: a quorum votes, and no holder that answers is still to copy."""
    return group.votes(answers) >= quorum and len(group.voters(answers)) == len(answers.keys() & set(group.nodes))


def _has_margin(heard: int, width: int, needed: int, is_overdue: bool) -> bool:
    """Require one answer more than needed, since one responder may have lost its state."""
    return heard >= (needed if is_overdue else min(needed + 1, width))


def _seated(encoding: Encoding | None, answers: Mapping[NodeID, Voice]) -> list[tuple[object, Voice]]:
    seats = ((answer.standing.seat, answer) for answer in answers.values())
    return [(seat.share, answer) for seat, answer in seats if seat and encoding and encoding.has(seat)]


def _unseated_formers(group: Group, answers: Mapping[NodeID, Voice]) -> list[tuple[object, Voice]]:
    """Former holders whose replicas were stored without a seat."""

    def is_former(node: NodeID, answer: Voice) -> bool:
        is_outside = group.place_of(node) is None
        return answer.standing.seat == Seat() and (
            is_outside or (group.former is not None and group.former.root in answer.standing.roots)
        )

    return [(node, answer) for node, answer in answers.items() if is_former(node, answer)]


def _earlier_seat(group: Group, answers: Iterable[Voice]) -> Seat | None:
    """The latest encoding before the former one, as most of its holders report it: the ledger no longer has it."""
    known = [each for each in (group.encoding, group.former) if each is not None]
    seats = [
        seat
        for seat in (answer.standing.seat for answer in answers)
        if seat and seat.root and not any(each.has(seat) for each in known)
    ]
    said = Counter(Seat(seat.root, seat.epoch, 0, seat.width, seat.quorum) for seat in seats)
    return max(said, key=lambda seat: (seat.epoch, said[seat]), default=None)


def registered_group(entry: Segment, node_ids: Mapping[int, NodeID]) -> Group:
    """Build the group from the anchor's ledger entry. `node_ids` maps the numbers of its active holders to NodeIDs."""
    holders = tuple(
        Holder(
            share, node_ids[each.node], receipt_contract(entry.reservation, each.draw) if each.draw or entry.former else FIRST
        )
        for share, each in enumerate(entry.assignments)
        if each.state == Holding.ACTIVE
    )
    encoding = Encoding(entry.segment_root, entry.registered_epoch, entry.stripes[0].m + 1)
    if (old := entry.former) is None:
        return Group(_width(entry.stripes), holders, 0, encoding)
    former = Encoding(old.segment_root, old.registered_epoch, old.stripes[0].m + 1)
    return Group(_width(entry.stripes), holders, _width(old.stripes), encoding, former)


def _width(stripes: Iterable[StripeRun]) -> int:
    return max(run.k + run.m for run in stripes)


def claimed_group(claims: Mapping[NodeID, tuple[int, bytes]]) -> Group | None:
    """Build the group without a ledger, from the width and shares that each node claims. None if no node has a share."""
    widths = Counter(width for width, shares in claims.values() if shares)
    if not widths:
        return None
    width = max(widths, key=lambda each: (widths[each], each))
    return Group(width, tuple(Holder(shares[0], node) for node, (said, shares) in claims.items() if shares and said == width))
