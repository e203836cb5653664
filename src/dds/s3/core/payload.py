"""Decodes a request body and checks it against everything its headers promise: length, signature, MD5 and checksum."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from typing import Final

from dds.s3.core import checksums
from dds.s3.core.checksums import Checksum
from dds.s3.core.chunks import ChunkDecoder, malformed_trailer
from dds.s3.core.errors import S3Error, invalid_argument, not_implemented
from dds.s3.core.request import number
from dds.s3.core.signatures import ALGORITHM, UNSIGNED, ChunkVerifier

MD5_BYTES: Final = 16

_SIGNED_CHUNKS: Final = (f"STREAMING-{ALGORITHM}-PAYLOAD", f"STREAMING-{ALGORITHM}-PAYLOAD-TRAILER")
_SHA256: Final = re.compile(r"[0-9a-fA-F]{64}")


class Payload:
    """`algorithm`: the checksum to compute if the request names none; `is_required`: it may not name another.

    Attributes:
        size: the declared number of decoded bytes; None with plain chunked transfer encoding.
    """

    def __init__(
        self,
        headers: Mapping[str, str],
        verifier: ChunkVerifier | None,
        bytes_max: int,
        algorithm: str = "",
        *,
        is_required: bool = False,
    ) -> None:
        mode = headers.get("x-amz-content-sha256", UNSIGNED)
        self._decoder = _decoder(mode, verifier)
        self._signed_sha256 = mode.lower() if _SHA256.fullmatch(mode) else ""
        self.size = _declared_size(headers, is_chunked=self._decoder is not None)
        self._bytes_max, self._received = bytes_max, 0
        self._check_size(self.size or 0)
        self._given_md5 = _content_md5(headers)
        self._given, self._trailer = checksums.checksum_in(headers), headers.get("x-amz-trailer", "").lower()
        self._algorithm = self._named_algorithm(headers) or algorithm
        if is_required and algorithm and self._algorithm != algorithm:
            raise S3Error("InvalidRequest", f"Checksum Type mismatch: expected {algorithm}, got {self._algorithm}")
        self._sha256 = hashlib.sha256()
        self._checksum = checksums.hasher(self._algorithm) if self._algorithm else None

    def _named_algorithm(self, headers: Mapping[str, str]) -> str:
        given, trailing = self._given, checksums.checksum_in({self._trailer: ""})
        if self._trailer and (trailing is None or given is not None or self._decoder is None):
            raise S3Error("InvalidRequest", "x-amz-trailer must name the only checksum of an aws-chunked body.")
        if given is not None:
            checksums.check_form(given)
        named, sent = headers.get("x-amz-sdk-checksum-algorithm", ""), given or trailing
        return sent.algorithm if sent is not None else named and checksums.algorithm_named(named)

    def _check_size(self, size: int) -> None:
        if size > self._bytes_max:
            message = "Your proposed upload exceeds the maximum allowed size"
            raise S3Error("EntityTooLarge", message, ProposedSize=str(size), MaxSizeAllowed=str(self._bytes_max))

    def feed(self, raw: bytes) -> bytes:
        """The decoded bytes, which must not be committed before `finish` returns."""
        data = raw if self._decoder is None else self._decoder.feed(raw)
        self._received += len(data)
        if self.size is not None and self._received > self.size:
            raise incomplete_body()
        self._check_size(self._received)
        if self._signed_sha256:
            self._sha256.update(data)
        if self._checksum is not None:
            self._checksum.update(data)
        return data

    def finish(self, md5: bytes) -> Checksum | None:
        """`md5`: of the decoded bytes; the store computes it anyway."""
        trailer = {} if self._decoder is None else self._decoder.finish()
        if self.size not in (None, self._received):
            raise incomplete_body()
        if list(trailer) != ([self._trailer] if self._trailer else []):
            raise malformed_trailer()
        if self._signed_sha256 and self._signed_sha256 != self._sha256.hexdigest():
            raise S3Error("XAmzContentSHA256Mismatch", "The 'x-amz-content-sha256' header does not match what was computed.")
        if self._given_md5 not in (None, md5):
            raise checksums.mismatch("Content-MD5")
        checksum = None if self._checksum is None else Checksum(self._algorithm, checksums.encode(self._checksum.digest()))
        if (sent := self._given or checksums.checksum_in(trailer)) is not None and sent != checksum:
            checksums.check_form(sent)
            raise checksums.mismatch(self._algorithm)
        return checksum


def incomplete_body() -> S3Error:
    return S3Error("IncompleteBody", "You did not provide the number of bytes specified by the Content-Length HTTP header.")


def _decoder(mode: str, verifier: ChunkVerifier | None) -> ChunkDecoder | None:
    if mode == UNSIGNED or _SHA256.fullmatch(mode):
        return None
    if mode == "STREAMING-UNSIGNED-PAYLOAD-TRAILER":
        return ChunkDecoder(None)
    if mode in _SIGNED_CHUNKS:
        if verifier is None:
            raise S3Error("InvalidRequest", "Signed chunks require Signature Version 4.")
        return ChunkDecoder(verifier)
    if mode.startswith("STREAMING-AWS4-ECDSA"):
        raise not_implemented("Signature Version 4A")
    raise invalid_argument(
        "x-amz-content-sha256", mode, f"x-amz-content-sha256 must be {UNSIGNED}, STREAMING-... or a SHA-256."
    )


def _declared_size(headers: Mapping[str, str], *, is_chunked: bool) -> int | None:
    name = "x-amz-decoded-content-length" if is_chunked else "content-length"
    size = number(headers.get(name, ""))
    if size is None and is_chunked:
        raise S3Error("MissingContentLength", f"You must provide the {name} HTTP header.")
    return size


def _content_md5(headers: Mapping[str, str]) -> bytes | None:
    if "content-md5" not in headers:
        return None
    digest = checksums.decode(headers["content-md5"], MD5_BYTES)
    if digest is None:
        raise S3Error("InvalidDigest", "The Content-MD5 you specified was invalid.")
    return digest
