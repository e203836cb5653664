"""The messages with which a reservation's holders pass fragments on to each other (docs/spec/forwarding.md).

    POST /v1/forwarding                                   JoinRequest -> JoinReply
    POST /v1/forwarding/turn                              TurnRequest -> TurnReply
    PUT  /v1/forwarding/{reservation}/{root}/{permit}     a fragment -> its acknowledgement

The publisher shares a secret with each holder, so a forwarder can forge neither a permit nor an acknowledgement.
"""

from __future__ import annotations

import hmac
from typing import Final

from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import UPLOAD_ID_BYTES, UploadID
from dds.primitives.units import KIB
from dds.wire.codec import Message

JOIN_PATH: Final = "/v1/forwarding"
TURN_PATH: Final = "/v1/forwarding/turn"
DELIVERY_PATH: Final = "/v1/forwarding/{reservation}/{root}/{permit}"
SECRET_BYTES: Final = 32  # and the size of a permit, and of an acknowledgement
MESSAGE_BYTES_MAX: Final = 16 * KIB  # besides a ticket
JOINED_MS: Final = 3_600_000  # then a node wants a new ticket
TURN_MS_MAX: Final = 50_000  # within a server's handler timeout
AMPLIFICATION_MAX: Final = 3  # fragments that a node sends for each one that it was sent; 2+4 needs 2.5


class JoinRequest(Message, frozen=True):
    reservation: bytes
    ticket: bytes
    upload: bytes  # under which forwarded fragments are staged
    secret: bytes


class JoinReply(Message, frozen=True):
    takes_turns: bool  # otherwise it only receives


class Target(Message, frozen=True):
    index: int
    node: bytes
    permit: bytes


class TurnRequest(Message, frozen=True):
    """Encode one stripe, and deliver its fragments."""

    reservation: bytes
    slots: list[bytes]  # the roots of the k data fragments, staged under `turn_upload`
    m: int
    slot_bytes: int
    targets: list[Target]  # may include the forwarder
    within_ms: int


class TurnReply(Message, frozen=True):
    acknowledgements: list[bytes]  # by target; empty where the fragment was not delivered


def turn_upload(reservation: bytes) -> UploadID:
    """The upload under which a forwarder gets a stripe's data. Each turn empties it."""
    return UploadID(tagged_hash(b"dds/forwarding/upload/v1", reservation)[:UPLOAD_ID_BYTES])


def permit(secret: bytes, forwarder: bytes, root: bytes) -> bytes:
    """Lets this forwarder stage this fragment at the holder that knows `secret`."""
    return hmac.digest(secret, b"dds/forwarding/permit/v1" + forwarder + root, "sha256")


def acknowledgement(secret: bytes, root: bytes) -> bytes:
    """Says that the holder that knows `secret` has staged this fragment. It is no receipt."""
    return hmac.digest(secret, b"dds/forwarding/staged/v1" + root, "sha256")
