"""Which key exchange a TLS client proposes: the system's choice, unless that is a slow curve and the system also allows P-256.

OpenSSL has no fast code for P-384 and P-521, which some systems put first. They triple the cost of a handshake, and are
stronger than the Ed25519 keys that sign it. Servers accept whatever their system allows. Every TLS 1.3 implementation has
P-256, and Python's `ssl` cannot select X25519 in all supported releases.

Source: docs/why/identity.md; RFC 8446, sections 4.1.2 (ClientHello), 4.2.7 (supported groups) and 9.1.
"""

from __future__ import annotations

import ssl
import struct
from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from typing import Final

P_256, P_384, P_521 = 0x17, 0x18, 0x19
_POST_QUANTUM_FROM: Final = 0x200  # IANA's numbers of ML-KEM and its hybrids
_SUPPORTED_GROUPS: Final = 10  # the extension's number
_SESSION_ID_AT: Final = 43  # bytes: record header, handshake header, version, random


def choose_group(context: ssl.SSLContext) -> None:
    """Set the key exchange of a client's context."""
    if should_propose_p256(_system_groups()):
        context.set_ecdh_curve("prime256v1")


def should_propose_p256(groups: Sequence[int]) -> bool:
    """`groups` lists what the system allows, best first. A post-quantum exchange is never given up."""
    return P_256 in groups and groups[0] in (P_384, P_521) and max(groups) < _POST_QUANTUM_FROM


@cache
def _system_groups() -> tuple[int, ...]:
    return offered_groups(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))


def offered_groups(context: ssl.SSLContext) -> tuple[int, ...]:
    """Python has no call that lists them, so they are read from a ClientHello that is written to memory."""
    out = ssl.MemoryBIO()
    with suppress(ssl.SSLError):  # it waits for the server
        context.wrap_bio(ssl.MemoryBIO(), out, server_hostname="dds.invalid").do_handshake()
    hello, at = out.read(), _SESSION_ID_AT
    for length_bytes in (1, 2, 1):  # session id, cipher suites, compression methods
        at += length_bytes + int.from_bytes(hello[at : at + length_bytes])
    at += 2  # the length of all extensions
    while at + 4 <= len(hello):
        kind, size = struct.unpack_from(">HH", hello, at)
        if kind == _SUPPORTED_GROUPS:
            return struct.unpack_from(f">{size // 2 - 1}H", hello, at + 6)
        at += 4 + size
    return ()
