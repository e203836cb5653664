"""What the targets share. Their random choices are seeded by the input, so that it replays."""

import re
import tracemalloc
from contextlib import contextmanager
from itertools import pairwise

import h11

from dds.primitives.units import KIB

REPEATED_BYTES = 70 * KIB  # more than the longest head
MEMORY_BYTES_MAX = 768 * KIB  # for one message
CHUNKED = b"Transfer-Encoding: chunked\r\n"
WORDS = [b"", b"0", b"-1", b"9" * 20, b"101", b"199", b"204", b"304", b"CONNECT", b"HEAD", b"%ff", b"<<0>>", "²".encode()]
LINES = [
    *(b"\r\n", CHUNKED, b"Content-Length: 5\r\n", b"Content-Encoding: gzip\r\n", b"Expect: 100-continue\r\n"),
    *(b"Connection: close\r\n", b"Connection: upgrade\r\nUpgrade: h2c\r\n", b"<<1\r\nx\r\n>>"),
]


def expanded(data):
    """The first <<text>> is repeated, so that a short input can exceed a limit."""
    return re.sub(rb"(?s)<<(.+?)>>", lambda found: found[1] * (REPEATED_BYTES // len(found[1])), data, count=1)


def split(data, random):
    last = random.choice([len(data), len(b"".join(data.partition(b"\r\n\r\n")[:2]))])  # anywhere, or in the head
    cuts = {random.randint(0, last) for _ in range(random.choice([1, 4, 30]))}
    return [data[start:stop] for start, stop in pairwise(sorted({0, *cuts, len(data)}))]


def chunked(body, random):
    return b"".join(b"%x\r\n%s\r\n" % (len(piece), piece) for piece in [*split(body, random), b""])


def framed(body, random):
    """The last header of a valid message, and all that follows it."""
    if random.getrandbits(1):
        return CHUNKED + b"\r\n" + chunked(body, random)
    return b"Content-Length: %d\r\n\r\n%s" % (len(body), body)


def reference_body(raw, role):
    """The body of the first message as h11 reads it, or None if h11 rejects the message."""
    connection, body = h11.Connection(role), b""
    if role is h11.CLIENT:
        connection.send(h11.Request(method="GET", target="/", headers=[("Host", "x")]))
    connection.receive_data(raw)
    connection.receive_data(b"")
    try:
        while isinstance(event := connection.next_event(), h11.Request | h11.Response | h11.InformationalResponse | h11.Data):
            body += getattr(event, "data", b"")
    except h11.RemoteProtocolError:
        return None
    return body if isinstance(event, h11.EndOfMessage) else None


@contextmanager
def bounded_memory():
    tracemalloc.start()
    try:
        yield
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes <= MEMORY_BYTES_MAX, f"{peak_bytes} bytes were allocated"
