"""Python and `dds get` read every link that DDS hands out, from the nodes. No host in these links exists."""

import asyncio
import json
import random
from dataclasses import replace

import fsspec
import pytest

from dds import Client, FormatError, InputError, NotFoundError, UnavailableError
from dds.client.target_links import to_look_up
from dds.primitives.cid import cid_of, cid_text
from dds.primitives.ids import account_text
from dds.primitives.ipns_names import peer_text, read_key
from dds.primitives.units import MIB
from dds.storage.homes.home import Home, private_directory, write_client_config
from dds.wire.labels import blob_label
from tests.e2e.devnet_cli import Program
from tests.integration.gateway.test_gateway_names import Zone
from tests.integration.gateway.test_uploads import ANYONE, FIRST, digest, gateway, lie
from tests.support.ledger.ledger_desk import CREATOR, STRANGER
from tests.support.network.node_sites import home_of
from tests.support.network.paid_network import paid_network

PHOTO, FILM = b"\xff\xd8\xff\xe0" + random.Random(1).randbytes(50_000), random.Random(2).randbytes(MIB + 5)
PAGE, HASH = b"<p>A page", digest(b"nobody has this")


def member(paid, name, key=None):
    return home_of(paid.directory / name, paid.nodes, key, paid.desk.home.client_config().ledger)


async def dds(home, *words, code=0):
    await asyncio.to_thread(Program(home.root).run, *words, code=code)


async def read_alike(client, home, link, expected):
    assert await client.read(link) == expected, link
    out = home.root.parent / "out"
    await dds(home, "get", link, "-o", out, "--force")
    assert out.read_bytes() == expected, link


@pytest.mark.parametrize(
    "text",
    [
        f"photos/{HASH}.jpg",
        HASH[:-1],
        f"{HASH}0",
        "blog.test/a",
        "https://gw.test/ipfs/bafy",
        "https://bafy.ipfs.gw.test/",
        "s3://a/b",
    ],
)
def test_names_and_damaged_links_are_not_looked_up(text):
    assert to_look_up(text) is None


async def test_links_to_content_and_sites(tmp_path):
    zone = Zone({"_dnslink.broken.test.": [], "_dnslink.loop.test.": ['"dnslink=/ipns/loop.test"']})
    server, _ = await asyncio.get_running_loop().create_datagram_endpoint(lambda: zone, local_addr=("127.0.0.1", 0))
    async with paid_network(tmp_path, 4) as paid:
        async with Client(member(paid, "owner", CREATOR).root) as owner:
            site = await owner.publish({"a b/page.html": PAGE}, "blog", max_cost="1")
            secret = await owner.put({"page.html": PAGE, "other": "more"}, private=True, max_cost="1")
            share = await owner.share(f"{secret.link}/page.html", max_cost="1")
        cid, name, path = site.stored.content, site.address.removeprefix("/ipns/"), "a%20b/page.html"
        home = member(paid, "reader")
        (private_directory(home.names_dir) / "filed.test").write_text(f"/ipfs/{cid}/a b")
        zone.texts["_dnslink.blog.test."] = [f'"dnslink={site.address}"']
        async with Client(home.root) as client:
            for link in (
                *(f"{cid}/a b/page.html", f"dds://{cid}/{path}", f"ipfs://{cid}/{path}"),
                *(f"https://gw.test/ipfs/{cid}/{path}", f"https://{cid}.ipfs.gw.test/{path}"),
                *(f"{secret.link}/page.html", f"https://gw.test/open/{secret.link}/page.html"),
                *(share.link, f"https://gw.test/ipfs/{share.link}"),
                *(f"{site.address}/a b/page.html", f"ipns://{name}/{path}", f"ipns://{peer_text(read_key(name))}/{path}"),
                *(f"https://gw.test/ipns/{name}/{path}", f"https://{name}.ipns.gw.test/{path}", "https://filed.test/page.html"),
            ):
                await read_alike(client, home, link, PAGE)
            assert await client.read(share) == PAGE and (await client.audit(site)).ok
            with pytest.raises(InputError, match='set dns = "system"'):
                await client.read(f"https://blog.test/{path}")
        assert not zone.asked

        resolver = f"127.0.0.1:{server.get_extra_info('sockname')[1]}"
        write_client_config(home.config_file, replace(home.client_config(), dns=resolver))
        async with Client(home.root) as client:
            for start in (
                "https://blog.test",
                "ipns://blog.test",
                "https://gw.test/ipns/blog.test",
                "https://blog-test.ipns.gw.test",
            ):
                await read_alike(client, home, f"{start}/{path}?utm=1", PAGE)
            assert await client.resolve("https://blog.test/") == cid
            for link, error, told in (
                ("https://s3.test/bucket/key", InputError, "only from its S3 server"),
                ("https://broken.test/", UnavailableError, "DNS lookup of broken.test failed"),
                ("https://loop.test/", FormatError, "does not lead to content"),
            ):
                with pytest.raises(error, match=told):
                    await client.read(link)
        (private_directory((own := paid.directory / "owner") / "names") / "evil.test").write_text(secret.content)
        await dds(Home(own), "rm", "https://evil.test/", "--yes", code=2)
    server.close()


