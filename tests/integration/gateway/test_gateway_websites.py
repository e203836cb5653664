"""Websites as generators and other hosts leave them, and HTTP as browsers and caches speak it."""

from __future__ import annotations

import asyncio
import gzip
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from itertools import product
from pathlib import Path
from random import Random
from urllib.parse import quote

import pytest

from dds.client.read.opened import OpenedContent, open_content
from dds.content.header_rules import parse_headers
from dds.gateway.board import Board
from dds.gateway.compression import Compressor
from dds.gateway.names import Names
from dds.primitives.cid import CID, cid_text
from tests.support.content.content_dags import Tree, stored
from tests.support.network.gateway_kit import ContentsHere, Got, HeldHere, browsing

Get = Callable[..., Awaitable[Got]]
AXIOS = "application/json, text/plain, */*"


@asynccontextmanager
async def site(tree: Tree) -> AsyncIterator[tuple[Get, Get]]:
    """Requests to the site's own origin, and to the path gateway."""
    store, root = stored(tree, chunk_bytes=2000)
    async with browsing(ContentsHere(store.blocks)) as browser:
        cid = cid_text(root.cid)
        yield (
            partial(browser.get, host=f"{cid}.ipfs.localhost"),
            lambda path, **headers: browser.get(f"/ipfs/{cid}{path}", **headers),
        )


async def shown(get: Get, path: str, **headers: str) -> tuple[int, str]:
    got = await get(path, **headers)
    return got.status, got.headers.get("Location") or got.text


async def test_rules_written_for_another_host_apply_as_far_as_they_can() -> None:
    rules = "/old /new 301!\r\n/ /de 302 Language=de\r\n/blog* /news/:splat 302 # moved\r\n/api/* /data.json 200\r\n"
    async with site({b"_redirects": rules.encode("utf-8-sig"), b"data.json": b"[]"}) as (get, _):
        for accept in ("text/html", AXIOS, "application/json"):
            assert await shown(get, "/old", Accept=accept) == (301, "/new")
            assert await shown(get, "/blog/a/?format=webp", Accept=accept) == (302, "/news/a/?format=webp")
            assert await shown(get, "/api/users", Accept=accept) == (200, "[]")
            assert (await get("/missing", Accept=accept)).status == 404
        assert (await get("/old", Accept="application/vnd.ipld.raw")).status == 404
    async with site({b"_redirects": b"/old /new 301!"}) as (get, _):
        assert await shown(get, "/old") == (301, "/new")
        assert (await get("/missing")).status == 404


@pytest.mark.parametrize("line", ["/* index.html 200", "*\t./index.html\t200 # app", "/* index.html?a=b 200", "/*  /  200"])
async def test_a_fallback_applies_however_it_is_spelled(line: str) -> None:
    rules = f"/broken\r\n/a /b 999\r\n/old new/page\r\n{line}\r\n".encode("utf-8-sig")
    async with site({b"_redirects": rules, b"index.html": b"app", b"a.js": b"js"}) as (get, _):
        expected = {"/deep/route": (200, "app"), "/a": (200, "app"), "/a.js": (200, "js"), "/old": (301, "/new/page")}
        assert {path: await shown(get, path) for path in expected} == expected


async def test_a_forced_rule_hides_a_file_unless_an_earlier_rule_matches() -> None:
    rules = b"/old.html /new 301!\n/s/* /s/:splat 200\n/hidden/* /404.html 404!\n"
    rules += b"/d /d/ 301!\n/none.txt /x 200!\n/*.x /y\n/app/* /index.html 200!"
    tree: Tree = {b"_redirects": rules, b"index.html": b"home", b"404.html": b"lost", b"old.html": b"old", b"none.txt": b"text"}
    tree |= {b"s": {b"a.js": b"js"}, b"hidden": {b"a": b"a"}, b"d": {b"index.html": b"d"}, b"app": {b"a.js": b"js"}}
    async with site(tree) as (get, by_path):
        expected = {"/old.html": (301, "/new"), "/s/a.js": (200, "js"), "/hidden/a": (404, "lost"), "/app/a.js": (200, "home")}
        expected |= {"/d": (301, "/d/"), "/d/": (200, "d"), "/none.txt": (200, "text")}
        assert {path: await shown(get, path) for path in expected} == expected
        assert await shown(by_path, "/hidden/a") == (200, "a")


