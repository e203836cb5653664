"""A request without its body: the bucket and key it addresses, its query and its headers."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final
from urllib.parse import unquote_to_bytes

from dds.s3.core.errors import S3Error, invalid_argument

KEY_BYTES_MAX: Final = 1024
INTEGER_MAX: Final = 2**31 - 1

_BUCKET_NAME: Final = re.compile(r"(?!.*(\.\.|\.-|-\.))(?!\d+\.\d+\.\d+\.\d+$)[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
_NUMBER: Final = re.compile(r"[0-9]{1,19}")


@dataclass(frozen=True, slots=True)
class Request:
    method: str
    raw_path: str  # as sent
    pairs: Sequence[tuple[str, str]]  # the query, decoded
    query: dict[str, str]
    headers: dict[str, str]  # names in lower case; repeated lines joined by commas
    bucket: str
    key: str
    is_virtual_host: bool

    def integer(self, name: str, default: int) -> int:
        """A query parameter that counts something."""
        text = self.query.get(name, "")
        if not text:
            return default
        value = number(text)
        if value is None or value > INTEGER_MAX:
            raise invalid_argument(name, text, f"Argument {name} must be an integer between 0 and {INTEGER_MAX}")
        return value


def parse_request(method: str, target: str, lines: Iterable[tuple[str, str]], domains: Sequence[str]) -> Request:
    """`domains`: a Host of BUCKET.DOMAIN names the bucket; with any other Host the path does."""
    headers: dict[str, str] = {}
    for name, value in lines:
        name, value = name.lower(), value.strip(" \t")
        headers[name] = f"{headers[name]},{value}" if name in headers else value
    raw_path, _, raw_query = target.partition("?")
    if not raw_path.startswith("/"):
        raise _invalid_uri()
    fields = (field.replace("+", " ").partition("=") for field in raw_query.split("&") if field)
    pairs = [(decode(name), decode(value)) for name, _, value in fields]
    bucket, key = _bucket_of_host(headers.get("host", ""), domains), decode(raw_path[1:])
    is_virtual_host = bool(bucket)
    if not is_virtual_host:
        bucket, _, key = key.partition("/")
        if key and not bucket:
            raise _invalid_uri()
    return Request(method, raw_path, pairs, dict(pairs), headers, bucket, checked_key(key), is_virtual_host)


def _bucket_of_host(host: str, domains: Sequence[str]) -> str:
    name = host.partition(":")[0].lower()
    if name in domains:
        return ""
    domain = max((domain for domain in domains if name.endswith(f".{domain}")), key=len, default="")
    return name[: -len(domain) - 1] if domain else ""


def decode(text: str) -> str:
    try:
        return unquote_to_bytes(text.encode("utf-8", "surrogateescape")).decode()
    except UnicodeError:
        raise _invalid_uri() from None


def _invalid_uri() -> S3Error:
    return S3Error("InvalidURI", "Couldn't parse the specified URI.")


def number(text: str) -> int | None:
    """Unlike `int`, accepts only ASCII digits."""
    return int(text) if _NUMBER.fullmatch(text) else None


def checked_key(key: str) -> str:
    if (size := len(key.encode())) > KEY_BYTES_MAX:
        raise S3Error("KeyTooLongError", "Your key is too long", Size=str(size), MaxSizeAllowed=str(KEY_BYTES_MAX))
    return key


def is_bucket_name(name: str) -> bool:
    return _BUCKET_NAME.fullmatch(name) is not None


def check_version(version: str | None) -> None:
    """Buckets have no versioning, so every object's version is "null"."""
    if version not in (None, "null"):
        raise invalid_argument("versionId", str(version), "Invalid version id specified")


def copy_source(header: str) -> tuple[str, str]:
    """The bucket and key in x-amz-copy-source."""
    path, has_version, version = header.partition("?versionId=")
    check_version(version if has_version else None)
    try:
        bucket, _, key = decode(path).removeprefix("/").partition("/")
    except S3Error:
        raise invalid_argument("x-amz-copy-source", header, "Invalid copy source encoding") from None
    if not bucket or not key:
        raise invalid_argument("x-amz-copy-source", header, "Copy Source must mention the source bucket and key: bucket/key")
    return bucket, checked_key(key)
