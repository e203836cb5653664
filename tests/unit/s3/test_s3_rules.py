"""Routing, XML, conditions, CORS and served headers."""

import json
import re
from urllib.parse import urlsplit

import botocore.session
import pytest

from dds.s3.core import checksums, conditions, cors, documents, metadata, policy, tags
from dds.s3.core.checksums import Checksum
from dds.s3.core.errors import S3Error
from dds.s3.core.operations import OPERATIONS, operation_of
from dds.s3.core.request import copy_source, is_bucket_name, parse_request


def outcome(call, *args):
    try:
        return call(*args)
    except S3Error as error:
        return error.code


def routed(method: str, target: str, headers: dict | None = None) -> str:
    return outcome(lambda: operation_of(parse_request(method, target, (headers or {}).items(), ())).name)


def test_every_operation_in_botocores_model_is_itself_or_not_implemented() -> None:
    model, found = botocore.session.Session().get_service_model("s3"), {}
    for name in set(model.operation_names) - {"ListDirectoryBuckets", "WriteGetObjectResponse"}:  # these have other hosts
        operation = model.operation_model(name)
        uri, shape = urlsplit(re.sub(r"\{\w+\+?\}", "name", operation.http["requestUri"])), operation.input_shape
        required = [shape.members[member].serialization for member in shape.required_members]
        query = [uri.query, *(f"{each['name']}=1" for each in required if each.get("location") == "querystring")]
        headers = {each["name"]: "a/b" for each in required if each.get("location") == "header"}
        found[name] = routed(operation.http["method"], f"{uri.path}?{'&'.join(query)}", headers)
    implemented = {name: result for name, result in found.items() if result != "NotImplemented"}
    assert implemented == {each.name: each.name for each in OPERATIONS.values() if each.name != "PostObject"}  # for browsers


def test_a_policy_that_cannot_be_enforced_is_refused() -> None:
    def parsed(**changes: object) -> object:
        rule = {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": "s3:GetObject", "Resource": "arn:aws:s3:::b/a"}
        return outcome(policy.parse, json.dumps({"Statement": rule | changes}).encode(), "b")

    assert parsed().allows_reading("a") and not parsed().allows_reading("ab")
    assert not parsed(Action="s3:GetObjectVersion").allows_reading("a")
    beyond = [{"Effect": "Deny"}, {"Condition": {}}, {"Principal": {"AWS": "arn:aws:iam::1:root"}}, {"Action": "s3:*"}]
    assert {parsed(**each) for each in (*beyond, {"Resource": "arn:aws:s3:::b/*.jpg"})} == {"NotImplemented"}
    wrong = [{"Resource": "arn:aws:s3:::b"}, {"Resource": "arn:aws:s3:::bb/*"}, {"Resource": 1}, {"Action": []}]
    assert {parsed(**each) for each in wrong} == {"MalformedPolicy"}
    assert {outcome(policy.parse, each, "b") for each in (b"", b"\xff", b"[" * 9999, b'{"Statement": 1}')} == {
        "MalformedPolicy"
    }


def test_options_are_never_silently_ignored() -> None:
    for name in ("x-amz-server-side-encryption", "x-amz-mfa", "x-amz-object-lock-mode", "x-amz-grant-read"):
        assert routed("PUT", "/b/k", {name: "x"}) == "NotImplemented"
    assert routed("PUT", "/b", {"x-amz-object-ownership": "BucketOwnerEnforced"}) == "NotImplemented"
    assert routed("PUT", "/b", {"x-amz-object-ownership": "BucketOwnerPreferred"}) == "CreateBucket"  # as it always is
    assert routed("DELETE", "/b?future") == "NotImplemented"
    assert routed("DELETE", "/b/k?versionId=7") == "InvalidArgument"
    assert routed("PUT", "/b/k?partNumber=1") == "InvalidArgument"
    assert routed("GET", "/b/k?1700000000") == routed("GET", "/b/k?x-id=GetObject&versionId=null") == "GetObject"


def test_names_and_keys_are_checked() -> None:
    assert all(map(is_bucket_name, ("abc", "a.b-c", "1" * 63)))
    assert not any(map(is_bucket_name, ("ab", "a" * 64, "Abc", "a_b", "a..b", "a-.b", "-ab", "10.0.0.1", "abc\n")))
    assert [routed("PUT", f"/b/{key}") for key in ("%C3%A9" * 512, "%C3%A9" * 513, "%FF")] == [
        "PutObject",
        "KeyTooLongError",
        "InvalidURI",
    ]
    assert copy_source("/b/a%2Bb%3F+c?versionId=null") == ("b", "a+b?+c")
    hosts = {"a.b.s3.example.org:443": "a.b", "s3.example.org": "p", "A.example.org": "a", "127.0.0.1:9000": "p"}
    for host, bucket in hosts.items():
        assert parse_request("GET", "/p/k", [("Host", host)], ("example.org", "s3.example.org")).bucket == bucket


@pytest.mark.parametrize(
    "text",
    [
        b"",
        b"<Other/>",
        b"<Delete>\xff</Delete>",
        b'<!DOCTYPE Delete [<!ENTITY a "a">]><Delete>&a;</Delete>',
        b"<Delete>" + b"<a>" * 20 + b"</a>" * 20 + b"</Delete>",
        b"<Delete>" + b"<a/>" * documents.ELEMENTS_MAX + b"</Delete>",
    ],
    ids=["empty", "root", "encoding", "entity", "deep", "wide"],
)
def test_bad_or_unbounded_xml_is_refused(text: bytes) -> None:
    assert outcome(documents.parse, text, "Delete") == "MalformedXML"


def test_text_survives_xml_with_its_blanks_and_line_ends() -> None:
    key = ' <a> & "b" ]]> \r\n\té '
    assert documents.parse(documents.document("Delete", documents.fields(Key=key)), "Delete").get("Key") == key


EARLIER, THEN = "Thu, 01 Jan 1970 00:00:09 GMT", "Thu, 01 Jan 1970 00:00:10 GMT"


@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        ({"if-match": '"x", "e"', "if-unmodified-since": EARLIER}, True),
        ({"if-match": '"x"'}, "PreconditionFailed"),
        ({"if-unmodified-since": EARLIER}, "PreconditionFailed"),
        ({"if-unmodified-since": THEN}, True),
        ({"if-none-match": "e", "if-modified-since": EARLIER}, False),
        ({"if-none-match": '"x"', "if-modified-since": THEN}, True),
        ({"if-modified-since": THEN}, False),
        ({"if-modified-since": "junk"}, True),
    ],
)
def test_entity_tags_take_precedence_over_dates(headers: dict, expected: object) -> None:
    assert outcome(conditions.is_modified, headers, "e", 10_999) == expected


