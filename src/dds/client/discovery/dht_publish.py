"""Publishes a client's record in the DHT: signs it, seals it for its key and stores it. Clients have no other way to do so.

A failure is only logged: the caller announces again later, or the data is found without the record. Callers decide what to
announce; record lifetimes are in wire/discovery.py.
"""

from __future__ import annotations

import logging

from dds.primitives.errors import DDSError
from dds.primitives.keys import SigningKey
from dds.transport.dht import DHTNode, ValueType
from dds.wire.discovery import DhtPlace, Kind, R, seal, sign_record

log = logging.getLogger(__name__)


async def publish_record(
    dht: DHTNode,
    key: SigningKey,
    place: DhtPlace,
    kind: Kind[R],
    record: R,
    value_type: ValueType,
    *,
    timeout_s: float,
    level: int = logging.WARNING,
) -> None:
    """Publish a record. Returns when another node has stored it, or after `timeout_s`."""
    try:
        await dht.put(place.key, seal(place, kind, sign_record(key, kind, record)), value_type, timeout_s=timeout_s)
    except DDSError as error:
        log.log(level, "cannot announce a %s: %s", type(record).__name__, error.message)
