"""A keeper that gives no root confirms nothing."""

from types import SimpleNamespace

from dds.ledger.records import CHAIN, NODES, NodeStatus, number_key
from dds.ledger_client.roots import RootComparison
from dds.primitives.errors import PeerRefused
from dds.wire.codec import encode
from dds.wire.ledger_hosts import RootReply

HEAD = SimpleNamespace(height=7, root=b"r" * 32)
KEEPERS = [
    SimpleNamespace(number=number, node_id=bytes([number]) * 32, operator=bytes([number]), status=NodeStatus.ACTIVE)
    for number in range(2)
]


async def test_a_keeper_that_answers_404_holds_up_the_confirmation():
    entries = {(CHAIN, b""): SimpleNamespace(nodes=2)} | {(NODES, number_key(each.number)): each for each in KEEPERS}

    async def find_many(wanted):
        return [entries.get(each) for each in wanted]

    async def get(node, _path, **_limits):
        if node == KEEPERS[1].node_id:
            raise PeerRefused("nothing is served under this path", peer="keeper", status=404, remote_code="not-found")
        return encode(RootReply(HEAD.root, False))

    comparison = RootComparison(b"own", SimpleNamespace(get=get), lambda node: None)
    tally = await comparison.tally(HEAD, SimpleNamespace(find_many=find_many))
    assert tally.agreeing == {b"\0"} and tally.unknown == {b"\1"} and not tally.confirms
