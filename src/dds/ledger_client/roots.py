"""Asks the nodes that keep a copy whether their replay gave a head's root. Source: docs/spec/hosts.md, "Checking"."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from dds.ledger.host_records import Hosting
from dds.ledger.records import CHAIN, HOSTING, NODES, PARAMS, STANDINGS, Node, NodeStatus, number_key
from dds.ledger.rules.standing import is_offline
from dds.ledger_client.following import ASK_TIMEOUT_S
from dds.ledger_client.watch import EntriesPort
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID
from dds.primitives.units import KIB
from dds.protocol.ledger_checks import OPERATORS_WANTED, RootTally
from dds.runtime.tasks import gather_all
from dds.transport.client import PeerClient
from dds.wire.codec import decode
from dds.wire.ledger_api import Head
from dds.wire.ledger_hosts import ROOTS_PATH, RootReply

KEEPERS: Final = 16  # nodes with a copy, on average; in a smaller network, all
NODES_AT_ONCE: Final = 32  # entries read in search of them


def is_keeper(node: NodeID, nodes: int) -> bool:
    """A keeper stays one as the network shrinks."""
    return int.from_bytes(node[:4], "big") * nodes < KEEPERS << 32


class RootComparison:
    """`learn` gives `peers` a node's addresses."""

    def __init__(self, own: NodeID, peers: PeerClient, learn: Callable[[NodeID], Awaitable[None] | None]) -> None:
        self._own = own
        self._peers = peers
        self._learn = learn
        self._agreed: list[int] = []  # the nodes that agreed last time, which are asked first

    async def tally(self, head: Head, entries: EntriesPort) -> RootTally:
        """`entries` names the nodes and their operators.

        Raises:
            DDSError: those cannot be read.
        """
        chain, params, hosting = await entries.find_many([(CHAIN, b""), (PARAMS, b""), (HOSTING, b"")])
        others = [number for number in range(chain.nodes) if number not in self._agreed]
        pages = [self._agreed, *(others[at : at + NODES_AT_ONCE] for at in range(0, len(others), NODES_AT_ONCE))]
        tally = RootTally()
        agreed: list[int] = []

        async def ask(node: Node) -> None:
            try:
                reply = await self._root_of(NodeID(node.node_id), head.height)
            except DDSError:
                if node.status == NodeStatus.ACTIVE:
                    (standing,) = await entries.find_many([(STANDINGS, number_key(node.number))])
                    if standing is None or not is_offline(standing, params):
                        tally.unknown.add(node.operator)
                return
            if reply.root == head.root:
                tally.agreeing.add(node.operator)
                agreed.append(node.number)
            else:
                (tally.objecting if reply.root or reply.is_refusing else tally.unknown).add(node.operator)

        while pages and not tally.is_complete:
            keepers = await self._keepers(entries, pages.pop(0), hosting or Hosting())
            while keepers and not tally.is_complete:
                await gather_all([ask(each) for each in keepers[:OPERATORS_WANTED]])
                keepers = [each for each in keepers[OPERATORS_WANTED:] if each.operator not in tally.agreeing]
        self._agreed = agreed
        return tally

    async def _keepers(self, entries: EntriesPort, numbers: Sequence[int], hosting: Hosting) -> list[Node]:
        nodes = await entries.find_many([(NODES, number_key(number)) for number in numbers])
        return [each for each in nodes if each and each.node_id != self._own and is_keeper(each.node_id, hosting.nodes)]

    async def _root_of(self, node: NodeID, height: int) -> RootReply:
        if (lookup := self._learn(node)) is not None:
            await lookup
        return decode(await self._peers.get(node, f"{ROOTS_PATH}/{height}", max_bytes=KIB, timeout_s=ASK_TIMEOUT_S), RootReply)
