"""Finds the addresses of nodes that the ledger names and that this client does not know yet.

A client's records may come from the home's daemon or be minutes old, while the ledger selects new nodes at once.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from dds.client.discovery.exchange import PEX_TIMEOUT_S
from dds.client.discovery.network import Network
from dds.client.discovery.queries import peers_of
from dds.primitives.errors import DDSError, UnavailableError
from dds.primitives.ids import NodeID
from dds.transport.race import first_of

ASKED_NODES_MAX: Final = 6
NEXT_NODE_S: Final = 0.2


async def find_newcomers(network: Network, nodes: Sequence[NodeID]) -> None:
    """Ask some known nodes for their peers until all of `nodes` have an address. Sends nothing if they already do."""

    async def ask(peer: NodeID) -> None:
        network.learn(await peers_of(network.client, peer, timeout_s=PEX_TIMEOUT_S))
        if not all(map(network.client.known, nodes)):
            raise UnavailableError("the peer does not know all of the requested nodes")

    if not all(map(network.client.known, nodes)) and (known := network.known_nodes()):
        asked = random.SystemRandom().sample(known, min(len(known), ASKED_NODES_MAX))
        with suppress(DDSError):
            await first_of([partial(ask, peer) for peer in asked], [NEXT_NODE_S] * len(asked), lambda _: None)
