"""Unmodified boto3 and django-storages against the S3 server, on real nodes with a real ledger."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import io
import json
import random
import re
import socket
import zlib
from asyncio import to_thread
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from boto3.s3.transfer import TransferConfig
from botocore.exceptions import ClientError

from dds.apps.cli.main import run
from dds.client.buckets.store import open_store
from dds.ledger.records import ACCOUNTS
from dds.primitives.errors import ConfigError, UnavailableError
from dds.primitives.units import MIB
from dds.protocol.buckets.errors import Fenced
from dds.runtime.http_server import listening
from dds.runtime.tasks import cancel_all
from dds.s3.core.rights import Rights
from dds.s3.hosting import Settings, hosting
from dds.s3.server import S3Server
from dds.transport.routes import Request, Response
from dds.wire.ledger import Transfer
from dds.wire.log import LOG_PATH
from tests.support.ledger.ledger_desk import CREATOR
from tests.support.network.bucket_kit import everything, log_holders, put, saved_writer
from tests.support.network.bucket_kit import session as session_in
from tests.support.network.paid_network import WITNESS, paid_network
from tests.support.network.s3_kit import OPTIONS, Site, code, connect, machine, read
from tests.support.patience import HANG_S

ODD_KEYS = sorted(
    ["a", "a/", "a//b", "a/../b", "/a", ".", " ", "a b+c%2F", "q?x=1&y#z", "<é>\"'", "\U0001f600", "\uffee", "\x01\r\n"]
)


def test_an_object_keeps_its_bytes_headers_and_checksum(site: Site, bucket: str) -> None:
    s3, data, where = site.s3, bytes(range(256)) * 40, {"Bucket": bucket, "Key": "photo"}
    described = {"ContentType": "image/png", "CacheControl": "max-age=9", "ContentEncoding": "br", "Metadata": {"by": "me"}}
    etag = s3.put_object(**where, Body=data, **described)["ETag"]
    head = s3.head_object(**where, ChecksumMode="ENABLED")
    assert etag == head["ETag"] == f'"{hashlib.md5(data).hexdigest()}"' and head["ContentLength"] == len(data)
    assert {name: head[name] for name in described} == described
    assert base64.b64decode(head["ChecksumCRC32"]) == zlib.crc32(data).to_bytes(4)
    assert read(s3, bucket, "photo") == data and read(s3, bucket, "photo", Range="bytes=-10") == data[-10:]
    assert s3.get_object(**where, ResponseContentType="text/plain")["ContentType"] == "text/plain"
    assert code(s3.get_object, **where, Range="bytes=99999-") == "InvalidRange"
    assert code(s3.get_object, **where, IfNoneMatch=etag) == "304"
    assert code(s3.put_object, **where, Body=b"other", ContentMD5="A" * 22 + "==") == "BadDigest"
    assert code(s3.put_object, **where, Body=b"other", ServerSideEncryption="aws:kms") == "NotImplemented"

    s3.copy_object(Bucket=bucket, Key="copy", CopySource=where, CopySourceIfMatch=etag)
    assert code(s3.copy_object, **where, CopySource=where) == "InvalidRequest"
    s3.copy_object(**where, CopySource=where, MetadataDirective="REPLACE", Metadata={"by": "you"})
    assert [s3.head_object(Bucket=bucket, Key=key)["Metadata"] for key in ("copy", "photo")] == [{"by": "me"}, {"by": "you"}]
    s3.delete_object(**where)
    assert code(s3.get_object, **where) == "NoSuchKey" and read(s3, bucket, "copy") == data
    assert code(s3.delete_bucket, Bucket=bucket) == "BucketNotEmpty"
    assert code(s3.create_bucket, Bucket=bucket) == "BucketAlreadyOwnedByYou"


def test_of_concurrent_conditional_writes_exactly_one_succeeds(site: Site, bucket: str) -> None:
    def attempt(number: int, **condition: str) -> str | None:
        try:
            return site.s3.put_object(Bucket=bucket, Key="lock", Body=f"{number}{condition}".encode(), **condition)["ETag"]
        except ClientError as error:
            return None if error.response["Error"]["Code"] == "PreconditionFailed" else pytest.fail(str(error))

    with ThreadPoolExecutor(6) as pool:
        (first,) = filter(None, pool.map(lambda number: attempt(number, IfNoneMatch="*"), range(6)))
        (second,) = filter(None, pool.map(lambda number: attempt(number, IfMatch=first), range(6)))
    assert code(site.s3.delete_object, Bucket=bucket, Key="lock", IfMatch=first) == "PreconditionFailed"
    assert site.s3.head_object(Bucket=bucket, Key="lock")["ETag"] == second


def test_tags_are_kept_copied_replaced_and_hidden_from_strangers(site: Site, bucket: str) -> None:
    def tags(key: str) -> dict[str, str]:
        return {each["Key"]: each["Value"] for each in s3.get_object_tagging(Bucket=bucket, Key=key)["TagSet"]}

    s3, stranger = site.s3, site.connect(None)
    s3.put_object(Bucket=bucket, Key="a", Tagging="b=%C3%A9+1&c", ACL="public-read")
    s3.copy_object(Bucket=bucket, Key="b", CopySource=f"{bucket}/a")
    s3.copy_object(Bucket=bucket, Key="c", CopySource=f"{bucket}/a", TaggingDirective="REPLACE", Tagging="d=2")
    assert tags("a") == tags("b") == {"b": "é 1", "c": ""} and tags("c") == {"d": "2"}
    assert [client.get_object(Bucket=bucket, Key="a").get("TagCount") for client in (s3, stranger)] == [2, None]
    assert code(stranger.get_object_tagging, Bucket=bucket, Key="a") == "AccessDenied"
    s3.put_object_tagging(Bucket=bucket, Key="a", Tagging={"TagSet": [{"Key": "e", "Value": "3"}]})
    s3.delete_object_tagging(Bucket=bucket, Key="b")
    assert tags("a") == {"e": "3"} and tags("b") == {}


def test_odd_keys_are_distinct_objects_listed_in_byte_order(site: Site, bucket: str) -> None:
    s3 = site.s3
    for key in ODD_KEYS:
        s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    assert [read(s3, bucket, key).decode() for key in ODD_KEYS] == ODD_KEYS
    for listing in ("list_objects", "list_objects_v2"):
        pages = s3.get_paginator(listing).paginate(Bucket=bucket, Delimiter="/", PaginationConfig={"PageSize": 2})
        found = pages.build_full_result()
        assert [each["Key"] for each in found["Contents"]] == [key for key in ODD_KEYS if "/" not in key]
        assert [each["Prefix"] for each in found["CommonPrefixes"]] == ["/", "a/"]
    s3.delete_object(Bucket=bucket, Key=ODD_KEYS[0])  # XML cannot name it
    doomed = [{"Key": key} for key in (*ODD_KEYS[1:], *map(str, range(1001 - len(ODD_KEYS))))]
    assert code(s3.delete_objects, Bucket=bucket, Delete={"Objects": [*doomed, {"Key": "more"}]}) == "MalformedXML"
    assert s3.delete_objects(Bucket=bucket, Delete={"Objects": doomed})["Deleted"] == doomed
    s3.delete_bucket(Bucket=bucket)
    assert code(s3.list_objects_v2, Bucket=bucket) == "NoSuchBucket"


def test_multipart_uploads_are_assembled_copied_listed_and_aborted(site: Site, bucket: str) -> None:
    s3, data = site.s3, random.Random(1).randbytes(5 * MIB + 1000)
    s3.upload_fileobj(io.BytesIO(data), bucket, "film", Config=TransferConfig(5 * MIB, multipart_chunksize=5 * MIB))
    digests = hashlib.md5(data[: 5 * MIB]).digest() + hashlib.md5(data[5 * MIB :]).digest()
    assert s3.head_object(Bucket=bucket, Key="film")["ETag"] == f'"{hashlib.md5(digests).hexdigest()}-2"'
    assert read(s3, bucket, "film", PartNumber=2) == data[5 * MIB :]

    where = {"Bucket": bucket, "Key": "cut"}
    upload = where | {
        "UploadId": s3.create_multipart_upload(**where, ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT")["UploadId"]
    }
    s3.upload_part_copy(**upload, PartNumber=1, CopySource=f"{bucket}/film", CopySourceRange=f"bytes=7-{5 * MIB + 6}")
    for number in (3, 4):
        s3.upload_part(**upload, PartNumber=number, Body=b"end")
    listed = s3.get_paginator("list_parts").paginate(**upload, PaginationConfig={"PageSize": 2}).build_full_result()["Parts"]
    parts = [{name: part[name] for name in ("PartNumber", "ETag", "ChecksumCRC32")} for part in listed]
    other = where | {"UploadId": s3.create_multipart_upload(**where)["UploadId"]}
    pages = s3.get_paginator("list_multipart_uploads").paginate(Bucket=bucket, PaginationConfig={"PageSize": 1})
    assert sorted(each["UploadId"] for each in pages.build_full_result()["Uploads"]) == sorted(
        [upload["UploadId"], other["UploadId"]]
    )
    s3.abort_multipart_upload(**other)
    assert code(s3.upload_part, **other, PartNumber=1, Body=b"") == "NoSuchUpload"

    complete = s3.complete_multipart_upload
    assert code(complete, **upload, MultipartUpload={"Parts": parts}) == "EntityTooSmall"
    assert code(complete, **upload, MultipartUpload={"Parts": parts[::-1]}) == "InvalidPartOrder"
    assert code(complete, **upload, MultipartUpload={"Parts": [parts[0] | {"ChecksumCRC32": "AAAAAA=="}]}) == "InvalidPart"
    assert code(complete, **upload, MultipartUpload={"Parts": parts[:2]}, ChecksumCRC32="AAAAAA==") == "BadDigest"
    expected, done = data[7 : 5 * MIB + 7] + b"end", complete(**upload, MultipartUpload={"Parts": parts[:2]})
    assert base64.b64decode(done["ChecksumCRC32"]) == zlib.crc32(expected).to_bytes(4)
    assert complete(**upload, MultipartUpload={"Parts": parts[:2]})["ETag"] == done["ETag"]
    assert read(s3, bucket, "cut") == expected


def test_strangers_read_only_what_is_public_and_its_html_is_sandboxed(site: Site, bucket: str) -> None:
    s3, stranger, where = site.s3, site.connect(None), {"Bucket": bucket, "Key": "page"}
    s3.put_object(**where, Body=b"<script>", ContentType="text/html")
    assert code(stranger.get_object, **where) == code(stranger.get_object, Bucket=bucket, Key="none") == "AccessDenied"
    s3.put_object_acl(**where, ACL="public-read")
    s3.put_object_acl(**where, AccessControlPolicy={name: s3.get_object_acl(**where)[name] for name in ("Owner", "Grants")})
    for url in (f"/{bucket}/page", f"http://{bucket}.localhost/page"):
        response, body = site.fetch(url)
        assert (body, response.getheader("Content-Security-Policy")) == (b"<script>", "sandbox")
    assert code(stranger.get_object, **where, ResponseContentType="text/plain") == "InvalidRequest"
    refused = [stranger.put_object, stranger.delete_object, stranger.get_object_acl, stranger.create_multipart_upload]
    assert {code(call, **where) for call in refused} == {"AccessDenied"}
    assert code(stranger.list_objects, Bucket=bucket) == code(stranger.list_buckets) == "AccessDenied"
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=where)
    s3.put_object_acl(**where, ACL="private")
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    assert stranger.list_objects_v2(Bucket=bucket)["KeyCount"] == 2
    assert code(stranger.get_object, **where) == code(stranger.get_object, Bucket=bucket, Key="copy") == "AccessDenied"


def test_a_key_has_only_its_rights_in_its_buckets_until_it_is_revoked(site: Site, bucket: str) -> None:
    keys, where = site.hosted.keys, {"Bucket": "app", "Key": "a"}
    writer, reader = (site.connect(keys.add(rights, rights, ["app"], 0)) for rights in (Rights.WRITE, Rights.READ))
    site.s3.put_object(Bucket=bucket, Key="secret", Body=b"secret")
    assert code(writer.create_bucket, Bucket="app", ACL="public-read-write") == "AccessDenied"
    writer.create_bucket(Bucket="app")
    writer.put_object(**where, Body=b"a")
    upload = writer.create_multipart_upload(**where)["UploadId"]
    assert read(reader, "app", "a") == b"a" and [each["Name"] for each in reader.list_buckets()["Buckets"]] == ["app"]
    assert {
        code(reader.put_object, **where),
        code(reader.put_object_acl, **where, ACL="public-read"),
        code(reader.delete_objects, Bucket="app", Delete={"Objects": [{"Key": "a"}]}),
        code(writer.put_bucket_acl, Bucket="app", ACL="public-read"),
        code(writer.delete_bucket, Bucket="app"),
        code(writer.create_bucket, Bucket="another"),
        code(writer.get_object, Bucket=bucket, Key="secret"),
        code(writer.copy_object, **where, CopySource=f"{bucket}/secret"),
        code(writer.upload_part_copy, **where, UploadId=upload, PartNumber=1, CopySource=f"{bucket}/secret"),
    } == {"AccessDenied"}
    keys.revoke("read")
    assert code(reader.get_object, **where) == "InvalidAccessKeyId"


@pytest.mark.parametrize("version", ["s3v4", "s3"])
def test_a_browser_uploads_to_a_presigned_url_that_cors_allows(site: Site, bucket: str, version: str) -> None:
    s3, origin = site.connect(site.hosted.default_key, signature_version=version), "https://app.example.org"
    url = s3.generate_presigned_url("put_object", {"Bucket": bucket, "Key": "a b", "ContentType": "image/png"})
    assert site.fetch(url, "OPTIONS", Origin=origin, Access_Control_Request_Method="PUT")[0].status == 403
    rules = [{"AllowedOrigins": [origin], "AllowedMethods": ["PUT"], "ExposeHeaders": ["ETag"]}]
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": rules})
    assert s3.get_bucket_cors(Bucket=bucket)["CORSRules"] == rules
    assert site.fetch(url, "OPTIONS", Origin=origin, Access_Control_Request_Method="PUT")[0].status == 200
    for kind, status in (("text/html", 403), ("image/png", 200)):
        response, _ = site.fetch(url, "PUT", b"png", Origin=origin, Content_Type=kind)
        assert (response.status, response.getheader("Access-Control-Allow-Origin")) == (status, origin)
    assert site.fetch(s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "a b"}))[1] == b"png"


def test_a_policy_lets_everyone_read_what_it_names_until_it_is_deleted(site: Site, bucket: str) -> None:
    s3, stranger, arn = site.s3, site.connect(None), f"arn:aws:s3:::{bucket}"
    for key in ("public/a", "secret"):
        s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    reading = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"{arn}/public/*"}
    document = json.dumps({"Version": "2012-10-17", "Statement": [reading]})
    writer = site.connect(site.hosted.keys.add("no-policy", Rights.WRITE, [bucket], 0))
    assert code(writer.put_bucket_policy, Bucket=bucket, Policy=document) == "AccessDenied"
    s3.put_bucket_policy(Bucket=bucket, Policy=document)
    assert s3.get_bucket_policy(Bucket=bucket)["Policy"] == document and read(stranger, bucket, "public/a") == b"public/a"
    assert {
        code(stranger.get_object, Bucket=bucket, Key="secret"),
        code(stranger.get_object, Bucket=bucket, Key="public/none"),
        code(stranger.put_object, Bucket=bucket, Key="public/b"),
        code(stranger.list_objects_v2, Bucket=bucket),
        code(stranger.get_bucket_policy, Bucket=bucket),
    } == {"AccessDenied"}
    listing = reading | {"Action": ["s3:ListBucket", "s3:GetBucketLocation"], "Resource": arn}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": [reading, listing]}))
    assert stranger.list_objects_v2(Bucket=bucket)["KeyCount"] == 2
    assert code(stranger.get_object, Bucket=bucket, Key="public/none") == "NoSuchKey"
    s3.delete_bucket_policy(Bucket=bucket)
    assert code(stranger.get_object, Bucket=bucket, Key="public/a") == "AccessDenied"
    assert code(s3.get_bucket_policy, Bucket=bucket) == "NoSuchBucketPolicy"


@pytest.mark.parametrize("version", ["s3v4", "s3"])
def test_a_form_uploads_only_what_its_policy_allows(site: Site, bucket: str, version: str) -> None:
    def post(fields: dict[str, str], data: bytes = b"x" * 10, end: bytes = b"\r\n--B--\r\n") -> tuple[int, str]:
        parts = [f'name="{name}"\r\n\r\n{value}\r\n' for name, value in fields.items()]
        head = "".join(f"--B\r\nContent-Disposition: form-data; {each}" for each in (*parts, 'name="file"; filename="é 1.png"'))
        body = f"{head}\r\n\r\n".encode() + data + end
        response, said = site.fetch(f"/{bucket}", "POST", body, Content_Type="multipart/form-data; boundary=B")
        return response.status, "".join(re.findall("<(?:Code|Location)>(.*?)<", said.decode())[:1])

    fixed = {"acl": "public-read", "x-amz-meta-by": "me", "success_action_status": "201"}
    limits = [*({name: value} for name, value in fixed.items()), ["starts-with", "$Content-Type", "image/"]]
    limits.append(["content-length-range", 10, MIB])
    presign = partial(site.connect(site.hosted.default_key, signature_version=version).generate_presigned_post, bucket)
    form = presign("up/${filename}", fixed, limits)["fields"] | {"Content-Type": "image/png"}
    for changed in ({"key": "other"}, {"acl": "private"}, {"Content-Type": "image/png,text/html"}, {"Cache-Control": "a"}):
        assert post(form | changed) == (403, "AccessDenied")
    assert post(presign("late", ExpiresIn=-1)["fields"]) == post({"key": "unsigned"}) == (403, "AccessDenied")
    assert post(form | {"policy": presign("other")["fields"]["policy"]}) == (403, "SignatureDoesNotMatch")
    reader = site.connect(site.hosted.keys.add(f"form-{version}", Rights.READ, [], 0), signature_version=version)
    assert post(reader.generate_presigned_post(bucket, "read")["fields"]) == (403, "AccessDenied")
    assert [post(form, bytes(size))[1] for size in (9, MIB + 1)] == ["EntityTooSmall", "EntityTooLarge"]
    assert post(form, end=b"") == post(form, end=b"\r\n--Bx\r\nmore\r\n--B--\r\n") == (400, "MalformedPOSTRequest")
    assert post({"x-ignore-a": "a" * 70_000})[1] == "MaxPostPreDataLengthExceededError"
    assert site.s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0

    data = random.Random(2).randbytes(600_000)
    assert post(form, data) == (201, f"http://localhost/{bucket}/up/%C3%A9%201.png")
    got = site.connect(None).get_object(Bucket=bucket, Key="up/é 1.png")
    assert (got["Body"].read(), got["ContentType"], got["Metadata"]) == (data, "image/png", {"by": "me"})
    assert post(presign("empty")["fields"], b"") == (204, "") and read(site.s3, bucket, "empty") == b""


def test_encryption_and_infrequent_access_are_confirmed_and_checksums_follow_amazons_rules(site: Site, bucket: str) -> None:
    s3, options = site.s3, {"ServerSideEncryption": "AES256", "StorageClass": "STANDARD_IA"}
    assert s3.put_object(Bucket=bucket, Key="whole", Body=b"123456789", **options)["ServerSideEncryption"] == "AES256"
    for key, named in {"default": {}, "CRC32": {"ChecksumAlgorithm": "CRC32"}, "SHA1": {"ChecksumAlgorithm": "SHA1"}}.items():
        upload = {"Bucket": bucket, "Key": key}
        upload["UploadId"] = s3.create_multipart_upload(**upload, **options, **named)["UploadId"]
        part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"123456789", **named)["ETag"]}
        assert s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})["ServerSideEncryption"] == "AES256"
        assert {name: s3.head_object(Bucket=bucket, Key=key)[name] for name in options} == options
    check_values = {"CRC32": "cbf43926", "SHA1": hashlib.sha1(b"123456789").hexdigest(), "CRC64NVME": "ae8b14860a799888"}
    for key, (algorithm, value) in zip(("CRC32", "SHA1", "default"), check_values.items(), strict=True):
        copy = s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/{key}")["CopyObjectResult"]
        assert (base64.b64decode(copy[f"Checksum{algorithm}"]).hex(), copy["ChecksumType"]) == (value, "FULL_OBJECT")
    listed = s3.list_objects_v2(Bucket=bucket, Prefix="SHA1")["Contents"][0]
    assert (listed["ChecksumAlgorithm"], listed["ChecksumType"]) == (["SHA1"], "COMPOSITE")
    composite = base64.b64encode(hashlib.sha1(bytes.fromhex(check_values["SHA1"])).digest()).decode()
    assert s3.head_object(Bucket=bucket, Key="SHA1", ChecksumMode="ENABLED")["ChecksumSHA1"] == f"{composite}-1"
    assert (
        s3.get_object_attributes(Bucket=bucket, Key="SHA1", ObjectAttributes=["Checksum"])["Checksum"]["ChecksumSHA1"]
        == composite
    )


def test_django_stores_its_media(site: Site, bucket: str) -> None:
    from django.conf import settings
    from django.core.files.base import ContentFile
    from storages.backends.s3 import S3Storage

    if not settings.configured:
        settings.configure()
    key, endpoint = site.hosted.default_key, f"http://127.0.0.1:{site.hosted.port}"
    storage = S3Storage(
        bucket_name=bucket, endpoint_url=endpoint, access_key=key.id, secret_key=key.secret, file_overwrite=False
    )
    first, second = (storage.save("avatars/é 1.txt", ContentFile(text)) for text in (b"first", b"second"))
    with storage.open("log.txt", "w") as file:  # a multipart upload
        file.write("written")
    assert storage.listdir("") == (["avatars"], ["log.txt"]) and storage.open("log.txt").read() == b"written"
    assert storage.size(second) == 6 and storage.get_modified_time(first)
    assert "AWSAccessKeyId" in storage.url(first) and site.fetch(storage.url(first))[1] == b"first"
    storage.delete(first)
    assert not storage.exists(first) and storage.exists(second)


def test_stalled_and_cut_uploads_store_nothing_and_excess_requests_are_refused(site: Site, bucket: str) -> None:
    site.s3.put_bucket_acl(Bucket=bucket, ACL="public-read-write")
    head = f"PUT /{bucket}/cut HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\nExpect: 100-continue\r\n\r\n".encode()
    for stalled_s in (HANG_S, 0.01):
        server = S3Server(site.hosted.store, site.hosted.keys, "owner", (), requests_max=1, stalled_s=stalled_s)
        listener = listening(server.handle, "127.0.0.1", (0,))
        port = site.wait(listener.__aenter__())
        with socket.create_connection(("127.0.0.1", port), HANG_S) as upload, upload.makefile("rb") as lines:
            upload.sendall(head)
            assert lines.readline() + lines.readline() == b"HTTP/1.1 100 Continue\r\n\r\n"
            if stalled_s == HANG_S:
                upload.sendall(b"half")
                assert code(connect(port, None).list_objects, Bucket=bucket) == "SlowDown"
            else:
                assert b" 400 " in lines.readline()
        site.wait(listener.__aexit__(None, None, None))
    assert site.s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0


def test_a_copy_whose_source_is_replaced_meanwhile_copies_the_new_one(
    site: Site, bucket: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def replace_source_before(method: str, body: bytes) -> None:
        real = getattr(site.hosted.store, method)

        async def late(*arguments: Any) -> Any:
            monkeypatch.setattr(site.hosted.store, method, real)
            await to_thread(site.s3.put_object, Bucket=bucket, Key="source", Body=body)
            return await real(*arguments)

        monkeypatch.setattr(site.hosted.store, method, late)

    site.s3.put_object(Bucket=bucket, Key="source", Body=b"first")
    copy = {"Bucket": bucket, "Key": "copy", "CopySource": f"{bucket}/source"}
    replace_source_before("copy", b"second")
    site.s3.copy_object(**copy)
    assert read(site.s3, bucket, "copy") == b"second"
    site.s3.delete_object(Bucket=bucket, Key="copy")  # or the old pieces would stay
    replace_source_before("copy_part", b"third")
    upload = site.s3.create_multipart_upload(Bucket=bucket, Key="copy")["UploadId"]
    part = site.s3.upload_part_copy(**copy, UploadId=upload, PartNumber=1)["CopyPartResult"]
    assert part["ETag"] == site.s3.head_object(Bucket=bucket, Key="source")["ETag"]
    assert code(site.s3.copy_object, **copy | {"CopySource": f"{bucket}/absent"}) == "NoSuchKey"


def test_long_documents_share_a_bounded_memory(site: Site, bucket: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def delete(count: int) -> Any:
        return site.s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "k" * 1000}] * count, "Quiet": True})

    async def beside_others(*_: object) -> None:
        monkeypatch.setattr(site.hosted.store, "delete", real)
        await to_thread(delete, 1)
        beside.append(await to_thread(code, delete, count=100))

    real, beside = site.hosted.store.delete, []
    monkeypatch.setattr("dds.s3.server.DOCUMENTS_BYTES_MAX", 50_000)
    monkeypatch.setattr(site.hosted.store, "delete", beside_others)
    delete(100)
    assert beside == ["SlowDown"]
    delete(100)


async def test_a_new_machine_takes_over_with_the_same_keys_and_explains_a_lack_of_money(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 4) as paid, machine(paid, "old") as old:
        app, leaked = (old.keys.add(name, Rights.WRITE, [], 0) for name in ("app", "leaked"))
        await old.keys.mirror(old.store)
        old.keys.revoke("leaked")
        await old.keys.mirror(old.store)
        with pytest.raises(ConfigError, match="cannot listen"):
            await machine(paid, "same-port", old.port).__aenter__()
        await old.store.create_bucket("media")  # that did not fence it
        await paid.ledger.submit(CREATOR, Transfer(WITNESS.public, (await paid.ledger.find(ACCOUNTS, CREATOR.public)).balance))

        async with machine(paid, "new", term="300d") as new:  # more than is left in escrow
            assert new.default_key == old.default_key and new.keys.find(app.id) == app and new.keys.find(leaked.id) is None
            assert await to_thread(code, connect(old.port, app).put_object, Bucket="media", Key="a") == "ServiceUnavailable"
            with pytest.raises(Fenced):
                await old.supervise(print)
            film = random.Random(2).randbytes(2 * MIB)
            with pytest.raises(ClientError, match=r"PaymentRequired.*add tokens"):
                await to_thread(connect(new.port, app).put_object, Bucket="media", Key="film", Body=film)


def test_commands_warn_before_they_expose_or_delete_buckets(
    site: Site, bucket: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def refusal(*argv: str) -> str:
        assert run(["--home", str(site.hosted.store._client.home.root), *argv])
        return capsys.readouterr().err

    monkeypatch.setattr("dds.client.buckets.store.open_store", partial(open_store, room_bytes=MIB))
    for key, acl in {"a": "private", "b": "private", "c": "public-read", "d/": "private"}.items():
        site.s3.put_object(Bucket=bucket, Key=key, ACL=acl)
    assert "unencrypted copy that anyone can read, and includes 2 objects" in refusal("s3", "publish", bucket, "--yes")
    assert "pays for your S3 buckets" in refusal("contract", "cancel", "custom-2-1")
    site.wait(site.hosted.store.maintain())
    assert run(["--home", str(site.hosted.store._client.home.root), "list", "--no-health"]) == 0
    assert "S3 buckets" in capsys.readouterr().out
    monkeypatch.setattr("dds.apps.cli.admin.s3.LOOKUP_S", HANG_S)
    add = ["--home", str(site.hosted.store._client.home.root), "s3", "key", "add", "--bucket", bucket, "--bucket", "typo"]
    assert run([*add, "one"]) == 0
    told = capsys.readouterr()
    assert "no bucket named typo" in told.err and bucket not in told.err and "AWS_SECRET_ACCESS_KEY=" in told.out
    monkeypatch.setattr("dds.apps.cli.admin.s3.LOOKUP_S", 0)
    assert run(["--json", *add, "two"]) == 0 and json.loads(capsys.readouterr().out)["missing_buckets"] is None


async def test_revocations_outlive_the_server_and_reads_do_not_need_the_ledger(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dds.apps.cli.admin.s3.SAVE_WAIT_S", HANG_S)
    monkeypatch.setattr("dds.s3.hosting.LAST_MIRROR_S", HANG_S)

    async def dds(*argv: str) -> tuple[int, str, str]:
        return await to_thread(run, ["--home", str(tmp_path / "old"), *argv]), *capsys.readouterr()

    async def pipe(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError):
            while data := await reader.read(MIB):
                writer.write(data)

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        answers, requests = await asyncio.open_connection("127.0.0.1", int(port))
        await asyncio.gather(pipe(reader, requests), pipe(answers, writer))

    photo = random.Random(3).randbytes(200_000)
    async with paid_network(tmp_path, 4) as paid:
        async with machine(paid, "old") as old:
            app, first, last, _ = (old.keys.add(name, Rights.WRITE, [], 0) for name in ("app", "first", "last", "late"))
            await old.keys.mirror(old.store)
            await old.store.create_bucket("media")
            await to_thread(connect(old.port, app).put_object, Bucket="media", Key="photo", Body=photo)
            await old.store.maintain()
            supervising = asyncio.create_task(old.supervise(lambda _: None))
            assert json.loads((await dds("--json", "s3", "key", "revoke", "first"))[1])["on_network"]
            await cancel_all([supervising])
            old.keys.revoke("last")
        status, _, told = await dds("s3", "key", "revoke", "late")
        assert status == 4 and "does not have this revocation" in told

        host, _, port = paid.desk.home.client_config().ledger.rpartition(":")
        with socket.socket() as down:  # refuses connections until it listens
            down.bind(("127.0.0.1", 0))
            async with machine(paid, "new", ledger=f"{host}:{down.getsockname()[1]}") as new:
                assert new.keys.find(first.id) is new.keys.find(last.id) is None
                s3 = connect(new.port, app)
                assert await to_thread(read, s3, "media", "photo") == photo
                assert await to_thread(code, s3.put_object, Bucket="media", Key="a") == "ServiceUnavailable"
                with closing(await asyncio.start_server(forward, sock=down)):
                    await asyncio.wait_for(new._become_writer(lambda _: None), HANG_S)
                    await to_thread(s3.put_object, Bucket="media", Key="a", Body=b"a")
                    assert await to_thread(read, s3, "media", "photo") == photo


async def test_a_server_that_cannot_write_at_its_start_serves_reads_and_writes_when_it_can(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def down(_request: Request) -> Response:
        return Response(503)

    monkeypatch.setattr("dds.s3.hosting.TAKE_OVER_EVERY_S", 0.05)
    async with paid_network(tmp_path, 4) as paid:
        wide = Settings(options=replace(OPTIONS, m=2), room_bytes=MIB)  # two holders can be read, and three written
        async with session_in(paid, "old") as client, hosting(client, wide) as old:
            await old.store.create_bucket("media")
            await put(old.store, "post", b"post")
            failing = log_holders(paid, old.store)[:2]
        for node in failing:
            node.lies["POST", LOG_PATH] = down
        async with machine(paid, "new") as new:
            s3, warnings = connect(new.port, old.default_key), asyncio.Queue[str]()
            becoming = asyncio.create_task(new._become_writer(warnings.put_nowait))
            assert "holders of the log default.buckets answer" in await warnings.get()
            assert await to_thread(read, s3, "media", "post") == b"post"
            assert await to_thread(code, s3.put_object, Bucket="media", Key="a") == "ServiceUnavailable"
            failing[0].lies.clear()
            await asyncio.wait_for(becoming, HANG_S)
            await to_thread(s3.put_object, Bucket="media", Key="a", Body=b"a")
            assert await everything(new.store) == {"post": b"post", "a": b"a"}


@pytest.mark.parametrize("first_act", ["release", "checkpoint", "delete", "put"])
async def test_a_server_that_is_reverted_with_its_memory_reads_the_log_again_and_loses_nothing(
    tmp_path: Path, first_act: str
) -> None:
    expected = {"early": b"early", "photo": random.Random(1).randbytes(100_000), "post": b"post"}
    async with paid_network(tmp_path, 4) as paid, machine(paid, "only") as hosted:
        store = hosted.store
        await store.create_bucket("media")
        await put(store, "early", b"early")
        await store.maintain()
        revert = saved_writer(store)
        await put(store, "photo", expected["photo"])
        await store.maintain()
        await put(store, "post", b"post")
        packs = await store._packs.listed()
        revert()
        acts = {
            "release": store._upkeep._release,
            "checkpoint": store._checkpoints.make,
            "delete": lambda: store.delete("media", ["post"]),
            "put": lambda: put(store, "lost", b"lost"),
        }
        with pytest.raises(UnavailableError):
            await acts[first_act]()
        assert await store._packs.listed() == packs
        supervising = asyncio.create_task(hosted.supervise(lambda _: None))
        async with asyncio.timeout(HANG_S):
            while hosted.store is store:
                assert not (await asyncio.wait([supervising], timeout=0.05))[0]
        await put(hosted.store, "late", b"late")
        assert await everything(hosted.store) == expected | {"late": b"late"}
        await cancel_all([supervising])
