"""What the gateway decides without reading anything: addresses, forms, ranges, names, a site's own rules."""

from __future__ import annotations

import pytest

from dds.content.media_types import type_by_name, type_by_start, with_charset
from dds.content.redirect_rules import RULES_BYTES_MAX, Rule, parse_rules
from dds.gateway.address import FrontPage, Place, Redirect, read_address
from dds.gateway.errors import Refusal
from dds.gateway.formats import CarWanted, Form, read_car, read_form, span_of
from dds.gateway.headers import disposition
from dds.gateway.redirects import find_rule
from dds.primitives.cid import parse_cid
from dds.protocol.file_responses import RangeOutside, lists_etag, read_range

V1 = "bafybeigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi"
V0 = "QmbWqxBEKC3P8tqsKc98xmWNzrzDtRLMiMPL8wBuTGsMnR"  # the same
CID = parse_cid(V1)
HOST = "127.0.0.1:8080"


def at(target: str, host: str = HOST) -> Place | Redirect | FrontPage:
    return read_address(target, host, {"localhost", "example.net"})


def test_an_address_leads_to_a_content_and_a_path() -> None:
    assert at("/") == FrontPage()
    assert at(f"/ipfs/{V1}") == Place(CID, CID, (), has_slash=False, prefix=f"/ipfs/{V1}")
    assert at(f"/ipfs/{V0}/a%20b//%C4%85%2Fc/?x=1") == Place(CID, CID[2:], (b"a b", "ą".encode(), b"c"), True, f"/ipfs/{V0}")
    sub = at("/100%25+1?x", f"{V1.upper()}.IPFS.LocalHost.:81")
    assert sub == Place(CID, CID, (b"100%+1",), has_slash=False, parent="localhost:81")
    assert isinstance(sub, Place) and sub.is_isolated and sub.shown == f"/ipfs/{V1}/100%25+1"
    assert at("//example.org//", f"{V1}.ipfs.localhost") == Place(CID, CID, (b"example.org",), True, parent="localhost")
    assert at(f"/ipfs/{V1}/", f"{V1}.ipfs.other.net") == Place(CID, CID, (), True, f"/ipfs/{V1}"), "a host that is not ours"


@pytest.mark.parametrize(
    ("target", "host", "location"),
    [
        (f"/ipfs/{V0}", "localhost:81", f"http://{V1}.ipfs.localhost:81/"),
        (f"/ipfs/{V1}/a%20b/?q=%20&r", "example.net", f"http://{V1}.ipfs.example.net/a%20b/?q=%20&r"),
        ("/x", "f01701220" + CID[4:].hex() + ".ipfs.localhost", f"http://{V1}.ipfs.localhost/x"),  # one origin for one content
        (f"/ipfs/?uri=ipfs%3A%2F%2F{V0}%2Fa%2Fb", HOST, f"/ipfs/{V0}/a/b"),
        ("/ipns/my-site.test/a/?b", "localhost:81", "http://my--site-test.ipns.localhost:81/a/?b"),
        ("/ipns/?uri=ipns%3A%2F%2Fsite.test%2Fa", HOST, "/ipns/site.test/a"),
        (f"/ipfs/?uri=dds://{V1}/%25", HOST, f"/ipfs/{V1}/%25"),
    ],
)
def test_an_address_is_sent_on_to_where_its_content_has_an_origin(target: str, host: str, location: str) -> None:
    assert at(target, host) == Redirect(location)


@pytest.mark.parametrize(
    ("target", "host", "status", "words"),
    [
        ("/ipfs/QmInvalidCID", "localhost", 400, 'invalid path "/ipfs/QmInvalidCID"'),
        (f"/ipfs/{V1}/a/../../b", HOST, 400, "must not contain"),
        (f"/ipfs/{V1}/a/%2e%2E/b", HOST, 400, "must not contain"),
        (f"/ipfs/{V1}" + "/a" * 600, HOST, 414, "more than 512"),
        ("/ipns/no%20name/", HOST, 400, "not an IPNS or DNSLink name"),
        ("/ipns/" + "a-" * 25 + "a.test", "localhost", 400, "DNS label length limit of 63"),
        ("/favicon.ico", HOST, 404, "no such page"),
        ("/ipfs/?uri=nonsense", HOST, 400, "not a ContentID"),
        ("/ipfs/bafkr" + "e" * 100, "localhost", 400, "DNS label length limit of 63"),
    ],
)
def test_an_address_that_leads_nowhere_says_why(target: str, host: str, status: int, words: str) -> None:
    with pytest.raises(Refusal, match=words) as refused:
        at(target, host)
    assert refused.value.status == status


