"""Moves a TLS connection's records through its socket without blocking: many at a time where _bulk_tls.c was compiled and
finds the OpenSSL that `ssl` uses, else one by one. The bytes on the wire are the same, and every call does bounded work.

Source: docs/why/identity.md, "The TLS transport".
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable
from functools import cache, partial
from importlib import import_module
from types import ModuleType
from typing import Final, NamedTuple

from dds.primitives.units import KIB

MORE: Final = 0  # the whole buffer was moved
BLOCKED: Final = 1  # until the socket is ready; a write must then be repeated with the rest, even if that is empty
YIELDED: Final = 2  # a read has used up its turn, and continues later
ENDED: Final = 3  # the peer has closed
FAILED: Final = 4

PIECE_BYTES: Final = 128 * KIB  # memory buffers never shrink
PIECES_PER_CALL_MAX: Final = 4
OPENSSL_MAJOR_VERSIONS: Final = (3, 4)  # versions whose interface the compiled module declares

Move = Callable[[memoryview], tuple[int, int]]  # -> (bytes moved, one of the outcomes above)


class Records(NamedTuple):
    read_into: Move
    write: Move


@cache
def compiled() -> ModuleType | None:
    try:
        module, python_tls = import_module("dds.transport._bulk_tls"), import_module("_ssl")
    except ImportError:
        return None
    is_known = ssl.OPENSSL_VERSION.startswith("OpenSSL ") and ssl.OPENSSL_VERSION_INFO[0] in OPENSSL_MAJOR_VERSIONS
    is_usable = is_known and hasattr(module, "write_from")  # a checkout may have an earlier build
    return module if is_usable and module.load(getattr(python_tls, "__file__", None), python_tls._SSLSocket) else None


def describe() -> str:
    return f"{ssl.OPENSSL_VERSION}, {'record by record' if compiled() is None else 'in bulk'}"


class OneByOne:
    """Moves records through memory buffers, as every handshake does. On the socket itself, one OpenSSL call would last for as
    long as a peer sends empty records.
    """

    def __init__(self, connection: socket.socket, context: ssl.SSLContext, server_name: str | None) -> None:
        self._socket, self._in, self._out = connection, ssl.MemoryBIO(), ssl.MemoryBIO()
        self.ssl_object = context.wrap_bio(self._in, self._out, server_name is None, server_name)
        self._inner = self.ssl_object._sslobj  # type: ignore[attr-defined]  # private; the extension needs it, and it reads faster
        self._unsent = memoryview(b"")
        if (module := compiled()) is not None:  # the peer has the issuer, and OpenSSL 3.0 parses certificates slowly
            module.omit_issuer(self._inner, context)

    def fastest(self) -> Records:
        """Call once, after the handshake and with nothing unsent."""
        inner, context, early = self._inner, self.ssl_object.context, self._in.read()
        if (module := compiled()) is not None and module.attach(inner, context, early):
            fileno = self._socket.fileno

            def move(function: Callable[..., tuple[int, int]], buffer: memoryview) -> tuple[int, int]:
                return function(inner, context, fileno(), buffer)

            return Records(partial(move, module.read_into), partial(move, module.write_from))
        self._in.write(early)
        return Records(self._read_into, self._write)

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

    def _read_into(self, buffer: memoryview) -> tuple[int, int]:
        read, size_bytes, done, outcome, pieces = self._inner.read, len(buffer), 0, MORE, 0
        while done < size_bytes and outcome == MORE:
            try:
                count = read(size_bytes - done, buffer[done:])
                done, outcome = done + count, MORE if count else ENDED
            except ssl.SSLWantReadError:
                outcome, pieces = self.fill() if pieces < PIECES_PER_CALL_MAX else YIELDED, pieces + 1
            except ssl.SSLError as error:
                outcome = ENDED if isinstance(error, ssl.SSLZeroReturnError) else FAILED
        return done, outcome

    def _write(self, data: memoryview) -> tuple[int, int]:
        done = 0
        try:
            while (outcome := self.flush()) == MORE and done < len(data):
                done += self.ssl_object.write(data[done : done + PIECE_BYTES])
        except ssl.SSLError:  # also if it wants to read: the peer has stopped within a message of TLS itself
            outcome = FAILED
        return done, outcome
