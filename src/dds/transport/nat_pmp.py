"""NAT-PMP: asks the default gateway to forward a port (RFC 6886). Two kinds of packet, over UDP.

Defines the packets and their retransmission, and detects that a gateway has restarted and lost its mappings.
node/peers/port_keeper.py decides what is mapped, and for how long. PyPI has no maintained library for this. PCP gateways also
answer version 0 (RFC 6887, section 9).
"""

from __future__ import annotations

import asyncio
import ipaddress
import socket
import struct
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dds.platforms.shielding import shielded
from dds.primitives.errors import FormatError, UnavailableError

PORT: Final = 5351
TRIES_MAX: Final = 4
FIRST_WAIT_S: Final = 0.25  # doubled with each try: RFC 6886, section 3.1
ANNOUNCED_AT: Final = ("224.0.0.1", 5350)  # where a restarted gateway announces itself: section 3.2.1
ANNOUNCEMENTS: Final = (b"\x00\x80", b"\x02\x80")  # their prefixes; PCP's is in RFC 6887, section 14.1
EPOCH_SLACK_S: Final = 2  # tolerance for a gateway's clock, plus an eighth of the elapsed time: section 3.6
UDP, TCP = 1, 2  # opcodes of a mapping request
_ADDRESS_REPLY: Final = struct.Struct(">BBHI4s")
_MAP_REQUEST: Final = struct.Struct(">BBHHHI")
_MAP_REPLY: Final = struct.Struct(">BBHIHHI")
_REFUSALS: Final = {
    1: "unsupported version",
    2: "port mapping is disabled",
    3: "it has no external address",
    4: "it is out of resources",
    5: "unsupported request",
}


@dataclass(frozen=True, slots=True)
class Granted:
    """A granted mapping. Its port may differ from the request, and its lifetime may be shorter."""

    external_port: int
    lifetime_s: int


def address_request() -> bytes:
    return bytes((0, 0))


def map_request(opcode: int, internal_port: int, external_port: int, lifetime_s: int) -> bytes:
    return _MAP_REQUEST.pack(0, opcode, 0, internal_port, external_port, lifetime_s)


def parse_address_reply(raw: bytes) -> str:
    """Return the gateway's external address.

    Raises:
        FormatError: not such a reply. UnavailableError: a refusal.
    """
    _check_head(raw, 128, _ADDRESS_REPLY.size)
    return str(ipaddress.IPv4Address(_ADDRESS_REPLY.unpack(raw)[4]))


def parse_map_reply(raw: bytes, opcode: int, internal_port: int) -> Granted:
    """
    Raises:
        FormatError: not the reply to that request. UnavailableError: a refusal.
    """
    _check_head(raw, 128 + opcode, _MAP_REPLY.size)
    _, _, _, _, internal, external, lifetime_s = _MAP_REPLY.unpack(raw)
    if internal != internal_port or not external:
        raise FormatError("the NAT-PMP reply is for a different port")
    return Granted(external, lifetime_s)


def _check_head(raw: bytes, opcode: int, size: int) -> None:
    if len(raw) < 4 or raw[0] != 0 or raw[1] != opcode:
        raise FormatError("unexpected NAT-PMP reply")
    result = int.from_bytes(raw[2:4], "big")
    if result:
        raise UnavailableError(f"the gateway refuses to map a port: {_REFUSALS.get(result, f'result {result}')}")
    if len(raw) != size:
        raise FormatError(f"the NAT-PMP reply has an invalid length of {len(raw)} bytes")


def default_gateway(routes: Path = Path("/proc/net/route")) -> str | None:
    """The IPv4 default gateway, where the system says so (Linux)."""
    try:
        lines = routes.read_text().splitlines()[1:]
    except OSError:
        return None
    for fields in (line.split() for line in lines):
        if len(fields) > 3 and fields[1] == "00000000" and int(fields[3], 16) & 2:
            return str(ipaddress.IPv4Address(int(fields[2], 16).to_bytes(4, "little")))
    return None


