"""Uploads from HTML forms: the signed policy that limits one, and the headers that its fields stand for.

Field names are in lower case. Source: the Amazon S3 API Reference, "POST Object" and "POST Policy".
"""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final
from urllib.parse import urlencode, urlsplit

from dds.s3.core import checksums, metadata
from dds.s3.core.errors import S3Error, access_denied, invalid_argument
from dds.s3.core.request import checked_key, number

FILENAME: Final = "${filename}"
_UNCHECKED: Final = ("awsaccesskeyid", "signature", "x-amz-signature", "policy")  # need no condition
_OF_THE_BODY: Final = ("x-amz-content-sha256", "x-amz-decoded-content-length", "x-amz-trailer")


@dataclass(frozen=True, slots=True)
class SizeLimits:
    bytes_min: int
    bytes_max: int


def key_of(fields: Mapping[str, str], filename: str) -> str:
    """Some browsers send the file's whole path."""
    if not (key := fields.get("key", "").replace(FILENAME, filename.replace("\\", "/").rpartition("/")[2])):
        raise invalid_argument("key", "", "The form must have a field named 'key' before its file.")
    return checked_key(key)


def headers_of(fields: Mapping[str, str]) -> dict[str, str]:
    """The headers of the equivalent PutObject."""
    headers = {name: value for name, value in fields.items() if metadata.is_content(name) or name.startswith("x-amz-")}
    headers |= {"x-amz-acl": fields["acl"]} if "acl" in fields else {}
    headers |= {"content-md5": fields["content-md5"]} if "content-md5" in fields else {}
    headers["x-amz-sdk-checksum-algorithm"] = fields.get(f"{checksums.PREFIX}algorithm", "")
    return {name: value for name, value in headers.items() if name not in _OF_THE_BODY}


def check_policy(fields: Mapping[str, str], bucket: str, key: str, now_s: int, bytes_max: int) -> SizeLimits:
    """Every condition must hold, and every field must have a condition.

    Raises:
        S3Error: AccessDenied, or InvalidPolicyDocument.
    """
    expires_s, conditions = _parse(fields["policy"])
    if now_s > expires_s:
        raise _denied("Policy expired.")
    values, covered, bytes_min = {**fields, "bucket": bucket, "key": key}, set(_UNCHECKED), 0
    for operator, first, second in conditions:
        if operator == "content-length-range":
            bytes_min, bytes_max = max(bytes_min, _size(first)), min(bytes_max, _size(second))
            continue
        if operator not in ("eq", "starts-with") or not isinstance(first, str) or not first.startswith("$"):
            raise _invalid('A condition is ["eq", "$FIELD", ...], ["starts-with", "$FIELD", ...] or a content-length-range.')
        name = first[1:].lower()
        if not _holds(operator, name, values.get(name, ""), str(second)):
            raise _denied(f"Policy Condition failed: {json.dumps([operator, first, second])[:300]}")
        covered.add(name)
    if extra := sorted(name for name in values if name not in covered and not name.startswith("x-ignore-")):
        raise _denied(f"Extra input fields: {', '.join(extra)[:300]}")
    return SizeLimits(bytes_min, bytes_max)


def _holds(operator: str, name: str, value: str, expected: str) -> bool:
    if operator == "eq":
        return value == expected
    values = value.split(",") if name == "content-type" else [value]  # a browser acts on the last type of a list
    return all(each.startswith(expected) for each in values)


def _parse(encoded: str) -> tuple[float, list[list[Any]]]:
    """Returns the expiry and the conditions, each with three items and its operator in lower case."""
    try:
        root = json.loads(base64.b64decode(encoded))
        expires, conditions = datetime.fromisoformat(root["expiration"]), []
        for each in root["conditions"]:
            conditions += [["eq", f"${name}", value] for name, value in each.items()] if isinstance(each, dict) else [each]
        if expires.tzinfo is not None:
            return expires.timestamp(), [[operator.lower(), first, second] for operator, first, second in conditions]
    except ValueError, LookupError, TypeError, AttributeError, RecursionError:
        pass
    raise _invalid("A policy is the base64 of a JSON object with an expiration in UTC and a list of conditions.")


def _size(value: object) -> int:
    if (size := number(str(value))) is None:
        raise _invalid("A content-length-range has two numbers of bytes.")
    return size


def redirect_of(fields: Mapping[str, str], bucket: str, key: str, etag: str) -> str | None:
    """Where the browser goes after the upload. As in S3, a value that is not a URL is ignored."""
    url = fields.get("success_action_redirect") or fields.get("redirect", "")
    try:
        parts = urlsplit(url)
    except ValueError:
        return None
    if parts.scheme not in ("http", "https") or not url.isprintable():
        return None
    query = "&".join(filter(None, (parts.query, urlencode({"bucket": bucket, "key": key, "etag": etag}))))
    return parts._replace(query=query).geturl()


def _denied(why: str) -> S3Error:
    return access_denied(f"Invalid according to Policy: {why}")


def _invalid(message: str) -> S3Error:
    return S3Error("InvalidPolicyDocument", message)
