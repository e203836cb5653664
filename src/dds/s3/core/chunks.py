"""Decodes an aws-chunked body as it arrives, verifying its signatures. It buffers one line at most, never a chunk.

Data is returned before its chunk's signature is verified, so the caller commits nothing until `finish` has returned.
Source: the Amazon S3 API Reference, "Transferring Payload in Multiple Chunks" and "Including Trailing Headers".
"""

from __future__ import annotations

import hashlib
import re
from typing import Final

from dds.s3.core.errors import S3Error
from dds.s3.core.signatures import ChunkVerifier

LINE_BYTES_MAX: Final = 256
TRAILER_LINES_MAX: Final = 8

_CHUNK_HEADER: Final = re.compile(r"([0-9a-fA-F]{1,16})(?:;chunk-signature=(.*))?")


class ChunkDecoder:
    """`verifier`: None if the chunks are unsigned."""

    def __init__(self, verifier: ChunkVerifier | None) -> None:
        self._verifier, self._line = verifier, b""
        self._left = 0  # bytes of the current chunk
        self._signature, self._sha256 = "", hashlib.sha256()
        self._is_after_data = False
        self._trailer: list[str] | None = None  # a list after the final chunk

    def feed(self, data: bytes) -> bytes:
        pieces, at, view = [], 0, memoryview(data)
        while at < len(data):
            if self._left:
                piece = view[at : at + self._left]
                pieces.append(piece)
                if self._verifier is not None:
                    self._sha256.update(piece)
                self._left -= len(piece)
                at += len(piece)
                continue
            end = data.find(b"\n", at) + 1 or len(data)
            self._line += data[at:end]
            at = end
            if len(self._line) > LINE_BYTES_MAX:
                raise _malformed()
            if self._line.endswith(b"\n"):
                line, self._line = self._line.rstrip(b"\r\n").decode("latin-1"), b""
                self._take(line)
        return b"".join(pieces)

    def _take(self, line: str) -> None:
        if self._trailer is not None:
            self._trailer.append(line)
            if len(self._trailer) > TRAILER_LINES_MAX:
                raise malformed_trailer()
        elif self._is_after_data:
            if line:
                raise _malformed()
            self._end_chunk()
        else:
            match = _CHUNK_HEADER.fullmatch(line)
            if match is None:
                raise _malformed()
            self._left, self._signature, self._is_after_data = int(match[1], 16), match[2] or "", True
            if not self._left:
                self._end_chunk()
                self._trailer = []

    def _end_chunk(self) -> None:
        if self._verifier is not None:
            self._verifier.chunk(self._sha256.hexdigest(), self._signature)
        self._sha256, self._is_after_data = hashlib.sha256(), False

    def finish(self) -> dict[str, str]:
        """The trailing headers."""
        if self._trailer is None or self._line:
            raise S3Error("IncompleteBody", "The request body ended before its final chunk.")
        fields = (line.partition(":") for line in self._trailer if line)
        trailer = {name.strip().lower(): value.strip() for name, _, value in fields}
        signature = trailer.pop("x-amz-trailer-signature", "")
        if trailer and self._verifier is not None:
            text = "".join(f"{name}:{value}\n" for name, value in sorted(trailer.items()))
            self._verifier.trailer(hashlib.sha256(text.encode()).hexdigest(), signature)
        return trailer


def _malformed() -> S3Error:
    return S3Error("IncompleteBody", "The request body is not valid aws-chunked encoding.")


def malformed_trailer() -> S3Error:
    return S3Error("MalformedTrailerError", "The trailing headers are malformed, or are not those named in x-amz-trailer.")
