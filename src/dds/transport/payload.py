"""Bodies on their way out, and the pieces in which they are encrypted."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from dds.primitives.hashing import Buffer
from dds.primitives.units import KIB
from dds.transport.bandwidth import Gate

PIECE_BYTES: Final = 256 * KIB  # encrypted at a time: TLS copies it three times, which is cheap only in the processor's cache


class Parts:
    """A large body in parts, which are never joined, and are encrypted only as fast as the connection takes them."""

    def __init__(self, *parts: Buffer) -> None:
        self.parts, self._size_bytes = parts, sum(map(len, parts))

    def __len__(self) -> int:
        return self._size_bytes

    def __bytes__(self) -> bytes:
        return b"".join(self.parts)


Payload = Buffer | Parts


def pieces(body: Payload, gate: Gate) -> Iterator[memoryview]:
    size_bytes = PIECE_BYTES if gate.is_open else gate.piece_bytes
    for part in body.parts if isinstance(body, Parts) else (body,):
        for start in range(0, len(part), size_bytes):
            yield memoryview(part)[start : start + size_bytes]
