"""The gateway behind a reverse proxy, including real nginx with the manual's configuration."""

from __future__ import annotations

import random
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import aiohttp
import pytest

from dds.gateway.names import Names
from dds.primitives.cid import CID, cid_of, cid_text
from dds.primitives.errors import ConfigError
from dds.primitives.units import KIB
from dds.runtime.proxies import Proxies
from tests.support.content.content_dags import stored
from tests.support.network.gateway_kit import ContentsHere, Got, all_blocks, browsing
from tests.support.network.nginx import configuration_in, needs_nginx, running_nginx
from tests.support.patience import HANG_S

MANUAL = Path(__file__).parents[3] / "docs" / "manual" / "gateway.md"

FILM = random.Random(1).randbytes(600 * KIB)
STORE_A, ROOT_A = stored({b"a.bin": FILM[: 99 * KIB], b"index.html": b"site A", b"film.mp4": FILM}, chunk_bytes=100 * KIB)
STORE_B, ROOT_B = stored({b"index.html": b"site B"})
BLOCKS = all_blocks([STORE_A.blocks, STORE_B.blocks])
A, B = cid_text(ROOT_A.cid), cid_text(ROOT_B.cid)
HOST_A, HOST_B = f"{A}.ipfs.example.net", f"{B}.ipfs.example.net"
DOMAINS = ("example.net", "localhost")


class BrokenAtTheEnd(ContentsHere):
    """The film's last block is missing until `repair`."""

    def __init__(self) -> None:
        super().__init__({cid: block for cid, block in BLOCKS.items() if cid != cid_of(FILM[-100 * KIB :])})

    def repair(self) -> None:
        self.blocks = BLOCKS


async def test_forwarded_headers_count_only_from_trusted_proxies() -> None:
    contents = ContentsHere(BLOCKS)
    async with browsing(contents, domains=DOMAINS) as browser:
        for proto, scheme in (("https", "https"), ("https, https", "https"), ("HTTPS,http", "https"), ("http", "http")):
            moved = await browser.get(f"/ipfs/{A}", X_Forwarded_Host=f"{HOST_B}, example.net", X_Forwarded_Proto=proto)
            assert moved.headers["Location"] == f"{scheme}://{HOST_A}/"
            assert {"X-Forwarded-Host", "X-Forwarded-Proto"} <= set(moved.headers["Vary"].split(", "))
        assert (await browser.get("/", X_Forwarded_Host=HOST_B)).text == "site B"
        assert (await browser.get("/", host=HOST_A, X_Forwarded_Host=HOST_B)).text == "site A"
        assert "DDS gateway" in (await browser.get("/", host="example.net", X_Forwarded_Host=HOST_B)).text
        moved = await browser.get(f"/ipfs/{A}", host="example.net", X_Forwarded_Host="example.net:81")
        assert moved.headers["Location"] == f"http://{HOST_A}:81/"
    async with browsing(contents, domains=DOMAINS, proxies=Proxies(["10.0.0.0/8"])) as browser:
        assert "DDS gateway" in (await browser.get("/", X_Forwarded_Host=HOST_B)).text
        moved = await browser.get(f"/ipfs/{A}", host="example.net", X_Forwarded_Proto="https")
        assert moved.headers["Location"] == f"http://{HOST_A}/"
    with pytest.raises(ConfigError, match="invalid trusted proxy"):
        Proxies(["proxy.test"])


@asynccontextmanager
async def nginx(configuration: str, directory: Path, gateway_port: int) -> AsyncIterator[Callable[..., Awaitable[Got]]]:
    replaced = {"127.0.0.1:8080": f"127.0.0.1:{gateway_port}", "/var/cache/nginx-dds": "cache", "/etc/ssl/example.net": "."}
    timeout = aiohttp.ClientTimeout(HANG_S)
    async with running_nginx(configuration, directory, replaced) as port, aiohttp.ClientSession(timeout=timeout) as session:

        async def get(host: str, path: str = "/", method: str = "GET", **headers: str) -> Got:
            named = {"Host": host} | {name.replace("_", "-"): value for name, value in headers.items()}
            url = f"https://127.0.0.1:{port}{path}"
            async with session.request(method, url, headers=named, ssl=False, allow_redirects=False) as response:
                return Got(response.status, response.headers, await response.read())

        yield get


@needs_nginx
async def test_the_manuals_nginx_configuration_caches_the_right_things(tmp_path: Path) -> None:
    contents, denied = ContentsHere(BLOCKS), set[CID]()
    async with (
        browsing(
            contents, domains=DOMAINS, names=Names(tmp_path), refused=lambda cid: (410, "no") if cid in denied else None
        ) as gateway,
        nginx(configuration_in(MANUAL), tmp_path, gateway.port) as get,
    ):
        moved = await get("example.net", f"/ipfs/{A}", X_Forwarded_Proto="http")
        assert moved.headers["Location"] == f"https://{HOST_A}/"
        assert (await get(HOST_A, X_Forwarded_Host=HOST_B)).text == "site A"
        for _ in range(2):
            first, second = await get(HOST_A), await get(HOST_B)
            assert (first.text, second.text) == ("site A", "site B")
        assert first.headers["X-Cache"] == second.headers["X-Cache"] == "HIT"
        assert (await get(HOST_A, If_None_Match=first.headers["ETag"])).status == 304
        assert (await get(HOST_A, Accept="application/vnd.ipld.raw")).body == STORE_A.blocks[ROOT_A.cid]
        block = {"Accept": "application/vnd.ipld.raw"}
        for path, askers in ("/?browser-first", ({"Sec_Fetch_Mode": "cors"}, block)), ("/?tool-first", (block, {})):
            for asker in askers * 2:
                assert ((await get(HOST_A, path, **asker)).body == b"site A") == (asker is not block)

        assert (await get(HOST_A, "/film.mp4", "HEAD")).headers["Content-Length"] == str(len(FILM))
        assert (await get(HOST_A, "/film.mp4", Range="bytes=-5")).body == FILM[-5:]
        assert cid_of(FILM[: 100 * KIB]) not in contents.asked, "neither fetched the whole file"

        for cid, text in ((A, "site A"), (B, "site B")):
            (tmp_path / "site.test").write_text(cid)
            assert (await get("site-test.ipns.example.net")).text == text
        denied.add(ROOT_A.cid)
        assert (await get(HOST_A, "/film.mp4")).status == 410


@needs_nginx
@pytest.mark.parametrize("is_careless", [False, True])
async def test_nginx_caches_neither_a_truncated_archive_nor_another_site(tmp_path: Path, is_careless: bool) -> None:
    """The careless configuration has nginx's defaults: HTTP/1.0, a cache key without the host, visitors' headers passed on."""
    configuration, contents = configuration_in(MANUAL), BrokenAtTheEnd()
    if is_careless:
        configuration = re.sub(r"proxy_(http_version|set_header|cache_key) .*", "", configuration)
    async with browsing(contents, domains=DOMAINS) as gateway, nginx(configuration, tmp_path, gateway.port) as get:
        path = "/?format=tar" if not is_careless else f"/ipfs/{A}?format=tar"
        with suppress(aiohttp.ClientError):
            assert (await get(HOST_A, path)).status == 502, "unless the download breaks, the reset overtook the headers"
        contents.repair()
        for cache in ("MISS", "HIT"):
            archive = await get(HOST_A, path)
            assert FILM in archive.body and archive.headers["X-Cache"] == cache
        await get(HOST_A, X_Forwarded_Host=HOST_B)
        assert (await get(HOST_A)).text != "site B"