async def test_what_replaces_a_missing_file_is_not_kept_in_its_place(tmp_path: Path) -> None:
    rules = b"/moved /\n/img/* /none.png 200\n/v1/* /assets/:splat 200\n/gone/* /index.html 404\n/* /index.html 200"
    own = (
        b"/*\n\tCache-Control:\tmax-age=600,\timmutable\n/*.js\n Content-Type: text/javascript\n/me/*\n Cache-Control: no-store"
    )
    store, root = stored(
        {b"_redirects": rules, b"_headers": own, b"index.html": b"app", b"none.png": b"", b"assets": {b"a.js": b"js"}}
    )
    (tmp_path / "site.test").write_text(cid := cid_text(root.cid))
    async with browsing(ContentsHere(store.blocks), names=Names(tmp_path)) as browser:
        for get in (partial(browser.get, host=host) for host in ("site.test", f"{cid}.ipfs.localhost")):
            for path in ("/assets/a.js", "/v1/a.js"):
                assert (await get(path)).headers["Cache-Control"] == "max-age=600, immutable"
            script = await get("/assets/b.js")
            again = await get("/assets/b.js", If_None_Match=script.headers["ETag"])
            assert (script.text, script.headers["Content-Type"], again.status) == ("app", "text/html; charset=utf-8", 304)
            for got in (script, again, await get("/img/a.png"), await get("/gone/a.js")):
                assert got.headers["Cache-Control"] == "public, max-age=0, must-revalidate"
            assert (await get("/me/page")).headers["Cache-Control"] == "no-store"
        assert "max-age=0" in (await get("/moved")).headers["Cache-Control"]


async def test_web_files_have_the_types_that_browsers_require() -> None:
    types = {"a.mjs": "text/javascript", "a.wasm": "application/wasm", "a.webmanifest": "application/manifest+json"}
    types |= {"a.avif": "image/avif", "a.woff2": "font/woff2", "a.js.map": "application/json", "A.CSS": "text/css"}
    types |= {"A.JPG": "image/jpeg", "a.jfif": "image/jpeg", "plain.svgz": "image/svg+xml", "A.SVGZ": "image/svg+xml"}
    picture = b"<svg/>" + Random(0).randbytes(2000).hex().encode()
    async with site({name.encode(): picture for name in types} | {b"A.SVGZ": gzip.compress(picture)}) as ways:
        for get, accept in product(ways, ("*/*", AXIOS)):
            answers = {name: await get(f"/{name}", Accept=accept) for name in types}
            assert {name: got.headers["Content-Type"].partition(";")[0] for name, got in answers.items()} == types
            assert {got.body for got in answers.values()} == {picture}
            assert gzip.decompress((await get("/A.SVGZ?download=true")).body) == picture


async def test_a_file_varies_by_accept_only_for_programs_that_share_a_cache() -> None:
    async def varies(get: Get, **headers: str) -> set[str]:
        return {"Accept", "Sec-Fetch-Mode"} & set((await get("/", **headers)).headers["Vary"].split(", "))

    async with site({b"index.html": SCRIPT}) as (get, by_path):
        for _ in range(2):  # the second time from the response cache
            assert await varies(get, Via="cache") == await varies(by_path) == {"Accept", "Sec-Fetch-Mode"}
            assert await varies(get) == {"Sec-Fetch-Mode"}
            for each in (get, by_path):
                assert await varies(each, Via="cache", Sec_Fetch_Mode="cors") == {"Sec-Fetch-Mode"}
                assert "Accept" in await varies(each, Sec_Fetch_Mode="cors", Accept="application/vnd.ipld.raw")


