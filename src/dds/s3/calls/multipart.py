"""Multipart uploads."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from dds.protocol.buckets.errors import NoSuchUpload
from dds.s3.calls.call import UPLOAD_BYTES_MAX, Call, Reply, quoted, xml_reply
from dds.s3.calls.listings import ENTRIES_MAX
from dds.s3.calls.writes import checksum_elements, checksum_of, source_of, write_condition
from dds.s3.core import checksums, conditions, metadata, tags
from dds.s3.core.acl import owner_element
from dds.s3.core.checksums import Checksum
from dds.s3.core.dates import iso_date
from dds.s3.core.documents import DOCUMENT_BYTES_MAX, Node, element, fields, malformed_xml, parse
from dds.s3.core.errors import S3Error, invalid_argument
from dds.s3.core.request import Request, number
from dds.wire.buckets import Part, Upload

PARTS_MAX: Final = 10_000
PART_CHECKSUMS_BYTES_MAX: Final = 16_000  # beyond it an object keeps only its own checksum


def part_number(request: Request) -> int:
    text = request.query["partNumber"]
    part = number(text) or 0
    if not 0 < part <= PARTS_MAX:
        raise invalid_argument("partNumber", text, f"Part number must be an integer between 1 and {PARTS_MAX}, inclusive")
    return part


def _address(call: Call) -> tuple[str, str, str]:
    return call.request.bucket, call.request.key, call.request.query["uploadId"]


async def create_multipart_upload(call: Call) -> Reply:
    request, headers = call.request, {}
    meta = metadata.content_of(request.headers) | metadata.options_of(request.headers) | tags.entry_of_header(request.headers)
    algorithm, kind = checksums.multipart_scheme(request.headers)
    if algorithm:
        meta[metadata.CHECKSUM_SCHEME] = f"{algorithm}:{kind}"
        headers = {"x-amz-checksum-algorithm": algorithm, "x-amz-checksum-type": kind}
    upload = await call.store.create_upload(request.bucket, request.key, meta)
    described = fields(Bucket=request.bucket, Key=request.key, UploadId=upload.id)
    return xml_reply("InitiateMultipartUploadResult", described, headers=headers | metadata.encryption_of(meta))


async def upload_part(call: Call) -> Reply:
    at, upload = part_number(call.request), call.store.upload(*_address(call))
    algorithm = metadata.scheme_of(upload.meta)[0]
    default = None if algorithm else checksums.hasher(checksums.DEFAULT)
    body, checksum = await call.receive(algorithm, is_required=True, also=default, is_part=True)
    meta = metadata.checksum_entry(checksum) | ({metadata.PART_CRC: checksums.encode(default.digest())} if default else {})
    part = await call.store.put_part(*_address(call), at, body, meta)
    headers = {"ETag": quoted(part.etag), **metadata.encryption_of(upload.meta)}
    return Reply(headers=headers | (checksum.header if checksum else {}))


async def upload_part_copy(call: Call) -> Reply:
    at, upload, source = part_number(call.request), call.store.upload(*_address(call)), source_of(call)
    start, stop = conditions.copy_range(call.request.headers.get("x-amz-copy-source-range"), source.size)
    if stop - start > UPLOAD_BYTES_MAX:
        raise S3Error("InvalidRequest", f"A part has at most {UPLOAD_BYTES_MAX} bytes.")
    algorithm = metadata.scheme_of(upload.meta)[0]
    checksum = await checksum_of(call, source, algorithm, start, stop) if algorithm else None
    meta = metadata.checksum_entry(checksum)
    if not algorithm and stop - start == source.size and (default := metadata.default_checksum_of(source.meta)):
        meta[metadata.PART_CRC] = default
    part = await call.store.copy_part(source, *_address(call), at, start, stop, meta)
    described = fields(ETag=quoted(part.etag), LastModified=iso_date(part.modified_ms), **metadata.checksum_field(checksum))
    return xml_reply("CopyPartResult", described, headers=metadata.encryption_of(upload.meta))


async def list_parts(call: Call) -> Reply:
    request, upload = call.request, call.store.upload(*_address(call))
    after, limit = request.integer("part-number-marker", 0), min(request.integer("max-parts", 0) or ENTRIES_MAX, ENTRIES_MAX)
    page, (algorithm, kind) = call.store.parts(*_address(call), after, limit), metadata.scheme_of(upload.meta)
    head = fields(
        Bucket=request.bucket,
        Key=request.key,
        UploadId=upload.id,
        StorageClass=metadata.class_of(upload.meta),
        PartNumberMarker=after,
        NextPartNumberMarker=page.items[-1].number if page.items else 0,
        MaxParts=limit,
        IsTruncated=page.is_truncated,
        ChecksumAlgorithm=algorithm or None,
        ChecksumType=kind or None,
    )
    parts = (
        element(
            "Part",
            fields(PartNumber=part.number, LastModified=iso_date(part.modified_ms), ETag=quoted(part.etag), Size=part.size),
            fields(**metadata.checksum_field(metadata.checksum_of(part.meta) if algorithm else None)),
        )
        for part in page.items
    )
    return xml_reply("ListPartsResult", head, owner_element(call.owner, "Initiator"), owner_element(call.owner), *parts)


async def abort_multipart_upload(call: Call) -> Reply:
    await call.store.abort_upload(*_address(call))
    return Reply(204)


@dataclass(frozen=True, slots=True)
class _Listed:
    """A part as CompleteMultipartUpload names it."""

    number: int
    etag: str
    checksums: Sequence[Checksum]

    @classmethod
    def of(cls, node: Node) -> _Listed:
        text = node.require("PartNumber").strip()
        at = number(text.removeprefix("-"))
        if at is None:
            raise malformed_xml("PartNumber must be a number")
        if text.startswith("-") or not 0 < at <= PARTS_MAX:
            raise invalid_argument("PartNumber", text, f"Part number must be between 1 and {PARTS_MAX}, inclusive")
        given = (child for child in node.children if child.name.startswith("Checksum") and child.text)
        found = [Checksum(child.name.removeprefix("Checksum"), child.text) for child in given]
        return cls(at, node.require("ETag").strip().strip('"'), found)


async def complete_multipart_upload(call: Call) -> Reply:
    request = call.request
    root = parse(await call.document(DOCUMENT_BYTES_MAX, has_own_checksum=False), "CompleteMultipartUpload", "CompleteUpload")
    listed = [_Listed.of(node) for node in root.all("Part")]
    if not listed:
        raise malformed_xml("there must be at least one Part")
    try:
        upload = call.store.upload(*_address(call))
    except NoSuchUpload:  # the store recognizes a repeated completion
        meta = {}
    else:
        parts = _chosen(listed, {part.number: part for part in call.store.parts(*_address(call), 0, PARTS_MAX).items})
        meta = _verified_checksums(request.headers, upload, parts)
    named = [(part.number, part.etag) for part in listed]
    made = await call.store.complete_upload(*_address(call), named, meta, write_condition(request))
    described = fields(Location=call.url, Bucket=request.bucket, Key=request.key, ETag=quoted(made.etag))
    return xml_reply(
        "CompleteMultipartUploadResult", described, checksum_elements(made), headers=metadata.encryption_of(made.meta)
    )


def _chosen(listed: Sequence[_Listed], stored: Mapping[int, Part]) -> list[Part]:
    """The store checks the ETags again when it completes, so the checksums that are read here still hold then."""
    if any(before.number >= after.number for before, after in pairwise(listed)):
        raise S3Error("InvalidPartOrder", "The list of parts was not in ascending order.")
    for named in listed:
        part = stored.get(named.number)
        if part is None or part.etag != named.etag or any(each != metadata.checksum_of(part.meta) for each in named.checksums):
            message = "The part was not uploaded, or its ETag or checksum does not match."
            raise S3Error("InvalidPart", message, PartNumber=str(named.number), ETag=named.etag)
    return [stored[named.number] for named in listed]


def _default_checksum(parts: Sequence[Part]) -> Checksum | None:
    """None if a part was copied without being read."""
    known = [(value, part.size) for part in parts if (value := metadata.default_checksum_of(part.meta))]
    return checksums.multipart_checksum(checksums.DEFAULT, checksums.FULL_OBJECT, known) if len(known) == len(parts) else None


def _verified_checksums(headers: Mapping[str, str], upload: Upload, parts: Sequence[Part]) -> dict[str, str]:
    """The object's checksum entries."""
    size = headers.get("x-amz-mp-object-size")
    if size is not None and number(size) != sum(part.size for part in parts):
        raise S3Error("InvalidRequest", "The 'x-amz-mp-object-size' header does not match what was computed.")
    given, given_kind = checksums.checksum_in(headers), headers.get("x-amz-checksum-type", "").upper()
    algorithm, kind = metadata.scheme_of(upload.meta)
    if not algorithm:
        if given is None:
            return metadata.checksum_entry(_default_checksum(parts))
        algorithm, kind = checksums.multipart_scheme({**headers, "x-amz-checksum-algorithm": given.algorithm})
    if given_kind not in ("", kind):
        raise S3Error("InvalidRequest", f"The upload was created using the {kind} checksum mode.")
    values = [each.value for part in parts if (each := metadata.checksum_of(part.meta)) and each.algorithm == algorithm]
    if len(values) < len(parts):
        raise S3Error("InvalidRequest", f"Not every part was uploaded with a {algorithm} checksum.")
    made = checksums.multipart_checksum(
        algorithm, kind, [(value, part.size) for value, part in zip(values, parts, strict=True)]
    )
    if given is not None and (given.algorithm != algorithm or given.value not in (made.value, made.value.partition("-")[0])):
        raise checksums.mismatch(given.algorithm)
    joined = ",".join(values)
    return metadata.checksum_entry(made) | (
        {metadata.PART_CHECKSUMS: joined} if len(joined) <= PART_CHECKSUMS_BYTES_MAX else {}
    )
