"""The S3 server as its operator meets it: behind a proxy, under load, stopping, with replicas, and its commands."""

from __future__ import annotations

import asyncio
import gzip
import json
import random
import socket
from asyncio import to_thread
from functools import partial
from pathlib import Path

import pytest

from dds.apps.cli.main import run
from dds.client.buckets.publishing import publish_bucket
from dds.client.buckets.store import open_store
from dds.primitives.errors import InputError
from dds.primitives.units import MIB
from dds.runtime import file_streams
from dds.runtime.logs import logging_to_file
from dds.s3.core.rights import Rights
from dds.s3.hosting import UPLOAD_IDLE_MS
from dds.s3.server import REQUESTS_LOG
from tests.support.network.nginx import configuration_in, needs_nginx, running_nginx
from tests.support.network.paid_network import paid_network
from tests.support.network.s3_kit import OPTIONS, Site, code, connect, machine, read
from tests.support.patience import HANG_S

GUIDE = Path(__file__).parents[3] / "docs" / "guides" / "s3.md"
FILM = random.Random(1).randbytes(2 * MIB + 5)
CARELESS = """proxy_cache_path /var/cache/nginx-dds-s3 keys_zone=any:1m;
server {
    listen 443 ssl; ssl_certificate /etc/ssl/s3.example.org/fullchain.pem; ssl_certificate_key privkey.pem;
    location / {
        proxy_pass http://127.0.0.1:8090; proxy_set_header X-Forwarded-Host $http_host;
        proxy_cache any; proxy_cache_valid 200 1h; proxy_ignore_headers Cache-Control;
    }
}"""


@needs_nginx
@pytest.mark.filterwarnings("ignore:Unverified HTTPS request")
@pytest.mark.parametrize("is_careless", [False, True])
async def test_nginx_caches_public_objects_and_never_private_ones(
    site: Site, bucket: str, tmp_path: Path, is_careless: bool
) -> None:
    def use(port: int) -> None:
        owner, stranger = connect(port, site.hosted.default_key, tls=True), connect(port, None, tls=True)
        for acl in ("private", "public-read"):
            owner.put_object(Bucket=bucket, Key=acl, Body=b"0123456789", ACL=acl, CacheControl="public, max-age=86400")
        assert owner.get_object(Bucket=bucket, Key="private")["CacheControl"] == "private, max-age=86400"
        owner.list_objects(Bucket=bucket)
        assert code(stranger.get_object, Bucket=bucket, Key="private") == "AccessDenied"
        assert code(stranger.list_objects, Bucket=bucket) == "AccessDenied"
        seen = [stranger.get_object(Bucket=bucket, Key="public-read")["ResponseMetadata"]["HTTPHeaders"] for _ in range(2)]
        assert (seen[1]["x-cache"], seen[1]["cache-control"]) == ("HIT", "public, max-age=86400")
        assert seen[1]["cdn-cache-control"] == "max-age=3600, must-revalidate"
        owner.put_object(Bucket=bucket, Key="public-read", Body=b"new", ACL="public-read")
        assert read(owner, bucket, "public-read") == b"new"
        odd = partial(owner.put_object, Bucket=bucket, Key="a//b c", Metadata={"file_name": "a", "a.b": "c"})
        if is_careless:
            with pytest.raises(Exception, match=r"x-amz-meta-a\.b did not arrive"):
                odd()
            return
        odd()
        assert owner.head_object(Bucket=bucket, Key="private")["CacheControl"] == "public, max-age=86400"
        assert read(owner, bucket, "private", Range="bytes=1-2") == b"12"

    replaced = {"127.0.0.1:8090": f"127.0.0.1:{site.hosted.port}", "/var/cache/nginx-dds-s3": "cache"}
    configuration = CARELESS if is_careless else configuration_in(GUIDE)
    async with running_nginx(configuration, tmp_path, replaced | {"/etc/ssl/s3.example.org": "."}) as port:
        await to_thread(use, port)


def test_a_download_in_a_crowd_is_not_disturbed_by_an_overwrite(
    site: Site, bucket: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def download() -> list[bytes]:
        store = site.hosted.store
        pieces = file_streams.FileStreams().pieces(store.span(store.head(bucket, "film"), 3, len(FILM)))
        first = await anext(pieces)
        await store.delete(bucket, ["film"])
        return [first, *[each async for each in pieces]]

    monkeypatch.setattr(file_streams, "IN_MEMORY_MAX", 0)
    site.s3.put_object(Bucket=bucket, Key="film", Body=FILM)
    assert read(site.s3, bucket, "film", Range="bytes=7-") == FILM[7:]
    pieces = site.wait(download())
    assert b"".join(pieces) == FILM[3:] and max(map(len, pieces)) == file_streams.PIECE_BYTES


def test_the_request_log_has_no_signatures(site: Site, bucket: str, tmp_path: Path) -> None:
    site.s3.put_object(Bucket=bucket, Key="a", Body=b"12345")
    url = site.s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "a"})
    with logging_to_file(tmp_path / "log", REQUESTS_LOG):
        site.fetch(url, X_Forwarded_For="10.0.0.1, 192.0.2.7")
        site.fetch(f"/{bucket}/a")
    text = (tmp_path / "log").read_text()
    signed, refused = map(json.loads, text.splitlines())
    expected = {"client": "192.0.2.7", "key_id": site.hosted.default_key.id, "path": f"/{bucket}/a", "sent_bytes": 5}
    assert expected.items() <= signed.items() and (refused["status"], refused["code"]) == (403, "AccessDenied")
    assert url.rpartition("Signature=")[2] not in text


