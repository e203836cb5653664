"""Moves a TLS connection's records through its socket without blocking. Every call does bounded work.

Source: docs/why/identity.md, "The TLS transport".
"""

from __future__ import annotations

import socket
import ssl
from typing import Final, cast

from dds.primitives.units import KIB

MORE: Final = 0  # the whole buffer was moved
BLOCKED: Final = 1  # until the socket is ready; a write must then be repeated with the rest, even if that is empty
YIELDED: Final = 2  # a read has used up its turn, and continues later
ENDED: Final = 3  # the peer has closed
FAILED: Final = 4

PIECE_BYTES: Final = 128 * KIB  # memory buffers never shrink
PIECES_PER_CALL_MAX: Final = 4


class Records:
    """Moves records through memory buffers. On the socket itself, one OpenSSL call would last for as long as a peer sends
    empty records. `read_into` and `write` return the bytes moved, and one of the outcomes above.
    """

    def __init__(self, connection: socket.socket, context: ssl.SSLContext, server_name: str | None) -> None:
        self._socket, self._in, self._out = connection, ssl.MemoryBIO(), ssl.MemoryBIO()
        self.ssl_object = context.wrap_bio(self._in, self._out, server_name is None, server_name)
        self._unsent = memoryview(b"")

    def fill(self) -> int:
        """Give TLS one piece from the socket."""
        try:
            return MORE if self._in.write(self._socket.recv(PIECE_BYTES)) else ENDED
        except BlockingIOError:
            return BLOCKED
        except OSError:
            return FAILED

    def flush(self) -> int:
        try:
            while self._unsent or self._out.pending:
                self._unsent = self._unsent or memoryview(self._out.read())
                self._unsent = self._unsent[self._socket.send(self._unsent) :] or memoryview(b"")
        except BlockingIOError:
            return BLOCKED
        except OSError:
            return FAILED
        return MORE

    def read_into(self, buffer: memoryview) -> tuple[int, int]:
        read, size_bytes, done, outcome, pieces = self.ssl_object.read, len(buffer), 0, MORE, 0
        while done < size_bytes and outcome == MORE:
            try:
                count = cast(int, read(size_bytes - done, buffer[done:]))  # a count, given a buffer
                done, outcome = done + count, MORE if count else ENDED
            except ssl.SSLWantReadError:
                outcome, pieces = self.fill() if pieces < PIECES_PER_CALL_MAX else YIELDED, pieces + 1
            except ssl.SSLError as error:
                outcome = ENDED if isinstance(error, ssl.SSLZeroReturnError) else FAILED
        return done, outcome

    def write(self, data: memoryview) -> tuple[int, int]:
        done = 0
        try:
            while (outcome := self.flush()) == MORE and done < len(data):
                done += self.ssl_object.write(data[done : done + PIECE_BYTES])
        except ssl.SSLError:  # also if it wants to read: the peer has stopped within a message of TLS itself
            outcome = FAILED
        return done, outcome
