"""Passes withdrawals on to the holders that their publisher could not reach. Source: docs/spec/erasure.md."""

from __future__ import annotations

import asyncio
from itertools import islice
from typing import Final

from dds.node.peers.address_lookup import Learn, locate
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, PeerRefused
from dds.primitives.ids import NodeID
from dds.primitives.units import KIB
from dds.runtime.tasks import gather_all
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.manifest_anchors import UNDELIVERED, anchored
from dds.storage.fragments.manifest_index import Rank
from dds.storage.fragments.served_manifests import own_manifest
from dds.transport.client import PeerClient
from dds.wire.api import ManifestReply, ManifestRequest
from dds.wire.withdrawals import missed_by

NODES_PER_ROUND_MAX: Final = 32
WAITING_NODES_MAX: Final = 4096
TIMEOUT_S: Final = 10.0

_Name = tuple[CID, bytes, int]  # with the publisher and the date


class Relay:
    """Progress is kept in memory, so after a restart each withdrawal is sent once more."""

    def __init__(self, store: FragmentStore, client: PeerClient, learn: Learn) -> None:
        self._store, self._client, self._learn = store, client, learn
        self._known: set[_Name] = set()
        self._waiting: dict[NodeID, list[_Name]] = {}  # longest untried first

    async def step(self) -> None:
        await asyncio.to_thread(self._find_new)
        await gather_all([self._send(node) for node in list(islice(self._waiting, NODES_PER_ROUND_MAX))])

    def _find_new(self) -> None:
        held = {(each.cid, each.publisher, each.created_ms) for each in anchored(self._store, UNDELIVERED, Rank.OWNED)}
        for name in sorted(held - self._known):
            for node in missed_by(own_manifest(raw)) if (raw := self._store.manifest_of(*name[:2])) else ():
                if node in self._waiting or len(self._waiting) < WAITING_NODES_MAX:
                    self._waiting.setdefault(node, []).append(name)
        self._known = held

    async def _send(self, node: NodeID) -> None:
        names = [name for name in self._waiting.pop(node) if name in self._known]
        while names:
            try:
                await locate(self._learn, node)
                if raw := await asyncio.to_thread(self._store.manifest_of, *names[-1][:2]):
                    request = ManifestRequest(raw)
                    await self._client.call(
                        node, "/v1/manifests", request, ManifestReply, max_bytes=4 * KIB, timeout_s=TIMEOUT_S
                    )
            except DDSError as error:
                if not (isinstance(error, PeerRefused) and error.status == 400):  # then it no longer holds the segment
                    self._waiting[node] = names
                    return
            names.pop()