def test_the_form_is_named_by_the_address_or_else_by_what_is_accepted() -> None:
    browser = "text/html,application/xhtml+xml,application/xml;q=0.9,image/webp,*/*;q=0.8"
    assert read_form({}, "").form is read_form({}, browser).form is Form.PLAIN
    assert read_form({"format": "car"}, "application/vnd.ipld.raw").form is Form.CAR
    assert read_form({}, "text/plain;q=0.1, application/vnd.ipld.raw").form is Form.RAW
    assert read_form({}, "text/html, application/vnd.ipld.car;q=0.5").form is Form.PLAIN
    asked = read_form({}, "application/vnd.ipld.car; version=1; order=dfs; dups=y")
    assert (asked.form, asked.is_named, read_car({}, asked.parameters)) == (Form.CAR, False, CarWanted(has_repeats=True))
    assert read_car({"car-dups": "n"}, asked.parameters) == CarWanted()
    assert read_car({"entity-bytes": "-5:*"}, {}) == CarWanted("entity", (-5, None))
    for fields in ({"car-version": "2"}, {"dag-scope": "some"}, {"entity-bytes": "1-2"}, {"car-order": "bfs"}):
        with pytest.raises(Refusal):
            read_car(fields, {})
    with pytest.raises(Refusal, match="unknown format 'zip'"):
        read_form({"format": "zip"}, "").require_known()


def test_the_bytes_of_an_entity_are_clipped_to_it() -> None:
    spans = {(0, None): (0, 100), (10, 19): (10, 20), (-5, None): (95, 100), (-999, -3): (0, 98), (90, 999): (90, 100)}
    assert {asked: span_of(asked, 100) for asked in spans} == spans
    assert span_of((100, None), 100) == span_of((5, 4), 100) == span_of((0, None), 0) == (0, 0)


def test_a_range_is_what_the_header_says_or_the_whole() -> None:
    def read(text: str, if_range: str = "", size: int = 31) -> tuple[int, int] | None:
        return read_range(text, if_range, '"e"', size)

    assert read("bytes=6-16") == read("bytes=6-16,0-4") == read("bytes=6-16", '"e"') == (6, 17)
    assert (
        read("bytes=-3") == (28, 31) and read("bytes=-99") == (0, 31) and read("bytes=30-") == read("bytes=30-99") == (30, 31)
    )
    for whole in ("bytes=-", "bytes=9-3", "lines=1-2", "bytes=a-b", "bytes=1", "bytes=٣-"):
        assert read(whole) is None
    assert read("bytes=6-16", '"other"') is None, "what the client has is of another file"
    assert read("bytes=0-", size=0) is read("bytes=-1", size=0) is read("bytes=") is None
    assert read("BYTES=,99-, 6-16") == (6, 17) and read("bytes=30-" + "9" * 30) == (30, 31)
    for beyond in ("bytes=31-", "bytes=-0", "bytes=31-32,40-"):
        with pytest.raises(RangeOutside):
            read(beyond)


def test_headers_carry_names_and_tags_as_they_are_meant() -> None:
    assert disposition("inline", "testтест.pdf") == (
        "inline; filename=\"test____.pdf\"; filename*=UTF-8''test%D1%82%D0%B5%D1%81%D1%82.pdf"
    )
    assert disposition("attachment", 'a/../"b"\r\nSet-Cookie: x') == (
        "attachment; filename=\"a.._b_Set-Cookie: x\"; filename*=UTF-8''a..%22b%22Set-Cookie%3A%20x"
    )
    assert disposition("attachment", "\r\n") == "attachment"
    for known in ('"a"', 'W/"a"', '"x", "a"', "*"):
        assert lists_etag(known, '"a"') and lists_etag(known, 'W/"a"')
    assert not lists_etag('"b"', '"a"')


def test_a_file_has_the_type_of_its_name_else_of_its_beginning() -> None:
    names = {"a.HTML": "text/html", "x.tar.gz": "application/gzip", "app.mjs": "text/javascript"}
    names |= {"a.atom": "application/atom+xml", "a.epub": "application/epub+zip", "a.mpd": "application/dash+xml"}
    assert {name: type_by_name(name) for name in names} == names
    assert type_by_name("README") is type_by_name(".html") is type_by_name("a.unheardof") is None
    starts = {
        b"\x89PNG\r\n\x1a\n": "image/png",
        b"RIFF\x00\x00\x00\x00WEBP": "image/webp",
        b"\x00\x00\x00\x18ftypmp42": "video/mp4",
        b"\n <!DOCTYPE html>": "text/html",
        b"<!-- saved from\n a site -->\n<HTML lang=en>": "text/html",
        "<html>".encode("utf-16"): "text/html",
        b"<header>a fragment": "text/plain",
        b'<?xml version="1.0"?><svg/>': "image/svg+xml",
        b'<?xml version="1.0"?><feed><svg/>': "text/xml",
        b"ID3 tags explained": "text/plain",
        "Grüße".encode(): "text/plain",
        b"": "text/plain",
        b"ab\x00": "application/octet-stream",
    }
    assert {start: type_by_start(start) for start in starts} == starts


