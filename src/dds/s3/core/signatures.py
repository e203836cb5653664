"""Verifies AWS Signature Versions 4 and 2, in headers, presigned URLs and forms. payload.py verifies the body.

Source: the Amazon S3 API Reference, "Authenticating Requests".
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final
from urllib.parse import quote

from dds.s3.core.dates import basic_date, parse_date_s
from dds.s3.core.errors import S3Error, access_denied, invalid_argument
from dds.s3.core.request import Request, decode, number

ALGORITHM: Final = "AWS4-HMAC-SHA256"
UNSIGNED: Final = "UNSIGNED-PAYLOAD"
EMPTY_SHA256: Final = hashlib.sha256().hexdigest()
SKEW_S_MAX: Final = 15 * 60
PRESIGNED_S_MAX: Final = 7 * 24 * 3600
SIGNING_KEYS_CACHED_MAX: Final = 256

_V4_FIELDS: Final = ("Algorithm", "Credential", "Date", "Expires", "SignedHeaders", "Signature")
_V2_SUBRESOURCES: Final = re.compile(
    "accelerate|acl|analytics|cors|defaultObjectAcl|delete|inventory|lifecycle|location|logging|metrics|notification|"
    "object-lock|partNumber|policy|replication|requestPayment|restore|select|select-type|storageClass|tagging|torrent|"
    "uploadId|uploads|versionId|versioning|versions|website|"
    "response-(cache-control|content-(disposition|encoding|language|type)|expires)"
)
_EMPTY_CRC32: Final = "AAAAAA=="
_BLANKS: Final = re.compile(r"[ \t]+")

Secrets = Callable[[str], str | None]  # the secret of an access key ID


class ChunkVerifier:
    """Each chunk's signature covers the previous one, starting with the request's own."""

    def __init__(self, key: bytes, date: str, scope: str, seed: str) -> None:
        self._key, self._context, self._previous = key, f"{date}\n{scope}", seed

    def chunk(self, sha256: str, signature: str) -> None:
        self._verify("PAYLOAD", f"{EMPTY_SHA256}\n{sha256}", signature)

    def trailer(self, sha256: str, signature: str) -> None:
        self._verify("TRAILER", sha256, signature)

    def _verify(self, kind: str, hashes: str, signature: str) -> None:
        expected = _hmac(self._key, f"{ALGORITHM}-{kind}\n{self._context}\n{self._previous}\n{hashes}").hex()
        if not _is_same(expected, signature):
            raise _mismatch()
        self._previous = expected


@dataclass(frozen=True, slots=True)
class Authenticated:
    request: Request  # with the headers that a presigned URL carries in its query
    key_id: str | None  # None: anonymous
    chunks: ChunkVerifier | None = None


def authenticate(request: Request, secrets: Secrets, now_s: int) -> Authenticated:
    header, query = request.headers.get("authorization"), request.query
    is_v4_url = any(f"X-Amz-{name}" in query for name in ("Algorithm", "Credential", "Signature"))
    is_v2_url = "AWSAccessKeyId" in query or "Signature" in query
    if bool(header) + is_v4_url + is_v2_url > 1:
        raise invalid_argument("Authorization", "", "Only one auth mechanism allowed")
    if is_v4_url:
        return _v4_url(request, secrets, now_s)
    if is_v2_url:
        return _v2_url(request, secrets, now_s)
    if header is None:
        return Authenticated(request, None)
    scheme, _, rest = header.partition(" ")
    if scheme == ALGORITHM:
        return _v4_header(request, rest, secrets, now_s)
    if scheme == "AWS":
        return _v2_header(request, rest, secrets, now_s)
    raise invalid_argument("Authorization", scheme, "Unsupported Authorization Type") if header else access_denied()


def authenticate_form(fields: Mapping[str, str], secrets: Secrets) -> str | None:
    """The ID of the key that has signed the form's policy; None if the form is anonymous. Names are in lower case."""
    v2, v4 = ("awsaccesskeyid", "signature"), ("x-amz-algorithm", "x-amz-credential", "x-amz-date", "x-amz-signature")
    if fields.keys().isdisjoint(("policy", *v2, *v4)):
        return None
    needed = v4 if fields.keys().isdisjoint(v2) else v2
    if absent := [name for name in ("policy", *needed) if not fields.get(name)]:
        raise invalid_argument(absent[0], "", f"A signed form must have a field named '{absent[0]}' before its file.")
    if needed == v2:
        key_id = fields["awsaccesskeyid"]
        digest = hmac.digest(_secret(secrets, key_id).encode(), _raw(fields["policy"]), "sha1")
        expected, given = base64.b64encode(digest).decode(), fields["signature"]
    else:
        key_id, _, scope = fields["x-amz-credential"].partition("/")
        if fields["x-amz-algorithm"] != ALGORITHM or scope.split("/")[2:] != ["s3", "aws4_request"]:
            message = f'Expecting {ALGORITHM} with a credential like "KEY/YYYYMMDD/REGION/s3/aws4_request".'
            raise invalid_argument("x-amz-credential", fields["x-amz-credential"], message)
        expected = _hmac(_signing_key(_secret(secrets, key_id), scope), fields["policy"]).hex()
        given = fields["x-amz-signature"]
    if not _is_same(expected, given):
        raise _mismatch(AWSAccessKeyId=key_id)
    return key_id


