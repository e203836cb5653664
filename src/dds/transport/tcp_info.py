"""The kernel's counters of a TCP connection. Send buffers hold megabytes, so only acknowledgements show an upload's progress.

Source: tcp(7), `struct tcp_info` of Linux 4.6 and later. Elsewhere, and for a socket pair, the connection's own counts stand
in: they run ahead by what is in the send buffer, and the handshake's duration counts as the round trip.
"""

from __future__ import annotations

import errno
import socket
import struct
from contextlib import suppress
from typing import Final, NamedTuple

from dds import platforms
from dds.transport.tls_socket import TlsSocket

_LAYOUT: Final = struct.Struct("=68xI48xQQ12xI")  # tcpi_rtt, tcpi_bytes_acked, tcpi_bytes_received, tcpi_min_rtt
_NO_LINGER: Final = struct.pack("ii", 1, 0)


class TcpInfo(NamedTuple):
    round_trip_us: int = 0  # smoothed, with queueing delay
    acked_bytes: int = 0
    received_bytes: int = 0
    base_round_trip_us: int = 0  # the shortest seen

    @property
    def moved_bytes(self) -> int:
        return self.acked_bytes + self.received_bytes


def tcp_info(connection: TlsSocket | None) -> TcpInfo:
    """Zeros if the kernel no longer has the connection."""
    if connection is None:
        return TcpInfo()
    if platforms.IS_LINUX:
        try:
            return TcpInfo(*_LAYOUT.unpack(connection.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LAYOUT.size)))
        except (OSError, ValueError, struct.error) as error:
            if getattr(error, "errno", None) != errno.EOPNOTSUPP:
                return TcpInfo()
    round_trip_us = int(connection.handshake_s * 1e6)
    return TcpInfo(round_trip_us, connection.written_bytes, connection.read_bytes, round_trip_us)


def discard_unsent(connection: socket.socket | None) -> None:
    """Make closing reset the connection. Otherwise the kernel goes on sending what it has buffered."""
    if connection is not None:
        with suppress(OSError, ValueError):
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
