"""A network that counts as large, whose index nodes have lost their hints or say nothing at all."""

import asyncio
from unittest.mock import patch

from dds.client.discovery import manifest_search, network
from dds.client.reader import Reader
from dds.client.session import open_client
from dds.node.peers.index_node import IndexNode
from dds.primitives.ipns_names import ed25519_key, key_text
from dds.wire.ipns import open_record, sign_record
from dds.wire.providers import KeyHolders
from harness.sim.tester.uploads import FOREVER_MS, SIGNERS
from tests.sim.test_erasure import is_readable
from tests.sim.test_names import Owner
from tests.sim.test_restore import data
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

LISTED_S = 15


async def drop_hints(*_):
    pass


async def find_nothing(_self, keys):
    return [KeyHolders([], []) for _ in keys], {}


async def index_nodes_fail(world):
    it = await village(world, 4, with_content=False)
    me, uploads, key = Owner(world, it), it.reading._uploads, ed25519_key(SIGNERS[0].public)

    async def resolve():
        async with open_client(world.founder.home) as client:
            return await client.heads.names.record(key_text(key))

    with (
        patch.object(manifest_search, "SMALL_NETWORK_NODES_MAX", 0),
        patch.object(network.Network, "is_small", False),
        patch.object(IndexNode, "_keep_hints", drop_hints),
    ):
        photo = (await me.put("photo", data(1)))["content"]
        with patch.object(IndexNode, "_find", find_nothing), patch.object(Reader, "_holders", lambda *_: ()):
            assert not await is_readable(world, me, photo)
            assert await me.get(photo) == data(1)  # although all the holders that its home remembers were replaced

        record = open_record(key, sign_record(SIGNERS[0], "/ipfs/1", 1, ends_ms=world.now_ms() + FOREVER_MS, ttl_s=1))
        assert await uploads._request("record", lambda store: store.publish(key, record))
        await asyncio.sleep(LISTED_S)
        assert await world.embed(world.founder, "reader").call(resolve()) == record


def test_an_owner_finds_its_object_and_a_reader_a_new_record(tmp_path):
    play(index_nodes_fail, tmp_path)
