"""Which links get their own origin over HTTPS, where each origin costs a certificate, and what browsers make of the others."""

import asyncio
import gzip
import io
import os
import shutil
import subprocess
from contextlib import asynccontextmanager
from functools import partial

import aiohttp
import pytest
from playwright.async_api import async_playwright

from dds.client.results import PutOptions
from dds.gateway.certificates import RENEWABLE_MS, WEEK_MS, Certificates, certificate_route
from dds.gateway.configured import settings_of
from dds.gateway.interfaces import nothing_refused
from dds.gateway.names import Names
from dds.primitives.cid import cid_of, cid_text
from dds.runtime.caddyfile import caddyfile
from dds.runtime.ports import free_ports
from dds.storage.homes.server_config import GatewayConfig, gateway_config
from tests.integration.gateway.test_server_setup import Inline, ended
from tests.integration.gateway.test_uploads import ANYONE, FIRST, gateway
from tests.support.content.content_dags import stored
from tests.support.network.gateway_kit import Browser, ContentsHere, all_blocks, browsing
from tests.support.network.node_sites import home_of
from tests.support.network.paid_network import paid_network
from tests.support.patience import HANG_S

DOMAIN = "gw.test"
PAGE = b"<!doctype html><h1>page</h1>"
SVG = b'<svg xmlns="http://www.w3.org/2000/svg" width="7" height="7"><script>window.ran = origin</script></svg>'
INERT = {b"a.jpg": b"\xff\xd8\xff", b"a.mp4": b"film", b"a.mp3": b"ID3\x03", b"a.txt": PAGE, b"a.pdf": b"%PDF-"}
INERT |= {b"a.zip": b"PK", b"a.js": b"1", b"a.svg": SVG, b"unknown": b"\0\1"}


@asynccontextmanager
async def public(directory, *trees, limit=50):
    """Yields requests as a proxy with HTTPS passes them on, the trees' ContentIDs and the gateway's port."""
    made = [stored(tree, chunk_bytes=100_000) for tree in trees]
    contents = ContentsHere(all_blocks(store.blocks for store, _ in made))
    names = Names(directory)
    certificates = Certificates(directory / "certificates.json", limit, [DOMAIN])
    doors = {"tls-check": certificate_route([DOMAIN], names, contents, nothing_refused, bytes(34), certificates)}
    async with browsing(contents, domains=[DOMAIN], names=names, certificates=certificates, doors=doors) as browser:
        get = partial(browser.get, host=DOMAIN, X_Forwarded_Proto="https")
        yield get, [cid_text(root.cid) for _, root in made], browser.port


def is_sandboxed(got):
    policy = got.headers.get("Content-Security-Policy", "")
    return policy.startswith("sandbox") and "same-origin" not in policy and got.headers["X-Content-Type-Options"] == "nosniff"


async def test_only_a_page_is_sent_to_its_own_origin(tmp_path):
    own = b"/*\n Content-Type: text/html\n Content-Security-Policy: img-src *\n X-Robots-Tag: noindex"
    site = {b"index.html": PAGE, b"about.html": PAGE, b"bare": PAGE, b"feed.xml": b"<a/>", b"d": {b"index.html": PAGE}}
    site |= {**INERT, b"_headers": own, b"album": INERT, b"_redirects": b"/old /a.jpg\n/app/* /index.html 200"}
    async with public(tmp_path, site, PAGE) as (get, (cid, lone), _):
        for name, body in INERT.items():
            for link in (f"{cid}/{name.decode()}", f"{cid}/album/{name.decode()}?filename=a.html"):
                got = await get(f"/ipfs/{link}", Accept="text/html")
                assert (got.status, got.body, got.headers["X-Robots-Tag"]) == (200, body, "noindex") and is_sandboxed(got)
                assert ("html" in got.headers["Content-Type"]) == link.endswith("html")
        photo = cid_text(cid_of(INERT[b"a.jpg"]))
        for link in (photo, f"{lone}?download=true", *(f"{cid}?format={form}" for form in ("tar", "car", "raw"))):
            assert (got := await get(f"/ipfs/{link}")).status == 200 and is_sandboxed(got)
        assert f'href="/ipfs/{cid}/album/a.jpg"' in (await get(f"/ipfs/{cid}/album/")).text
        assert (await get(f"/ipfs/{cid}/old")).headers["Location"] == f"/ipfs/{cid}/a.jpg"
        assert (await get(f"/ipfs/{cid}/a.js", Service_Worker="script")).status == 400
        for link in (f"{cid}/missing.html", cid_text(cid_of(b"not stored"))):
            assert (await get(f"/ipfs/{link}")).status == 404
        assert not (tmp_path / "certificates.json").exists()

        for path in ("", "/", "/about?a=b", "/about/", "/bare", "/feed.xml", "/d", "/d/", "/app/route"):
            assert (await get(f"/ipfs/{cid}{path}")).headers["Location"] == f"https://{cid}.ipfs.{DOMAIN}{path or '/'}"
        assert (await get(f"/ipfs/{lone}")).headers["Location"] == f"https://{lone}.ipfs.{DOMAIN}/"
        assert (await get("/", host=f"{photo}.ipfs.{DOMAIN}")).body == INERT[b"a.jpg"], "as earlier releases redirected it"


