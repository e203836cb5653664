"""The health checks follow real work, ignore clients' mistakes, and recover without traffic."""

import asyncio
from asyncio import to_thread
from contextlib import contextmanager

import pytest

from dds.client import read_probe, recent_work
from dds.client.buckets import journal
from dds.client.read import handles
from dds.client.write.unfinished import unfinished_puts
from dds.primitives.cid import cid_of, cid_text
from dds.primitives.units import MIB
from dds.transport.routes import refusal
from tests.integration.client.test_bucket_repair import lose
from tests.integration.gateway.test_uploads import ANYONE, FIRST, digest, gateway
from tests.support.network.bucket_kit import noise
from tests.support.network.paid_network import paid_network
from tests.support.network.s3_kit import Site, code, connect, machine
from tests.support.patience import HANG_S


@pytest.fixture(autouse=True)
def prompt_probes(monkeypatch):
    for name in "PAUSE_S_MIN", "PAUSE_S_MAX":
        monkeypatch.setattr(recent_work, name, 0)
    monkeypatch.setattr(recent_work, "ANSWER_S_MAX", HANG_S)
    monkeypatch.setattr(journal, "CHECK_S", 0.5)
    monkeypatch.setattr(handles, "RETRY_DEADLINE_S", 0.1)


class Refusing(dict):
    def get(self, route, handler):
        async def refuse(request):
            return refusal(500, "storage", "the disk has failed")

        return refuse


@contextmanager
def broken(nodes):
    for node in nodes:
        node.lies = Refusing()
    yield
    for node in nodes:
        node.lies = {}


@contextmanager
def without_spool(home):
    aside = home.spool_dir.rename(home.root / "aside")
    home.spool_dir.touch()
    yield
    (link := home.root / "link").symlink_to(aside)
    link.replace(home.spool_dir)  # in one step: a probe is running, and creates the directory if it is missing


async def until(checks, wanted):
    async with asyncio.timeout(HANG_S):
        while await checks() != wanted:
            await asyncio.sleep(0.1)


async def test_an_s3_server(tmp_path):
    async def checks():
        fetch = Site(hosted, None, None, paid).fetch
        return [(await to_thread(fetch, path))[0].status for path in ("/_health/writes", "/_health")]

    async with paid_network(tmp_path, 3) as paid, machine(paid, "writer") as hosted:
        store = hosted.store
        s3 = connect(hosted.port, hosted.default_key)
        await to_thread(s3.create_bucket, Bucket="media")
        for key in "abc":
            await to_thread(s3.put_object, Bucket="media", Key=key, Body=noise(key, 200_000))
        position = store.position
        assert await to_thread(code, s3.delete_bucket, Bucket="media") == "BucketNotEmpty"
        assert await checks() == [200, 200] and store.position == position, "a mistake costs no probe"

        lose(paid, store._client, store.piece(store.head("media", "c").extents[0].piece).pack, shares=(0, 1))
        assert await to_thread(code, s3.get_object, Bucket="media", Key="c") == "ServiceUnavailable"
        assert await checks() == [200, 200], "one lost object"

        with without_spool(store._client.home):
            assert await to_thread(code, s3.put_object, Bucket="media", Key="d", Body=bytes(70_000)) == "ServiceUnavailable"
            await to_thread(s3.put_object, Bucket="media", Key="small", Body=b"1")
            assert await checks() == [503, 200]
        await until(checks, [200, 200])

        with broken(paid.nodes[1:]):
            await until(checks, [503, 200])  # without any request
            for call in s3.put_object, s3.get_object:
                assert await to_thread(code, call, Bucket="media", Key="a") == "ServiceUnavailable"
            assert await checks() == [503, 503]
        await until(checks, [200, 200])
        await store.maintain()
        assert await store._packs.listed() <= {*store.packs(), *store.layers}, "the probe's pack is released"


async def test_a_gateway(tmp_path, monkeypatch):
    async def checks():
        return [(await one.get(path)).status for path in ("/healthz/writes", "/healthz")]

    async def recovered():
        """A probe reports health before it has stored its label, and a sweep spares one that is running."""
        await until(checks, [200, 200])
        await asyncio.gather(*(each._task for each in one.uploads.recent_work if each._task))

    photo = noise("photo", 600_000)
    async with paid_network(tmp_path, 4) as paid, gateway(paid, "writer", ANYONE) as one:
        assert (await one.upload(FIRST, photo)).status == 201
        assert b"413" in await one.answer_to_headers(FIRST, 3 * MIB)
        assert await one.delete(FIRST, b"unknown") == (await one.get(f"/ipfs/{cid_text(cid_of(b'unknown'))}")).status == 404
        assert await checks() == [200, 200]

        with without_spool(one.client.home):
            assert (await one.upload(FIRST, photo[:70_000])).status == 503
            assert await checks() == [503, 200]
        await recovered()

        with broken(paid.nodes):
            assert (await one.upload(FIRST, b"post")).status == 503
            assert await checks() == [503, 200]
            assert (await one.get(f"/{digest(photo)}")).status == 502
            assert await checks() == [503, 503]
        await recovered()
        assert await one.uploads.sweep() == 3, "the probes: a file, its label and a post"
        assert await one.listed(FIRST) == [digest(photo)] and not unfinished_puts(one.client.catalog)

        purse = one.client.network.purse
        with broken(paid.nodes[:1]):
            assert not await purse._try_pay(paid.nodes[0].node_id)
        assert (await one.get("/healthz/budget")).status == 503
        monkeypatch.setattr(read_probe, "UNPAID_S", 0)
        assert (await one.get("/healthz/budget")).status == 200
