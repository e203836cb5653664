"""Observed locations: the witnesses' reports replace the subnet, and perhaps the region, in a node's entry.

Selection and repair read that entry, so they count what was observed. ledger/locations.py counts the votes, and
node/audit/locating.py casts them. Source: docs/spec/locations.md.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

from msgspec.structs import replace

from dds.ledger.faults import Refused, require, require_ascending
from dds.ledger.location_records import LocationVote, LocationVotes, Survey
from dds.ledger.locations import coming_holders, crowding, located, subnet_limit, with_database, with_vote
from dds.ledger.records import LANES, LOCATION_VOTES, SURVEY, NodeStatus, Segment, number_key
from dds.ledger.rules.roster import rooms_of
from dds.ledger.rules.standing import is_unavailable
from dds.ledger.rules.witnesses import committee_of
from dds.ledger.state import State
from dds.placement.subnet import UNOBSERVED
from dds.wire.ledger import ReportLocations, Sighting, Tx


def survey_of(state: State) -> Survey | None:
    """None while declared subnets count."""
    return state.find(SURVEY)


def report_locations(state: State, tx: Tx, body: ReportLocations) -> None:
    """Sent by a member of the present committee, as often as it has news."""
    require_ascending([each.node for each in body.sightings], "nodes")
    witness, committee = state.node_number(tx.sender), committee_of(state, state.epoch)
    if witness is None or witness not in committee:
        raise Refused("not-a-witness", f"the sender is not in the committee of epoch {state.epoch}")
    named = b""
    if (before := survey_of(state)) is not None:
        after = with_database(before, witness, body.database, committee)
        state.put(SURVEY, b"", after)
        named = after.database
        if named != before.database:
            state.emit("database-named", detail=f"address database {named.hex()}" if named else "no address database")
    for each in body.sightings:
        _count(state, each if named and body.database == named else replace(each, region=None), witness, committee)


def _count(state: State, sighting: Sighting, witness: int, committee: Collection[int]) -> None:
    node, key, survey = state.node(sighting.node), number_key(sighting.node), survey_of(state)
    before = located(node, state.find(LOCATION_VOTES, key), survey)
    after = with_vote(before, LocationVote(witness, sighting.subnet or UNOBSERVED, sighting.region or ""), committee)
    if after.votes:
        state.put(LOCATION_VOTES, key, LocationVotes(after.votes))
    elif before.votes:
        state.delete(LOCATION_VOTES, key)
    if (after.subnet, after.region) != (before.subnet, before.region):
        if survey is None:
            _begin_survey(state)
        state.put_node(replace(node, subnet=after.subnet, region=after.region))
        state.emit("node-located", node=node.number, detail=f"subnet {after.subnet}, region {after.region}")


def _begin_survey(state: State) -> None:
    """Otherwise a node could keep its declared subnet by never answering."""
    state.put(SURVEY, b"", Survey())
    for node in list(state.nodes()):
        state.put_node(replace(node, subnet=UNOBSERVED))


def count_subnets(state: State, _ending: int, _beginning: int) -> None:
    """Epoch step: record how far segments can be spread, so that repairers do not ask for what the network cannot do."""
    if (survey := survey_of(state)) is None:
        return
    params = state.params
    able = [
        node
        for node, _, standing in state.members()
        if node.status == NodeStatus.ACTIVE
        and node.term_epochs_max
        and node.promised_bytes < node.capacity_bytes
        and node.subnet != UNOBSERVED
        and not is_unavailable(standing, params)
    ]
    rooms = tuple(rooms_of(Counter(node.subnet for node in able if role in node.roles)) for role in LANES)
    if rooms != survey.rooms:
        state.put(SURVEY, b"", replace(survey, rooms=rooms))


def crowding_indices(state: State, segment: Segment) -> set[int]:
    """The indices that anybody may move out of their subnet."""
    if (survey := survey_of(state)) is None:
        return set()
    return crowding(segment, {number: state.node(number).subnet for number in coming_holders(segment).values()}, survey)


def require_spread(state: State, segment: Segment, indices: Collection[int]) -> None:
    """Raise Refused unless the successors of these indices are in subnets with room, so that no share moves in vain."""
    subnets = {index: state.node(number).subnet for index, number in coming_holders(segment).items()}
    used, limit = Counter(subnets.values()), subnet_limit(survey_of(state), segment.role, len(subnets))
    is_better = all(subnets[index] != UNOBSERVED and used[subnets[index]] <= limit for index in indices)
    require(is_better, "not-enough-nodes", "too few nodes in other subnets can take these fragments")
    after = coming_holders(segment)
    before = after | {index: segment.assignments[index].node for index in indices}
    was, now = (max(Counter(state.node(number).operator for number in each.values()).values()) for each in (before, after))
    require(now <= max(was, segment.loss_tolerance), "not-enough-nodes", "one operator would hold too many fragments")
