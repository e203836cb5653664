"""The baseline of benchmarks/links.py: bytes over one plain HTTP connection. Run as a script on lab hosts.

plain_http.py serve
plain_http.py put|get HOST BYTES SECONDS    prints the bytes moved and the seconds taken; stops early after SECONDS
"""

import socket
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

PIECE_BYTES = 50_000


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        with suppress(ConnectionError):
            self.wfile.write(bytes(int(self.path[1:])))

    def do_PUT(self) -> None:
        while size := int(self.rfile.readline(), 16):
            self.rfile.read(size + 2)
        self.send_response(201)
        self.end_headers()


def move(direction: str, host: str, size: int, seconds: float) -> tuple[int, float]:
    began, moved, connection = time.monotonic(), 0, HTTPConnection(host)

    def pieces() -> Iterator[bytes]:
        nonlocal moved
        while moved < size and time.monotonic() - began < seconds:
            yield bytes(PIECE_BYTES)
            moved += PIECE_BYTES

    connection.connect()
    if direction == "put":
        connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, 4 * PIECE_BYTES)
        connection.request("PUT", "/", pieces())
        connection.getresponse()
    else:
        connection.request("GET", f"/{size}")
        response = connection.getresponse()
        for _ in pieces():
            response.read(PIECE_BYTES)
    return moved, time.monotonic() - began


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        ThreadingHTTPServer(("", 80), Handler).serve_forever()
    print(*move(sys.argv[1], sys.argv[2], int(sys.argv[3]), float(sys.argv[4])))
