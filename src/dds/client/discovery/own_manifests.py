"""Finds a home's content whose manifest no node has. Such content is unreadable even if all its fragments exist.

Source: docs/spec/manifest.md, "Reconciling".
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from dds.client.discovery.network import Network
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError
from dds.primitives.ids import NodeID
from dds.runtime.tasks import gather_all
from dds.storage.client_state.catalog import ContentNote
from dds.wire.manifest_sync import HELD_PATH, ITEMS_MAX, REQUEST_BYTES_MAX, HeldReply, HeldRequest

NODES_AT_ONCE: Final = 64
TIMEOUT_S: Final = 3.0


async def without_manifest(network: Network, notes: Sequence[ContentNote], holders: Collection[NodeID]) -> set[CID]:
    """Return the objects whose manifest all of `holders` report missing. Asks one earlier holder first, then all."""
    first: dict[NodeID, list[CID]] = {}
    for note in notes:
        if (node := next((each for each in note.holders if each in holders), None)) is not None:
            first.setdefault(node, []).append(note.cid)
    missing = {note.cid for note in notes} - await _held(network, first)
    if missing:
        missing -= await _held(network, dict.fromkeys(holders, sorted(missing)))
    return missing if holders else set()


async def with_manifest(network: Network, contents: Sequence[CID], holders: Collection[NodeID]) -> set[CID]:
    """Return the objects whose manifest one of `holders` reports having."""
    return await _held(network, dict.fromkeys(holders, contents), if_silent=False)


async def _held(network: Network, asked: Mapping[NodeID, Sequence[CID]], *, if_silent: bool = True) -> set[CID]:
    """Return the manifests that these nodes hold. `if_silent`: assumed of a silent one."""
    room, timeout_s = asyncio.Semaphore(NODES_AT_ONCE), network.connections.wait_s(TIMEOUT_S)

    async def ask(node: NodeID, contents: Sequence[CID]) -> set[CID]:
        held = dict.fromkeys(contents, if_silent)
        async with room:
            for at in range(0, len(contents), ITEMS_MAX):
                part = contents[at : at + ITEMS_MAX]
                try:
                    reply = await network.client.call(
                        node, HELD_PATH, HeldRequest(list(part)), HeldReply, max_bytes=REQUEST_BYTES_MAX, timeout_s=timeout_s
                    )
                except DDSError:
                    break
                held.update(zip(part, reply.held, strict=False))
        return {content for content, is_held in held.items() if is_held}

    return set[CID]().union(*await gather_all([ask(*each) for each in asked.items()]))
