"""Looks up a key in the provider index. protocol/providers.py decides which nodes to ask; every answer is a hint.

Source: docs/spec/discovery.md, "The provider index".
"""

from __future__ import annotations

import asyncio
import logging
from itertools import chain, zip_longest
from typing import Final

from dds.client.discovery.connections import Connections
from dds.client.discovery.directory import Directory
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID, id_text
from dds.protocol.providers import Lookup
from dds.transport.client import PeerClient
from dds.wire.codec import decode
from dds.wire.providers import (
    MANIFEST,
    PROVIDERS_PATH,
    REPLY_BYTES_MAX,
    Provider,
    ProviderKey,
    ProvidersReply,
    bucket_of,
    is_index_node,
)

log = logging.getLogger(__name__)

TIMEOUT_S: Final = 3.0
HEDGE_S: Final = 0.4  # without a reply for this long, other index nodes are asked


class ProviderSearch:
    """One lookup. It can be abandoned at any time: its requests end by themselves, or with the session."""

    def __init__(self, key: ProviderKey, client: PeerClient, directory: Directory, connections: Connections) -> None:
        self._path, self._client, self._directory = f"{PROVIDERS_PATH}/{key.hex()}", client, directory
        self._connections = connections
        self._lookup = Lookup(bucket_of(key), [node for node, record in directory.records.items() if is_index_node(record)])
        self._requests: dict[asyncio.Task[ProvidersReply | None], NodeID] = {}
        self._answers: list[list[Provider]] = []

    def be_quick(self) -> None:
        """Ask only the nearest index node that answers. Call before the lookup starts."""
        self._lookup.is_quick = True

    @property
    def is_over(self) -> bool:
        return self._lookup.is_over

    def _providers(self) -> list[Provider]:
        """Interleave the answers, so that no index node can bury those of the others."""
        return [each for each in chain.from_iterable(zip_longest(*self._answers)) if each is not None]

    def manifest_holders(self) -> list[NodeID]:
        return list(dict.fromkeys(NodeID(each.node_id) for each in self._providers() if MANIFEST in each.indices))

    def fragment_holders(self) -> list[tuple[int, NodeID]]:
        named = ((index, NodeID(each.node_id)) for each in self._providers() for index in each.indices if index != MANIFEST)
        return list(dict.fromkeys(named))

    async def finish(self) -> None:
        while not self.is_over:
            await self.advance()

    async def advance(self) -> None:
        """Continue until another index node has named providers, or the lookup is over."""
        answers = len(self._answers)
        while len(self._answers) == answers and not self.is_over:
            for node in self._lookup.next_requests():
                request = asyncio.create_task(self._ask(node))
                self._requests[request] = node
                self._connections.detach(request)
            wait_s = self._connections.wait_s(HEDGE_S)
            done, _ = await asyncio.wait(self._requests, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
            if not done:
                self._lookup.stalled()
            for request in done:
                self._collect(self._requests.pop(request), None if request.cancelled() else request.result())

    async def _ask(self, node: NodeID) -> ProvidersReply | None:
        timeout_s = self._connections.wait_s(TIMEOUT_S)
        try:
            raw = await self._client.get(node, self._path, max_bytes=REPLY_BYTES_MAX, timeout_s=timeout_s)
            return decode(raw, ProvidersReply, max_bytes=REPLY_BYTES_MAX)
        except DDSError as error:
            log.debug("index node %s does not answer: %s", id_text(node), error.message)
            return None

    def _collect(self, node: NodeID, reply: ProvidersReply | None) -> None:
        if reply is None:
            self._lookup.failed(node)
            return
        self._directory.learn([each.record for each in reply.providers])
        self._lookup.answered(node, self._directory.learn(reply.nearest), has_providers=bool(reply.providers))
        if reply.providers:
            self._answers.append(reply.providers)