@dataclass(frozen=True, slots=True)
class _Claim:
    """What a version 4 signature states about itself."""

    credential: str
    signed_headers: str
    signature: str
    date_s: int
    payload: str
    malformed: str  # the error code for a bad credential


def _v4_header(request: Request, text: str, secrets: Secrets, now_s: int) -> Authenticated:
    malformed = "AuthorizationHeaderMalformed"
    fields = {name.strip(): value.strip() for name, _, value in (field.partition("=") for field in text.split(","))}
    if fields.keys() != {"Credential", "SignedHeaders", "Signature"}:
        raise S3Error(malformed, "The authorization header requires three components: Credential, SignedHeaders, Signature.")
    date_s = _request_date_s(request, now_s)
    payload = request.headers.get("x-amz-content-sha256")
    if payload is None:
        raise S3Error("InvalidRequest", "Missing required header for this request: x-amz-content-sha256")
    claim = _Claim(fields["Credential"], fields["SignedHeaders"], fields["Signature"], date_s, payload, malformed)
    return _verify_v4(request, claim, secrets)


def _v4_url(request: Request, secrets: Secrets, now_s: int) -> Authenticated:
    malformed = "AuthorizationQueryParametersError"
    algorithm, credential, date, expires, signed, signature = (request.query.get(f"X-Amz-{name}", "") for name in _V4_FIELDS)
    if not (algorithm and credential and date and expires and signed and signature):
        raise S3Error(malformed, "A presigned URL requires " + ", ".join(f"X-Amz-{name}" for name in _V4_FIELDS))
    if algorithm != ALGORITHM:
        raise S3Error(malformed, f'X-Amz-Algorithm only supports "{ALGORITHM}"')
    date_s, expires_s = parse_date_s(date), number(expires)
    if date_s is None:
        raise S3Error(malformed, "X-Amz-Date must be in the ISO8601 Long Format \"yyyyMMdd'T'HHmmss'Z'\"")
    if expires_s is None or expires_s > PRESIGNED_S_MAX:
        raise S3Error(malformed, f"X-Amz-Expires must be a number of seconds from 0 to {PRESIGNED_S_MAX}")
    if date_s > now_s + SKEW_S_MAX:
        raise access_denied("Request is not valid yet")
    if now_s > date_s + expires_s or not expires_s:
        raise access_denied("Request has expired")
    merged = _with_query_headers(request, ("x-amz-",))
    payload = merged.headers.get("x-amz-content-sha256", UNSIGNED)
    return replace(
        _verify_v4(request, _Claim(credential, signed, signature, date_s, payload, malformed), secrets), request=merged
    )


def _verify_v4(request: Request, claim: _Claim, secrets: Secrets) -> Authenticated:
    """Any region is accepted: a server has only one, and clients name it as they please."""
    key_id, _, scope = claim.credential.partition("/")
    date, parts = basic_date(claim.date_s), scope.split("/")
    if len(parts) != 4 or parts[2:] != ["s3", "aws4_request"]:
        raise S3Error(claim.malformed, 'The Credential is malformed; expecting "KEY/YYYYMMDD/REGION/s3/aws4_request".')
    if parts[0] != date[:8]:
        raise S3Error(claim.malformed, "Invalid credential date. Date is not the same as X-Amz-Date.")
    key = _signing_key(_secret(secrets, key_id), scope)
    names = claim.signed_headers.split(";")
    unsigned = {name for name in request.headers if name.startswith("x-amz-")} | {"host"}
    if unsigned := unsigned.difference(names, ["x-amz-content-sha256"]):  # which the canonical request ends with
        message = "There were headers present in the request which were not signed"
        raise S3Error("AccessDenied", message, HeadersNotSigned=", ".join(sorted(unsigned)))
    pairs = sorted((quote(name, ""), quote(value, "")) for name, value in request.pairs if name != "X-Amz-Signature")
    query = "&".join(f"{name}={value}" for name, value in pairs)
    headers = "".join(f"{name}:{_BLANKS.sub(' ', request.headers.get(name, ''))}\n" for name in names)
    for path in _signed_paths(request):
        canonical = "\n".join((request.method, path, query, headers, claim.signed_headers, claim.payload))
        text = f"{ALGORITHM}\n{date}\n{scope}\n{hashlib.sha256(_raw(canonical)).hexdigest()}"
        if _is_same(_hmac(key, text).hex(), claim.signature):
            return Authenticated(request, key_id, ChunkVerifier(key, date, scope, claim.signature))
    absent = [name for name in names if name not in request.headers]
    cause = f" The signed header {absent[0][:100]} did not arrive; a proxy may have dropped it." if absent else ""
    raise _mismatch(cause, AWSAccessKeyId=key_id, StringToSign=text, CanonicalRequest=canonical)