class NatPmp:
    """Requests to one gateway."""

    def __init__(self, gateway: str, *, port: int = PORT) -> None:
        self.gateway, self._port = gateway, port
        self._epoch: tuple[int, float] | None = None  # the gateway's last uptime in seconds, and when it arrived
        self.restarts = 0  # gateway restarts noticed; each drops all mappings

    async def external_address(self) -> str:
        """
        Raises:
            UnavailableError: no answer, or a refusal.
        """
        return parse_address_reply(await self._ask(address_request(), 128))

    async def map(self, opcode: int, internal_port: int, external_port: int, lifetime_s: int) -> Granted:
        """Map `internal_port`. A lifetime of 0 removes the mapping.

        Raises:
            UnavailableError: no answer, or a refusal.
        """
        raw = await self._ask(map_request(opcode, internal_port, external_port, lifetime_s), 128 + opcode)
        if not lifetime_s:
            return Granted(0, 0)
        return parse_map_reply(raw, opcode, internal_port)

    def note(self, reply: bytes, now_s: float) -> None:
        """Detect a restart by comparing the gateway's uptime with our clock (section 3.6)."""
        if len(reply) < 8:
            return
        seconds = int.from_bytes(reply[4:8], "big")
        if self._epoch is not None:
            before, at_s = self._epoch
            if seconds < before + (now_s - at_s) * 7 / 8 - EPOCH_SLACK_S:
                self.restarts += 1
        self._epoch = seconds, now_s

    async def announced(self) -> None:
        """Wait, possibly forever, until the gateway announces a restart or a new address. This is only a hint to query it.

        Raises:
            OSError: this machine does not let us listen.
        """
        heard = asyncio.Event()
        listening = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        try:
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # other local processes listen too
            listening.bind(ANNOUNCED_AT)
            loop = asyncio.get_running_loop()
            transport, _ = await loop.create_datagram_endpoint(lambda: _Announcements(self.gateway, heard), sock=listening)
        except OSError:
            listening.close()
            raise
        try:
            await heard.wait()
        finally:
            transport.close()

    async def _ask(self, request: bytes, reply_opcode: int) -> bytes:
        loop = asyncio.get_running_loop()
        address = (self.gateway, self._port)
        transport, protocol = await loop.create_datagram_endpoint(lambda: _Replies(reply_opcode), remote_addr=address)
        try:
            wait_s = FIRST_WAIT_S
            for _ in range(TRIES_MAX):
                transport.sendto(request)
                try:
                    async with asyncio.timeout(wait_s):
                        reply = await shielded(protocol.reply)
                    self.note(reply, loop.time())
                    return reply
                except TimeoutError:
                    wait_s *= 2
        except OSError as error:
            raise UnavailableError(f"the gateway {self.gateway} does not accept NAT-PMP: {error.strerror}") from None
        finally:
            transport.close()
        raise UnavailableError(f"the gateway {self.gateway} does not answer NAT-PMP")


class _Replies(asyncio.DatagramProtocol):
    """Keeps the first datagram with the expected opcode. The socket receives only from the gateway."""

    def __init__(self, opcode: int) -> None:
        self._opcode = opcode
        self.reply: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    def datagram_received(self, data: bytes, _addr: object) -> None:
        if len(data) > 1 and data[1] == self._opcode and not self.reply.done():
            self.reply.set_result(data)

    def error_received(self, error: Exception) -> None:
        if not self.reply.done():
            self.reply.set_exception(error)


class _Announcements(asyncio.DatagramProtocol):
    """Reports the first announcement that comes from the gateway."""

    def __init__(self, gateway: str, heard: asyncio.Event) -> None:
        self._gateway, self._heard = gateway, heard

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        if addr[0] == self._gateway and data[:2] in ANNOUNCEMENTS:
            self._heard.set()