async def test_other_sites_can_load_a_script_by_its_own_cid(tmp_path):
    async with public(tmp_path, b"console.log(1)") as (get, (cid,), _):
        got = await get(f"/ipfs/{cid}")
        assert got.headers["Content-Type"].startswith("text/plain") and "X-Content-Type-Options" not in got.headers
        assert got.headers["Content-Security-Policy"].startswith("sandbox")


async def test_a_page_whose_name_can_have_no_certificate_opens_in_a_sandbox(tmp_path):
    async with public(tmp_path, {b"index.html": PAGE}) as (get, (cid,), _):
        (tmp_path / (long := f"{'a' * 60}.test")).write_text(cid)
        for link in ("/ipfs/f015500063c68746d6c3e", f"/ipns/{long}/"):  # the first contains its bytes, <html>
            got = await get(link)
            assert got.status == 200 and got.headers["Content-Type"].startswith("text/html") and is_sandboxed(got)


async def test_links_spend_half_of_a_weeks_certificates_and_leave_the_rest_to_sites(tmp_path):
    pages = [{b"index.html": PAGE + b"%d" % number, b"about.html": b"about"} for number in range(60)]

    async def origins(get, links):
        answers = [await get(link) for link in links]
        assert all(
            got.status == 301
            or (got.body.startswith(PAGE) and is_sandboxed(got) and "max-age=0" in got.headers["Cache-Control"])
            for got in answers
        )
        return [got.headers["Location"].split("/")[2] for got in answers if got.status == 301]

    async with public(tmp_path, *pages) as (get, cids, _):
        links = [f"/ipfs/{cid}/" for cid in cids]
        promised = await origins(get, links)
        assert len(promised) == 25
        assert (await get(f"{links[-1]}about")).text == "about", "a site's rules apply in the sandbox"
        assert (await get(links[-1][:-1])).headers["Location"] == links[-1]
    async with public(tmp_path, *pages) as (get, _, _):
        assert await origins(get, links[::-1]) == promised[::-1], "the count outlives the gateway"
        visits = [(await get(f"/tls-check?domain={cid}.ipfs.{DOMAIN}")).status for cid in cids[25:]]
        assert visits == [200] * 10 + [429] * 25
        for number in range(12):
            (tmp_path / f"site{number}.test").write_text(cids[-1])
        sites = await origins(get, [f"/ipns/site{number}.test/" for number in range(12)])
        assert len(sites) == 10
        for host in (*promised, *sites, "site11.test", DOMAIN):
            assert (await get(f"/tls-check?domain={host}")).status == 200
    async with public(tmp_path, *pages, limit=0) as (get, _, _):
        assert len(await origins(get, links)) == 60