def _signed_paths(request: Request) -> Iterator[str]:
    """Some clients sign the path as they send it, others its canonical encoding. Both name the same key."""
    yield request.raw_path
    yield quote(decode(request.raw_path))


@lru_cache(SIGNING_KEYS_CACHED_MAX)
def _signing_key(secret: str, scope: str) -> bytes:
    key = f"AWS4{secret}".encode()
    for part in scope.split("/"):
        key = _hmac(key, part)
    return key


def _v2_header(request: Request, text: str, secrets: Secrets, now_s: int) -> Authenticated:
    key_id, _, signature = text.partition(":")
    if not key_id or not signature:
        raise invalid_argument("Authorization", "", "AWS authorization header is invalid. Expected AwsAccessKeyId:signature")
    _request_date_s(request, now_s)
    date = "" if "x-amz-date" in request.headers else request.headers["date"]
    return _verify_v2(request, key_id, signature, date, secrets)


def _v2_url(request: Request, secrets: Secrets, now_s: int) -> Authenticated:
    key_id, signature, expires = (request.query.get(name, "") for name in ("AWSAccessKeyId", "Signature", "Expires"))
    expires_s = number(expires)
    if not key_id or not signature or expires_s is None:
        raise access_denied("Query-string authentication requires the Signature, Expires and AWSAccessKeyId parameters")
    if now_s > expires_s:
        raise access_denied("Request has expired")
    return _verify_v2(
        _with_query_headers(request, ("x-amz-", "content-type", "content-md5")), key_id, signature, expires, secrets
    )


def _verify_v2(request: Request, key_id: str, signature: str, date: str, secrets: Secrets) -> Authenticated:
    secret, headers = _secret(secrets, key_id).encode(), request.headers
    lines = [request.method, headers.get("content-md5", ""), headers.get("content-type", ""), date]
    lines += [f"{name}:{headers[name]}" for name in sorted(headers) if name.startswith("x-amz-")]
    pairs = sorted(pair for pair in request.pairs if _V2_SUBRESOURCES.fullmatch(pair[0]))
    query = "?" + "&".join(f"{name}={value}" if value else name for name, value in pairs) if pairs else ""
    prefix = f"/{request.bucket}" if request.is_virtual_host else ""
    paths = [*_signed_paths(request), *([f"/{request.bucket}/"] if request.bucket and not (request.key or prefix) else [])]
    for path in paths:
        text = "\n".join((*lines, prefix + path + query))
        if _is_same(base64.b64encode(hmac.digest(secret, _raw(text), "sha1")).decode(), signature):
            return Authenticated(request, key_id)
    raise _mismatch(AWSAccessKeyId=key_id, StringToSign=text)


def _with_query_headers(request: Request, prefixes: tuple[str, ...]) -> Request:
    """Presigners move headers into the query, where the signature covers them."""
    moved = {name.lower(): value for name, value in request.pairs if name.lower().startswith(prefixes)}
    if moved.get("x-amz-checksum-crc32") == _EMPTY_CRC32:  # the JavaScript SDK signs this before the body is known
        del moved["x-amz-checksum-crc32"]
    if any(request.headers.get(name, value) != value for name, value in moved.items()):
        raise _mismatch()
    return replace(request, headers=request.headers | moved)


def _request_date_s(request: Request, now_s: int) -> int:
    text = request.headers.get("x-amz-date", request.headers.get("date", ""))
    date_s = parse_date_s(text)
    if date_s is None or date_s < 0:
        raise access_denied("AWS authentication requires a valid Date or x-amz-date header")
    if abs(date_s - now_s) > SKEW_S_MAX:
        message = "The difference between the request time and the server's time is too large."
        raise S3Error("RequestTimeTooSkewed", message, RequestTime=text, ServerTime=basic_date(now_s))
    return date_s


def _secret(secrets: Secrets, key_id: str) -> str:
    secret = secrets(key_id)
    if secret is None:
        message = "The access key ID does not exist; 'dds s3 key list' shows those that do."
        raise S3Error("InvalidAccessKeyId", message, AWSAccessKeyId=key_id)
    return secret


def _raw(text: str) -> bytes:
    """Headers as they were sent, even if that was not UTF-8."""
    return text.encode("utf-8", "surrogateescape")


def _hmac(key: bytes, text: str) -> bytes:
    return hmac.digest(key, _raw(text), "sha256")


def _is_same(expected: str, given: str) -> bool:
    return hmac.compare_digest(expected.encode(), _raw(given))


def _mismatch(cause: str = "", /, **details: str) -> S3Error:
    message = "The request signature we calculated does not match the signature you provided."
    return S3Error("SignatureDoesNotMatch", message + cause, None, **details)
