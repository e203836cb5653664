"""A network of real OpenDHT nodes on 127.0.0.1 for tests."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from dds.transport.dht import DHTNode
from tests.support.patience import HANG_S

# Here every node answers. Once one of these is over, as after a pause of this process, a client goes on without the answer.
WAITS_FOR_DEAD_NODES = (
    "dht_guest.CONTACT_WAIT_S_MIN",
    "dht_guest.CONTACT_WAIT_S_MAX",
    "fingerprints.HOOK_TIMEOUT_S",
    "fingerprints.LOOKUP_TIMEOUT_S",
    "locate.QUIET_S",
    "network.ANNOUNCING_ENDS_S",
)


@asynccontextmanager
async def dht_network(count: int, network: str) -> AsyncIterator[list[DHTNode]]:
    """`count` nodes of one process, joined through the first; all are stopped at the end."""
    nodes = [DHTNode(network) for _ in range(count)]
    patch = pytest.MonkeyPatch()
    for name in WAITS_FOR_DEAD_NODES:
        patch.setattr(f"dds.client.discovery.{name}", HANG_S)
    try:
        await nodes[0].start("127.0.0.1")
        for node in nodes[1:]:
            await node.start("127.0.0.1", bootstrap=[("127.0.0.1", nodes[0].port)])
        yield nodes
    finally:
        patch.undo()
        assert all(await asyncio.gather(*(node.stop() for node in nodes)))
