"""Dial-back messages and limits: a node asks a peer to test its reachability (docs/spec/wire.md, "Dial-back").

    POST /v1/dialback            DialbackRequest -> DialbackReply; the caller must be an authenticated node
    GET  /v1/dialback/{nonce}    the test bytes that the caller agreed to send; served once, to the node that it asked
    POST /v1/selftest            SelfTestRequest -> SelfTestReply; requires the node's own key

The nonce is in hex. The addresses to dial come from the caller's signed record and its connection's source address
(protocol/dialback.py), never from a field of the request.
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.units import KIB, MIB
from dds.wire.codec import Message
from dds.wire.discovery import ADDRESSES_MAX, SIGNED_RECORD_BYTES_MAX
from dds.wire.ledger import ID

NONCE_BYTES: Final = 16
TRANSFER_BYTES_MAX: Final = MIB
OBSERVERS_MAX: Final = 5
DIALBACK_REQUEST_BYTES_MAX: Final = SIGNED_RECORD_BYTES_MAX + KIB
DIALBACK_REPLY_BYTES_MAX: Final = 8 * KIB
SELF_TEST_REQUEST_BYTES_MAX: Final = KIB
SELF_TEST_REPLY_BYTES_MAX: Final = OBSERVERS_MAX * (DIALBACK_REPLY_BYTES_MAX + 2 * KIB)
PROBLEM_CHARS_MAX: Final = 256
ADDRESS_CHARS_MAX: Final = 300

Count = Annotated[int, Meta(ge=0, le=1 << 62)]
Text = Annotated[str, Meta(max_length=PROBLEM_CHARS_MAX)]
Address = Annotated[str, Meta(max_length=ADDRESS_CHARS_MAX)]


class DialbackRequest(Message, frozen=True):
    record: Annotated[bytes, Meta(max_length=SIGNED_RECORD_BYTES_MAX)]  # the caller's own, signed
    nonce: Annotated[bytes, Meta(min_length=NONCE_BYTES, max_length=NONCE_BYTES)]
    transfer_bytes: Annotated[int, Meta(ge=0, le=TRANSFER_BYTES_MAX)]  # test bytes that the caller will send


class AddressSeen(Message, frozen=True):
    """One address of the caller's record."""

    address: Address
    problem: Text  # empty: the caller answered there under its key
    round_trip_us: Count  # of one exchange on an open connection
    bytes_per_s: Count  # 0: not measured


class DialbackReply(Message, frozen=True):
    """The results of the test, and how the observer's peer table rates the caller."""

    seen: Annotated[tuple[AddressSeen, ...], Meta(max_length=ADDRESSES_MAX)]
    time_ms: Count  # its clock
    health: Annotated[str, Meta(max_length=16)]  # as in protocol/peers.py; empty if the caller was unknown
    latency_us: Count  # its moving average; 0: none
    successes: Count  # consecutive requests
    failures: Count


class SelfTestRequest(Message, frozen=True):
    observers: Annotated[int, Meta(ge=1, le=OBSERVERS_MAX)]
    transfer_bytes: Annotated[int, Meta(ge=0, le=TRANSFER_BYTES_MAX)]


class Observation(Message, frozen=True):
    """One observer's reply, or the reason why there is none."""

    node_id: ID
    region: Annotated[str, Meta(max_length=64)]
    operator: Annotated[str, Meta(max_length=64)]
    problem: Text
    clock_skew_ms: Annotated[int, Meta(ge=-(1 << 62), le=1 << 62)]  # its clock minus ours; 0 without a reply
    reply: DialbackReply | None


class SelfTestReply(Message, frozen=True):
    peers: Count  # how many the node knows
    observations: Annotated[tuple[Observation, ...], Meta(max_length=OBSERVERS_MAX)]
