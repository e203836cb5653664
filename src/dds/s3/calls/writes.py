"""Operations that put, copy and delete objects."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import Final

from dds.protocol.buckets.changes import Condition
from dds.protocol.buckets.errors import NoSuchKey
from dds.s3.calls.call import Call, Reply, quoted, xml_reply
from dds.s3.core import acl, checksums, conditions, metadata, tags
from dds.s3.core.checksums import Checksum
from dds.s3.core.dates import iso_date
from dds.s3.core.documents import DOCUMENT_BYTES_MAX, Node, element, fields, malformed_xml, parse
from dds.s3.core.errors import S3Error, invalid_argument, not_implemented
from dds.s3.core.request import Request, check_version, checked_key, copy_source
from dds.s3.core.rights import Rights
from dds.wire.buckets import Object

DELETED_KEYS_MAX: Final = 1000
COPY_ATTEMPTS_MAX: Final = 3


def write_condition(request: Request) -> Condition | None:
    if "if-match" not in request.headers and "if-none-match" not in request.headers:
        return None
    return lambda current: conditions.check_write(request.headers, request.key, None if current is None else current.etag)


async def put_object(call: Call) -> Reply:
    request, condition = call.request, write_condition(call.request)
    meta = metadata.content_of(request.headers) | metadata.options_of(request.headers) | tags.entry_of_header(request.headers)
    if condition is not None:  # checked again when the write takes effect; this saves an upload that would fail
        try:
            condition(await call.store.loader.lookup(lambda: call.store.head(request.bucket, request.key)))
        except NoSuchKey:
            condition(None)
    body, checksum = await call.receive(checksums.DEFAULT)
    stored = await call.store.put(request.bucket, request.key, body, meta | metadata.checksum_entry(checksum), condition)
    headers = {"ETag": quoted(stored.etag), "x-amz-object-size": str(stored.size), **metadata.encryption_of(meta)}
    return Reply(headers=headers | (checksum.headers if checksum else {}))


def source_of(call: Call) -> Object:
    """The object that a copy reads."""
    headers = call.request.headers
    source = call.readable(*copy_source(headers["x-amz-copy-source"]))
    if not conditions.is_modified(headers, source.etag, source.modified_ms, "x-amz-copy-source-"):
        raise conditions.failed("x-amz-copy-source-If-None-Match or -If-Modified-Since")
    return source


async def with_current_source(copy: Callable[[Call], Awaitable[Reply]], call: Call) -> Reply:
    """A source that is overwritten before the copy takes effect has lost its pieces, but the key exists: copy the new one."""
    for _ in range(COPY_ATTEMPTS_MAX):
        try:
            return await call.store.loader.repeat(lambda: copy(call))
        except NoSuchKey:
            source_of(call)  # raises if it is really missing
    raise S3Error("SlowDown", "The source keeps being overwritten.")


async def copy_object(call: Call) -> Reply:
    request, headers = call.request, call.request.headers
    for name in ("x-amz-metadata-directive", "x-amz-tagging-directive"):
        if headers.get(name, "COPY") not in ("COPY", "REPLACE"):
            raise invalid_argument(name, headers[name], "Unknown directive.")
    if "x-amz-copy-source-range" in headers:
        raise invalid_argument("x-amz-copy-source-range", headers["x-amz-copy-source-range"], "Only a part can copy a range.")
    replaces, named = headers.get("x-amz-metadata-directive") == "REPLACE", headers.get("x-amz-checksum-algorithm")
    algorithm = named and checksums.algorithm_named(named)
    meta, source = metadata.options_of(headers), source_of(call)
    is_changed = replaces or algorithm or metadata.STORAGE_CLASS in headers or metadata.ENCRYPTION in meta
    source_bucket, source_key = copy_source(headers["x-amz-copy-source"])
    if (source_bucket, source_key) == (request.bucket, request.key) and not is_changed:
        raise S3Error(
            "InvalidRequest", "An object can be copied to itself only to change its metadata, storage class or encryption."
        )
    meta |= metadata.content_of(headers if replaces else source.meta)
    if headers.get("x-amz-tagging-directive") == "REPLACE":
        meta |= tags.entry_of_header(headers)
    elif tags.ENTRY in source.meta and call.has(Rights.READ, source_bucket):  # an ACL does not show them
        meta[tags.ENTRY] = source.meta[tags.ENTRY]
    meta |= metadata.checksum_entry(await _checksum_of_copy(call, source, algorithm))
    copy = await call.store.copy(source, request.bucket, request.key, meta, write_condition(request))
    described = fields(ETag=quoted(copy.etag), LastModified=iso_date(copy.modified_ms))
    return xml_reply("CopyObjectResult", described, checksum_elements(copy), headers=metadata.encryption_of(meta))


async def _checksum_of_copy(call: Call, source: Object, algorithm: str | None) -> Checksum | None:
    """In the source's algorithm unless one is named, and of the full object even if the source's is composite."""
    found, parts = metadata.checksum_of(source.meta), metadata.part_checksums(source.meta)
    if found is None or (algorithm and algorithm != found.algorithm):
        return await checksum_of(call, source, algorithm, 0, source.size) if algorithm else None
    if found.type == checksums.FULL_OBJECT:
        return found
    if parts and found.algorithm in checksums.COMBINABLE:
        sized = [(part.value, size) for part, size in zip(parts, source.part_sizes, strict=True)]
        return checksums.multipart_checksum(found.algorithm, checksums.FULL_OBJECT, sized)
    return await checksum_of(call, source, found.algorithm, 0, source.size)


def checksum_elements(found: Object) -> str:
    checksum = metadata.checksum_of(found.meta)
    return fields(**metadata.checksum_field(checksum), ChecksumType=checksum.type) if checksum else ""


async def checksum_of(call: Call, source: Object, algorithm: str, start: int, stop: int) -> Checksum:
    hasher = checksums.hasher(algorithm)
    async with aclosing(call.store.read(source, start, stop)) as pieces:
        async for piece in pieces:
            hasher.update(piece)
    return Checksum(algorithm, checksums.encode(hasher.digest()))


async def put_object_acl(call: Call) -> Reply:
    canned = acl.requested(call.request.headers, await call.document(), call.owner)
    await call.store.set_meta(call.request.bucket, call.request.key, {metadata.ACL: None if canned == acl.PRIVATE else canned})
    return Reply()


async def put_object_tagging(call: Call) -> Reply:
    entry = tags.entry_of_document(await call.document())
    await call.store.set_meta(call.request.bucket, call.request.key, {tags.ENTRY: entry.get(tags.ENTRY)})
    return Reply()


async def delete_object_tagging(call: Call) -> Reply:
    await call.store.set_meta(call.request.bucket, call.request.key, {tags.ENTRY: None})
    return Reply(204)


def _delete_condition(listed: str | None) -> Condition | None:
    if not listed:
        return None
    return lambda current: conditions.check_delete(listed, None if current is None else current.etag)


async def delete_object(call: Call) -> Reply:
    request = call.request
    await call.store.delete(request.bucket, [request.key], _delete_condition(request.headers.get("if-match")))
    return Reply(204)


async def delete_objects(call: Call) -> Reply:
    root = parse(await call.document(DOCUMENT_BYTES_MAX), "Delete")
    root.allow("Object", "Quiet")
    nodes = root.all("Object")
    if not 0 < len(nodes) <= DELETED_KEYS_MAX:
        raise malformed_xml(f"there must be 1 to {DELETED_KEYS_MAX} objects")
    for node in nodes:
        node.allow("Key", "VersionId", "ETag", "LastModifiedTime", "Size")
        node.require("Key")
    errors = {at: error for at, node in enumerate(nodes) if (error := _objection(node))}
    conditional = [at for at, node in enumerate(nodes) if at not in errors and node.get("ETag")]
    if plain := [node.require("Key") for at, node in enumerate(nodes) if at not in errors and not node.get("ETag")]:
        await call.store.delete(call.request.bucket, plain)
    deletes = (
        call.store.delete(call.request.bucket, [nodes[at].require("Key")], _delete_condition(nodes[at].get("ETag")))
        for at in conditional
    )
    for at, outcome in zip(conditional, await asyncio.gather(*deletes, return_exceptions=True), strict=True):
        if isinstance(outcome, S3Error):
            errors[at] = outcome
        elif outcome is not None:
            raise outcome
    is_quiet, results = (root.get("Quiet") or "").strip().lower() == "true", []
    for at, node in enumerate(nodes):
        named = fields(Key=node.get("Key"), VersionId=node.get("VersionId") or None)
        if at in errors:
            results.append(element("Error", named, fields(Code=errors[at].code, Message=errors[at].message)))
        elif not is_quiet:
            results.append(element("Deleted", named))
    return xml_reply("DeleteResult", *results)


def _objection(node: Node) -> S3Error | None:
    """Why one object of DeleteObjects cannot be deleted."""
    if node.all("LastModifiedTime") or node.all("Size"):
        return not_implemented("conditions on LastModifiedTime and Size")
    try:
        checked_key(node.require("Key"))
        check_version(node.get("VersionId") or None)
    except S3Error as error:
        return error
    return None
