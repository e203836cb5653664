"""Listings of a bucket's objects and multipart uploads."""

from __future__ import annotations

import base64
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final
from urllib.parse import quote

from dds.protocol.buckets.listing import Page
from dds.s3.calls.call import Call, Reply, xml_reply
from dds.s3.core import metadata
from dds.s3.core.acl import owner_element
from dds.s3.core.dates import iso_date
from dds.s3.core.documents import element, escaped, fields, is_xml_text
from dds.s3.core.errors import invalid_argument
from dds.s3.core.request import Request, check_version
from dds.wire.buckets import Object

ENTRIES_MAX: Final = 1000  # of one page


@dataclass(frozen=True, slots=True)
class _Query:
    """The parameters that all listings share."""

    prefix: str
    delimiter: str
    limit: int
    encoding: str | None

    @classmethod
    def of(cls, request: Request, limit_name: str) -> _Query:
        query, encoding = request.query, request.query.get("encoding-type") or None
        if encoding not in (None, "url"):
            raise invalid_argument("encoding-type", str(encoding), "Invalid Encoding Method specified in Request")
        limit = min(request.integer(limit_name, ENTRIES_MAX), ENTRIES_MAX)
        return cls(query.get("prefix", ""), query.get("delimiter", ""), limit, encoding)

    def encode(self, name: str) -> str:
        return quote(name) if self.encoding else name

    def echo(self, *, encodes_prefix: bool = True) -> str:
        prefix = self.encode(self.prefix) if encodes_prefix else self.prefix
        return fields(Prefix=prefix, Delimiter=self.encode(self.delimiter) or None, EncodingType=self.encoding)

    def common(self, prefixes: list[str]) -> str:
        return "".join(element("CommonPrefixes", fields(Prefix=self.encode(prefix))) for prefix in prefixes)


def _objects(call: Call, query: _Query, after: str) -> Page[tuple[str, Object]]:
    return call.store.list(call.request.bucket, query.prefix, query.delimiter, after, query.limit)


def _entries(name: str, query: _Query, page: Page[tuple[str, Object]], extra: str) -> Iterator[str]:
    """Avoids `fields`, which would take most of a listing's time. Only keys can need escaping."""
    for key, found in page.items:
        kept = metadata.checksum_of(found.meta)
        checksum = (
            f"<ChecksumAlgorithm>{kept.algorithm}</ChecksumAlgorithm><ChecksumType>{kept.type}</ChecksumType>" if kept else ""
        )
        yield (
            f"<{name}><Key>{escaped(query.encode(key))}</Key><LastModified>{iso_date(found.modified_ms)}</LastModified>"
            f"<ETag>&quot;{found.etag}&quot;</ETag><Size>{found.size}</Size>"
            f"<StorageClass>{metadata.class_of(found.meta)}</StorageClass>{checksum}{extra}</{name}>"
        )
    yield query.common(page.prefixes)


async def list_objects(call: Call) -> Reply:
    query, marker = _Query.of(call.request, "max-keys"), call.request.query.get("marker", "")
    page = _objects(call, query, marker)
    head = fields(
        Name=call.request.bucket,
        Marker=query.encode(marker),
        NextMarker=query.encode(page.last) if page.is_truncated else None,
        MaxKeys=query.limit,
        IsTruncated=page.is_truncated,
    )
    echo = query.echo(encodes_prefix=not is_xml_text(query.prefix))  # the AWS SDKs do not decode it in version 1
    return xml_reply("ListBucketResult", head, echo, *_entries("Contents", query, page, owner_element(call.owner)))


async def list_objects_v2(call: Call) -> Reply:
    query, given = _Query.of(call.request, "max-keys"), call.request.query
    if given["list-type"] != "2":
        raise invalid_argument("list-type", given["list-type"], "Invalid List Type specified in Request")
    token, start_after = given.get("continuation-token"), given.get("start-after", "")
    page = _objects(call, query, _position(token) if token else start_after)
    head = fields(
        Name=call.request.bucket,
        StartAfter=query.encode(start_after) or None,
        ContinuationToken=token,
        NextContinuationToken=base64.urlsafe_b64encode(page.last.encode()).decode() if page.is_truncated else None,
        KeyCount=len(page.items) + len(page.prefixes),
        MaxKeys=query.limit,
        IsTruncated=page.is_truncated,
    )
    owner = owner_element(call.owner) if given.get("fetch-owner", "").lower() == "true" else ""
    return xml_reply("ListBucketResult", head, query.echo(), *_entries("Contents", query, page, owner))


def _position(token: str) -> str:
    try:
        return base64.b64decode(token, b"-_", validate=True).decode()
    except ValueError:
        raise invalid_argument("continuation-token", token, "The continuation token provided is incorrect") from None


async def list_object_versions(call: Call) -> Reply:
    """Each object is its own only version. Tools that empty a bucket ask for this."""
    query, given = _Query.of(call.request, "max-keys"), call.request.query
    check_version(given.get("version-id-marker") or None)
    page = _objects(call, query, given.get("key-marker", ""))
    head = fields(
        Name=call.request.bucket,
        KeyMarker=query.encode(given.get("key-marker", "")),
        VersionIdMarker=given.get("version-id-marker", ""),
        NextKeyMarker=query.encode(page.last) if page.is_truncated else None,
        NextVersionIdMarker="null" if page.is_truncated else None,
        MaxKeys=query.limit,
        IsTruncated=page.is_truncated,
    )
    extra = fields(VersionId="null", IsLatest=True) + owner_element(call.owner)
    return xml_reply("ListVersionsResult", head, query.echo(), *_entries("Version", query, page, extra))


async def list_multipart_uploads(call: Call) -> Reply:
    query, given = _Query.of(call.request, "max-uploads"), call.request.query
    after = given.get("key-marker", "")
    after_id = given.get("upload-id-marker", "") if after else ""
    page = call.store.uploads(call.request.bucket, query.prefix, query.delimiter, after, after_id, query.limit or ENTRIES_MAX)
    ends_with_upload = page.is_truncated and page.items and page.items[-1].key == page.last
    head = fields(
        Bucket=call.request.bucket,
        KeyMarker=query.encode(after),
        UploadIdMarker=after_id,
        NextKeyMarker=query.encode(page.last) if page.is_truncated else "",
        NextUploadIdMarker=page.items[-1].id if ends_with_upload else "",
        MaxUploads=query.limit or ENTRIES_MAX,
        IsTruncated=page.is_truncated,
    )
    owners = owner_element(call.owner, "Initiator") + owner_element(call.owner)
    uploads = []
    for upload in page.items:
        algorithm, kind = metadata.scheme_of(upload.meta)
        described = fields(
            Key=query.encode(upload.key),
            UploadId=upload.id,
            StorageClass=metadata.class_of(upload.meta),
            Initiated=iso_date(upload.created_ms),
            ChecksumAlgorithm=algorithm or None,
            ChecksumType=kind or None,
        )
        uploads.append(element("Upload", described, owners))
    return xml_reply("ListMultipartUploadsResult", head, query.echo(), *uploads, query.common(page.prefixes))
