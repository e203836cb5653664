"""What strangers can take from those who store at a node: neither the place of a manifest nor the room for uploads."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from dds.client.read.get import Reading
from dds.node.keep.routes import NodeRoutes
from dds.node.keep.service import NodeService
from dds.node.keep.staging import StagingQuota
from dds.primitives.cid import CID
from dds.primitives.errors import LimitError, PeerRefused
from dds.primitives.ids import NodeID, PublisherID
from dds.primitives.keys import SigningKey
from dds.primitives.units import GIB, MIB
from dds.storage.fragments.fragment_store import FragmentStore, StoreConfig
from dds.storage.fragments.image import build_image
from dds.transport.client import PeerClient
from dds.transport.routes import Request
from dds.wire.api import (
    CONTENT_REPLY_BYTES_MAX,
    FULL_ANSWER,
    MANIFESTS_PER_CONTENT_MAX,
    CommitAnswer,
    CommitReply,
    CommitRequest,
    ManifestReply,
    ManifestRequest,
    encode_frames,
)
from dds.wire.codec import Message
from dds.wire.manifest import open_manifest
from tests.e2e.sample_share import CREATOR, Share, make_share
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.node_sites import Site, reader, sites

STRANGERS = [SigningKey(bytes([100 + number]) * 32) for number in range(MANIFESTS_PER_CONTENT_MAX + 3)]
FAR_FUTURE_MS = 1 << 50


def forged(content: CID, named: Share, key: SigningKey, created_ms: int = FAR_FUTURE_MS) -> bytes:
    """What a stranger signs about a content of which he knows the name only: it lies in somebody else's segment, he says."""
    manifest = replace(open_manifest(named.manifest, NETWORK), content=content, created_ms=created_ms)
    return replace(manifest, publisher=PublisherID(key.public)).sign(key, NETWORK)


def commit_of(share: Share, index: int = 0) -> CommitRequest:
    return CommitRequest(share.upload, index, share.encoding, list(share.held_by(index).values()), share.manifest)


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Site]:
    async with sites(tmp_path, 1) as nodes:
        yield nodes[0]


async def post(node: Site, path: str, message: Message, kind: type[Message], key: SigningKey = CREATOR) -> Message:
    async with PeerClient(key, network=NETWORK) as client:
        host, port = node.address.split(":")
        client.learn(node.node_id, [(host, int(port))])
        return await client.call(node.node_id, path, message, kind, max_bytes=CONTENT_REPLY_BYTES_MAX, timeout_s=30)


async def test_who_stores_a_content_has_a_place_though_strangers_were_there_before(node: Site) -> None:
    theirs = make_share(900, k=1, m=2, network=NETWORK, seed=1)
    ours = make_share(1000, k=1, m=2, network=NETWORK, seed=2)
    await post(node, "/v1/commit", commit_of(theirs), CommitReply)
    kept = [
        await post(node, "/v1/manifests", ManifestRequest(forged(ours.content, theirs, key)), ManifestReply, key)
        for key in STRANGERS
    ]
    assert kept == [ManifestReply(number < MANIFESTS_PER_CONTENT_MAX) for number in range(len(STRANGERS))]
    answer = await post(node, "/v1/commit" + FULL_ANSWER, commit_of(ours), CommitAnswer)
    assert isinstance(answer, CommitAnswer)
    assert answer.kept is True
    reply = node.service.content(ours.content)
    assert reply.manifests[0] == ours.manifest
    assert reply.inline[0].data in ours.held_by(0).values()  # strangers' segments do not take this from it
    async with reader([node]) as network:
        assert (await Reading(network, ours.content).stat()).content_bytes == len(ours.block)


async def test_a_commit_is_answered_as_its_client_reads_it(node: Site) -> None:
    share = make_share(1000, k=1, m=2, network=NETWORK, seed=2)
    plain = await post(node, "/v1/commit", commit_of(share), CommitReply)
    full = await post(node, "/v1/commit" + FULL_ANSWER, commit_of(share), CommitAnswer)
    assert isinstance(plain, CommitReply)
    assert isinstance(full, CommitAnswer)
    assert (full.receipt, full.kept) == (plain.receipt, True)
    without = commit_of(share, 1)
    bare = CommitRequest(without.upload, 1, without.encoding, without.inline, None)
    assert (await post(node, "/v1/commit" + FULL_ANSWER, bare, CommitAnswer)).kept is None  # type: ignore[attr-defined]


