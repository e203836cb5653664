"""A node's server logs no error, keeps its limits, and gives handlers the body that h11 reads however the bytes are split."""

import asyncio
import logging
import socket
import ssl
from logging.handlers import QueueHandler
from queue import SimpleQueue
from random import Random

import h11

from dds.primitives.keys import SigningKey
from dds.primitives.units import KIB
from dds.transport.connections import Connection
from dds.transport.routes import Response, Route, requested_span
from dds.transport.server import PeerServer
from dds.transport.tls_records import BLOCKED, MORE
from dds.transport.tls_socket import TlsSocket
from tests.fuzz.inputs import CHUNKED, bounded_memory, expanded, framed, reference_body, split

GUIDES = [f"dds.transport.{name}" for name in ("incoming", "request_head", "request_body", "routes", "server")]
PUT = b"PUT /whole/a%20b?c=d HTTP/1.1\r\nHost: x\r\n"
SEEDS = [
    PUT + b"Content-Length: 5\r\n\r\nhello" + PUT + b"\r\n",
    PUT + CHUNKED + b"\r\n2;x=y\r\nhe\r\n3\r\nllo\r\n0\r\nLate: x\r\n\r\n",
    PUT + b"X: <<y>>\r\n\r\n",
    b"PUT /stream HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\nhello",
    b"GET /whole/a HTTP/1.1\r\nHost: x\r\nRange: bytes=1-3\r\nDDS-Network: fuzz\r\n\r\n",
]
BODY = Random(0).randbytes(100 * KIB)
SETTLE_TURNS = 3  # of the event loop without a read or write, after which the server waits for the client
TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), True)
handled, errors = [], SimpleQueue()
logging.getLogger().addHandler(QueueHandler(errors))


async def handle(request):
    body = request.body
    if request.stream is not None:
        await request.stream.read_into(memoryview(body := bytearray(request.stream.left_bytes)))
    span = requested_span(request.headers, 10)
    assert len(body) <= len(BODY) and (span is None or 0 <= span.start < span.stop <= 10)
    handled.append((body, request.params, request.query(), dict(request.headers)))
    return Response()


ROUTES = [
    Route("GET", "/whole/{name}", handle),
    Route("PUT", "/whole/{name}", handle, len(BODY)),
    Route("PUT", "/stream", handle, len(BODY), streams=True),
]
SERVER = PeerServer(SigningKey(bytes(32)), network="fuzz", routes=ROUTES)
run = asyncio.new_event_loop().run_until_complete
run(SERVER.start())


class Client:
    """Takes the place of TLS records, so that the input alone decides where the server's reads end."""

    def __init__(self):
        self.ssl_object, self.sent, self.replies, self.idle_turns = TLS, b"", [], 0

    def read_into(self, buffer):
        count = min(len(buffer), len(self.sent))
        buffer[:count], self.sent, self.idle_turns = self.sent[:count], self.sent[count:], 0
        return count, MORE if self.sent else BLOCKED

    def write(self, data):
        self.replies.append(bytes(data))
        self.idle_turns = 0
        return len(data), MORE

    async def settle(self):
        self.idle_turns = 0
        while self.idle_turns < SETTLE_TURNS:
            self.idle_turns += 1
            await asyncio.sleep(0)  # one turn of the loop


async def serve(pieces):
    """Returns what the handlers saw, and whether the first request succeeded."""
    client, (near, far) = Client(), socket.socketpair()
    incoming = SERVER._protocol_for(Connection("127.0.0.1", near.close, 0.0))
    incoming.connection_made(connection := TlsSocket(near, client, incoming))
    handled.clear()
    for piece in pieces:
        if connection.is_open:
            client.sent += piece
            connection._receive()
            await client.settle()
    connection.abort()
    far.close()
    await client.settle()
    assert errors.empty(), errors.get().message
    assert SERVER.counters.requests_now == SERVER.counters.bodies_bytes_now == 0
    first = next((reply for reply in client.replies if not reply.startswith(b"HTTP/1.1 100")), b"")
    return handled.copy(), first.startswith(b"HTTP/1.1 200")


def check(data):
    random, raw = Random(data), expanded(data)
    if raw != data:  # the limit on a chunked body's framing is checked once for each read, so splits matter near it
        if raw.count(b"\r\n\r\n") == data.count(b"\r\n\r\n"):  # else `serve` itself may keep thousands of requests
            with bounded_memory():
                run(serve(split(raw, random)))
        return
    seen, has_succeeded = run(serve([raw]))
    assert run(serve(split(raw, random))) == (seen, has_succeeded)
    if has_succeeded:
        assert reference_body(raw, h11.SERVER) in (None, seen[0][0])
    if not random.randrange(8):
        body = random.choice([data, BODY[: random.randint(0, len(BODY))]])
        seen, _ = run(serve(split(PUT + b"\r\n" + PUT + framed(body, random), random)))
        assert [each[:3] for each in seen] == [(sent, {"name": "a b"}, {"c": "d"}) for sent in (b"", body)]