async def test_a_missing_path_gets_its_html_file_or_the_nearest_404_page() -> None:
    tree: Tree = {b"404.html": b"lost", b"about.html": b"about", b"moved.html": b"", b"de": {b"404.html": b"weg", b"a": {}}}
    async with site({**tree, b"_redirects": b"/moved /about\n/about /404.html 404\n/broken /none 200"}) as (get, by_path):
        assert await shown(get, "/about") == (200, "about")
        assert await shown(get, "/moved") == (301, "/about")
        for path in ("/x", "/x/y/", "/about.html/x", "/broken"):
            assert await shown(get, path, Range="bytes=0-0", If_None_Match="*", Accept=AXIOS) == (404, "lost")
        assert await shown(get, "/de/a/b") == await shown(get, "/de/x") == (404, "weg")
        assert "there is no entry" in (await by_path("/about")).text


async def test_symbolic_links_are_followed_within_the_site() -> None:
    tree: Tree = {
        b"v2": {b"index.html": b"two", b"up.css": "../a.css"},
        b"v1": {b"index.html": "./../latest/index.html"},
        b"a.css": b"css",
        b"latest": "v2/",
        b"loop": "loop",
        b"above": "../a.css",
        b"absolute": "/a.css",
        b"dangling": "none",
        b"odd": {b"index.html": {}},
    }
    async with site(tree) as (get, by_path):
        assert await shown(get, "/latest") == (301, "/latest/")
        assert await shown(get, "/latest/") == await shown(get, "/v1/") == await shown(by_path, "/v1/") == (200, "two")
        assert (await get("/v1/")).headers["ETag"] == (await get("/v2/index.html")).headers["ETag"]
        assert await shown(get, "/latest/up.css") == (200, "css")
        assert await shown(by_path, "/latest/up.css") == (200, "../a.css")
        for name in ("loop", "above", "absolute", "dangling"):
            assert (await get(f"/{name}")).status == 404
        assert "Index of" in (await get("/odd/")).text


async def test_a_file_is_served_whatever_the_site_puts_in_the_query_or_accepts() -> None:
    latin = b"<p>" + b"x" * 1500 + "Grüße".encode("latin-1")
    async with site({b"a.png": b"png", b"old.html": latin, b"d": {"ü b.txt".encode(): b"text"}}) as (get, by_path):
        for query in ("format=webp", "uri=x", "a=1&" * 100):
            assert await shown(get, f"/a.png?{query}") == await shown(by_path, f"/a.png?{query}") == (200, "png")
        assert (await get("/d/?format=zip")).status == 400
        page = await get("/old.html", Accept="application/json")
        assert (page.body, page.headers["Content-Type"]) == (latin, "text/html") and "Content-Location" not in page.headers
        link = (await by_path("/d/")).text.partition("?filename=")[2].partition('"')[0]
        saved = await get(f"/a.png?filename={link}")
        assert saved.headers["Content-Disposition"].endswith("filename*=UTF-8''%C3%BC%20b.txt")


async def test_preconditions_and_ranges_follow_rfc_9110() -> None:
    async with site({b"a.bin": b"0123456789", b"empty.txt": b""}) as (get, _):
        tag = (await get("/a.bin")).headers["ETag"]
        cases = [
            ({"If_Match": f'"x", {tag}'}, 200),
            ({"If_Match": "*", "If_None_Match": f"W/{tag}"}, 304),
            ({"If_Match": f"W/{tag}"}, 412),
            ({"If_Match": '"x"', "If_None_Match": tag}, 412),
            ({"If_None_Match": '"a,*,b"'}, 200),
            ({"If_None_Match": tag, "Range": "bytes=99-"}, 304),
            ({"If_Modified_Since": "Fri, 01 Jan 2100 00:00:00 GMT"}, 200),
            ({"Range": "bytes=1-", "If_Range": tag}, 206),
            ({"Range": "bytes=1-", "If_Range": f"W/{tag}"}, 200),
            ({"Range": "bytes=1-", "If_Range": "Fri, 01 Jan 2100 00:00:00 GMT"}, 200),
            ({"Range": "bytes=99-, -2"}, 206),
        ]
        assert [(headers, (await get("/a.bin", **headers)).status) for headers, _ in cases] == cases
        assert await shown(get, "/empty.txt", Range="bytes=0-") == (200, "")


