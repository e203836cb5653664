"""Which nodes a witness dials to observe their location, and what it reports. No I/O; node/audit/locating.py dials.

All witnesses dial a node in the same epoch, because only votes of one committee count together.
Source: docs/spec/locations.md, "Observing".
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from dds.ledger.location_records import LocationVote
from dds.ledger.locations import Located, with_vote
from dds.ledger.params import Params
from dds.ledger.records import Node, NodeStatus, Standing
from dds.ledger.rules.standing import is_offline
from dds.placement.roles import STORAGE_ROLES
from dds.placement.subnet import UNOBSERVED

PERIOD_EPOCHS: Final = 24  # between two observations of a node
EXTRA_MAX: Final = 1024  # nodes an epoch beside those whose turn it is


class Schedule:
    """One witness's memory, by node number. After a restart it reads every node's entry once."""

    def __init__(self) -> None:
        self._known = 0  # the nodes that it has been offered
        self._open: set[int] = set()  # to be looked at before their turn

    def due(self, node_count: int, epoch: int, moved: Iterable[int] = ()) -> list[int]:
        """The nodes whose entries to read. `moved`: they publish other addresses than before."""
        self._open = {each for each in (*self._open, *moved, *range(self._known, node_count)) if each < node_count}
        self._known = node_count
        extra = sorted(self._open, key=lambda number: (number - epoch * EXTRA_MAX) % node_count)[:EXTRA_MAX]
        return sorted({*extra, *range(epoch % PERIOD_EPOCHS, node_count, PERIOD_EPOCHS)})

    def note(self, number: int, *, is_open: bool) -> None:
        (self._open.add if is_open else self._open.discard)(number)


def is_its_turn(number: int, epoch: int) -> bool:
    return number % PERIOD_EPOCHS == epoch % PERIOD_EPOCHS


def needs_location(node: Node, standing: Standing | None, params: Params) -> bool:
    """Whether the node may get or hold fragments, and is not known to be down."""
    stores = node.assignments > 0 or (node.status == NodeStatus.ACTIVE and not STORAGE_ROLES.isdisjoint(node.roles))
    return stores and not (standing is not None and is_offline(standing, params))


def is_news(before: Located, vote: LocationVote, standing: Standing | None, committee: Collection[int]) -> bool:
    """Whether a vote would change the location or its witness's standing vote.

    A node that misses its audits keeps its location: it is probably down. Any other that does not answer loses it.
    """
    if vote.subnet == UNOBSERVED and standing is not None and standing.missed_in_row:
        return False

    def told(found: Located) -> object:
        return found.subnet, found.region, [each for each in found.votes if each.witness == vote.witness]

    return told(with_vote(before, vote, committee)) != told(before)
