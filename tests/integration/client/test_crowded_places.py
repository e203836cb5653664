"""Holders are found in a real DHT however many dead, foreign or older values lie at the same place."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from datetime import timedelta
from pathlib import Path
from typing import TypeVar

import pytest

from dds.client.discovery.announcing import ORIGIN_LIFETIME_MS, put_origin_record
from dds.client.discovery.fingerprints import Hooks
from dds.client.discovery.network import Network
from dds.client.write.put_origin import RENEW_S, PutOrigin
from dds.primitives.ids import SegmentID
from dds.protocol.discovery import Sieve
from dds.storage.client_state.catalog import Catalog
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import ClientConfig
from dds.transport import dht
from dds.transport.client import PeerClient
from dds.transport.dht import DHTNode, ValueType
from dds.wire.codec import decode, encode
from dds.wire.discovery import (
    CONTENT_ANNOUNCE,
    CONTENT_PROVIDER,
    PROVIDER_LIFETIME_MS,
    RECORD_VERSION,
    SEGMENT_HOOK,
    ContentProvider,
    content_place,
    hook_place,
    seal,
)
from dds.wire.signed import Signed, sign
from tests.support.network.dht_network import dht_network
from tests.support.network.discovery_samples import (
    CONTENT,
    NETWORK,
    NOW_MS,
    SEGMENT,
    node_id,
    signed_announce,
    signed_hook,
    signed_provider,
    signing_key,
)
from tests.support.patience import HANG_S

DAY_MS = 24 * 3_600_000
ORIGIN = 99
POLL_S = 0.05
T = TypeVar("T")


def content_value(number: int, kind: str, seq: int, life_ms: int, port: int = 4433) -> bytes:
    """A sealed ContentProvider of key `number`."""
    key, address = signing_key(number), f"203.0.113.10:{port}"
    record = ContentProvider(RECORD_VERSION, NETWORK, CONTENT, key.public, kind, [address], seq, seq + life_ms)
    return seal(content_place(NETWORK, CONTENT), CONTENT_PROVIDER, sign(key, CONTENT_PROVIDER.tag, NETWORK, encode(record)))


def holders_value(holders: Iterable[int]) -> bytes:
    signed = signed_announce(signing_key(500), [node_id(number) for number in holders], seq=wall_clock_ms())
    return seal(content_place(NETWORK, CONTENT), CONTENT_ANNOUNCE, signed)


async def put_all(node: DHTNode, key: bytes, values: Iterable[bytes], kind: ValueType = ValueType.PROVIDER) -> None:
    """One batch after the other: what is put first is what a get gives first."""
    values = list(values)
    for at in range(0, len(values), 30):
        assert all(await asyncio.gather(*(node.put(key, value, kind) for value in values[at : at + 30])))


@asynccontextmanager
async def asker(node: DHTNode) -> AsyncIterator[Network]:
    async with PeerClient(signing_key(1000), network=NETWORK) as client:
        network = Network(signing_key(1000), ClientConfig(NETWORK), client, node)
        yield network
        await network.stop()


async def find(ask: Callable[[], Awaitable[T]], is_whole: Callable[[T], bool]) -> T:
    """Ask until the answer is whole: a busy machine loses packets of the DHT, and what hides holders hides them for good.

    The bound is a time, because after a loss OpenDHT can give many incomplete answers at once.
    """
    now_s = asyncio.get_running_loop().time
    until_s = now_s() + HANG_S
    while not is_whole(found := await ask()) and now_s() < until_s:
        await asyncio.sleep(POLL_S)
    return found


async def test_a_contents_holders_are_found_after_a_day_of_an_origins_renewals() -> None:
    now_ms, step_ms = wall_clock_ms(), int(RENEW_S * 1000)
    renewed = [now_ms - age for age in range(DAY_MS - step_ms, -1, -step_ms)]
    origin = [content_value(ORIGIN, "origin", seq, ORIGIN_LIFETIME_MS, 2000 + at) for at, seq in enumerate(renewed)]
    holders = [holders_value(range(1, 17))]
    async with dht_network(4, NETWORK) as dhts:
        for other in (dhts[0], *dhts[2:]):  # nodes join in the background, and the puts must not race with that
            await dhts[1].ping("127.0.0.1", other.port)
        await put_all(dhts[1], content_place(NETWORK, CONTENT).key, [*origin, *holders])
        async with asker(dhts[3]) as network:
            found = await find(lambda: network.content_providers(CONTENT), lambda said: len(said.holders) == 16)
            assert set(found.holders) == {node_id(number) for number in range(1, 17)}
            assert found.origins == [node_id(ORIGIN)]
            assert network.client.known(node_id(ORIGIN)) == (("203.0.113.10", 2000 + len(renewed) - 1),)


async def test_a_contents_holders_are_found_behind_strangers_values_and_hundreds_of_edges() -> None:
    now_ms, place = wall_clock_ms(), content_place(NETWORK, CONTENT)
    edges = [content_value(number, "edge", now_ms, PROVIDER_LIFETIME_MS) for number in range(100, 200)]
    async with dht_network(4, NETWORK) as dhts:
        await put_all(dhts[1], place.key, [os.urandom(400) for _ in range(100)] + edges + [holders_value([1])])
        async with asker(dhts[3]) as network:
            found = await find(lambda: network.content_providers(CONTENT), lambda said: bool(said.holders))
            assert (found.holders, found.origins) == ([node_id(1)], [])


async def test_a_blocks_newest_hook_is_found_behind_the_publishers_older_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "dds.client.discovery.fingerprints.GRACE_S", 10.0
    )  # all of them are to be seen, however busy the machine
    now_ms, place = wall_clock_ms(), hook_place(NETWORK, CONTENT)

    def hook(number: int, age: int, segment: SegmentID) -> bytes:
        return seal(place, SEGMENT_HOOK, signed_hook(signing_key(number), [node_id(1)], seq=now_ms - age, segment=segment))

    older = [hook(5, 100 - at, SegmentID(bytes((at,)) * 32)) for at in range(100)]
    async with dht_network(4, NETWORK) as dhts:
        await put_all(dhts[1], place.key, [*older, hook(5, 0, SEGMENT), hook(6, 200, SEGMENT)], ValueType.HOOK)
        async with asker(dhts[3]) as network:
            found = await Hooks(network).find(CONTENT)
    assert {(each.publisher, each.segment_id) for each in found} == {(signing_key(at).public, SEGMENT) for at in (5, 6)}


async def test_an_origins_word_is_gone_when_it_is_over_and_back_when_it_begins_again() -> None:
    key, where = signing_key(ORIGIN), ["127.0.0.1:4000"]
    async with dht_network(3, NETWORK) as dhts, asker(dhts[2]) as network:
        for is_over in (False, True, False, True):
            await put_origin_record(dhts[1], key, NETWORK, CONTENT, where, is_over=is_over)
            assert (await network.content_providers(CONTENT)).origins == ([] if is_over else [node_id(ORIGIN)])
            await asyncio.sleep(0.002)  # a record's sequence number is its millisecond


async def test_a_put_that_ends_withdraws_its_word_as_an_origin(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dds.client.write.put_origin.SERVE_AFTER_S", 0.0)
    monkeypatch.setattr("dds.client.write.put_origin.SERVE_SMALL_AFTER_S", 3600.0)
    async with dht_network(3, NETWORK) as dhts, asker(dhts[1]) as reader:
        with Catalog(tmp_path / "catalog") as catalog:
            async with asker(dhts[2]) as network:
                origin = PutOrigin(network, catalog, lambda cid: True)
                post = PutOrigin(network, catalog, lambda cid: True)
                post.start_soon(CONTENT, 2_000)
                origin.start_soon(CONTENT, 1 << 20)
                async with asyncio.timeout(60):
                    while not (await reader.content_providers(CONTENT)).origins:
                        await asyncio.sleep(0.01)
                assert origin.serving_at and not post.serving_at  # a slow post does not add to the load
                await post.stop()
                await origin.stop()
            assert (await reader.content_providers(CONTENT)).origins == []


async def test_what_an_origin_says_leaves_the_dht_with_the_record_and_not_a_day_later(monkeypatch: pytest.MonkeyPatch) -> None:
    """With a second for OpenDHT's quarter of an hour."""
    assert 1000 * dht.VALUE_LIFETIME[ValueType.ORIGIN].total_seconds() == ORIGIN_LIFETIME_MS
    monkeypatch.setitem(dht.VALUE_LIFETIME, ValueType.ORIGIN, timedelta(seconds=1))
    place = content_place(NETWORK, CONTENT)
    async with dht_network(3, NETWORK) as dhts:
        await put_all(dhts[1], place.key, [holders_value([1])])
        for _ in range(5):
            await put_origin_record(dhts[1], signing_key(ORIGIN), NETWORK, CONTENT, ["127.0.0.1:4000"])
            await asyncio.sleep(0.002)
        async with asyncio.timeout(60):
            while len(await dhts[2].get(place.key, limit=100)) > 1:
                await asyncio.sleep(0.1)
        async with asker(dhts[2]) as network:
            assert (await network.content_providers(CONTENT)).holders == [node_id(1)]


def test_a_forged_newer_record_or_withdrawal_does_not_hide_a_signers_own() -> None:
    place, honest = content_place(NETWORK, CONTENT), signed_provider(signing_key(1))
    sieve = Sieve(place, [CONTENT_PROVIDER], NETWORK, CONTENT, NOW_MS)

    def forged(seq: int, life_ms: int) -> bytes:
        record = ContentProvider(RECORD_VERSION, NETWORK, CONTENT, node_id(1), "origin", ["x:1"], seq, seq + life_ms)
        return encode(Signed(encode(record), decode(honest, Signed).key, bytes(64)))

    taken = [
        sieve.take(seal(place, CONTENT_PROVIDER, each)) for each in (forged(NOW_MS + 1, 1000), honest, forged(NOW_MS + 2, 0))
    ]
    assert taken == [False, True, False]
    assert sieve.signed(CONTENT_PROVIDER) == [honest]
