"""The nodes eligible for selection, listed once per epoch so that a selection need not examine every node.

Each storage role has a roster: the nodes that could be selected for the smallest fragment and the shortest term at the epoch's
price, with cumulative weights, in pages. A random number below the total weight finds one node in two binary searches, with the
same probabilities as a scan of all nodes. `node_selection.py` checks whether a sampled node can take the fragment now.

The roster is part of the state, so a host that starts in mid-epoch gets the same samples.
Source: docs/spec/placement.md, "Dealt from the roster".
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Sequence
from itertools import accumulate, islice, pairwise
from operator import attrgetter
from typing import Final

from dds.ledger.records import LANES, ROSTERS, Node, NodeStatus, Roster
from dds.ledger.rules.standing import is_suspended, is_unavailable
from dds.ledger.rules.weights import bond_needs, weigh
from dds.ledger.state import State
from dds.placement.selection import RULES, Regions, regions_of
from dds.primitives.hashing import xof_integers
from dds.primitives.ids import NodeID
from dds.primitives.money import MILLION
from dds.primitives.units import N_MAX

EVERYBODY_MAX: Final = 256  # up to this many nodes, examining all is as cheap as sampling
PAGE_NODES: Final = 512
REGIONS_MAX: Final = 256  # per roster; the even spread ignores any others


def prepare(state: State, _ending: int, beginning: int) -> None:
    """Epoch step: build the new epoch's rosters. Its prices are already set."""
    if state.chain.nodes <= EVERYBODY_MAX:
        return
    params, needs = state.params, bond_needs(state)
    for role in LANES:
        price = state.chain.lane(role).price
        # Every node that is eligible at this price. A fragment's other requirements are checked when a node is sampled.
        listed = [
            (node, operator, standing)
            for node, operator, standing in state.members()
            if role in node.roles
            and node.status == NodeStatus.ACTIVE
            and not is_unavailable(standing, params)
            and node.ask_price <= price
            and operator is not None
            and operator.bond > 0
            and operator.jailed_until <= beginning
            and not is_suspended(standing, params, beginning)
        ]
        weights, _ = weigh(listed, params, beginning, needs)
        _write(state, role.encode(), [node for node, _, _ in listed], weights)


def _write(state: State, role: bytes, nodes: Sequence[Node], weights: Sequence[int]) -> None:
    before = state.find(ROSTERS, role)
    totals = []
    for page, first in enumerate(range(0, len(nodes), PAGE_NODES)):
        sums = tuple(accumulate(weights[first : first + PAGE_NODES]))
        totals.append(sums[-1])
        numbers = tuple(node.number for node in nodes[first : first + PAGE_NODES])
        state.put(ROSTERS, _page_key(role, page), Roster(sums, numbers))
    for page in range(len(totals), len(before.sums) if before else 0):
        state.delete(ROSTERS, _page_key(role, page))
    rooms = tuple(rooms_of(Counter(map(attrgetter(rule), nodes))) for rule in RULES)
    known = regions_of((node.region, node.operator, weight) for node, weight in zip(nodes, weights, strict=True))
    heaviest = sorted(known.weights.items(), key=lambda each: (-each[1], each[0]))[:REGIONS_MAX]
    regions = tuple((name, weight, name in known.shared) for name, weight in heaviest)
    state.put(ROSTERS, role, Roster(tuple(accumulate(totals)), rooms=rooms, regions=regions))


def _page_key(role: bytes, page: int) -> bytes:
    return role + page.to_bytes(4, "big")


def rooms_of(sizes: Counter[str] | Counter[bytes]) -> tuple[int, ...]:
    """How many nodes can be selected if each label may be used once, twice, ...; up to the widest segment."""
    with_so_many = Counter(sizes.values())
    labels, room, rooms = len(sizes), 0, []
    for limit in range(1, N_MAX + 1):
        room += labels  # those with at least `limit` nodes
        labels -= with_so_many[limit]
        rooms.append(room)
        if not labels or room >= N_MAX:
            break
    return tuple(rooms)


def deal(state: State, role: str, seed: bytes, words: int) -> Counter[int]:
    """Take `words` weighted samples and count them by node; empty if there is no roster."""
    dealt: Counter[int] = Counter()
    top = state.find(ROSTERS, role.encode())
    if top is None or not top.sums:
        return dealt
    pages: dict[int, Roster | None] = {}
    for word in islice(xof_integers(seed, top.sums[-1]), words):
        page = bisect_right(top.sums, word)
        if page not in pages:
            pages[page] = state.find(ROSTERS, _page_key(role.encode(), page))
        found = pages[page]
        assert found is not None, "every page of a roster is there"
        dealt[found.entries[bisect_right(found.sums, word - (top.sums[page - 1] if page else 0))]] += 1
    return dealt


def regions_listed(state: State, role: str) -> Regions:
    """The inputs for an even spread, from the whole roster and not only the sample."""
    top = state.find(ROSTERS, role.encode())
    found = top.regions if top else ()
    total = top.sums[-1] if top and top.sums else 0
    return Regions(total, {name: weight for name, weight, _ in found}, {name for name, _, is_shared in found if is_shared})


def least_limit(state: State, role: str, rule: str, count: int) -> int:
    """The lowest limit of this rule alone under which `count` nodes of the roster can be selected; `count` if there is none."""
    top = state.find(ROSTERS, role.encode())
    rooms = top.rooms[RULES.index(rule)] if top else ()
    return next((limit for limit, room in enumerate(rooms, start=1) if room >= count), count)


def shares_ppm(state: State, role: str) -> dict[NodeID, int]:
    """Each roster node's probability of being sampled."""
    top, shares = state.find(ROSTERS, role.encode()), {}
    for page in range(len(top.sums) if top else 0):
        found = state.find(ROSTERS, _page_key(role.encode(), page))
        assert top is not None and found is not None, "every page of a roster is there"
        for number, (before, end) in zip(found.entries, pairwise((0, *found.sums)), strict=True):
            shares[NodeID(state.node(number).node_id)] = (end - before) * MILLION // top.sums[-1]
    return shares
