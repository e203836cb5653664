"""Signatures and bodies, with botocore's signers and the examples of the S3 API Reference as oracles."""

import contextlib
import hashlib
import io
import time
from urllib.parse import quote, urlsplit

import pytest
from botocore import auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.httpchecksum import AwsChunkedWrapper, Crc32Checksum
from hypothesis import given, settings
from hypothesis import strategies as st

from dds.s3.core import checksums
from dds.s3.core.dates import parse_date_s
from dds.s3.core.errors import S3Error
from dds.s3.core.payload import Payload
from dds.s3.core.request import parse_request
from dds.s3.core.signatures import ChunkVerifier, _signing_key, authenticate
from tests.support.effort import repeats

KEY = Credentials("AKIAIOSFODNN7EXAMPLE", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY")
SIGNERS = {
    "v4 header": auth.S3SigV4Auth(KEY, "s3", "eu-north-1"),
    "v4 url": auth.S3SigV4QueryAuth(KEY, "s3", "us-east-1", expires=3600),
    "v2 header": auth.HmacV1Auth(KEY),
    "v2 url": auth.HmacV1QueryAuth(KEY, expires=3600),
}
ODD_KEY = "a b+c//../%2F?é*(1)~&=.txt"


def signed(signer: str, key: str = ODD_KEY, *, is_virtual: bool = False) -> dict:
    path = quote(key)
    url = f"http://media.localhost:9000/{path}" if is_virtual else f"http://localhost:9000/media/{path}"
    request = AWSRequest("PUT", f"{url}?uploadId=a%20b%2B&partNumber=1", {"x-amz-meta-note": "two  blanks"}, b"")
    request.auth_path = f"/media/{path}"
    SIGNERS[signer].add_auth(request)
    parts = urlsplit(request.url)
    return {"method": "PUT", "target": f"{parts.path}?{parts.query}", "headers": {"Host": parts.netloc, **request.headers}}


def verified(method: str, target: str, headers: dict, later_s: int = 0, secret: str | None = KEY.secret_key):
    request = parse_request(method, target, headers.items(), ["localhost"])
    return authenticate(request, lambda key_id: secret if key_id == KEY.access_key else None, int(time.time()) + later_s)


def refusal(call, *args, **kwargs) -> str:
    with pytest.raises(S3Error) as caught:
        call(*args, **kwargs)
    return caught.value.code


@pytest.mark.parametrize("signer", SIGNERS)
@settings(max_examples=repeats(25), deadline=None)
@given(key=st.just(ODD_KEY) | st.text(min_size=1, max_size=30), is_virtual=st.booleans())
def test_what_botocore_signs_is_accepted(signer: str, key: str, is_virtual: bool) -> None:
    found = verified(**signed(signer, key, is_virtual=is_virtual))
    assert (found.key_id, found.request.bucket, found.request.key) == (KEY.access_key, "media", key)
    assert found.request.query["uploadId"] == "a b+"


@pytest.mark.parametrize("signer", SIGNERS)
def test_any_change_to_a_signed_request_is_refused(signer: str) -> None:
    good = signed(signer)
    changes = [
        {"method": "DELETE"},
        {"target": good["target"].replace("media", "other")},
        {"target": good["target"].replace("partNumber=1", "partNumber=2")},
        {"target": good["target"] + "&acl"},
        {"headers": {**good["headers"], "x-amz-meta-note": "other"}},
        {"secret": "other"},
    ]
    assert {refusal(verified, **good | change) for change in changes} == {"SignatureDoesNotMatch"}
    added = refusal(verified, **good | {"headers": {**good["headers"], "x-amz-acl": "public-read"}})
    assert added == ("AccessDenied" if "v4" in signer else "SignatureDoesNotMatch")
    assert refusal(verified, **good, secret=None) == "InvalidAccessKeyId"
    assert refusal(verified, **good, later_s=7200) == ("AccessDenied" if "url" in signer else "RequestTimeTooSkewed")


@pytest.mark.parametrize(("crc32", "enforced"), [("AAAAAA==", None), ("y/Q5Jg==", "y/Q5Jg==")])
def test_a_presigned_checksum_is_enforced_unless_it_is_that_of_no_body(crc32: str, enforced: str | None) -> None:
    request = AWSRequest("PUT", f"http://localhost/media/a?x-amz-checksum-crc32={quote(crc32, '')}")
    SIGNERS["v4 url"].add_auth(request)
    found = verified("PUT", request.url.removeprefix("http://localhost"), {"Host": "localhost"})
    assert found.request.headers.get("x-amz-checksum-crc32") == enforced


@settings(max_examples=repeats(150), deadline=None)
@given(
    signer=st.sampled_from(list(SIGNERS)),
    name=st.sampled_from(["target", "Authorization", "Date", "X-Amz-Date", "Host"]),
    at=st.integers(0, 400),
    junk=st.text(st.characters(codec="utf-8") | st.just("\udcff")),
)
def test_a_damaged_request_raises_nothing_but_an_s3_error(signer: str, name: str, at: int, junk: str) -> None:
    request = signed(signer)
    holder = request if name == "target" else request["headers"]
    at %= len(holder.setdefault(name, "")) + 1
    holder[name] = holder[name][:at] + junk + holder[name][at + 1 :]
    with contextlib.suppress(S3Error):
        verified(**request)


def decoded(
    headers: dict, body: bytes, verifier: ChunkVerifier | None = None, step: int = 7, bytes_max: int = 1 << 20
) -> bytes:
    payload = Payload(headers, verifier, bytes_max)
    data = b"".join(payload.feed(body[at : at + step]) for at in range(0, len(body), step))
    payload.finish(hashlib.md5(data).digest())
    return data


# The API Reference's two examples: 66,560 times "a", in chunks of 64 KiB.
EXAMPLES = {
    "STREAMING-AWS4-HMAC-SHA256-PAYLOAD": (
        "4f232c4386841ef735655705268965c44a0e4690baa4adea153f7db9fa80a0a9",
        "ad80c730a21e5b8d04586a2213dd63b9a0e99e0e2307b0ade35a65485a288648",
        "0055627c9e194cb4542bae2aa5492e3c1575bbb81b612b7d234b86a503ef5497",
        "b6c6ea8a5354eaf15b3cb7646744f4275b71ea724fed81ceb9323e279d449df9",
        "",
    ),
    "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER": (
        "106e2a8a18243abcf37539882f36619c00e2dfc72633413f02d3b74544bfeb8e",
        "b474d8862b1487a5145d686f57f013e54db672cee1c953b3010fb58501ef5aa2",
        "1c1344b170168f8e65b41376b44b20fe354e373826ccbbe2c1d40a8cae51e5c7",
        "2ca2aba2005185cf7159c6277faf83795951dd77a3a99e6e65d5c9f85863f992",
        "x-amz-checksum-crc32c:sOO8/Q==\r\n"
        "x-amz-trailer-signature:d81f82fc3505edab99d459891051a732e8730629a2e4a59689829ca17fe2e435\r\n",
    ),
}


@pytest.mark.parametrize("mode", EXAMPLES)
def test_signed_chunks_are_decoded_and_no_byte_of_them_can_change(mode: str) -> None:
    seed, first, second, last, trailer = EXAMPLES[mode]
    body = (
        f"10000;chunk-signature={first}\r\n{'a' * 65536}\r\n400;chunk-signature={second}\r\n{'a' * 1024}\r\n"
        f"0;chunk-signature={last}\r\n{trailer}\r\n"
    ).encode()
    headers = {"x-amz-content-sha256": mode, "x-amz-decoded-content-length": "66560"}
    headers |= {"x-amz-trailer": "x-amz-checksum-crc32c"} if trailer else {}
    scope = "20130524/us-east-1/s3/aws4_request"

    def decode(body: bytes, step: int = 4096) -> bytes:
        return decoded(headers, body, ChunkVerifier(_signing_key(KEY.secret_key, scope), "20130524T000000Z", scope, seed), step)

    assert decode(body) == decode(body, 13) == b"a" * 66560
    assert refusal(decode, body.replace(b"aaaa", b"aaab", 1)) == "SignatureDoesNotMatch"
    assert refusal(decode, body[: body.rindex(b"0;chunk")]) == "IncompleteBody"
    if trailer:
        assert refusal(decode, body.replace(b"sOO8", b"tOO8")) == "SignatureDoesNotMatch"
        assert refusal(decode, body.replace(trailer.encode(), b"")) == "MalformedTrailerError"


def test_a_trailing_checksum_from_botocore_is_verified() -> None:
    data = b"0\r\n\r\nthis is data\n" * 20
    body = AwsChunkedWrapper(io.BytesIO(data), Crc32Checksum, "x-amz-checksum-crc32", chunk_size=50).read()
    headers = {
        "x-amz-content-sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
        "x-amz-decoded-content-length": str(len(data)),
        "x-amz-trailer": "x-amz-checksum-crc32",
    }
    assert decoded(headers, body, step=1) == decoded(headers, body, step=1000) == data
    assert refusal(decoded, headers, body.replace(b"this", b"that", 1)) == "BadDigest"
    assert refusal(decoded, headers | {"x-amz-decoded-content-length": "5"}, body) == "IncompleteBody"
    assert refusal(decoded, headers, b"1" * 1000) == "IncompleteBody"
    assert refusal(decoded, headers, b"0\r\n" + b"a:b\r\n" * 1000) == "MalformedTrailerError"


@pytest.mark.parametrize(
    ("headers", "code"),
    [
        ({"x-amz-content-sha256": "0" * 64}, "XAmzContentSHA256Mismatch"),
        ({"x-amz-content-sha256": "junk"}, "InvalidArgument"),
        ({"content-md5": "A" * 22 + "=="}, "BadDigest"),
        ({"content-md5": "é"}, "InvalidDigest"),
        ({"x-amz-checksum-crc32": "AAAAAA=="}, "BadDigest"),
        ({"x-amz-checksum-crc32": "AAAAAA==", "x-amz-checksum-crc32c": "AAAAAA=="}, "InvalidRequest"),
        ({"x-amz-checksum-xxhash64": "AAAAAAAAAAA="}, "NotImplemented"),
        ({"content-length": "10"}, "IncompleteBody"),
        ({"content-length": "2000000"}, "EntityTooLarge"),
    ],
)
def test_a_body_that_breaks_a_promise_of_its_headers_is_refused(headers: dict, code: str) -> None:
    assert refusal(decoded, headers, b"123456789") == code


def test_a_body_of_undeclared_length_is_bounded() -> None:
    assert refusal(decoded, {}, b"123456789", bytes_max=8) == "EntityTooLarge"


@pytest.mark.parametrize(("name", "check"), [("CRC32", "cbf43926"), ("CRC32C", "e3069283"), ("CRC64NVME", "ae8b14860a799888")])
def test_the_crcs_of_parts_combine_to_the_published_check_value(name: str, check: str) -> None:
    parts = []
    for data in (b"1234", b"56789", b""):
        hasher = checksums.hasher(name)
        hasher.update(data)
        parts.append((checksums.encode(hasher.digest()), len(data)))
    assert checksums.multipart_checksum(name, "FULL_OBJECT", parts).value == checksums.encode(bytes.fromhex(check))


def test_dates_are_parsed_in_both_forms() -> None:
    assert parse_date_s("20130524T000000Z") == parse_date_s("Fri, 24 May 2013 00:00:00 GMT") == 1369353600
    assert {parse_date_s(text) for text in ("", "soon", "20131324T000000Z")} == {None}
