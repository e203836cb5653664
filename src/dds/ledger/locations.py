"""What the witnesses' votes make of a node's location, and which fragments crowd a subnet.

Pure, so that the rules, witnesses and repairers agree. Source: docs/spec/locations.md.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple, TypeVar

from dds.ledger.awaited import awaited
from dds.ledger.location_records import LocationVote, LocationVotes, Survey
from dds.ledger.records import LANES, Holding, Node, Segment
from dds.placement.subnet import UNOBSERVED

T = TypeVar("T")


class Located(NamedTuple):
    """A node's location, and the votes against it."""

    subnet: str
    region: str
    votes: tuple[LocationVote, ...]


def located(node: Node, votes: LocationVotes | None, survey: Survey | None) -> Located:
    return Located(UNOBSERVED if survey is None else node.subnet, node.region, () if votes is None else votes.votes)


def with_vote(before: Located, vote: LocationVote, committee: Collection[int]) -> Located:
    """Count a vote in place of its witness's earlier one. The votes of witnesses outside the committee are dropped."""
    votes = [vote, *(each for each in before.votes if each.witness != vote.witness and each.witness in committee)]
    subnet = majority((each.subnet for each in votes), committee)
    if subnet is None:  # a node must not keep its subnet by showing each witness another one
        is_refuted = majority((each.subnet != before.subnet for each in votes), committee)
        subnet = UNOBSERVED if is_refuted else before.subnet
    region = majority((each.region for each in votes), committee) or before.region
    against = (each for each in votes if each.subnet != subnet or each.region not in ("", region))
    return Located(subnet, region, tuple(sorted(against, key=lambda each: each.witness)))


def with_database(before: Survey, witness: int, database: bytes, committee: Collection[int]) -> Survey:
    """Count a witness's vote for the address database that it has."""
    votes = {number: each for number, each in before.database_votes if number in committee} | {witness: database}
    agreed = majority(votes.values(), committee)
    named = before.database if agreed is None else agreed
    return Survey(named, tuple(sorted(each for each in votes.items() if each[1] != named)), before.rooms)


def majority(votes: Iterable[T], committee: Collection[int]) -> T | None:
    """What more than half of the committee has voted for."""
    return next((value for value, count in Counter(votes).items() if 2 * count > len(committee)), None)


# -- crowded subnets --------------------------------------------------------------------------------------------------------


def subnet_limit(survey: Survey | None, role: str, width: int) -> int:
    """The fewest fragments in one subnet that the network allows for a segment; `width` if it has too few nodes."""
    rooms = survey.rooms[LANES.index(role)] if survey is not None and survey.rooms else ()
    return next((limit for limit, room in enumerate(rooms, start=1) if room >= width), width)


def coming_holders(segment: Segment) -> dict[int, int]:
    """By index, the number of the node that holds it once the awaited receipts have arrived."""
    active = {index: each for index, each in enumerate(segment.assignments) if each.state == Holding.ACTIVE}
    return {index: each.node for index, each in (active | awaited(segment)).items()}


def beyond_limit(subnets: Sequence[str], limit: int) -> list[int]:
    """The positions that have `limit` earlier ones in their subnet. Unobserved nodes may just be offline, and never count."""
    used, beyond = Counter[str](), []
    for at, subnet in enumerate(subnets):
        used[subnet] += 1
        if used[subnet] > limit and subnet != UNOBSERVED:
            beyond.append(at)
    return beyond


def crowding(segment: Segment, subnets: Mapping[int, str], survey: Survey | None) -> set[int]:
    """The indices for which anybody may request a successor in an emptier subnet. `subnets`: of its coming holders, by number.

    Not for rooms: replacing most of their holders at once could lose the latest write.
    """
    holders, waiting = coming_holders(segment), awaited(segment)
    if segment.room is not None:
        return set()
    order = sorted(holders, key=lambda index: (index not in waiting, index))
    limit = subnet_limit(survey, segment.role, len(order))
    return {order[at] for at in beyond_limit([subnets[holders[index]] for index in order], limit)} - waiting.keys()