def test_sizes_are_listed_and_only_abandoned_uploads_are_aborted(
    site: Site, bucket: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def listed(*options: str) -> str:
        assert run(["--home", str(site.hosted.store._client.home.root), "s3", "list", *options]) == 0
        return capsys.readouterr().out

    monkeypatch.setattr("dds.client.buckets.store.open_store", partial(open_store, room_bytes=MIB))
    s3, warnings = site.s3, []
    s3.put_object(Bucket=bucket, Key="a", Body=b"12345")
    ids = {key: s3.create_multipart_upload(Bucket=bucket, Key=key)["UploadId"] for key in ("abandoned", "slow")}
    site.paid.desk.now_ms[0] += 1000
    s3.upload_part(Bucket=bucket, Key="slow", UploadId=ids["slow"], PartNumber=1, Body=b"123")
    (usage,) = (each for each in json.loads(listed("--json"))["buckets"] if each["name"] == bucket)
    assert (usage["objects"], usage["size_bytes"], [each["size_bytes"] for each in usage["uploads"]]) == (1, 5, [0, 3])
    assert "2 (3 B)" in listed() and ids["slow"] in listed("--uploads")
    monkeypatch.setattr(site.hosted.stores, "now_ms", lambda: usage["uploads"][1]["active_ms"] + UPLOAD_IDLE_MS)
    site.wait(site.hosted.abort_abandoned(warnings.append))
    assert [each["Key"] for each in s3.list_multipart_uploads(Bucket=bucket)["Uploads"]] == ["slow"]
    assert warnings == [f"aborted the abandoned upload of {bucket}/abandoned (0 B)"]


def test_a_published_site_has_the_plain_bytes_of_compressed_objects(site: Site, bucket: str) -> None:
    async def published() -> bytes:
        client = site.hosted.store._client
        made = await publish_bucket(client, site.hosted.store, bucket, "plain", options=OPTIONS)
        return b"".join([each async for each in (await client.open(made.stored.content, "index.html")).read_range(0, None)])

    put = partial(site.s3.put_object, Bucket=bucket, Key="index.html")
    for encoding, problem in (("br", "a site cannot serve"), ("gzip", "is not gzip")):
        put(Body=b"plain", ContentEncoding=encoding)
        with pytest.raises(InputError, match=problem):
            site.wait(published())
    put(Body=gzip.compress(b"<h1>"), ContentEncoding="GZIP")
    assert site.wait(published()) == b"<h1>"


async def test_a_replica_follows_the_writer_and_a_stopping_writer_finishes_its_uploads(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 4) as paid:
        writing = machine(paid, "writer", drain_s=HANG_S)
        writer = await writing.__aenter__()
        s3, app = connect(writer.port, writer.default_key), writer.keys.add("app", Rights.FULL, [], 0)
        await to_thread(s3.create_bucket, Bucket="media", ACL="public-read-write")
        await writer.keys.mirror(writer.store)
        async with machine(paid, "replica", is_replica=True) as replica:
            front = connect(replica.port, app)
            for step, is_checkpoint in enumerate((False, True, False)):
                await to_thread(s3.put_object, Bucket="media", Key="a", Body=b"%d" % step)
                if is_checkpoint:
                    await writer.store.maintain()
                before = replica.store
                await replica.catch_up()
                assert await to_thread(read, front, "media", "a") == b"%d" % step
                assert (replica.store is not before) == is_checkpoint
            assert await to_thread(code, front.put_object, Bucket="media", Key="b") == "AccessDenied"
            for hosted, statuses in ((writer, [200, 200]), (replica, [200, 503])):
                fetch = Site(hosted, None, None, paid).fetch
                assert [(await to_thread(fetch, path))[0].status for path in ("/_health", "/_health/writes")] == statuses
            writer.keys.revoke("app")
            await writer.keys.mirror(writer.store)
            await replica.catch_up()
            assert await to_thread(code, front.get_object, Bucket="media", Key="a") == "InvalidAccessKeyId"

            lines, upload = await asyncio.open_connection("127.0.0.1", writer.port)
            upload.write(b"PUT /media/late HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\nExpect: 100-continue\r\n\r\n")
            await lines.readuntil(b"Continue\r\n\r\n")
            stopping = asyncio.create_task(writing.__aexit__(None, None, None))
            async with asyncio.timeout(HANG_S):
                while is_listening(writer.port):
                    await asyncio.sleep(0.01)
            upload.write(b"late")
            assert (await lines.read()).startswith(b"HTTP/1.1 200")
            upload.close()
            await stopping
            await replica.catch_up()
            assert replica.store.head("media", "late").size == 4


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
