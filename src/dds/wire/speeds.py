"""What a node has measured of other nodes' upload speeds. Source: docs/spec/repair.md, "Speeds"."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.units import KIB
from dds.wire.codec import Message
from dds.wire.ledger import ID

SPEEDS_PATH: Final = "/v1/speeds"
SPEEDS_MAX: Final = 64
SPEEDS_REPLY_BYTES_MAX: Final = 8 * KIB


class NodeSpeed(Message, frozen=True):
    node_id: ID
    bytes_per_s: Annotated[int, Meta(ge=1, le=1 << 62)]


class SpeedsReply(Message, frozen=True):
    speeds: Annotated[tuple[NodeSpeed, ...], Meta(max_length=SPEEDS_MAX)]
