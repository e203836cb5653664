"""A network that counts as large, whose index nodes have lost their hints or say nothing at all."""

import asyncio
from unittest.mock import patch

from dds.client.discovery import manifest_search, network
from dds.client.reader import Reader
from dds.client.session import open_client
from dds.node.peers.index_node import IndexNode
from dds.primitives.ipns_names import ed25519_key, key_text
from dds.primitives.keys import SigningKey
from dds.wire.ipns import open_record, sign_record
from dds.wire.providers import KeyHolders
from harness.sim.tester.uploads import FOREVER_MS
from tests.sim.test_erasure import is_readable
from tests.sim.test_names import Owner
from tests.sim.test_restore import data
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

LISTED_S = 15
SETTLED_S = 120  # until new nodes have sent all their lists


async def drop(*_):
    pass


async def find_nothing(_self, keys):
    return [KeyHolders([], []) for _ in keys], {}


async def index_nodes_fail(world):
    it = await village(world, 4, with_content=False)
    me, uploads = Owner(world, it), it.reading._uploads

    async def publish(seed):
        key = ed25519_key((signer := SigningKey(bytes([seed]) * 32)).public)
        record = open_record(key, sign_record(signer, "/ipfs/1", 1, ends_ms=world.now_ms() + FOREVER_MS, ttl_s=1))
        assert await uploads._request("record", lambda store: store.publish(key, record))
        return key_text(key)

    async def is_found(name):
        async def resolve():
            async with open_client(world.founder.home) as client:
                return await client.heads.names.record(name)

        await asyncio.sleep(LISTED_S)
        return await world.embed(world.founder, "reader").call(resolve()) is not None

    with (
        patch.object(manifest_search, "SMALL_NETWORK_NODES_MAX", 0),
        patch.object(network.Network, "is_small", False),
        patch.object(IndexNode, "_keep_hints", drop),
    ):
        photo = (await me.put("photo", data(1)))["content"]
        with patch.object(IndexNode, "_find", find_nothing), patch.object(Reader, "_holders", lambda *_: ()):
            assert not await is_readable(world, me, photo)
            assert await me.get(photo) == data(1)  # although all the holders that its home remembers were replaced

        await asyncio.sleep(SETTLED_S)
        assert await is_found(await publish(1))
        with patch.object(IndexNode, "keep", drop):  # so that only the pack's holders list it
            assert not await is_found(name := await publish(2))
        assert await uploads._request("pack", lambda store: store._client.posts.pack())
        assert await is_found(name)


def test_an_owner_finds_its_object_and_a_reader_a_new_record(tmp_path):
    play(index_nodes_fail, tmp_path)