def test_a_certificate_counts_for_a_week_and_its_renewal_not_at_all(tmp_path, caplog):
    certificates = Certificates(tmp_path / "count", 4, ["gw.example.net"])
    promise = partial(certificates.promise, is_site=False)
    visited, unvisited, late, last = (f"{each}.ipfs.gw.example.net" for each in "abcd")
    assert promise(visited, 1) and promise(unvisited, 1) and certificates.allow(visited, 1, is_site=False)
    assert not promise(late, WEEK_MS) and "--wildcard" in caplog.text
    assert certificates.allow("elsewhere.org", WEEK_MS + 1, is_site=True)
    assert certificates.allow("blog.example.net", WEEK_MS + 1, is_site=True) and promise(late, WEEK_MS + 1)
    assert promise(visited, WEEK_MS + 1) and not promise(unvisited, WEEK_MS + 1)
    assert promise(late, RENEWABLE_MS + 1) and promise(last, RENEWABLE_MS + 1) and not promise(visited, RENEWABLE_MS + 1)
    (tmp_path / "count").write_text("{")
    assert promise(visited, 1)
    assert not Certificates(tmp_path / "missing" / "count", 4, ["example.net"]).promise(visited, 1, is_site=True)


async def test_private_links_uploads_and_unlisted_content_need_no_certificate(tmp_path):
    async with (
        paid_network(tmp_path, 4) as paid,
        gateway(paid, "own", ANYONE, domains=[DOMAIN], only_own=True, certificate_limit=2) as own,
        gateway(paid, "other", domains=[DOMAIN], only_own=True) as other,
    ):

        async def get(content, at=own):
            async with aiohttp.ClientSession() as session:
                browser = Browser(session, at.hosted.port)
                return await browser.get(
                    f"/ipfs/{cid_text(content)}", host=DOMAIN, X_Forwarded_Proto="https", Accept="text/html"
                )

        private = await own.client.put(io.BytesIO(PAGE), PutOptions(private=True))
        assert (await get(private.content)).headers["Location"] == f"/open/{cid_text(private.content)}"
        assert (await own.upload(FIRST, PAGE, **{"Content-Type": "text/html"})).status == 201
        assert "default-src 'none'" in (await get(cid_of(PAGE))).headers["Content-Security-Policy"]
        first, second = [(await own.client.put(io.BytesIO(PAGE + each), PutOptions())).content for each in (b"1", b"2")]
        assert [(await get(*each)).status for each in ((first, other), (first,), (second,))] == [404, 301, 200]


@asynccontextmanager
async def chromium_through_caddy(directory, port, **options):
    """Yields a tab, the gateway's public URL and Caddy's process."""
    http, https = free_ports(2)
    local = "local_certs", "skip_install_trust", "admin off", "default_bind 127.0.0.1", f"http_port {http}"
    config = GatewayConfig((DOMAIN,), port=port, https_port=https, caddy_option=local, **options)
    (directory / "Caddyfile").write_text(caddyfile(config, None))
    variables = {**os.environ, "XDG_DATA_HOME": str(directory), "XDG_CONFIG_HOME": str(directory)}
    start = partial(subprocess.Popen, ["caddy", "run", "--config", directory / "Caddyfile"], env=variables)
    with ended(start()) as caddy:
        async with async_playwright() as playwright:
            flags = ["--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND", "--ignore-certificate-errors"]
            browser = await playwright.chromium.launch(
                executable_path=shutil.which("chromium"), args=[*flags, "--no-proxy-server"]
            )
            tab = await browser.new_page()
            tab.set_default_timeout(HANG_S * 1000)
            async with asyncio.timeout(HANG_S):
                while not any(directory.glob(f"caddy/certificates/*/{DOMAIN}/*.json")):
                    await asyncio.sleep(0.05)
            yield tab, config.public_url(DOMAIN), caddy
            await browser.close()


def certified(directory):
    return {each.name for each in directory.glob("caddy/certificates/*/*")}


needs_programs = pytest.mark.skipif(
    not all(map(shutil.which, ("caddy", "chromium", "ffmpeg", "openssl"))), reason="needs Caddy, Chromium, ffmpeg and OpenSSL"
)