@pytest.mark.parametrize(
    ("type_", "start", "charset"),
    [
        ("text/html", "<p>ü".encode()[:-1], "; charset=utf-8"),
        ("text/html", b"<meta charset='UTF-8'>", "; charset=utf-8"),
        ("text/html", b'<META http-equiv="Content-Type" content="text/html; charset=ISO-8859-1">', ""),
        ("text/xml", b'<?xml version="1.0" encoding="Shift_JIS"?>', ""),
        ("text/css", b'@charset "iso-8859-15";', ""),
        ("text/csv", "Grüße".encode("latin-1"), ""),
        ("text/plain", b"<meta charset=latin1>", "; charset=utf-8"),
        ("text/plain", "a".encode("utf-16"), "; charset=utf-16"),
        ("image/png", b"", ""),
    ],
)
def test_text_is_labelled_utf8_only_if_it_may_be(type_: str, start: bytes, charset: str) -> None:
    assert with_charset(type_, start) == type_ + charset


RULES = """# moved
/one /two\r
/posts/:year/:name /articles/:name?year=:year&page=1 302

  /help/* https://example.org/:splat 308
/gone/* /410.html 410 # for good
/wiki* /:splat#top
/café /cafe 302!
/* /index.html 200"""


@pytest.mark.parametrize(
    ("path", "query", "turn"),
    [
        ("one", "", ("/two", 301)),
        ("one", "a=%20b", ("/two?a=%20b", 301)),
        ("wiki/example.org", "", ("/example.org#top", 301)),
        ("wikis/a", "flag", ("/s/a?flag#top", 301)),
        ("café", "", ("/cafe", 302)),
        ("posts/2022/a&b ü", "page=7", ("/articles/a%26b%20%C3%BC?year=2022&page=7", 302)),
        ("help/a/b", "", ("https://example.org/a/b", 308)),
        ("help", "", ("https://example.org/", 308)),
        ("gone/x/y", "", ("/410.html", 410)),
        ("one/more", "", ("/index.html", 200)),
    ],
)
def test_the_first_rule_of_a_site_that_fits_holds(path: str, query: str, turn: tuple[str, int]) -> None:
    for encoding in ("utf-8", "utf-8-sig", "utf-16"):
        found = find_rule(parse_rules(RULES.encode(encoding)).rules, path.encode().split(b"/"), query, has_slash=False)
        assert (found and (found[1], found[0].status)) == turn


@pytest.mark.parametrize(
    "line",
    [
        *(b"/a /b 999", b"/a /b 3010", b"/a", b"/:x/:x /b", b"/*/a /b", b"a /b", b"/caf\xe9 /b", b"/a?x /b"),
        *(b"/a javascript:alert(1)", b"/a https://b.c 200", b"/a /b 302 Country=us", b"/a id=:id /b", b"https://a.b/* /c"),
        *(b"/a 302", b"/* 200!", b"/a www.example.org", b"/a ../b 200", b"/a /b/../c 404"),
    ],
)
def test_an_unusable_rule_is_reported_and_the_others_apply(line: bytes) -> None:
    found = parse_rules(b"# caf\xe9\n" + line + b"\n/c /d?e=f")
    assert found.rules == (Rule(("c",), "/d?e=f"),)
    assert len(found.problems) == 1 and found.problems[0].startswith("line 2 is skipped: ")


def test_an_oversized_rules_file_is_reported() -> None:
    found = parse_rules(b"/a /b\n" + b" " * (RULES_BYTES_MAX - 12) + b"/c /cut-off\n/d /e")
    assert found.rules == (Rule(("a",), "/b"),)
    assert found.problems[0].startswith("line 2 and all after it are skipped") and "cannot exceed" in found.problems[0]


@pytest.mark.parametrize("ending", [".", ").", "%E2%80%9D,", "%3E"])
def test_punctuation_after_a_link_is_dropped(ending: str) -> None:
    link = f"/ipfs/{V1}"
    assert read_address(link + ending, "localhost:8080", ["localhost"]) == Redirect(link, 302)
