"""A gateway that faces strangers: real apps' uploads, takedowns, limits, and the caches. Real nodes and a ledger."""

import asyncio
import io
import json
import random
import shutil
from dataclasses import replace

import aiohttp

from dds.client.replicated.heads.names import RECHECK_MS
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.client.sites.sites import publish
from dds.gateway.hosting import Settings, hosting
from dds.primitives.cid import cid_of, cid_text
from dds.primitives.units import KIB, MIB
from dds.protocol.erasure import DAY_MS
from dds.storage.homes.catalog_mode import CatalogMode, set_catalog_mode
from tests.e2e.devnet_cli import Program
from tests.integration.gateway.test_uploads import ANYONE, FIRST, SECOND, chunks, digest, gateway
from tests.support.ledger.ledger_desk import CREATOR
from tests.support.network.blossom_kit import Person
from tests.support.network.gateway_kit import Browser
from tests.support.network.node_sites import home_of
from tests.support.network.paid_network import paid_network
from tests.support.patience import HANG_S


def photo(seed, size=100 * KIB):
    return b"\xff\xd8\xff\xe0" + random.Random(seed).randbytes(size)


def paths(data):
    content = cid_text(cid_of(data))
    return f"/{digest(data)}.jpg", f"/ipfs/{content}", f"/ipfs/{content}?format=car", f"/page/blocks/{content}/{content}"


async def statuses(at, data):
    return {(await at.get(path)).status for path in paths(data)}


async def command(at, *words):
    await asyncio.to_thread(Program(at.client.home.root).run, *words)


async def mirror(at, who, data):
    return await at.ask(
        "PUT", "/mirror", json.dumps({"url": f"https://old.invalid/{digest(data)}.jpg"}), **who.token("upload", digest(data))
    )


