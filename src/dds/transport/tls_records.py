"""Reads and writes on an established TLS socket without blocking: many records at a time where _bulk_tls.c was compiled and
finds the OpenSSL that `ssl` uses, else record by record. The bytes on the wire are the same.

Source: docs/why/identity.md, "The TLS transport".
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from functools import cache, partial
from importlib import import_module
from types import ModuleType
from typing import Final, NamedTuple

MORE: Final = 0  # the whole buffer was moved
BLOCKED: Final = 1  # until the socket is ready; a write must then be repeated with the rest, even if that is empty
ENDED: Final = 2  # by the peer
FAILED: Final = 3
OPENSSL_MAJOR_VERSIONS: Final = (3, 4)  # whose interface the compiled module declares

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
    return module if is_known and module.load(getattr(python_tls, "__file__", None), python_tls._SSLSocket) else None


def describe() -> str:
    return f"{ssl.OPENSSL_VERSION}, {'record by record' if compiled() is None else 'in bulk'}"


def records_of(connection: ssl.SSLSocket) -> Records:
    """Once, after the handshake. The result must not be used after the socket is closed."""
    inner = connection._sslobj  # type: ignore[attr-defined]  # the public methods only pass their calls on to it
    if (module := compiled()) is not None and module.attach(inner, connection.context):
        return Records(partial(module.read_into, inner), partial(module.write, inner))
    return Records(partial(_one_by_one, lambda rest: inner.read(len(rest), rest)), partial(_one_by_one, inner.write))


def _one_by_one(move: Callable[[memoryview], int], buffer: memoryview) -> tuple[int, int]:
    done, size_bytes = 0, len(buffer)
    try:
        while done < size_bytes:
            if not (count := move(buffer[done:])):
                return done, ENDED
            done += count
    except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
        return done, BLOCKED
    except ssl.SSLZeroReturnError:
        return done, ENDED
    except OSError:
        return done, FAILED
    return done, MORE
