"""Operations that read an object."""

from __future__ import annotations

from typing import Final

from dds.protocol.shared_caches import lease_headers
from dds.s3.calls.call import XML, Call, Reply, is_public, quoted, xml_reply
from dds.s3.calls.listings import ENTRIES_MAX
from dds.s3.calls.multipart import part_number
from dds.s3.core import acl, caching, conditions, metadata, tags
from dds.s3.core.dates import http_date
from dds.s3.core.documents import element, fields
from dds.s3.core.errors import S3Error, invalid_argument
from dds.s3.core.request import Request, number
from dds.s3.core.rights import Rights
from dds.wire.buckets import Object

_KEPT_IF_NOT_MODIFIED: Final = ("ETag", "Last-Modified", "Cache-Control", "Expires")
_ATTRIBUTES: Final = {"ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"}


async def get_object(call: Call) -> Reply:
    """Also HeadObject."""
    request = call.request
    part = part_number(request) if "partNumber" in request.query else None
    found, overrides = call.readable(request.bucket, request.key), metadata.overrides_of(request.query)
    if overrides and call.caller is None:
        raise S3Error("InvalidRequest", "Request specific response headers cannot be used for anonymous GET requests.")
    headers = metadata.response_headers(found.meta | overrides)
    headers |= {"ETag": quoted(found.etag), "Last-Modified": http_date(found.modified_ms), "Accept-Ranges": "bytes"}
    if (
        request.method == "GET"
        and "cache-control" not in overrides
        and not is_public(call.store, request.bucket, request.key, found)
    ):
        headers["Cache-Control"] = caching.private(headers.get("Cache-Control", ""))
    # A signed request's response is not shared at all. Cache-Control is the object's metadata, and stays as it is.
    lease = lease_headers(headers.get("Cache-Control", ""), may_rewrite=False) if call.caller is None else {}
    headers.update(lease)
    if not conditions.is_modified(request.headers, found.etag, found.modified_ms):
        return Reply(304, {name: headers[name] for name in (*_KEPT_IF_NOT_MODIFIED, *lease) if name in headers})
    span = (
        _part_span(request, found, part)
        if part
        else conditions.read_range(request.headers, found.size, found.etag, found.modified_ms)
    )
    start, stop = span or (0, found.size)
    headers["Content-Length"] = str(stop - start)
    if span:
        headers["Content-Range"] = f"bytes {start}-{stop - 1}/{found.size}"
    if tags.ENTRY in found.meta and call.has(Rights.READ, request.bucket):
        headers["x-amz-tagging-count"] = str(len(tags.tags_of(found.meta)))
    if part and found.part_sizes:
        headers["x-amz-mp-parts-count"] = str(len(found.part_sizes))
    if request.headers.get("x-amz-checksum-mode", "").upper() == "ENABLED" and (part or not span):
        headers |= _checksum_headers(found, part)
    reply = Reply(206 if span else 200, headers)
    if request.method == "GET" and start < stop:
        reply.rest = call.exchange.download(call.store.span(found, start, stop))
        reply.body = await anext(reply.rest)  # a failure here still gets a proper status
    return reply


def _part_span(request: Request, found: Object, part: int) -> tuple[int, int] | None:
    if "range" in request.headers:
        raise S3Error("InvalidRequest", "Cannot specify both Range header and partNumber query parameter")
    sizes = found.part_sizes or (found.size,)
    if part > len(sizes):
        raise S3Error("InvalidPartNumber", "The requested partnumber is not satisfiable", ActualPartCount=str(len(sizes)))
    start = sum(sizes[: part - 1])
    return (start, start + sizes[part - 1]) if found.size else None


def _checksum_headers(found: Object, part: int | None) -> dict[str, str]:
    whole = metadata.checksum_of(found.meta)
    if whole is None:
        return {}
    if not part or not found.part_sizes:
        return whole.headers
    parts = metadata.part_checksums(found.meta)
    return whole.headers | parts[part - 1].header if parts else {}


async def get_object_attributes(call: Call) -> Reply:
    request = call.request
    if not (text := request.headers.get("x-amz-object-attributes")):
        raise S3Error("InvalidRequest", "The x-amz-object-attributes header is missing or empty.")
    wanted = {name.strip() for name in text.split(",")}
    if not wanted <= _ATTRIBUTES:
        raise invalid_argument("x-amz-object-attributes", text, "Invalid attribute name specified.")
    found = call.readable(request.bucket, request.key)
    headers = {"Last-Modified": http_date(found.modified_ms)}
    if not conditions.is_modified(request.headers, found.etag, found.modified_ms):
        return Reply(304, headers)
    checksum = metadata.checksum_of(found.meta)
    bare = {name: text.partition("-")[0] for name, text in metadata.checksum_field(checksum).items()}  # no count of parts here
    described = {
        "ETag": fields(ETag=found.etag),
        "Checksum": element("Checksum", fields(**bare, ChecksumType=checksum.type)) if checksum else "",
        "ObjectParts": _object_parts(request, found) if found.part_sizes else "",
        "StorageClass": fields(StorageClass=metadata.class_of(found.meta)),
        "ObjectSize": fields(ObjectSize=found.size),
    }
    return xml_reply(
        "GetObjectAttributesResponse", *(text for name, text in described.items() if name in wanted), headers=headers
    )


def _object_parts(request: Request, found: Object) -> str:
    after = number(request.headers.get("x-amz-part-number-marker", "")) or 0
    limit = min(number(request.headers.get("x-amz-max-parts", "")) or ENTRIES_MAX, ENTRIES_MAX)
    count, checksums = len(found.part_sizes), metadata.part_checksums(found.meta)
    last = min(after + limit, count)
    parts = (
        fields(PartNumber=at + 1, Size=found.part_sizes[at], **metadata.checksum_field(checksums[at] if checksums else None))
        for at in range(after, last)
    )
    head = fields(PartsCount=count, PartNumberMarker=after, NextPartNumberMarker=last, MaxParts=limit, IsTruncated=last < count)
    return element("ObjectParts", head, *(element("Part", part) for part in parts))


async def get_object_acl(call: Call) -> Reply:
    found = call.store.head(call.request.bucket, call.request.key)
    return Reply(200, XML, acl.policy_document(metadata.acl_of(found.meta), call.owner))


async def get_object_tagging(call: Call) -> Reply:
    return Reply(200, XML, tags.tags_document(call.store.head(call.request.bucket, call.request.key).meta))