async def test_apps_stream_and_mirror_within_the_quotas(tmp_path):
    policy, picture = replace(ANYONE, types=("image/*",), total_bytes_max=3 * MIB), photo(1)
    async with paid_network(tmp_path, 4) as paid, gateway(paid, "own", policy) as own:

        async def stream(data, path="/upload"):
            return await own.ask(
                "PUT", path, chunks(data), **FIRST.token("upload", digest(data)), **{"Content-Type": "image/jpeg"}
            )

        assert [(await stream(picture, path)).status for path in ("/media", "/upload")] == [404, 201]
        assert [(await stream(each)).status for each in (photo(2, 2 * MIB), b"<html><script>")] == [413, 415]
        assert [(await mirror(own, SECOND, each)).status for each in (picture, picture, photo(3))] == [201, 200, 404]
        assert await own.delete(FIRST, picture) == 200 and await own.uploads.sweep() == 0
        assert await own.listed(SECOND) == [digest(picture)] and await statuses(own, picture) == {200}
        large = photo(4, 3 * MIB // 2)
        with own.uploads.receiving(SECOND.key, 2 * MIB):  # declared, and never sent
            assert (await own.upload(FIRST, large)).status == 201
        assert await own.delete(FIRST, large) == 200
        large = photo(5, 3 * MIB // 2)
        assert (await own.upload(FIRST, large)).status == 507, "the deleted one is still paid for"
        await own.uploads.sweep()
        assert (await own.upload(FIRST, large)).status == 201
        async with gateway(paid, "stranger") as other:
            before = other.client.network.received_bytes()
            head = await other.ask("HEAD", f"/{digest(large)}.jpg")
            assert (head.status, head.headers["Content-Length"]) == (200, str(len(large)))
            assert other.client.network.received_bytes() - before < 200 * KIB


async def test_what_is_deleted_or_taken_down_leaves_every_route_and_gateway(tmp_path):
    page, illegal, deleted, kept = b"<!doctype html><script>alert(1)</script>", photo(1), photo(2), photo(3)
    async with paid_network(tmp_path, 4) as paid, gateway(paid, "stranger") as other:
        async with gateway(paid, "first", ANYONE) as first:
            for each in page, illegal, deleted, kept:
                assert (await first.upload(FIRST, each)).status == 201
                assert await statuses(first, each) == await statuses(other, each) == {200}
            for path, host in (paths(page)[1], "127.0.0.1"), ("/", f"{cid_text(cid_of(page))}.ipfs.localhost"):
                assert (await first.get(path, Host=host)).headers["Content-Security-Policy"].startswith("sandbox;")
            assert await first.delete(FIRST, deleted) == await first.delete(FIRST, page) == 200
            assert await statuses(first, deleted) == await statuses(first, page) == {404}
            assert await first.dds("refuse", f"https://media.example{paths(illegal)[0]}") == 0
            assert await statuses(first, illegal) == {410} and await first.listed(FIRST) == [digest(kept)]
            await first.uploads.sweep()
        async with gateway(paid, "second", ANYONE) as second:
            assert await statuses(second, illegal) == {410} and (await second.upload(SECOND, illegal)).status == 403
            shutil.copytree(other.client.home.cache_dir, paid.directory / "restarted" / "cache")
            async with gateway(paid, "restarted") as restarted:
                assert [(await restarted.get(paths(each)[1])).status for each in (page, illegal, deleted, kept)] == [
                    404,
                    404,
                    404,
                    200,
                ]
                assert (await second.upload(SECOND, deleted)).status == 201
                assert await statuses(restarted, deleted) == await statuses(second, deleted) == {200}


async def test_an_address_stands_for_the_uploads_that_it_has_signed_for(tmp_path):
    old, new, post, strangers = b"old feed", b"new feed", b"post", Person("stranger")
    async with paid_network(tmp_path, 4) as paid, gateway(paid, "own", replace(ANYONE, is_open=False)) as own:

        async def ask(method, data, tag):
            path, verb = ("/upload", "upload") if method == "PUT" else (f"/{digest(data)}", "delete")
            return (await own.ask(method, path, data, **FIRST.token(verb, digest(data), more=(tag,)))).status

        async def listed():
            return {each["sha256"] for each in json.loads((await own.get(f"/list/{FIRST.name}")).body)}

        assert await own.dds("admit", FIRST.key, f"ipns://{FIRST.name}", SECOND.name) == 0
        for sequence, feed in enumerate((old, new)):
            assert (await own.upload(FIRST, feed)).status == 201
            assert await own.publish(FIRST, FIRST.record(cid_text(cid_of(feed)), sequence)) == 200
        assert await own.delete(FIRST, old) == 200 and await own.dds("refuse", digest(old)) == 1, "its successor is served"

        assert await own.publish(SECOND, SECOND.record(cid_text(cid_of(new)), 1)) == 200
        assert await own.dds("block", SECOND.name, "--delete") == 1, "pointing to a blob proves nothing"
        assert await ask("PUT", post, strangers.name_tag(FIRST.key)) == 403 and await own.listed(FIRST) == [digest(new)]

        assert await ask("PUT", post, FIRST.name_tag()) == 201
        assert await listed() == {digest(new), digest(post)} and await own.listed(FIRST) == []
        assert await own.dds("refuse", digest(new), digest(old)) == 0
        assert await own.dds("block", FIRST.key) == 0 and await ask("PUT", b"more", FIRST.name_tag()) == 403
        assert await own.dds("admit", FIRST.key) == 0 and await own.dds("block", FIRST.name) == 0
        assert [await ask(method, post, FIRST.name_tag()) for method in ("PUT", "DELETE")] == [403, 200]


async def test_only_own_content_is_served_and_one_visitor_is_limited(tmp_path):
    log, picture = tmp_path / "requests.log", photo(1)
    async with (
        paid_network(tmp_path, 4) as paid,
        gateway(paid, "own", ANYONE, only_own=True, visitor_rate=2, request_log=log) as own,
    ):
        await own.client.put(io.BytesIO(b"the operator's"), PutOptions())
        assert (await own.upload(FIRST, picture)).status == 201
        async with gateway(paid, "stranger", only_own=True) as other:
            for each in picture, b"the operator's":
                assert (await statuses(own, each), await statuses(other, each)) == ({200}, {404})
            assert [(await at.get("/healthz/writes")).status for at in (own, other)] == [200, 503]
        visits = [("192.0.2.1", "/healthz")] * 3 + [("192.0.2.2", "/healthz"), ("192.0.2.1", paths(picture)[0])]
        assert [(await own.get(path, **{"X-Forwarded-For": who})).status for who, path in visits] == [200, 200, 429, 200, 200]
        assert 'dds_gateway_responses_total{status="4xx"} 1.0\n' in (await own.get("/metrics")).text
        assert [line["client"] for line in map(json.loads, log.read_text().splitlines()) if line["status"] == 429] == [
            "192.0.2.1"
        ]


async def test_half_of_the_read_limit_is_kept_for_own_content(tmp_path, monkeypatch):
    cached, new = photo(1), photo(2)
    async with paid_network(tmp_path, 4) as paid, gateway(paid, "own", ANYONE) as own, gateway(paid, "stranger") as other:
        assert [(await own.upload(FIRST, each)).status for each in (cached, new)] == [201, 201]
        assert await statuses(other, cached) == {200}
        for at in own, other:
            at.client.network.purse.pay_up_to(100, at.client.network.now_ms)
            monkeypatch.setattr(at.client.network.purse._book, "left", lambda limit: 49)
        assert [await statuses(*each) for each in ((own, new), (other, cached), (other, new))] == [{200}, {200}, {502}]
        assert "limit" not in (await other.get(paths(new)[1])).text and (await other.get("/healthz/budget")).status == 503


async def test_a_cached_response_is_neither_damaged_nor_older_than_its_lease(tmp_path, monkeypatch):
    picture = photo(1, 300 * KIB)
    async with paid_network(tmp_path, 4) as paid, gateway(paid, "own", ANYONE) as own, gateway(paid, "stranger") as other:
        await own.upload(FIRST, picture)
        async with asyncio.timeout(HANG_S):
            while "cache_hits_total 0" in (await other.get("/metrics")).text:  # the block is written in the background
                assert (await other.get(paths(picture)[0])).body == picture
        (file,) = other.client.home.cache_dir.rglob(cid_text(cid_of(picture)))
        for written in picture[:-1], picture[:-1] + b"x", picture:
            file.write_bytes(written)
            assert (await other.get(paths(picture)[0])).body == picture
        assert await own.delete(FIRST, picture) == 200 and await own.uploads.sweep() == 1
        assert (await other.get(paths(picture)[0])).status == 200
        tomorrow_ms = other.client.network.now_ms() + DAY_MS
        monkeypatch.setattr(other.client.network, "now_ms", lambda: tomorrow_ms)
        assert (await other.get(paths(picture)[0])).status == 404


async def test_the_parts_of_a_large_blob_go_with_it(tmp_path):
    deleted, illegal = films = photo(1, 3 * MIB // 2), photo(2, 3 * MIB // 2)
    async with paid_network(tmp_path, 4) as paid, gateway(paid, "own", replace(ANYONE, key_bytes_max=9 * MIB)) as own:

        async def parts():
            return [(await own.get(paths(each[:MIB])[1])).status for each in films]

        assert [(await own.upload(FIRST, each)).status for each in films] == [201, 201] and await parts() == [200, 200]
        assert await own.delete(FIRST, deleted) == 200 and await parts() == [404, 200]
        assert await own.dds("refuse", digest(illegal)) == 0 and await own.listed(FIRST) == []
        assert await parts() in ([404, 410], [404, 404])  # the sweep has begun
        await own.uploads.sweep()
        assert await parts() == [404, 404]


async def test_a_takedown_by_hash_holds_without_uploads_and_in_other_homes(tmp_path):
    film = photo(1, 3 * MIB // 2)
    async with paid_network(tmp_path, 4) as paid, gateway(paid, "stranger") as other:
        async with gateway(paid, "own", ANYONE) as own:
            blob = json.loads((await own.upload(FIRST, film)).body)
            link = f"/ipfs/{blob['cid']}"
            for options, status in ((), 410), (("--remove",), 200):
                await command(other, "gateway", "refuse", blob["url"], *options)
                assert (await other.get(link)).status == status
            assert await own.dds("refuse", blob["url"]) == 0
        home = home_of(paid.directory / "reader", paid.nodes, CREATOR, paid.desk.home.client_config().ledger)
        set_catalog_mode(home, CatalogMode.RESTORING)
        for each in own.client.home, home:
            async with (
                open_client(each) as client,
                hosting(client, each, Settings()) as port,
                aiohttp.ClientSession() as session,
            ):
                assert (await Browser(session, port).get(link)).status == 410


async def test_a_retry_shares_the_quota_of_its_stalled_upload(tmp_path):
    picture = photo(1)
    policy = replace(ANYONE, key_bytes_max=150 * KIB, total_bytes_max=150 * KIB)
    async with paid_network(tmp_path, 4) as paid, gateway(paid, "own", policy) as own:

        async def another(who):
            got = await own.ask("HEAD", "/upload", **who.token("upload", "0" * 64), **{"X-Content-Length": str(100 * KIB)})
            return got.status, "Retry-After" in got.headers

        with own.uploads.receiving(FIRST.key, len(picture), digest(picture)) as arrived:
            arrived(90 * KIB)
            assert [await another(who) for who in (FIRST, SECOND)] == [(429, True), (507, True)]
            assert (await own.upload(FIRST, picture)).status == 201
            arrived(10 * KIB)
        assert [await another(who) for who in (FIRST, SECOND)] == [(429, False), (507, False)]
        assert own.uploads.check(FIRST.key, 49 * KIB)


async def test_the_homes_gateway_obeys_at_once_and_shared_caches_within_an_hour(tmp_path):
    (folder := tmp_path / "site").mkdir()
    (folder / "shared").write_bytes(shared := photo(1))
    (folder / "secret").write_bytes(secret := photo(2))
    async with paid_network(tmp_path, 4) as paid, gateway(paid, "own", ANYONE) as own:
        old = cid_text((await publish(own.client, folder, "blog")).stored.content)
        (folder / "secret").unlink()
        site = (await publish(own.client, folder, "blog")).site
        links = [f"/ipfs/{old}/", f"/ipfs/{old}/secret", f"/ipfs/{old}?format=tar", *paths(secret)]
        for link in links:
            direct = await own.get(link)
            assert direct.headers["CDN-Cache-Control"].startswith("max-age=3600,")
            assert ("s-maxage" in direct.headers["Cache-Control"]) != link.startswith("/ipfs/")
            for more in {}, {"If-None-Match": direct.headers.get("ETag", "")}:
                proxied = (await own.get(link, Via="1.1 cache", **more)).headers["Cache-Control"]
                assert proxied.endswith("s-maxage=3600") and "stale" not in proxied
        await command(own, "rm", old, "--erase", "--yes")
        assert [(await own.get(link)).status for link in links] == [404] * len(links)
        assert await statuses(own, shared) == {200}
        assert not list(own.client.home.cache_dir.rglob(cid_text(cid_of(secret))))
        await command(own, "gateway", "refuse", "blog")
        assert (await own.get(f"{site.path}?format=ipns-record")).status == 410


async def test_a_site_stays_online_when_the_version_that_a_gateway_knows_is_erased_or_refused(tmp_path, monkeypatch):
    (folder := tmp_path / "site").mkdir()
    (folder / "same.txt").write_text("unchanged")
    async with paid_network(tmp_path, 4) as paid, gateway(paid, "own", ANYONE) as own, gateway(paid, "stranger") as other:

        async def published(text):
            (folder / "index.html").write_text(text)
            async with open_client(own.client.home) as client:  # the gateway's own session would tell its cache
                return await publish(client, folder, "blog", keep=1, ttl_s=3600)

        async def shown(at, name=""):
            got = await at.get(f"{first.site.path}/{name}")
            return got.status, got.text

        first = await published("one")
        assert await shown(own) == await shown(other) == (200, "one")
        second = await published("two")
        assert (await shown(own, "absent"))[0] == 404
        assert await shown(own) == (200, "one"), "a wrong path causes no lookup"
        await command(own, "rm", cid_text(first.stored.content), "--erase", "--yes")
        assert await asyncio.gather(shown(own), shown(own, "same.txt")) == [(200, "two"), (200, "unchanged")]
        await command(other, "gateway", "refuse", cid_text(first.stored.content))
        assert await shown(other) == (200, "two")

        await command(other, "gateway", "refuse", cid_text(second.stored.content))
        cache, lookups = other.client.heads.names, []
        resolve, now_ms = cache._resolve, other.client.network.now_ms()
        monkeypatch.setattr(cache, "_resolve", lambda name: lookups.append(name) or resolve(name))
        monkeypatch.setattr(cache, "_clock_ms", lambda: now_ms)
        for count in 1, 2:
            now_ms += RECHECK_MS
            assert {(await shown(other))[0] for _ in range(10)} == {410}
            assert len(lookups) == count
