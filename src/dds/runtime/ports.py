"""Finds free ports that outgoing connections will not take, for daemons that keep their ports across restarts."""

from __future__ import annotations

import secrets
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds.primitives.errors import UnavailableError

PORT_MIN: Final = 10_240
PORT_TRIES_MAX: Final = 10_000
CONNECT_TIMEOUT_S: Final = 0.1
EPHEMERAL_PORT_MIN: Final = 32_768  # if the system does not report it


def free_ports(count: int) -> list[int]:
    """`count` distinct ports on 127.0.0.1 that are free for TCP and UDP now, below the ephemeral range.

    No other call returns them for about a minute, so networks that start at the same time do not choose the same ones.

    Raises:
        UnavailableError: there are not that many.
    """
    top = EPHEMERAL_PORT_MIN
    with suppress(OSError, ValueError, IndexError):
        top = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    chosen: list[int] = []
    candidates = range(PORT_MIN, top if top > PORT_MIN + count else 65_536)
    for _ in range(PORT_TRIES_MAX):
        if len(chosen) == count:
            break
        if (port := secrets.choice(candidates)) not in chosen and _reserve(port):
            chosen.append(port)
    if len(chosen) < count:
        raise UnavailableError(f"only {len(chosen)} of {count} free ports found on 127.0.0.1")
    return chosen


def _reserve(port: int) -> bool:
    """Whether the port is free. If so, a closed connection is left on it, in TIME_WAIT.

    That makes this probe fail in every other process, while servers, which set SO_REUSEADDR, can bind the port.
    """
    with socket.socket(type=socket.SOCK_DGRAM) as udp, socket.socket() as tcp, socket.socket() as caller:
        try:
            udp.bind(("127.0.0.1", port))
            tcp.bind(("127.0.0.1", port))
        except OSError:
            return False
        with suppress(OSError):  # a firewall may block this, though the port is free
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # the connection inherits it
            tcp.settimeout(CONNECT_TIMEOUT_S)
            caller.settimeout(CONNECT_TIMEOUT_S)
            tcp.listen()
            caller.connect(("127.0.0.1", port))
            tcp.accept()[0].close()  # the side that closes first keeps its port
    return True
