"""Asks edges and holders how often a day objects are read. Source: docs/spec/tiering.md, "Read rates"."""

from __future__ import annotations

import asyncio
import secrets
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Final

from dds.client.discovery.network import Network
from dds.primitives.cid import CID, cid_of
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID
from dds.protocol.popularity import READ
from dds.runtime.tasks import gather_all
from dds.wire.retrieval import POPULARITY_CONTENTS_MAX, READ_RATES_BYTES_MAX, READ_RATES_PATH, ReadRatesReply, ReadRatesRequest

POPULARITY_TIMEOUT_S: Final = 3.0
EDGES_ASKED_MAX: Final = 256
NODES_ASKED_AT_ONCE: Final = 32
CONTENTS_PER_REQUEST: Final = POPULARITY_CONTENTS_MAX - 1  # and a decoy


async def read_rates(network: Network, holders: Mapping[CID, Collection[NodeID]]) -> dict[CID, int]:
    """Return each object's reads a day: the sum of what its holders and the known edges report. Nothing verifies it."""
    edges = sorted(network.edges(), key=lambda each: not each[1])[:EDGES_ASKED_MAX]
    asked = {node: set(holders) for node, _ in edges}
    for content, nodes in holders.items():
        for node in nodes:
            asked.setdefault(node, set()).add(content)
    total, room = Counter[CID](), asyncio.Semaphore(NODES_ASKED_AT_ONCE)

    async def ask(node: NodeID, contents: Sequence[CID]) -> None:
        async with room:
            with suppress(DDSError):
                for at in range(0, len(contents), CONTENTS_PER_REQUEST):
                    total.update(await _reported(network, node, contents[at : at + CONTENTS_PER_REQUEST]))

    await gather_all([ask(node, sorted(contents)) for node, contents in asked.items()])
    return {content: (total[content] + READ // 2) // READ for content in holders}


async def _reported(network: Network, node: NodeID, contents: Sequence[CID]) -> dict[CID, int]:
    """Return one node's rates, or none if it also reports reads of an object that does not exist."""
    decoy = cid_of(secrets.token_bytes())
    asked = sorted([*contents, decoy])
    request = ReadRatesRequest(list(asked))
    reply = await network.client.call(
        node, READ_RATES_PATH, request, ReadRatesReply, max_bytes=READ_RATES_BYTES_MAX, timeout_s=POPULARITY_TIMEOUT_S
    )
    rates = dict(zip(asked, reply.rates, strict=False))
    return rates if len(reply.rates) == len(asked) and not rates.pop(decoy) else {}