async def test_links_to_uploads(tmp_path):
    async with paid_network(tmp_path, 4) as paid:
        async with gateway(paid, "operator", ANYONE) as at:
            described = [json.loads((await at.upload(FIRST, each)).body) for each in (PHOTO, FILM)]
        await lie(paid, blob_label(bytes.fromhex(digest(FILM))), cid_of(PHOTO))
        await lie(paid, blob_label(bytes.fromhex(HASH)), cid_of(PAGE))
        home = member(paid, "reader")
        async with Client(home.root) as client:
            for data, row in zip((PHOTO, FILM), described, strict=True):
                for link in row["sha256"], row["url"], f"https://gw.test/{row['sha256']}", f"{row['sha256'].upper()}.jpg":
                    await read_alike(client, home, link, data)
                assert await client.resolve(row["url"]) == (await client.stat(row["sha256"])).content == row["cid"]
                assert (await client.share(row["url"])).link == row["cid"]
                system = fsspec.filesystem("dds", home=home.root, skip_instance_cache=True)
                assert await asyncio.to_thread(system.cat_file, f"dds://{row['sha256']}", 1, 9) == data[1:9]
                await system.close()
            await dds(home, "get", described[0]["url"], "-o", f"{tmp_path}/")
            assert (tmp_path / f"{digest(PHOTO)}.jpg").read_bytes() == PHOTO
            with pytest.raises(NotFoundError, match="no node has an upload"):
                await client.read(HASH)

        namesake = tmp_path / digest(PHOTO)
        namesake.write_bytes(PAGE)
        async with Client((owner := member(paid, "owner", STRANGER)).root) as client:
            await client.put(namesake, max_cost="1")
            assert await client.read(digest(PHOTO), at="now") == PAGE and await client.read(digest(PHOTO)) == PHOTO
            await dds(owner, "get", digest(PHOTO), "-o", tmp_path / "by-name")
            assert (tmp_path / "by-name").read_bytes() == PAGE
            await read_alike(client, owner, described[0]["url"], PHOTO)

        async with Client(member(paid, "late").root) as client:
            for node in paid.nodes[1:]:
                await node.stop()
            with pytest.raises(UnavailableError) as failed:
                await client.read(digest(b"perhaps on a node that is down"))
            assert not isinstance(failed.value, NotFoundError)


async def test_a_gateway_says_why_it_does_not_serve_a_blob(tmp_path):
    async with paid_network(tmp_path, 4) as paid:
        async with gateway(paid, "operator", ANYONE) as at:
            assert [(await at.upload(FIRST, each)).status for each in (PHOTO, FILM)] == [201, 201]
        for name, publishers in ("own", []), ("listing", [account_text(STRANGER.public)]):
            async with gateway(paid, name, only_own=True, publishers=publishers) as at:
                for data in PHOTO, FILM:
                    got = await at.get(f"/{digest(data)}.jpg")
                    assert got.status == 404 and "serves only its own" in got.text and "another gateway" in got.text, got.text
        async with gateway(paid, "open") as at:
            assert "no node has a blob" in (await at.get(f"/{HASH}")).text
            providers = f"/routing/v1/providers/{cid_text(cid_of(PAGE))}"
            assert json.loads((await at.get(providers)).body) == {"Providers": []}
            for node in paid.nodes:
                await node.stop()
            assert (await at.get(f"/routing/v1/providers/{cid_text(cid_of(PHOTO))}")).status == 503
            assert (await at.get(f"/{digest(FILM)}")).status in (502, 504)
