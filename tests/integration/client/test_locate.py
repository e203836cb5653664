"""The locator over real DHT nodes."""

from __future__ import annotations

import asyncio

import pytest

from dds.client.discovery.announcing import put_origin_record
from dds.client.discovery.locate import Locator
from dds.storage.disk.clock import wall_clock_ms
from dds.transport.dht import DHTNode, ValueType
from dds.wire.discovery import CONTENT_PROVIDER, content_place, seal
from tests.support.network.dht_network import dht_network
from tests.support.network.discovery_samples import (
    CONTENT,
    NETWORK,
    node_id,
    signed_provider,
    signing_key,
)

SEED = b"s" * 32


async def test_many_askers_of_one_content_share_one_question(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with dht_network(3, NETWORK) as dhts:
        asked = []
        real_get = dhts[2].get

        async def counting(key: bytes, **options: object) -> list[bytes]:
            asked.append(key)
            return await real_get(key, **options)  # type: ignore[arg-type]

        monkeypatch.setattr(dhts[2], "get", counting)
        place = content_place(NETWORK, CONTENT)
        sealed = seal(place, CONTENT_PROVIDER, signed_provider(signing_key(1), seq=wall_clock_ms()))
        await dhts[1].put(place.key, sealed, ValueType.PROVIDER)
        locator = Locator(NETWORK, dhts[2], SEED)
        found = await asyncio.gather(*(locator.find_content(CONTENT) for _ in range(20)))
        assert all(len(each.origins) == 1 for each in found)
        assert len(asked) == 1
        await locator.find_content(CONTENT)
        assert len(asked) == 2


async def test_fresh_client_finds_its_first_content_at_once() -> None:
    async with dht_network(8, NETWORK) as dhts:
        await put_origin_record(dhts[1], signing_key(1), NETWORK, CONTENT, ["127.0.0.1:4001"])
        client = DHTNode(NETWORK)
        await client.start("127.0.0.1", bootstrap=[("127.0.0.1", dhts[0].port)])
        found = await Locator(NETWORK, client, SEED).find_content(CONTENT)
        assert [each.node_id for each in found.origins] == [node_id(1)]
        assert await client.stop()
