"""What the gateway and the S3 server parse after aiohttp raises only their own errors: URLs, headers and aws-chunked bodies.

An input is a URL, header lines, an empty line and a body.
"""

import hashlib
from contextlib import suppress
from random import Random

from dds.gateway import formats
from dds.protocol import file_responses
from dds.s3.core import conditions
from dds.s3.core.chunks import ChunkDecoder
from dds.s3.core.errors import S3Error
from dds.s3.core.payload import Payload
from dds.s3.core.request import copy_source, parse_request
from dds.s3.core.signatures import authenticate
from tests.fuzz.inputs import chunked, split

GUIDES = [
    *(formats.__name__, file_responses.__name__),
    *(f"dds.s3.core.{name}" for name in ("checksums", "chunks", "conditions", "payload", "request", "signatures")),
]
SCOPE = b"key/19700101/region/s3/aws4_request"
DATE = b"Thu, 01 Jan 1970 00:00:00 GMT"
SEEDS = [
    b"/b/k?format=car\r\nRange:bytes=1-3\r\nAccept:application/vnd.ipld.car;q=0.5,*/*\r\nIf-Modified-Since:" + DATE,
    b"/k\r\nHost:b.s3.test\r\nx-amz-copy-source:/b/k?versionId=null\r\nAuthorization:AWS key:c2ln\r\nDate:" + DATE,
    b"/b/k?AWSAccessKeyId=key&Expires=9&Signature=c2ln\r\nContent-MD5:XUFAKrxLKna5cZ2REBfFkg==\r\nContent-Length:5\r\n\r\nhello",
    b"/b/k\r\nHost:x\r\nx-amz-date:19700101T000000Z\r\nx-amz-content-sha256:UNSIGNED-PAYLOAD\r\nAuthorization:AWS4-HMAC-SHA256 "
    b"Credential=%s,SignedHeaders=host;x-amz-content-sha256;x-amz-date,Signature=00" % SCOPE,
    b"/b/k?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=%s&X-Amz-Date=19700101T000000Z&X-Amz-Expires=9"
    b"&X-Amz-SignedHeaders=host&X-Amz-Signature=00\r\nHost:x" % SCOPE,
    b"/b/k\r\nx-amz-content-sha256:STREAMING-UNSIGNED-PAYLOAD-TRAILER\r\nx-amz-decoded-content-length:5\r\n"
    b"x-amz-trailer:x-amz-checksum-crc32\r\n\r\n5\r\nhello\r\n0\r\nx-amz-checksum-crc32:NhCmhg==\r\n\r\n",
]
OBJECT_BYTES = 10


def decoded(headers, pieces):
    with suppress(S3Error):
        payload = Payload(headers, None, OBJECT_BYTES)
        body = b"".join(map(payload.feed, pieces))
        assert len(body) <= OBJECT_BYTES
        return body, payload.finish(hashlib.md5(body).digest())
    return None


def check_range(span):
    assert span is None or 0 <= span[0] < span[1] <= OBJECT_BYTES


def check(data):
    random, (head, _, body) = Random(data), data.partition(b"\r\n\r\n")
    url, *lines = head.decode(errors="surrogateescape").split("\r\n")  # as aiohttp decodes
    try:
        request = parse_request("PUT", url, [line.partition(":")[::2] for line in lines], ["s3.test"])
    except S3Error:
        return
    headers = request.headers
    formats.read_form(request.query, headers.get("accept", ""))
    with suppress(file_responses.RangeOutside):
        check_range(file_responses.read_range(headers.get("range", ""), headers.get("if-range", ""), "tag", OBJECT_BYTES))
    with suppress(S3Error):
        check_range(conditions.read_range(headers, OBJECT_BYTES, "tag", 0))
        check_range(conditions.copy_range(headers.get("range"), OBJECT_BYTES))
    with suppress(S3Error):
        conditions.is_modified(headers, "tag", 0)
        copy_source(headers.get("x-amz-copy-source", ""))
    with suppress(S3Error):
        assert authenticate(request, {"key": "secret"}.get, 0).key_id is None
    assert decoded(headers, split(body, random)) == decoded(headers, [body])
    if body:
        decoder = ChunkDecoder(None)
        assert b"".join(map(decoder.feed, split(chunked(body, random), random))) == body and decoder.finish() == {}
