"""The x-amz-checksum-* algorithms, and the checksum of a multipart object. Checksums are base64 text."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any, Final, Protocol

import anycrc

from dds.s3.core.errors import S3Error, not_implemented

PREFIX: Final = "x-amz-checksum-"
FULL_OBJECT: Final = "FULL_OBJECT"
COMPOSITE: Final = "COMPOSITE"
DEFAULT: Final = "CRC64NVME"  # of an object that is put without a checksum
DIGEST_BYTES: Final = {"CRC32": 4, "CRC32C": 4, "CRC64NVME": 8, "MD5": 16, "SHA1": 20, "SHA256": 32, "SHA512": 64}

_CRC_MODELS: Final = {"CRC32": "CRC32-ISO-HDLC", "CRC32C": "CRC32-ISCSI", "CRC64NVME": "CRC64-NVME"}
COMBINABLE: Final = tuple(_CRC_MODELS)  # the checksums of parts give that of the full object
_NEWER: Final = ("XXHASH3", "XXHASH64", "XXHASH128")
_OPTIONS: Final = (f"{PREFIX}algorithm", f"{PREFIX}mode", f"{PREFIX}type")


@dataclass(frozen=True, slots=True)
class Checksum:
    algorithm: str
    value: str  # a composite one ends with "-PARTS"

    @property
    def type(self) -> str:
        return COMPOSITE if "-" in self.value else FULL_OBJECT

    @property
    def header(self) -> dict[str, str]:
        return {PREFIX + self.algorithm.lower(): self.value}

    @property
    def headers(self) -> dict[str, str]:
        return {**self.header, f"{PREFIX}type": self.type}


class Hasher(Protocol):
    def update(self, data: bytes, /) -> None: ...
    def digest(self) -> bytes: ...


class _Crc:
    def __init__(self, algorithm: str) -> None:
        self._model, self._size, self._value = _model(algorithm), DIGEST_BYTES[algorithm], 0

    def update(self, data: bytes, /) -> None:
        self._value = self._model.calc(data, self._value)

    def append(self, digest: bytes, size: int) -> None:
        """As `update` with the `size` bytes whose CRC is `digest`."""
        if size:
            self._value = self._model.combine(self._value, int.from_bytes(digest), size)

    def digest(self) -> bytes:
        return self._value.to_bytes(self._size)


@cache
def _model(algorithm: str) -> Any:
    return anycrc.Model(_CRC_MODELS[algorithm])


def hasher(algorithm: str) -> Hasher:
    return _Crc(algorithm) if algorithm in _CRC_MODELS else hashlib.new(algorithm.lower(), usedforsecurity=False)


def algorithm_named(name: str) -> str:
    algorithm = name.upper()
    if algorithm in _NEWER:
        raise not_implemented(f"the checksum algorithm {algorithm}")
    if algorithm not in DIGEST_BYTES:
        raise S3Error("InvalidRequest", f"Checksum algorithm provided is unsupported. Valid types: {', '.join(DIGEST_BYTES)}")
    return algorithm


def checksum_in(headers: Mapping[str, str]) -> Checksum | None:
    found = [name for name in headers if name.startswith(PREFIX) and name not in _OPTIONS]
    if len(found) > 1:
        raise S3Error("InvalidRequest", "Expecting a single x-amz-checksum- header. Multiple checksum types are not allowed.")
    return Checksum(algorithm_named(found[0].removeprefix(PREFIX)), headers[found[0]]) if found else None


def encode(digest: bytes) -> str:
    return base64.b64encode(digest).decode()


def decode(text: str, size: int) -> bytes | None:
    """None unless `text` is the base64 of `size` bytes."""
    try:
        digest = base64.b64decode(text, validate=True)
    except ValueError:
        return None
    return digest if len(digest) == size else None


def check_form(checksum: Checksum) -> None:
    if decode(checksum.value, DIGEST_BYTES[checksum.algorithm]) is None:
        raise S3Error("InvalidRequest", f"Value for {PREFIX}{checksum.algorithm.lower()} header is invalid.")


def mismatch(algorithm: str) -> S3Error:
    return S3Error("BadDigest", f"The {algorithm} you specified did not match the calculated checksum.")


def multipart_scheme(headers: Mapping[str, str]) -> tuple[str, str]:
    """The algorithm and type that CreateMultipartUpload asks for; empty if none."""
    name, kind = headers.get(f"{PREFIX}algorithm", ""), headers.get(f"{PREFIX}type", "").upper()
    if not name:
        if kind:
            raise S3Error("InvalidRequest", f"The {PREFIX}type header can only be used with the {PREFIX}algorithm header.")
        return "", ""
    algorithm = algorithm_named(name)
    allowed = [COMPOSITE] * (algorithm != "CRC64NVME") + [FULL_OBJECT] * (algorithm in _CRC_MODELS)
    if kind and kind not in allowed:
        raise S3Error("InvalidRequest", f"The {kind} checksum type cannot be used with the {algorithm.lower()} algorithm.")
    return algorithm, kind or allowed[0]


def multipart_checksum(algorithm: str, kind: str, parts: Sequence[tuple[str, int]]) -> Checksum:
    """`parts`: the checksum and size of each."""
    if kind == FULL_OBJECT:
        crc = _Crc(algorithm)
        for value, size in parts:
            crc.append(base64.b64decode(value), size)
        return Checksum(algorithm, encode(crc.digest()))
    composite = hasher(algorithm)
    composite.update(b"".join(base64.b64decode(value) for value, _ in parts))
    return Checksum(algorithm, f"{encode(composite.digest())}-{len(parts)}")
