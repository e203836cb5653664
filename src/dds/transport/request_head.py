"""Parses the head of one HTTP request, and a chunked body after it, using llhttp through httptools. No I/O.

Decides what is well-formed and where the body ends. server.py interprets methods and headers. Source: RFC 9112.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress

from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser

from dds.primitives.errors import FormatError
from dds.transport.limits import FRAMING_BYTES_MAX, HEADER_LINE_BYTES_MAX, HEADERS_MAX


class Headers(Mapping[str, str]):
    """Names are case-insensitive. If a header is repeated, the first value counts."""

    def __init__(self, by_lower_name: dict[str, str]) -> None:
        self._values = by_lower_name

    def __getitem__(self, name: str) -> str:
        return self._values[name.lower()]

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)


class RequestHead:
    def __init__(self, raw: bytes) -> None:
        """`raw` ends with the empty line.

        Raises:
            FormatError
        """
        self.method = self.target = ""
        self.keep_alive = self.is_complete = False  # is_complete is for a chunked body
        self._fields: list[tuple[bytes, bytes]] = []
        self._decoded = bytearray()
        self._framing_bytes = 0  # in the latest reads that brought nothing of the body
        self._parser: HttpRequestParser | None = HttpRequestParser(self)
        try:
            self._feed(raw)
            self._check()
        except FormatError:
            self.close()
            raise
        self.fields = {_text(name).lower(): _text(value.strip()) for name, value in reversed(self._fields)}
        self.is_chunked = "transfer-encoding" in self.fields
        self.length = int(self.fields.get("content-length", 0))  # llhttp has checked the digits
        self.keep_alive &= not (self.is_chunked or "upgrade" in self.fields or self.method == "CONNECT")
        if not self.is_chunked:
            self.close()
        elif self.is_complete:  # llhttp skips the body, which would pass for an empty one
            self.close()
            raise FormatError("malformed HTTP request: it asks for an upgrade and has a chunked body")

    def unchunk(self, data: bytes) -> bytes:
        """Decode the next part of a chunked body. Bytes after the body are dropped, so the connection cannot be reused.

        Raises:
            FormatError
        """
        self._feed(data)
        decoded, self._decoded = self._decoded, bytearray()
        self._framing_bytes = 0 if decoded else self._framing_bytes + len(data)
        if self._framing_bytes > FRAMING_BYTES_MAX:
            raise FormatError("malformed HTTP request: its framing is too long")
        return bytes(decoded)

    def close(self) -> None:
        """Break the reference cycle with the parser."""
        self._parser = None

    def _feed(self, data: bytes) -> None:
        assert self._parser is not None
        try:
            with suppress(HttpParserUpgrade):  # the head is complete, and no upgrade is granted
                self._parser.feed_data(data)
        except HttpParserError as error:
            if not self.is_complete:
                raise FormatError(f"malformed HTTP request: {error}") from None

    def _check(self) -> None:
        if not self.method:
            raise FormatError("malformed HTTP request: it is empty")
        longest = max([len(self.target), *(len(name) + len(value) for name, value in self._fields)])
        if len(self._fields) > HEADERS_MAX or longest > HEADER_LINE_BYTES_MAX:
            raise FormatError("malformed HTTP request: too many or oversized headers")

    # -- called by the parser ---------------------------------------------------------------------------------------------

    def on_url(self, piece: bytes) -> None:
        if not self.method:
            self.target += _text(piece)

    def on_header(self, name: bytes, value: bytes) -> None:
        if not self.method:
            self._fields.append((name, value))

    def on_headers_complete(self) -> None:
        if not self.method and self._parser is not None:
            self.method, self.keep_alive = _text(self._parser.get_method()), self._parser.should_keep_alive()

    def on_body(self, piece: bytes) -> None:
        if not self.is_complete:
            self._decoded += piece

    def on_message_complete(self) -> None:
        self.is_complete = True


def _text(raw: bytes) -> str:
    return raw.decode("latin-1")
