"""Parses one HTTP response incrementally, within limits, using llhttp through httptools. No I/O.

Decides where a response ends and whether the connection can be reused. client.py interprets statuses and headers.
Source: RFC 9112, section 6.3.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from io import BytesIO
from itertools import pairwise
from typing import Final

from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser

from dds.primitives.units import KIB
from dds.transport.limits import ERROR_BODY_BYTES_MAX, FRAMING_BYTES_MAX, HEAD_END, HEADER_LINE_BYTES_MAX, HEADERS_MAX

HEAD_BYTES_MAX: Final = 16 * KIB  # including any interim responses
PIECE_BYTES_MIN: Final = KIB  # shorter pieces of a body are merged, because each costs about 100 bytes more
CHUNKED_FACTOR_MAX: Final = 6  # wire bytes per body byte, if every byte is its own chunk
IN_PLACE_BYTES_MIN: Final = 128 * KIB  # for a body with a declared length
NOT_HTTP: Final = "malformed HTTP response"


class Answer:
    """Call `feed` until `is_over`. The response then `is_whole`, has a `fault` of the peer, or neither if the peer left."""

    def __init__(self, max_bytes: int, cuts: Sequence[int] = ()) -> None:
        """`max_bytes` limits the body of a success. `cuts` are the ascending offsets at which `parts` divides the body."""
        self.status = 0  # 0 until the head has arrived
        self.headers: dict[bytes, bytes] = {}  # names in lower case
        self.size = 0  # body bytes so far
        self.is_whole = self.may_go_on = self.has_begun = False
        self.fault = ""
        self._parser: HttpResponseParser | None = HttpResponseParser(self)
        self._max_bytes, self._room = max_bytes, HEAD_BYTES_MAX
        self._head = b""
        self._framing_bytes = 0  # in the latest reads that brought nothing of the body
        self._declared: int | None = None
        self._cuts = cuts
        self._pieces: list[bytes] = []
        self._buffers: list[BytesIO] = []  # one per part, replacing the pieces; read out without a copy
        self._buffer_span = range(0)  # the last buffer's position in the body

    @property
    def is_over(self) -> bool:
        return self._parser is None

    @property
    def is_success(self) -> bool:
        return 200 <= self.status < 300

    def body(self) -> bytes:
        return b"".join(self.parts())

    def parts(self) -> list[bytes]:
        """The body so far. Each part has its own memory, so one can be kept without the others."""
        *whole, last = [buffer.getvalue() for buffer in self._buffers] or [b"".join(self._pieces)]
        start = self._buffer_span.start
        ends = [*(cut - start for cut in self._cuts if start < cut < self.size), self.size - start]
        return [*whole, *(last[lo:hi] for lo, hi in pairwise([0, *ends]))]

    def room(self) -> memoryview | None:
        """Return the buffer for the next bytes of a large body. Write into it, call `filled` (not `feed`), and drop the
        view.
        """
        if self.is_over or self._declared is None or self._declared < IN_PLACE_BYTES_MIN:
            return None
        while self._buffer_span.stop <= self.size:
            self._begin_part(self._buffer_span.stop, self._declared)
        return self._buffers[-1].getbuffer()[self.size - self._buffer_span.start :]

    def _begin_part(self, start: int, declared: int) -> None:
        at = bisect_right(self._cuts, start)
        self._buffer_span = range(start, min([declared, *self._cuts[at : at + 1]]))
        early, size_bytes = b"".join(self._pieces), len(self._buffer_span)
        self._buffers.append(BytesIO(bytes(size_bytes)))
        self._buffers[-1].write(early[:size_bytes])
        self._pieces = [early[size_bytes:]]

    def filled(self, count: int) -> None:
        self.size += count
        if self.size == self._declared:
            self.on_message_complete()

    def feed(self, data: bytes) -> None:
        self.has_begun = True
        while data and not (self.status or self.is_over):
            data = self._take_head(data)
        if not data:
            return
        if self.is_over:
            self.may_go_on = False  # the peer sent more than was requested
        elif self._declared is None:
            before = self.size
            self._parse(data)
            self._framing_bytes = self._framing_bytes + len(data) if self.size == before else 0
            if self._framing_bytes > FRAMING_BYTES_MAX:
                self._fail(f"{NOT_HTTP}: its framing is too long")
        else:  # bypass the parser, which would copy it
            left = self._declared - self.size
            self.may_go_on &= len(data) <= left
            self.on_body(data[:left])
            if self.size == self._declared:
                self.on_message_complete()

    def end(self) -> None:
        """Signal the end of the stream."""
        if self.status and self._declared is None and not self.is_over:
            if b"transfer-encoding" in self.headers:
                self._fail(f"{NOT_HTTP}: its chunked body is incomplete")
            self.on_message_complete()
        self._parser, self.may_go_on = None, False

    def _take_head(self, data: bytes) -> bytes:
        """Parse the head, and return the bytes after it."""
        data, seen = self._head + data, len(self._head)
        head, end, rest = data.partition(HEAD_END)
        self._head = b"" if end else data
        self._parse((head + end)[seen:])
        return rest

    def _parse(self, data: bytes) -> None:
        assert self._parser is not None
        data, excess = data[: self._room], len(data) > self._room
        self._room -= len(data)
        try:
            self._parser.feed_data(data)
        except (HttpParserError, HttpParserUpgrade) as error:
            self._fail(f"{NOT_HTTP}: {error}")
        if excess:
            self._fail(f"{NOT_HTTP}: its header or framing is too long")

    def _fail(self, fault: str) -> None:
        if not self.is_over:
            self.fault = fault
        self._parser, self.may_go_on = None, False

    def _check_size(self, size: int) -> None:
        if size > self._max_bytes:
            self._fail(f"the response is larger than {self._max_bytes} bytes")

    # -- parser callbacks, also called for bytes after the end of the response ------------------------------------------------

    def on_message_begin(self) -> None:
        self.may_go_on = False

    def on_header(self, name: bytes, value: bytes) -> None:
        if len(self.headers) >= HEADERS_MAX or len(name) + len(value) > HEADER_LINE_BYTES_MAX:
            self._fail(f"{NOT_HTTP}: too many or oversized headers")
        elif not self.status:
            self.headers.setdefault(name.lower(), value.strip())

    def on_headers_complete(self) -> None:
        if self._parser is None or self._parser.get_status_code() < 200:
            if not self.status:
                self.headers.clear()
            return
        self.status, self.may_go_on = self._parser.get_status_code(), self._parser.should_keep_alive()
        if not self.is_success:
            self._max_bytes = ERROR_BODY_BYTES_MAX
        self._room += CHUNKED_FACTOR_MAX * self._max_bytes
        if self.headers.get(b"content-encoding", b"identity") != b"identity":
            self._fail("the response has an unexpected content encoding")
        if b"content-length" in self.headers:
            self._declared = int(self.headers[b"content-length"])
            self._check_size(self._declared)

    def on_body(self, piece: bytes) -> None:
        if not self.status:  # llhttp allows a body for the interim statuses that it does not know
            self._fail(f"{NOT_HTTP}: an interim response has a body")
        if not self.is_over:
            self.size += len(piece)
            if self._pieces and len(self._pieces[-1]) + len(piece) <= PIECE_BYTES_MIN:
                piece = self._pieces.pop() + piece
            self._pieces.append(piece)
            self._check_size(self.size)

    def on_message_complete(self) -> None:
        if self.status and not self.is_over:
            self._parser, self.is_whole = None, True
