"""The resource limits and traffic counters of servers and clients.

The defaults suit a home connection and bodies of about 1 MiB. The limits protect against hostile peers; none of them is a
quality-of-service promise.

Memory of a server is bounded by `bodies_bytes_max` (request and reply bodies together) plus `connections_max` times what TLS
and HTTP buffers of one connection hold: 40 KiB at first, and up to half a MiB once it has carried large bodies or a flood.
A connection keeps its largest buffers while it is idle.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from dds.primitives.units import KIB, MIB

ERROR_BODY_BYTES_MAX: Final = 4 * KIB  # how much of a peer's error a client reads
HEADER_LINE_BYTES_MAX: Final = 4 * KIB
HEADERS_MAX: Final = 64
FRAMING_BYTES_MAX: Final = 128 * KIB  # of a chunked body, with no data in between; httptools is quadratic in a trailer's length
HEAD_END: Final = b"\r\n\r\n"
TLS_RECORD_BYTES: Final = 17 * KIB  # reaches the application only when it is complete
TLS_CLOSE_TIMEOUT_S: Final = 1.0
JOIN_BYTES_MAX: Final = 128 * KIB  # up to here, copying a body behind its head is cheaper than a second write through TLS


@dataclass(frozen=True, slots=True)
class ServerLimits:
    connections_max: int = 512
    connections_per_address_max: int = 256  # all nodes of a network on one machine share an address
    handshake_timeout_s: float = 20.0  # the longest that a client waits; at the connection limit, newcomers displace it
    headers_timeout_s: float = 10.0  # from the end of the handshake to the end of the first request's headers
    idle_timeout_s: float = 75.0  # between requests; longer than any client of ours keeps a connection
    newcomer_patience_s: float = 2.0  # at the connection limit, a connection quiet for this long may be evicted

    bodies_bytes_max: int = 64 * MIB  # request and reply bodies in memory, over all connections
    waiting_max: int = 256  # requests waiting for body memory; further ones are told to retry later
    waiting_timeout_s: float = 5.0
    stall_timeout_s: float = 30.0  # a body that does not move for this long is cut
    transfer_grace_s: float = 10.0  # a body may take this long ...
    transfer_bytes_per_s_min: int = KIB  # ... and its size at this rate
    pressed_grace_s: float = 2.0  # the same two while others wait for memory
    pressed_bytes_per_s_min: int = 256 * KIB
    handler_timeout_s: float = 60.0


@dataclass(frozen=True, slots=True)
class ClientLimits:
    connections_max: int = 256
    connections_per_peer_max: int = 8
    connect_timeout_s: float = 5.0  # TCP and TLS together, over all addresses of the peer; see Dialler for slow ones
    idle_timeout_s: float = 30.0
    peers_max: int = 16_384  # address book and counters; the peer learned first is forgotten first
    addresses_per_peer_max: int = 8
    through_relays: bool = True  # False: a peer counts as reached only at an address of its own
    punches: bool = True  # False: large transfers use the relay too, so iroh never asks the router for a port


@dataclass(slots=True)
class Traffic:
    """Body bytes exchanged with one peer, including cancelled and failed transfers. Headers and TLS are not counted."""

    requests: int = 0
    failures: int = 0
    sent_bytes: int = 0
    received_bytes: int = 0

    def add(self, other: Traffic) -> None:
        self.requests += other.requests
        self.failures += other.failures
        self.sent_bytes += other.sent_bytes
        self.received_bytes += other.received_bytes


@dataclass(slots=True)
class ServerCounters:
    """Plain integers that only grow, except those that end in `_now`."""

    connections_accepted: int = 0
    connections_refused: int = 0  # over a limit, before any TLS
    connections_displaced: int = 0  # quiet connections evicted for new ones
    connections_timed_out: int = 0  # no request within `headers_timeout_s`
    handshakes_failed: int = 0
    transfers_cut: int = 0  # bodies slower than allowed
    received_bytes: int = 0  # bodies only
    sent_bytes: int = 0
    connections_now: int = 0
    requests_now: int = 0
    can_wait_now: int = 0  # of those, background responses that are being sent
    bodies_bytes_now: int = 0
    requests: dict[tuple[str, int], int] = field(default_factory=dict)  # by ("GET /path/{name}", status)

    def count_request(self, route: str, status: int) -> None:
        self.requests[route, status] = self.requests.get((route, status), 0) + 1
