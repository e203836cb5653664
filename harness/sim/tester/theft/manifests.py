"""A thief withdraws its victim's manifests, and puts forgeries in their place."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass, replace
from random import Random
from typing import Final

from dds.client.discovery.annotations import annotate, manifests_at
from dds.client.results import PutOptions
from dds.client.session import ClientSession
from dds.client.transfer.manifest import takes_manifest
from dds.content.block import Block, Built
from dds.content.builder import Sink
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError
from dds.primitives.ids import PublisherID, SegmentID
from dds.storage.fragments.manifest_fallbacks import FALLBACKS_MAX
from dds.storage.fragments.manifest_order import named_segments
from dds.storage.trees.source_types import BuiltTree
from dds.wire.annotations import Annotation, Purpose
from dds.wire.manifest import Body, Manifest, Run, SegmentRow
from dds.wire.pack_manifest import pack_manifest
from dds.wire.withdrawals import withdrawal_of

FORGED_BYTES: Final = 1 << 40


@dataclass(frozen=True, slots=True)
class _Noise:
    """Gives a segment whose index lists a block that it lacks."""

    block: Block

    def replay(self, sink: Sink) -> BuiltTree:
        sink(self.block, 0)
        return BuiltTree(Built(self.block.cid, FORGED_BYTES, 1), 1, 0, 0, 1)


async def attack(client: ClientSession, contents: Collection[CID], random: Random) -> None:
    """It needs no money, except for the segments. So it can be repeated after the revocation."""
    network = client.network
    for content in sorted(contents):
        served = await manifests_at(network, content, network.storing_nodes())
        with suppress(DDSError):
            noise = _Noise(Block(content, random.randbytes(100)))
            await client.storing.put_blocks("noise", noise, 100, PutOptions(dedup="off", term="10y"))
        for _, manifest in sorted(served.items()):
            if named_segments(manifest) and manifest.dag_bytes < FORGED_BYTES:
                await _forge(client, replace(manifest, publisher=PublisherID(network.key.public)), random)


async def _forge(client: ClientSession, true: Manifest, random: Random) -> None:
    network = client.network
    segments = named_segments(true)
    rows = tuple(SegmentRow(each, ()) for each in segments)
    runs = (Run(0, 0, 1, 0),)
    larger = replace(true, dag_bytes=2 * FORGED_BYTES, content_bytes=0, body=Body(rows, runs), sections=(), meta=Body())
    member = replace(larger, created_ms=1, body=Body(rows[:1], runs))
    pack = pack_manifest([(member, member.sign(network.key, network.name))])
    for node in sorted(network.storing_nodes()):
        flood = [
            replace(larger, created_ms=random.getrandbits(62), body=Body((SegmentRow(at, ()), *rows), runs))
            for at in [SegmentID(random.randbytes(32)) for _ in range(FALLBACKS_MAX + 1)]
        ]
        for each in withdrawal_of(true, segments), larger, pack, *flood:
            await takes_manifest(network, node, each.sign(network.key, network.name))
    for purpose in Purpose:
        await annotate(network, Annotation(purpose, segments[0]), network.storing_nodes())
