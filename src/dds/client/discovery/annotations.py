"""Stores annotations (wire/annotations.py) with a segment's holders, and queries which ones they have.

Source: docs/spec/manifest.md, "Annotations".
"""

from __future__ import annotations

import logging
import os
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Final

from dds.client.discovery.network import Network
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, FormatError, UnavailableError
from dds.primitives.hashing import sha256
from dds.primitives.ids import NodeID, PublisherID, SegmentID, id_text
from dds.primitives.units import KIB
from dds.runtime.tasks import gather_all
from dds.wire.annotations import Annotation, Purpose, annotation_name, annotation_of
from dds.wire.api import CONTENT_REPLY_BYTES_MAX, MANIFESTS_PER_REPLY_MAX, ContentReply, ManifestReply, ManifestRequest
from dds.wire.codec import decode
from dds.wire.manifest import Manifest, open_manifest
from dds.wire.manifest_sync import HELD_PATH, ITEMS_MAX, REQUEST_BYTES_MAX, HeldReply, HeldRequest
from dds.wire.providers import ProviderKey

ANSWERS_WANTED: Final = 3  # holders asked per annotation, because a new holder may not have it yet
TIMEOUT_S: Final = 10.0
REPLY_BYTES_MAX: Final = 4 * KIB

_log: Final = logging.getLogger(__name__)


async def annotate(network: Network, annotation: Annotation, nodes: Collection[NodeID]) -> int:
    """Sign the annotation and send it to these holders. Returns how many keep it."""
    manifest = annotation.manifest(PublisherID(network.key.public))
    return await _offer(network, manifest.sign(network.key, network.name), nodes)


async def _offer(network: Network, raw: bytes, nodes: Collection[NodeID]) -> int:
    request = ManifestRequest(raw)

    async def offer(node: NodeID) -> bool:
        timeout_s = network.connections.timeout_s(node, TIMEOUT_S)
        try:
            reply = await network.client.call(
                node, "/v1/manifests", request, ManifestReply, max_bytes=REPLY_BYTES_MAX, timeout_s=timeout_s
            )
        except DDSError as error:
            _log.info("node %s did not take an annotation: %s", id_text(node), error.message)
            return False
        return reply.kept

    return sum(await gather_all([offer(node) for node in dict.fromkeys(nodes)]))


async def own_annotations(
    network: Network,
    purpose: Purpose,
    holders: Mapping[SegmentID, Sequence[NodeID]],
    missed: Mapping[SegmentID, int] | None = None,
) -> dict[SegmentID, list[NodeID]]:
    """For each segment, return the queried holders that have this identity's annotation. Omits segments with no answer.

    All segments query their holders in the same order, so that a few requests cover many segments. `missed`: how many
    holders may never have received the annotation. So many more are asked, and so many denials are no answer.
    """
    seed = os.urandom(16)
    unasked = {each: sorted(set(nodes), key=lambda node: sha256(seed + node)) for each, nodes in holders.items()}
    wanted, found = {each: ANSWERS_WANTED + (missed or {}).get(each, 0) for each in holders}, dict[SegmentID, list[NodeID]]()

    async def ask(node: NodeID, segments: Sequence[SegmentID]) -> None:
        timeout_s = network.connections.timeout_s(node, TIMEOUT_S)
        with suppress(DDSError):
            for at in range(0, len(segments), ITEMS_MAX):
                part = segments[at : at + ITEMS_MAX]
                request = HeldRequest([annotation_name(purpose, each) for each in part])
                reply = await network.client.call(
                    node, HELD_PATH, request, HeldReply, max_bytes=REQUEST_BYTES_MAX, timeout_s=timeout_s
                )
                for segment, is_held in zip(part, reply.held, strict=False):
                    wanted[segment] -= 1
                    found.setdefault(segment, []).extend([node] * is_held)

    while True:
        wave: dict[NodeID, list[SegmentID]] = {}
        for segment, nodes in unasked.items():
            for node in nodes[: wanted[segment]]:
                wave.setdefault(node, []).append(segment)
            del nodes[: wanted[segment]]
        if not wave:
            return {each: nodes for each, nodes in found.items() if nodes or wanted[each] < ANSWERS_WANTED}
        await gather_all([ask(*each) for each in wave.items()])


async def indexed_keys(network: Network, holders: Mapping[SegmentID, Sequence[NodeID]]) -> set[ProviderKey]:
    """Return the keys of the blocks that any home of this identity has indexed in these segments.

    Raises:
        UnavailableError: no holder of some segment answered.
    """
    found, keys = await own_annotations(network, Purpose.BLOCKS, holders), set[ProviderKey]()
    for segment in holders:
        copies = await _fetch(network, Purpose.BLOCKS, segment, found.get(segment, ()))
        own = [annotation for publisher, annotation in copies.values() if publisher == network.key.public]
        if segment not in found or (found[segment] and not own):
            raise UnavailableError(
                f"no holder of segment {id_text(segment)} says which of its blocks are indexed",
                hint="try again later; its holders may be offline",
            )
        keys.update(*(each.keys for each in own))
    return keys


async def copy_annotations(network: Network, segment: SegmentID, old: Collection[NodeID], new: Collection[NodeID]) -> None:
    """Copy all publishers' annotations of a segment from its old holders to those of its new encoding."""
    for copies in await gather_all([_fetch(network, purpose, segment, old) for purpose in Purpose]):
        for raw in copies:
            await _offer(network, raw, new)


async def _fetch(
    network: Network, purpose: Purpose, segment: SegmentID, nodes: Collection[NodeID]
) -> dict[bytes, tuple[PublisherID, Annotation]]:
    """Fetch the distinct annotations that these nodes have, keyed by their signed bytes."""
    return {
        raw: (manifest.publisher, each)
        for raw, manifest in (await manifests_at(network, annotation_name(purpose, segment), nodes)).items()
        if (each := annotation_of(manifest)) is not None and (each.purpose, each.segment_id) == (purpose, segment)
    }


async def manifests_at(network: Network, content: CID, nodes: Collection[NodeID]) -> dict[bytes, Manifest]:
    """Fetch the distinct valid manifests of `content` that these nodes have, keyed by their signed bytes."""
    path = f"/v1/content/{cid_text(content)}"

    async def ask(node: NodeID) -> list[bytes]:
        timeout_s = network.connections.timeout_s(node, TIMEOUT_S)
        try:
            reply = await network.client.get(node, path, max_bytes=CONTENT_REPLY_BYTES_MAX, timeout_s=timeout_s)
            return decode(reply, ContentReply, max_bytes=CONTENT_REPLY_BYTES_MAX).manifests[:MANIFESTS_PER_REPLY_MAX]
        except DDSError:
            return []

    found = {}
    for raw in {raw for answer in await gather_all([ask(node) for node in nodes]) for raw in answer}:
        with suppress(FormatError):
            if (manifest := open_manifest(raw, network.name)).content == content:
                found[raw] = manifest
    return found