def test_ranges() -> None:
    cases = {"2-4": (2, 5), "8-99": (8, 10), "3-": (3, 10), "-3": (7, 10), "-99": (0, 10), "10-": "InvalidRange"}
    cases |= {"-0": "InvalidRange", "4-2": None, "0-1,3-4": None, "-": None}
    assert {text: outcome(conditions.read_range, {"range": f"bytes={text}"}, 10, "e", 0) for text in cases} == cases
    assert conditions.read_range({"range": "bytes=2-4", "if-range": '"old"'}, 10, "e", 0) is None
    empty = [outcome(conditions.read_range, {"range": f"bytes={text}"}, 0, "e", 0) for text in ("-1", "-0", "0-")]
    assert empty == [None, "InvalidRange", "InvalidRange"]


def test_a_conditional_delete_may_be_repeated_unless_it_asks_that_the_object_exists() -> None:
    cases = [("e", "e"), ("*", "e"), ("e", None), ("x", "e"), ("*", None)]
    assert [outcome(conditions.check_delete, *case) for case in cases] == [None] * 3 + ["PreconditionFailed"] * 2


def test_tags_are_bounded_and_checked() -> None:
    cases = {"a=1&a=2": "InvalidTag", "=1": "InvalidTag", "k" * 129: "InvalidTag", "a=%3C": "InvalidTag"}
    cases |= {"a=" + "v" * 257: "InvalidTag", "a=%FF": "InvalidArgument", "&".join("abcdefghijk"): "BadRequest"}
    assert {text: outcome(tags.entry_of_header, {tags.HEADER: text}) for text in cases} == cases


def test_a_checksum_must_have_its_algorithms_form() -> None:
    for algorithm in checksums.DIGEST_BYTES:
        value = checksums.encode(checksums.hasher(algorithm).digest())
        forms = [Checksum(algorithm, text) for text in (value, f"{value}-2", f"{value}-x", value[4:])]
        assert [outcome(checksums.check_form, each) for each in forms] == [None] + ["InvalidRequest"] * 3


def test_the_first_cors_rule_that_allows_origin_method_and_headers_applies() -> None:
    rule = "<CORSRule><AllowedOrigin>{}</AllowedOrigin><AllowedMethod>{}</AllowedMethod>{}</CORSRule>"
    rules = rule.format("https://*.example.org", "PUT", "<AllowedHeader>X-Amz-*</AllowedHeader>") + rule.format("*", "GET", "")
    stored = cors.normalized(f"<CORSConfiguration>{rules}</CORSConfiguration>".encode())

    def allowed(origin: str, method: str, names: str = "") -> str | None:
        headers = {"origin": origin, "access-control-request-method": method, "access-control-request-headers": names}
        return cors.granted(stored, "OPTIONS", headers).get("Access-Control-Allow-Origin")

    assert allowed("https://a.example.org", "PUT", "x-amz-acl, X-Amz-Date") == "https://a.example.org"
    assert allowed("https://a.example.org", "PUT", "cookie") is allowed("https://a.example.org.test", "PUT") is None
    assert allowed("https://other.test", "GET") == "*"


@pytest.mark.parametrize(
    "kind", ["text/html", "image/svg+xml", "video/x+xml", "image/png, text/html", "application/xml", "TEXT/HTML"]
)
def test_whatever_a_browser_could_run_is_sandboxed(kind: str) -> None:
    headers = metadata.response_headers({"content-type": kind})
    assert (headers["Content-Security-Policy"], headers["X-Content-Type-Options"]) == ("sandbox", "nosniff")


def test_metadata_is_bounded_and_cannot_inject_headers() -> None:
    assert outcome(metadata.content_of, {"x-amz-meta-a": "x" * 2048}) == "MetadataTooLarge"
    assert outcome(metadata.content_of, {"x-amz-meta-a: b": "c"}) == "InvalidArgument"
    assert outcome(metadata.overrides_of, {"response-content-type": "a\r\nSet-Cookie: b"}) == "InvalidArgument"
    assert metadata.content_of({"content-encoding": "aws-chunked, gzip", "x-amz-date": "1"}) == {"content-encoding": "gzip"}