async def test_repeated_header_lines_are_one_list() -> None:
    store, root = stored(b"a")
    async with browsing(ContentsHere(store.blocks)) as browser:
        tags = [("If-None-Match", f'"{tag}"') for tag in ("x", cid_text(root.cid), "y")]
        async with browser.session.get(f"http://127.0.0.1:{browser.port}/ipfs/{cid_text(root.cid)}", headers=tags) as response:
            assert response.status == 304


async def test_a_redirect_under_a_name_expires_with_the_name(tmp_path: Path) -> None:
    store, root = stored({b"_redirects": b"/a /b"})
    (tmp_path / "site.test").write_text(cid_text(root.cid))
    async with browsing(ContentsHere(store.blocks), names=Names(tmp_path)) as browser:
        moved = await browser.get("/a", host="site.test")
        assert (moved.status, moved.headers["Cache-Control"]) == (301, "public, max-age=60")


async def test_a_page_wins_over_a_directory_of_its_name() -> None:
    tree: Tree = {b"index.html": b"home", b"404.html": b"lost", b"_next": {b"a.js": b""}, b"old": {b"index.htm": b"old"}}
    tree |= {b"both.html": b"file", b"both": {b"index.html": b"index"}, b"alone.html": b"alone"}
    names = ["blog", "v1.2", "[slug]", "grüße", "a b", "50%"]
    for name in names:
        tree |= {f"{name}.html".encode(): name.encode(), name.encode(): {b"first.html": b"first"}}
    async with site(tree) as (get, by_path):
        for name in [*names, "alone"]:
            assert await shown(get, f"/{quote(name)}") == (200, name)
            assert await shown(get, f"/{quote(name)}/?a=b") == (301, f"/{quote(name)}?a=b")
        expected = {"/both": (200, "file"), "/both/": (200, "index"), "/old": (301, "/old/"), "/old/": (200, "old")}
        expected |= {"/blog/first": (200, "first"), "/_next": (404, "lost"), "/_next/": (404, "lost")}
        assert {path: await shown(get, path) for path in expected} == expected
        assert (await by_path("/blog")).status == 301 and "Index of" in (await by_path("/blog/")).text
    async with site({b"404.html": b"a template", b"more": {}}) as (get, _):
        assert "Index of" in (await get("/")).text and "Index of" in (await get("/more/")).text


async def test_rules_apply_to_a_directory_without_an_index_and_spare_pages() -> None:
    rules = b"/en/a /en/a/\n/app/* /en/a 200\n/was/* /now 302!\n/* /en/:splat 302"
    async with site({b"_redirects": rules, b"en": {b"a.html": b"a"}, b"app": {}, b"was": {b"b.html": b""}}) as (get, _):
        expected = {"/": (302, "/en/"), "/a": (302, "/en/a"), "/en/a": (200, "a"), "/app/": (200, "a"), "/was/b": (302, "/now")}
        assert {path: await shown(get, path) for path in expected} == expected


HEADERS = b"""/*
  x-frame-options: DENY
  Set-Cookie: a=b; Domain=localhost
  X-Accel-Redirect: /internal
  Strict-Transport-Security: max-age=31536000
/:directory/*.js
  Cache-Control: public, max-age=31536000, stale-if-error=99999999
https://other.test/*
  X-Robots-Tag: noindex
/feed/
  Content-Type: application/atom+xml
  X-Frame-Options: SAMEORIGIN
  Cache-Control: public
  Link: </a>
  Link: </b>
  Link: </c>\x7fSet-Cookie: a=b
/*a*a*a*a*a*a*a*a*a*a*a*a*b
  Link: </slow>
"""
SCRIPT = b"".join(b"let a%d = 1;\n" % number for number in range(400))


