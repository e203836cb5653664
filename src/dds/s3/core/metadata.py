"""What a stored object keeps of its request's headers, and the headers with which it is served.

The store holds one flat mapping for each object: headers under their own names, and the entries named below.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping
from typing import Final

from dds.primitives.units import KIB
from dds.s3.core import acl
from dds.s3.core.checksums import DEFAULT, Checksum
from dds.s3.core.errors import S3Error, invalid_argument, not_implemented

ACL: Final = "acl"  # absent if private
CHECKSUM: Final = "checksum"  # ALGORITHM:VALUE
PART_CHECKSUMS: Final = "part-checksums"  # separated by commas
PART_CRC: Final = "default-checksum"  # of a part whose upload named no algorithm, beside one in another algorithm
CHECKSUM_SCHEME: Final = "checksum-scheme"  # of a multipart upload, ALGORITHM:TYPE
STORAGE_CLASS: Final = "x-amz-storage-class"  # absent if STANDARD
ENCRYPTION: Final = "x-amz-server-side-encryption"  # absent unless the request asked for it
AES256: Final = "AES256"  # every piece is encrypted with it anyway

USER_PREFIX: Final = "x-amz-meta-"
USER_BYTES_MAX: Final = 2 * KIB
HEADER_BYTES_MAX: Final = 8 * KIB
CONTENT_HEADERS: Final = {
    name.lower(): name
    for name in ("Cache-Control", "Content-Disposition", "Content-Encoding", "Content-Language", "Content-Type", "Expires")
}
DEFAULT_TYPE: Final = "binary/octet-stream"

_OTHER_CLASSES: Final = ("ONEZONE_IA", "INTELLIGENT_TIERING", "GLACIER", "GLACIER_IR", "DEEP_ARCHIVE")
_TOKEN: Final = re.compile(r"[!#$%&'*+.^_`|~0-9a-z-]+")
_CONTROL: Final = re.compile("[\x00-\x08\x0a-\x1f\x7f]")
_INERT_TYPE: Final = re.compile(r"image/(avif|gif|jpeg|png|webp)|(audio|video)/[a-z0-9.-]+|application/pdf")


def content_of(headers: Mapping[str, str]) -> dict[str, str]:
    """The content headers and user metadata of a request."""
    kept = {name: _value(name, value) for name, value in headers.items() if is_content(name)}
    encodings = kept.get("content-encoding", "")
    if "aws-chunked" in encodings:
        kept["content-encoding"] = ",".join(each for each in encodings.split(",") if each.strip() != "aws-chunked").strip()
    kept = {name: value for name, value in kept.items() if value or name not in CONTENT_HEADERS}
    sizes = {name: len(name) + len(value.encode()) for name, value in kept.items()}
    if sum(size - len(USER_PREFIX) for name, size in sizes.items() if name not in CONTENT_HEADERS) > USER_BYTES_MAX:
        raise S3Error("MetadataTooLarge", "Your metadata headers exceed the maximum size.", MaxSizeAllowed=str(USER_BYTES_MAX))
    if sum(sizes.values()) > HEADER_BYTES_MAX:
        raise S3Error(
            "RequestHeaderSectionTooLarge", "Your headers exceed the maximum size.", MaxSizeAllowed=str(HEADER_BYTES_MAX)
        )
    return kept


def is_content(name: str) -> bool:
    return name in CONTENT_HEADERS or name.startswith(USER_PREFIX)


def _value(name: str, value: str) -> str:
    """Names and values may come from a query, where the HTTP parser has not checked them."""
    if not _TOKEN.fullmatch(name) or _CONTROL.search(value):
        raise invalid_argument(name, value, "Not a valid HTTP header")
    raw = value.encode("utf-8", "surrogateescape")
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return raw.decode("latin-1")


def options_of(headers: Mapping[str, str]) -> dict[str, str]:
    """The ACL, storage class and encryption of a request. The last two are reported back, but all objects are stored alike."""
    name, kind = acl.canned(headers), headers.get(STORAGE_CLASS) or "STANDARD"
    if kind in _OTHER_CLASSES:
        raise not_implemented(f"the storage class {kind}")
    if kind not in ("STANDARD", "STANDARD_IA", "REDUCED_REDUNDANCY"):
        raise S3Error("InvalidStorageClass", "The storage class you specified is not valid")
    options = ({} if name == acl.PRIVATE else {ACL: name}) | ({} if kind == "STANDARD" else {STORAGE_CLASS: kind})
    return options | encryption_of(headers)


def encryption_of(entries: Mapping[str, str]) -> dict[str, str]:
    """The header that confirms it, from a request's headers or an object's metadata."""
    return {ENCRYPTION: AES256} if entries.get(ENCRYPTION) == AES256 else {}


def acl_of(meta: Mapping[str, str]) -> str:
    return meta.get(ACL, acl.PRIVATE)


def class_of(meta: Mapping[str, str]) -> str:
    return meta.get(STORAGE_CLASS, "STANDARD")


def checksum_entry(checksum: Checksum | None) -> dict[str, str]:
    return {} if checksum is None else {CHECKSUM: f"{checksum.algorithm}:{checksum.value}"}


def checksum_of(meta: Mapping[str, str]) -> Checksum | None:
    return Checksum(*meta[CHECKSUM].split(":")) if CHECKSUM in meta else None


def default_checksum_of(meta: Mapping[str, str]) -> str | None:
    """The value in the default algorithm, if it is known."""
    found = checksum_of(meta)
    return found.value if found is not None and found.algorithm == DEFAULT else meta.get(PART_CRC)


def scheme_of(meta: Mapping[str, str]) -> tuple[str, str]:
    """The checksum algorithm and type of a multipart upload; empty if it has none."""
    algorithm, _, kind = meta.get(CHECKSUM_SCHEME, "").partition(":")
    return algorithm, kind


def part_checksums(meta: Mapping[str, str]) -> list[Checksum]:
    """Empty if they were not kept."""
    whole = checksum_of(meta)
    if whole is None or PART_CHECKSUMS not in meta:
        return []
    return [Checksum(whole.algorithm, value) for value in meta[PART_CHECKSUMS].split(",")]


def checksum_field(checksum: Checksum | None) -> dict[str, str]:
    """As an XML element's name and text."""
    return {} if checksum is None else {f"Checksum{checksum.algorithm}": checksum.value}


def overrides_of(query: Mapping[str, str]) -> dict[str, str]:
    """The headers that response-* parameters set."""
    return {name: _value(name, query[f"response-{name}"]) for name in CONTENT_HEADERS if query.get(f"response-{name}")}


def response_headers(meta: Mapping[str, str]) -> dict[str, str]:
    """All buckets share an origin, so anything that a browser might run is sandboxed, without scripts."""
    made = {"Content-Type": DEFAULT_TYPE, "X-Content-Type-Options": "nosniff"}
    for name, value in meta.items():
        if name in CONTENT_HEADERS:
            made[CONTENT_HEADERS[name]] = value
        elif name.startswith("x-amz-"):
            made[name] = value if value.isascii() else f"=?UTF-8?B?{base64.b64encode(value.encode()).decode()}?="  # as S3 does
    if not _INERT_TYPE.fullmatch(made["Content-Type"]):  # the sandbox disables browsers' own players and PDF viewers
        made["Content-Security-Policy"] = "sandbox"
    return made
