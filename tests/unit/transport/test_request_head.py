"""Chunked requests that llhttp accepts and a node must not."""

import pytest

from dds.primitives.errors import FormatError
from dds.transport.limits import FRAMING_BYTES_MAX
from dds.transport.request_head import RequestHead

CHUNKED = b"PUT /data HTTP/1.1\r\nTransfer-Encoding: chunked\r\n"


def test_a_chunked_body_behind_an_upgrade_is_not_taken_for_empty():
    with pytest.raises(FormatError, match="upgrade"):
        RequestHead(CHUNKED + b"Connection: upgrade\r\nUpgrade: h2c\r\n\r\n")


def test_an_endless_trailer_is_refused():
    head = RequestHead(CHUNKED + b"\r\n")
    assert head.unchunk(b"5\r\n") + head.unchunk(b"hello\r\n0\r\nLate: ") == b"hello"
    assert head.unchunk(b"x" * FRAMING_BYTES_MAX) == b""
    with pytest.raises(FormatError, match="too long"):
        head.unchunk(b"x")
