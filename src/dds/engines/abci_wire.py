"""Frames of CometBFT's application socket: an unsigned varint with the length, then one protobuf message.

Splits frames and limits their size; abci.proto defines the messages. No I/O.
Source: CometBFT v0.38, spec/abci/abci++_client_server.md ("Socket", "varint-length-prefixed") and libs/protoio.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from google.protobuf.message import DecodeError

from dds.engines.abci_pb2 import Request, Response, Timestamp
from dds.primitives.errors import FormatError
from dds.primitives.units import MIB
from dds.primitives.varint import encode_varint

FRAME_BYTES_MAX: Final = 16 * MIB  # four times the largest block that our genesis allows
LENGTH_BYTES_MAX: Final = 4  # of the varint: 28 bits, more than FRAME_BYTES_MAX needs


class Frames:
    """Splits a stream into requests. It buffers at most one incomplete frame, plus the input of one `feed`."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> None:
        self._buffer += data

    def requests(self) -> Iterator[Request]:
        """Parse the complete requests.

        Raises:
            FormatError: a frame is too long or malformed. The rest of the stream is unusable.
        """
        buffer, at = self._buffer, 0
        try:
            while (found := _length(buffer, at)) is not None:
                length, begin = found
                if len(buffer) < begin + length:
                    break
                at = begin + length
                yield _request(bytes(buffer[begin:at]))
        finally:
            del buffer[:at]


def frame(response: Response) -> bytes:
    body = response.SerializeToString()
    return encode_varint(len(body)) + body


def milliseconds(time: Timestamp) -> int:
    """Convert to milliseconds since 1970, rounded down; 0 for earlier times."""
    return max(0, time.seconds * 1000 + time.nanos // 1_000_000)


def _length(buffer: bytearray, at: int) -> tuple[int, int] | None:
    """Return a frame's length and the offset of its message, or None if the length is incomplete."""
    length = 0
    for used, byte in enumerate(buffer[at : at + LENGTH_BYTES_MAX]):
        length |= (byte & 0x7F) << 7 * used
        if length > FRAME_BYTES_MAX:
            raise FormatError("an ABCI frame is too long", actual=length, expected=FRAME_BYTES_MAX)
        if byte < 0x80:
            return length, at + used + 1
    if len(buffer) - at >= LENGTH_BYTES_MAX:
        raise FormatError(f"an ABCI frame's length has more than {LENGTH_BYTES_MAX} bytes")
    return None


def _request(raw: bytes) -> Request:
    try:
        request = Request.FromString(raw)
    except DecodeError as error:
        raise FormatError(f"not an ABCI request: {error}") from None
    if request.WhichOneof("value") is None:
        raise FormatError("the request type is not part of ABCI v0.38")
    return request
