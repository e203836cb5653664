"""Outgoing bodies, and the pieces in which they are encrypted."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Final

from dds.primitives.hashing import Buffer
from dds.primitives.units import MIB
from dds.transport.bandwidth import Gate

PIECE_BYTES: Final = MIB  # written to one connection at a time


class Parts:
    """A large body in parts, which are never joined, and are encrypted only as fast as the connection takes them.

    It can be sent once: when the connection has taken a part, the part is dropped and `on_taken` gets its position.
    """

    def __init__(self, *parts: Buffer, on_taken: Callable[[int], None] = lambda position: None) -> None:
        self.parts, self._size_bytes, self._on_taken = deque(parts), sum(map(len, parts)), on_taken

    def __len__(self) -> int:
        return self._size_bytes

    def __bytes__(self) -> bytes:
        return b"".join(self.parts)

    def take(self) -> Iterator[Buffer]:
        assert sum(map(len, self.parts)) == self._size_bytes, "it has been sent"
        for position in range(len(self.parts)):
            yield self.parts.popleft()
            self._on_taken(position)


Payload = Buffer | Parts


def pieces(body: Payload, gate: Gate) -> Iterator[memoryview]:
    size_bytes = PIECE_BYTES if gate.is_open else gate.piece_bytes
    for part in body.take() if isinstance(body, Parts) else (body,):
        for start in range(0, len(part), size_bytes):
            yield memoryview(part)[start : start + size_bytes]
