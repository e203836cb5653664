"""What a node with a traffic cap learns from the ledger about a segment that is being read."""

import asyncio
from types import SimpleNamespace

from dds.ledger.records import NODES, SEGMENTS, Assignment, Holding, Segment, number_key
from dds.node.reads.interests import Interests, Registered
from dds.wire.ledger import StripeRun

AT = bytes(32)


def test_an_index_without_a_holder_counts_as_lost():
    assignments = (Assignment(7, Holding.ACTIVE), Assignment(), Assignment())
    segment = Segment(AT, AT, AT, 1, 2, (StripeRun(1, 1, 2, 1000),), 0, assignments, (object(),), 0)
    entries = {(SEGMENTS, AT): segment, (NODES, number_key(7)): SimpleNamespace(node_id=b"holder")}

    async def find_many(wanted):
        return [entries.get(each) for each in wanted]

    interests = Interests(None, SimpleNamespace(find_many=find_many))
    assert asyncio.run(interests.registered(AT)) == Registered({b"holder"}, is_urgent=True)