async def test_a_site_sets_only_headers_that_stay_with_it(tmp_path: Path) -> None:
    assert [int(each.split()[1].rstrip(":")) for each in parse_headers(HEADERS).problems] == [3, 4, 5, 7, 8, 9, 16]
    store, root = stored({b"_headers": HEADERS, b"feed": b"", b"404.html": b"", b"s": {b"a.js": b"a"}})
    (tmp_path / "site.test").write_text(cid := cid_text(root.cid))
    async with browsing(ContentsHere(store.blocks), names=Names(tmp_path)) as browser:
        plain = (await browser.get(f"/ipfs/{cid}/s/a.js")).headers
        for host in ("site.test", f"{cid}.ipfs.localhost") * 2:
            script, feed, lost = [await browser.get(path, host=host) for path in ("/s/a.js", "/feed", f"/s/{'a' * 200}.js")]
            assert set(script.headers) - set(plain) == {"X-Frame-Options"} and script.headers["ETag"] != plain["ETag"]
            assert script.headers["Cache-Control"] == "public, max-age=3600" != lost.headers["Cache-Control"]
            told = [feed.headers[name] for name in ("Content-Type", "X-Frame-Options", "Cache-Control", "Link")]
            assert told == ["application/atom+xml", "SAMEORIGIN", "public, max-age=0", "</a>, </b>"]
            assert (lost.status, lost.headers["X-Frame-Options"]) == (404, "DENY")


async def test_text_is_compressed_for_those_who_take_it() -> None:
    large = Random(0).randbytes(150_000).hex().encode()
    async with site({b"a.js": SCRIPT, b"b.json": large, b"a.png": SCRIPT, b"404.html": SCRIPT}) as (get, by_path):
        for path, body in [("/a.js", SCRIPT), ("/b.json", large)] * 2:  # the second time from the caches
            packed, plain = [await get(path, Accept_Encoding=each) for each in ("br, GZIP;q=0.5", "gzip;q=0, *")]
            assert packed.body == plain.body == body and "Content-Encoding" not in plain.headers
            assert int(packed.headers["Content-Length"]) < 0.6 * len(body)
            assert (await get(path, method="HEAD")).headers["Content-Length"] == packed.headers["Content-Length"]
            again = await get(path, If_None_Match=(tag := packed.headers["ETag"]))
            assert (again.status, again.headers["ETag"]) == (304, tag)
            assert (await get(path, If_None_Match=tag, Accept_Encoding="identity")).status == 200
            part = await get(path, Range="bytes=1-3")
            assert (part.body, part.headers["ETag"]) == (body[1:4], plain.headers["ETag"])
            assert (await get(path, Range="bytes=1-3", If_Range=tag)).body == body
            assert all("Accept-Encoding" in each.headers["Vary"] for each in (packed, plain, again, part))
        codings = [
            got.headers.get("Content-Encoding") for got in (await get("/x"), await get("/a.png"), await by_path("/a.js"))
        ]
        assert codings == ["gzip", None, None]


async def opened(data: bytes) -> tuple[CID, OpenedContent]:
    store, root = stored(data, chunk_bytes=20_000)
    return root.cid, await open_content(HeldHere(ContentsHere(store.blocks), root.cid), "")


async def test_text_is_compressed_once_until_it_is_erased_or_refused() -> None:
    board, refusals, file = Board(), [], await opened(SCRIPT * 9)
    compressor = Compressor(board, refusals.__len__)
    (kept,) = set(await asyncio.gather(*(compressor.gzipped(*file) for _ in range(5))))
    board.announce(b"another object")
    for change in (lambda: board.announce(file[0]), lambda: refusals.append("one of its blocks")):
        assert await compressor.gzipped(*file) is kept
        change()
        assert await compressor.gzipped(*file) is not kept
        kept = await compressor.gzipped(*file)


async def test_slow_readers_cannot_hold_more_compressed_text_than_the_limit() -> None:
    compressor = Compressor(Board(), lambda: 0, bytes_max=25_000)
    files = [await opened(Random(seed).randbytes(10_000)) for seed in range(6)]
    held = [await compressor.gzipped(*file) for file in files]
    assert held.index(None) == 4
    held.clear()
    assert await compressor.gzipped(*files[-1]) is not None
