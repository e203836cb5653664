"""The DHT announcements for a home's content (manifest holders and origins), and their lifetimes.

The caller decides when to announce.
Source: docs/spec/discovery.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dds.client.discovery.dht_publish import publish_record
from dds.primitives.cid import CID
from dds.primitives.ids import NodeID
from dds.primitives.keys import SigningKey
from dds.storage.disk.clock import wall_clock_ms
from dds.transport.dht import DHTNode, ValueType
from dds.wire.discovery import (
    CONTENT_ANNOUNCE,
    CONTENT_PROVIDER,
    HOLDERS_MAX,
    PROVIDER_LIFETIME_MS,
    RECORD_VERSION,
    ContentAnnounce,
    ContentProvider,
    content_place,
)

ANNOUNCE_TIMEOUT_S: Final = 5.0
WITHDRAW_TIMEOUT_S: Final = 2.0  # short, because it delays the process's exit; live nodes receive it much sooner
ORIGIN_LIFETIME_MS: Final = 15 * 60_000  # short, because a killed origin cannot withdraw its announcement


async def put_holders_record(
    dht: DHTNode, key: SigningKey, network: str, content: CID, holders: Sequence[NodeID], now_ms: int
) -> None:
    """Announce, as the publisher of `content`, who holds its manifest."""
    record = ContentAnnounce(
        version=RECORD_VERSION,
        network=network,
        content=content,
        publisher=key.public,
        holders=list(holders[:HOLDERS_MAX]),
        seq=now_ms,
        expires_ms=now_ms + PROVIDER_LIFETIME_MS,
    )
    place = content_place(network, content)
    await publish_record(dht, key, place, CONTENT_ANNOUNCE, record, ValueType.PROVIDER, timeout_s=ANNOUNCE_TIMEOUT_S)


async def put_origin_record(
    dht: DHTNode, key: SigningKey, network: str, content: CID, addresses: list[str], *, is_over: bool = False
) -> None:
    """Announce the owner of `key` as an origin of `content`, or withdraw the announcement if `is_over`. Failures are only
    logged, because the record is renewed soon or expires soon.
    """
    now = wall_clock_ms()
    until = now if is_over else now + ORIGIN_LIFETIME_MS
    record = ContentProvider(RECORD_VERSION, network, content, key.public, "origin", addresses, now, until)
    timeout_s = WITHDRAW_TIMEOUT_S if is_over else ANNOUNCE_TIMEOUT_S
    place = content_place(network, content)
    await publish_record(dht, key, place, CONTENT_PROVIDER, record, ValueType.ORIGIN, timeout_s=timeout_s)