async def test_a_commit_says_so_when_the_publishers_newer_manifest_stays(node: Site) -> None:
    older, newer = (make_share(1000, k=1, m=2, network=NETWORK, seed=2, created_ms=at) for at in (100, 900))
    await post(node, "/v1/commit", commit_of(newer), CommitReply)
    somebody = await post(node, "/v1/commit" + FULL_ANSWER, commit_of(older), CommitAnswer, STRANGERS[0])
    assert somebody.kept is False  # type: ignore[attr-defined]
    assert node.service.content(newer.content).manifests == [newer.manifest]
    publisher = await post(node, "/v1/commit" + FULL_ANSWER, commit_of(older), CommitAnswer)
    assert publisher.kept is True  # type: ignore[attr-defined]
    assert node.service.content(newer.content).manifests == [older.manifest]


async def test_who_encoded_a_segment_here_may_name_it_in_any_content(node: Site) -> None:
    """A put of what is all stored already sends its manifest alone."""
    ours = make_share(900, k=1, m=2, network=NETWORK, seed=1)
    await post(node, "/v1/commit", commit_of(ours), CommitReply)
    content = make_share(1000, k=1, m=2, network=NETWORK, seed=3).content
    for key in STRANGERS:
        await post(node, "/v1/manifests", ManifestRequest(forged(content, ours, key)), ManifestReply, key)
    own = forged(content, ours, CREATOR, 5)
    assert await post(node, "/v1/manifests", ManifestRequest(own), ManifestReply) == ManifestReply(True)
    assert node.service.content(content).manifests[0] == own


async def test_what_was_staged_before_a_restart_counts_and_makes_room(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Site, "staging_bytes_max", 1_000_000)
    hog, upload, fragment = STRANGERS[0], b"u" * 16, random.Random(1).randbytes(200_000)
    async with sites(tmp_path, 1) as nodes:
        node = nodes[0]
        node.store.stage_many(upload, hog.public, [random.Random(2).randbytes(900_000)])
        async with PeerClient(CREATOR, network=NETWORK) as client:
            host, port = node.address.split(":")
            client.learn(node.node_id, [(host, int(port))])
            path = f"/v1/uploads/{upload.hex()}/{build_image(fragment).root.hex()}"
            await client.put(node.node_id, path, fragment, timeout_s=30)
        assert node.store.staged(upload, hog.public) == []
        assert node.store.stats().staged_bytes == len(fragment)


async def test_what_a_payer_has_staged_makes_room_for_nobody(tmp_path: Path) -> None:
    """The node asks its ledger before it discards anything; a payer need not have shown a ticket."""

    class Door:
        async def has_reserved(self, key: bytes) -> bool:
            return key == CREATOR.public

    with FragmentStore(tmp_path / "store", StoreConfig(GIB)) as store, ThreadPoolExecutor(1) as pool:
        quota = StagingQuota(total_bytes_max=200_000, ttl_s=3600)
        faces: Any = SimpleNamespace(admission=Door(), meter=None, room_maker=None)
        routes = NodeRoutes(NodeService(store, SigningKey(b"\x05" * 32), NETWORK), pool, quota, faces)
        put = next(route.handler for route in routes.routes() if route.method == "PUT")

        async def stage(key: SigningKey, size: int) -> bool:
            data = random.Random(size).randbytes(size)
            params = {"upload": "aa" * 16, "root": build_image(data).root.hex()}
            try:
                return (await put(Request(params, "", {}, NodeID(key.public), "", data))).status == 201
            except LimitError:
                return False

        assert await stage(CREATOR, 90_000)  # known to nobody yet, and within a stranger's half
        assert [await stage(STRANGERS[0], 20_000), await stage(STRANGERS[0], 75_000)] == [True, True]
        assert await stage(CREATOR, 15_000)
        assert not await stage(STRANGERS[1], 80_000)
        assert await stage(STRANGERS[1], 10_000)  # the other stranger makes room
        assert len(store.staged(b"\xaa" * 16, CREATOR.public)) == 2
        assert store.staged(b"\xaa" * 16, STRANGERS[0].public) == []


async def test_staging_and_forgetting_over_and_over_does_not_fill_the_disk(node: Site) -> None:
    node.store.config = replace(node.store.config, capacity_bytes=4 * MIB, pack_bytes=100_000)
    async with PeerClient(STRANGERS[0], network=NETWORK) as client:
        host, port = node.address.split(":")
        client.learn(node.node_id, [(host, int(port))])
        body = encode_frames([random.Random(number).randbytes(100_000) for number in range(5)])
        for _ in range(4):
            with suppress(PeerRefused):
                await client.post(node.node_id, f"/v1/uploads/{'aa' * 16}", body, max_bytes=MIB, timeout_s=30)
                await client.delete(node.node_id, f"/v1/uploads/{'aa' * 16}", timeout_s=30)
        with pytest.raises(PeerRefused, match="cleaning up"):
            await client.post(node.node_id, f"/v1/uploads/{'aa' * 16}", body, max_bytes=MIB, timeout_s=30)
    assert node.store.stats().used_bytes < 2 * MIB
