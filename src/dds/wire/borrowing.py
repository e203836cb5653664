"""Messages between a command and its home's daemon, on a local socket: each a u32 length, then the message.

The daemon greets each connection with `Greeting`, then answers one `BorrowedRequest`. Source: docs/spec/wire.md.
"""

from __future__ import annotations

from dds.wire.codec import Message
from dds.wire.ledger import ID


class Greeting(Message, frozen=True):
    round_trip_s: float  # of the daemon's link
    records: list[bytes]  # signed records of the nodes that the daemon knows


class BorrowedRequest(Message, frozen=True):
    node: ID
    addresses: list[tuple[str, int]]
    path: str
    body: bytes | None  # None: GET, else POST
    max_bytes: int
    timeout_s: float


class PeerFailure(Message, frozen=True):
    code: str
    message: str
    hint: str | None
    is_silent: bool = False
    status: int = 0
    remote_code: str = ""
    is_reset: bool = False


class BorrowedReply(Message, frozen=True):
    """Sent periodically as progress; a reply with `body` or `failure` ends the request."""

    received_bytes: int  # from the peer since the previous reply
    body: bytes | None = None
    failure: PeerFailure | None = None
