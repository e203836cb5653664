"""The arguments and result of a handler, and the check of a caller's rights."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from dataclasses import dataclass, field
from typing import Final, Protocol
from urllib.parse import quote

from dds.client.buckets.bodies import Body
from dds.client.buckets.store import Store
from dds.primitives.units import GIB, KIB
from dds.protocol.buckets.errors import NoSuchKey
from dds.runtime.file_streams import Pieces, Span
from dds.s3.core import acl, checksums, metadata, policy
from dds.s3.core.checksums import Checksum, Hasher
from dds.s3.core.documents import document
from dds.s3.core.errors import S3Error, access_denied
from dds.s3.core.operations import FORM, OBJECT, Operation
from dds.s3.core.payload import Payload
from dds.s3.core.request import Request
from dds.s3.core.rights import AccessKey, Rights
from dds.s3.core.signatures import ChunkVerifier
from dds.wire.buckets import Bucket, Object

UPLOAD_BYTES_MAX: Final = 5 * GIB  # of one request
SETTING_BYTES_MAX: Final = 64 * KIB  # of a document that configures something
XML: Final = {"Content-Type": "application/xml"}


@dataclass(slots=True)
class Reply:
    status: int = 200
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""
    rest: AsyncGenerator[bytes] | None = None  # follows `body`; the headers then give the length


def xml_reply(name: str, *children: str, headers: Mapping[str, str] | None = None) -> Reply:
    return Reply(200, {**XML, **(headers or {})}, document(name, *children))


def quoted(etag: str) -> str:
    return f'"{etag}"'


def bucket_acl(bucket: Bucket) -> str:
    return bucket.settings.get("acl", b"").decode() or acl.PRIVATE


def bucket_policy(name: str, bucket: Bucket) -> policy.Policy:
    document = bucket.settings.get(policy.SETTING)
    return policy.Policy() if document is None else policy.parse(document, name)


def is_public(store: Store, bucket: str, key: str, found: Object) -> bool:
    """Whether anyone may read the object."""
    if acl.allows(metadata.acl_of(found.meta), "READ", is_signed=False):
        return True
    return bucket_policy(bucket, store.bucket(bucket)).allows_reading(key)


@dataclass(frozen=True, slots=True)
class Form:
    fields: Mapping[str, str]  # those before the file, with names in lower case
    filename: str
    file: AsyncIterator[bytes]


class Exchange(Protocol):
    """The server's side of one request."""

    now_s: int  # when it arrived
    caller: AccessKey | None  # the key that `secret_of` found last

    def secret_of(self, key_id: str) -> str | None: ...

    def body(self) -> AsyncIterator[bytes]:
        """A client that waits for "100 Continue" gets it only now."""

    async def form(self) -> Form: ...

    def hold(self, size: int) -> None:
        """Charges a long document's bytes to the memory limit until the request ends; raises SlowDown."""

    def download(self, span: Span) -> Pieces: ...


@dataclass(frozen=True, slots=True)
class Call:
    request: Request
    store: Store
    owner: str  # the canonical user ID of every bucket and object
    caller: AccessKey | None
    verifier: ChunkVerifier | None
    exchange: Exchange
    scheme: str  # the one that the client used

    @property
    def url(self) -> str:
        """Without the query."""
        host = quote(self.request.headers.get("host", ""), ":[]", errors="replace")
        return f"{self.scheme}://{host}{quote(self.request.raw_path, '/%', errors='replace')}"

    def has(self, rights: Rights, bucket: str) -> bool:
        return self.caller is not None and self.caller.allows(rights, bucket)

    def authorize(self, operation: Operation) -> None:
        """Handlers of operations that an object's ACL can allow go on to call `readable`."""
        name = self.request.bucket
        for header in ("x-amz-expected-bucket-owner", "x-amz-source-expected-bucket-owner"):
            if self.request.headers.get(header, self.owner) != self.owner:
                raise access_denied()
        if not name:
            is_allowed = self.caller is not None
        elif operation.name == "CreateBucket":
            is_allowed = self.has(operation.rights, name)
        elif operation.grant in (OBJECT, FORM):
            is_allowed = True
        else:
            bucket = self.store.bucket(name)
            is_allowed = (
                self.has(operation.rights, name)
                or self._is_granted(bucket_acl(bucket), operation.grant)
                or operation.name in bucket_policy(name, bucket).operations
            )
        if not is_allowed:
            raise access_denied()

    def _is_granted(self, canned: str, permission: str) -> bool:
        return acl.allows(canned, permission, is_signed=self.caller is not None)

    def readable(self, bucket: str, key: str) -> Object:
        """The object, if the caller may read it. Only those who may list the bucket learn that a key is missing."""
        if self.has(Rights.READ, bucket):
            return self.store.head(bucket, key)
        try:
            found = self.store.head(bucket, key)
        except NoSuchKey:
            settings = self.store.bucket(bucket)
            if self._is_granted(bucket_acl(settings), "READ") or "ListObjects" in bucket_policy(bucket, settings).operations:
                raise
            raise access_denied() from None
        if not (self._is_granted(metadata.acl_of(found.meta), "READ") or is_public(self.store, bucket, key, found)):
            raise access_denied()
        return found

    async def receive(
        self, algorithm: str, *, is_required: bool = False, also: Hasher | None = None, is_part: bool = False
    ) -> tuple[Body, Checksum | None]:
        """Stores and verifies the body of an object or a part. `also` is updated with it."""
        headers = self.request.headers
        if "content-length" not in headers and "transfer-encoding" not in headers:
            raise S3Error("MissingContentLength", "You must provide the Content-Length HTTP header.")
        payload = Payload(headers, self.verifier, UPLOAD_BYTES_MAX, algorithm, is_required=is_required)

        async def decoded() -> AsyncIterator[bytes]:
            async for raw in self.exchange.body():
                data = payload.feed(raw)
                if also is not None:
                    also.update(data)
                yield data

        body = await self.store.receive(decoded(), is_part=is_part)
        return body, payload.finish(body.md5)

    async def document(self, bytes_max: int = SETTING_BYTES_MAX, *, has_own_checksum: bool = True) -> bytes:
        """The verified body. `has_own_checksum`: False if the checksum headers describe an object instead."""
        headers = self.request.headers
        if not has_own_checksum:
            headers = {name: value for name, value in headers.items() if not name.startswith(checksums.PREFIX)}
        data = bytearray()
        try:
            payload = Payload(headers, self.verifier, bytes_max)
            async for raw in self.exchange.body():
                data += payload.feed(raw)
                self.exchange.hold(max(len(data) - SETTING_BYTES_MAX, 0))
        except S3Error as error:
            if error.code == "EntityTooLarge":
                raise S3Error(
                    "MaxMessageLengthExceeded", f"The request's document may have at most {bytes_max} bytes."
                ) from None
            raise
        payload.finish(hashlib.md5(data, usedforsecurity=False).digest())
        return bytes(data)