@needs_programs
async def test_chromium_opens_every_link_and_an_app_also_offline(tmp_path):
    film = "ffmpeg", "-v", "error", "-f", "lavfi", "-i", "color=s=16x16:d=1", "-f", "webm", "-"
    album = {b"a.svg": SVG, b"a.svgz": gzip.compress(SVG), b"a.webm": await asyncio.to_thread(subprocess.check_output, film)}
    worker = b"""oninstall = event => event.waitUntil(caches.open("app").then(saved => saved.addAll(["/", "/a.svgz"])));
        onfetch = event => event.respondWith(caches.match(event.request).then(saved => saved || fetch(event.request)));"""
    app = {b"index.html": PAGE + b'<img src="a.svgz"><script>navigator.serviceWorker?.register("sw.js")</script>'}
    app |= {b"sw.js": worker, **album}
    late = {b"index.html": PAGE + b'<script type="module" src="a.js"></script>', b"a.js": b"window.ran = origin"}
    async with (
        public(tmp_path, album, app, late, limit=2) as (_, (album_id, app_id, late_id), port),
        chromium_through_caddy(tmp_path, port) as (tab, url, caddy),
    ):
        await tab.goto(f"{url}/ipfs/{album_id}/a.webm")
        await tab.wait_for_function("() => document.querySelector('video').videoWidth === 16")
        await tab.goto(f"{url}/ipfs/{app_id}")
        await tab.evaluate("navigator.serviceWorker.ready.then(() => 0)")
        for link in (f"{album_id}/a.svgz", late_id):
            await tab.goto(f"{url}/ipfs/{link}")
            assert await tab.evaluate("ran") == "null"
            assert await tab.evaluate("() => { try { sessionStorage } catch (error) { return error.name } }") == "SecurityError"
        assert certified(tmp_path) == {DOMAIN, f"{app_id}.ipfs.{DOMAIN}"}

        caddy.kill()
        await asyncio.to_thread(caddy.wait)
        await (await tab.context.new_cdp_session(tab)).send("Network.clearBrowserCache")
        await tab.goto(url.replace("//", f"//{app_id}.ipfs."))
        assert await tab.inner_text("h1") == "page"
        assert await tab.evaluate("document.querySelector('img').naturalWidth") == 7


@needs_programs
async def test_caddy_serves_pages_with_the_operators_wildcard_certificate(tmp_path):
    (wildcard := tmp_path / "my wildcard").mkdir()
    create = "openssl req -x509 -newkey rsa:2048 -nodes -keyout privkey.pem -out fullchain.pem -subj /CN=wildcard -addext"
    names = f"subjectAltName=DNS:*.ipfs.{DOMAIN},DNS:*.ipns.{DOMAIN}"
    await asyncio.to_thread(subprocess.run, [*create.split(), names], cwd=wildcard, check=True)
    dds = Inline((home := home_of(tmp_path / "home", [])).root)
    setup = "gateway", "setup", "--dir", tmp_path / "units", "--wildcard"
    assert "fullchain.pem" in dds.error(*setup, tmp_path, DOMAIN, code=2)["message"]
    assert "*.ipfs.other.test" in dds.error(*setup, wildcard, "other.test", code=2)["message"]
    dds.json(*setup, wildcard, DOMAIN)
    config = gateway_config(home)
    async with (
        public(tmp_path, PAGE, limit=settings_of(config, home).certificate_limit) as (_, (cid,), port),
        chromium_through_caddy(tmp_path, port, wildcard=config.wildcard) as (tab, url, _),
    ):
        (tmp_path / "blog.test").write_text(cid)
        for link, origin in (f"/ipfs/{cid}", f"{cid}.ipfs."), ("/ipns/blog.test", "blog-test.ipns."):
            await tab.goto(url + link)
            assert await tab.evaluate("origin") == url.replace("//", f"//{origin}")
        await tab.goto(url.replace(DOMAIN, "blog.test"))
        assert certified(tmp_path) == {DOMAIN, "blog.test"} and not (tmp_path / "certificates.json").exists()
