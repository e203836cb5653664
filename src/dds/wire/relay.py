"""The messages between a node that cannot be dialled and its relay. Source: docs/spec/nat.md, "Relays".

    POST /v1/relay    RelayRequest -> RelayReply; the caller must be a registered node

The node takes each call on a new TCP connection to the relay's port, which begins with TICKET_MARK and the call's ticket.
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.units import KIB
from dds.wire.codec import Message

RELAY_PATH: Final = "/v1/relay"
UNREGISTERED: Final = "unregistered"  # the code of a refusal: this member would relay, once the caller has registered
TICKET_MARK: Final = b"DDSR1"  # as long as the header of a TLS record, which begins otherwise
TICKET_BYTES: Final = 16
WAIT_S_MAX: Final = 45  # for a call; the requests also keep the node's router from forgetting the connection
CALLS_MAX: Final = 256  # of one node, waiting or carried
REQUEST_BYTES_MAX: Final = 16
REPLY_BYTES_MAX: Final = 20 * KIB


class RelayRequest(Message, frozen=True):
    wait_s: Annotated[int, Meta(ge=0, le=WAIT_S_MAX)]


class Call(Message, frozen=True):
    ticket: Annotated[bytes, Meta(min_length=TICKET_BYTES, max_length=TICKET_BYTES)]
    caller: Annotated[str, Meta(max_length=45)]  # its IP address, as the relay sees it


class RelayReply(Message, frozen=True):
    calls: Annotated[tuple[Call, ...], Meta(max_length=CALLS_MAX)]
