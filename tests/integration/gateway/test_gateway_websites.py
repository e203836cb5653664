"""Websites as generators and other hosts leave them, and HTTP as browsers and caches speak it."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

from dds.gateway.names import Names
from dds.primitives.cid import cid_text
from tests.support.content.content_dags import Tree, stored
from tests.support.network.gateway_kit import ContentsHere, Got, browsing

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
        status, text = await shown(get, "/missing")  # a case of the conformance suite
        assert status == 500 and text.startswith("could not parse _redirects: line 1")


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
