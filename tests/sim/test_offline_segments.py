"""Holders withhold a removed object's fragments from a program that knows its segment, and from nobody who needs them."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from unittest.mock import patch

from dds.client.discovery.queries import leaves_of
from dds.client.discovery.segments import read_segment
from dds.client.objects.withdrawing import Withdrawal
from dds.node.keep.offline_segments import OFFLINE_S, ONLINE_S
from dds.primitives.cid import cid_of, cid_text
from dds.primitives.errors import PeerRefused
from dds.primitives.ids import id_text
from dds.primitives.keys import SigningKey
from dds.protocol.probing import Suspects
from dds.storage.homes.keyfile import load_key
from dds.transport.client import PeerClient
from dds.wire.api import ContentReply, ManifestReply, ManifestRequest, ReadItem, ReadRequest, SegmentReply
from dds.wire.codec import decode, encode
from dds.wire.fold import FoldReply, FoldRequest
from dds.wire.manifest import open_manifest
from harness.sim.tester.world import NETWORK, PORT
from tests.sim.test_names import begin
from tests.sim.test_removed_is_offline import ON_EVERY_NODE
from tests.sim.test_restore import data
from tests.support.virtual_time import play

LIMITS = {"max_bytes": 1 << 20, "timeout_s": 20.0}
STRANGER = SigningKey(bytes(range(32)))
DECOY = cid_of(b"decoy")  # a stranger's own manifest names the segment under it
EVERY_WAY = {"fragment", "ranges", "leaf", "fold", "inline"}


async def ways_to_read(client, node, manifest):
    """Try each route that gives a fragment's bytes."""
    segment, ways = manifest.body.segments[0].segment_id, set()
    held = decode(await client.get(node, f"/v1/segments/{id_text(segment)}", **LIMITS), SegmentReply)
    record, index = read_segment(held.encodings[0], segment, NETWORK).record, held.indices[0]
    stripe, row = next(iter(record.fragments_of(index)))
    with suppress(PeerRefused):
        await client.get(node, f"/v1/fragments/{row.root.hex()}", **LIMITS)
        ways.add("fragment")
    if len(await client.post(node, "/v1/read", encode(ReadRequest([ReadItem(row.root, 0, 100)])), **LIMITS)) > 100:
        ways.add("ranges")
    with suppress(PeerRefused):
        await leaves_of(client, node, row.root, 0, 1, timeout_s=20.0)
        ways.add("leaf")
    with suppress(PeerRefused):
        asked = FoldRequest(segment, record.root(), index, (stripe,), bytes(32))
        await client.call(node, "/v1/folds", asked, FoldReply, **LIMITS)
        ways.add("fold")
    own = replace(manifest, content=DECOY, publisher=STRANGER.public).sign(STRANGER, NETWORK)
    await client.call(node, "/v1/manifests", ManifestRequest(own), ManifestReply, **LIMITS)
    if decode(await client.get(node, f"/v1/content/{cid_text(DECOY)}", **LIMITS), ContentReply).inline:
        ways.add("inline")
    return ways


async def removed_and_restored(world):
    me = await begin(world)
    holder, other_holder = (load_key(each.home.node.key_file) for each in world.nodes[1:3])
    names = [f"photo{number}" for number in range(8)]
    contents = [(await me.put(name, data(seed, 9000), *ON_EVERY_NODE))["content"] for seed, name in enumerate(names)]

    async def at_holder(key, work):
        async def call():
            async with PeerClient(key, network=NETWORK) as client:
                client.learn(holder.public, [(world.nodes[1].machine.ip, PORT)])
                return await work(client)

        return await world.embed(world.founder, "searcher").call(call())

    async def read(key=STRANGER):
        return await at_holder(key, lambda client: ways_to_read(client, holder.public, manifest))

    reply = await at_holder(STRANGER, lambda client: client.get(holder.public, f"/v1/content/{contents[0]}", **LIMITS))
    manifest = open_manifest(decode(reply, ContentReply).manifests[0], NETWORK)
    assert await read() == EVERY_WAY
    await me.rm(*names)
    assert await read() == set()
    assert await read(me.home.home.identity()) == await read(other_holder) == EVERY_WAY

    findings = []
    with (
        patch.object(Suspects, "due", lambda self, audited, *_: list(audited)),
        patch.object(Suspects, "found", lambda self, number, is_refusing: findings.append(is_refusing)),
    ):
        await world.pass_epochs(3)
    assert findings and not any(findings)

    world.power_off(world.ledger)
    await asyncio.sleep(OFFLINE_S)
    assert await read() == EVERY_WAY
    await world.start(world.ledger).started()
    await asyncio.sleep(2 * ONLINE_S)
    assert await read() == set()

    await me.dds(me.home, "restore", names[0], "--yes")
    await asyncio.sleep(OFFLINE_S)
    assert await read() == EVERY_WAY

    async def nothing(self):
        pass

    with patch.object(Withdrawal, "run", nothing):  # a wrong release; the holders still have the earlier withdrawal
        await me.rm(names[0])
    await asyncio.sleep(ONLINE_S)
    assert await read() == EVERY_WAY

    await me.put("again", data(2, 9000), *ON_EVERY_NODE, home=world.founder)
    assert await me.get(contents[2], world.founder) == data(2, 9000)


def test_strangers_get_no_fragment_of_a_removed_object_until_it_is_restored(tmp_path):
    play(removed_and_restored, tmp_path)
