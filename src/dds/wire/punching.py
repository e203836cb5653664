"""The introduction that precedes a direct connection (docs/spec/punching.md).

    POST /v1/punch    PunchRequest -> PunchReply; only on a connection that came through a relay

The request names no host: the node dials the address that the request came from.
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.units import KIB
from dds.wire.codec import Message

PUNCH_PATH: Final = "/v1/punch"
PUNCH_BYTES_MAX: Final = KIB  # of either message
CANDIDATES_MAX: Final = 8

EndpointKey = Annotated[bytes, Meta(min_length=32, max_length=32)]  # iroh's ID: a temporary Ed25519 key
UdpPort = Annotated[int, Meta(ge=0, le=0xFFFF)]  # 0: no socket of this family


class PunchRequest(Message, frozen=True):
    endpoint: EndpointKey
    ipv4_port: UdpPort
    ipv6_port: UdpPort


class PunchReply(Message, frozen=True):
    endpoint: EndpointKey
    candidates: Annotated[tuple[Annotated[str, Meta(max_length=64)], ...], Meta(max_length=CANDIDATES_MAX)]  # "IP:port"
