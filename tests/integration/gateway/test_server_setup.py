"""`dds gateway setup` and `dds s3 setup`: the files, the publishers, and the doctor's path through real Caddy."""

import asyncio
import gzip
import io
import os
import shutil
import socket
import ssl
import subprocess
from contextlib import closing, contextmanager, redirect_stderr, redirect_stdout

import boto3
import dns.message
import dns.rrset
import pytest

from dds.apps.cli.admin.doctor_servers import examine_servers
from dds.apps.cli.main import run
from dds.client.keys.build_keys import create_build_key, set_history_access
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.client.sites.sites import publish
from dds.node.node import open_node
from dds.primitives.cid import cid_text
from dds.primitives.ids import account_text
from dds.primitives.money import TOKEN
from dds.protocol.erasure import DAY_MS
from dds.runtime.ports import free_ports
from dds.s3.keys import Keys
from dds.storage.homes.home import Home, NodeConfig, private_directory, write_node_config
from dds.storage.homes.server_config import gateway_config
from tests.e2e.devnet_cli import Program, wait_until
from tests.integration.gateway.test_gateway_names import Zone
from tests.integration.gateway.test_uploads import ANYONE, FIRST, digest, gateway
from tests.support.ledger.ledger_desk import CREATOR, STRANGER
from tests.support.network.node_sites import home_of
from tests.support.network.paid_network import paid_network
from tests.support.patience import HANG_S

FRIEND = account_text(CREATOR.public)
OTHER = account_text(STRANGER.public)


class Inline(Program):
    """Runs short commands in this process."""

    def run(self, *argv, code=0):
        with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as errors:
            assert run(["--home", str(self.home), *map(str, argv)]) == code, out.getvalue() + errors.getvalue()
        return subprocess.CompletedProcess(argv, code, out.getvalue().encode(), errors.getvalue().encode())


def member(paid, name, key=None):
    return home_of(paid.directory / name, paid.nodes, key, paid.desk.home.client_config().ledger)


async def published(client, directory, text):
    directory.mkdir()
    (directory / "index.html").write_text(text)
    return await publish(client, directory, "blog")


def test_setup_keeps_earlier_options_and_writes_nothing_after_a_mistake(tmp_path):
    home = home_of(tmp_path / "home", [])
    dds = Inline(home.root)
    units = "--dir", tmp_path / "units", "--system"
    setup = "gateway", "setup", *units
    assert "DNS name" in dds.error(*setup, code=2)["message"]
    first = dds.json(*setup, "https://Example.test/", "--publisher", FRIEND, "--uploads", "listed", "--dns", "127.0.0.1")
    dds.json(*setup, "--publisher", OTHER, "--key-quota", "1GiB")
    saved = gateway_config(home)
    assert (saved.domain, saved.publisher, saved.uploads) == (("example.test",), (FRIEND, OTHER), "listed")
    assert home.client_config().public_gateways == ("https://example.test",)
    for wrong in "--publisher=" + FRIEND[:-1], "--key-quota=much", "--port=0", "a.test {", "--caddy-option=a\nb", "--user":
        dds.error(*setup, "--name", "new", wrong, code=2)
    assert gateway_config(home) == saved
    for wrong in ("example.test",), ("s3.test", "--term=soon"), ("s3.test", "--request-log=missing/log"):
        dds.error("s3", "setup", *units, *wrong, code=2)
    second = dds.json("s3", "setup", *units, "s3.test", "--class", "custom", "-k", 2, "-m", 2)
    written = dds.json("service", "install", *units)["units"]
    assert written == first["units"] + second["units"]
    if analyze := shutil.which("systemd-analyze"):
        assert "dds-" not in subprocess.run([analyze, "verify", *written], capture_output=True, text=True, check=True).stderr


async def test_only_the_names_of_listed_publishers_are_served_and_get_certificates(tmp_path, monkeypatch):
    async with paid_network(tmp_path, 4) as paid:
        async with gateway(paid, "friend", ANYONE) as friend:
            old = await published(friend.client, tmp_path / "old", "old")
            post = cid_text((await friend.client.put(io.BytesIO(b"a post"), PutOptions())).content)
            assert (await friend.upload(FIRST, b"an upload")).status == 201
            await set_history_access(friend.client, "blog", is_public=True)  # so its address stands for the old version too
            await create_build_key(friend.client, "blog", TOKEN, friend.client.home.client_config(), tmp_path / "ci")
        async with open_client(Home(tmp_path / "ci")) as builder:
            address = (await published(builder, tmp_path / "new", "new")).site.address
        site = ["blog.test", f"{address}.ipns.gw.test", f"{cid_text(old.stored.content)}.ipfs.gw.test"]
        hosts = [*site, f"{post}.ipfs.gw.test"]
        never = ["", "unknown.test", "bafkqaaa.ipfs.gw.test", f"a.{hosts[-1]}", "blog.test.ipns.gw.test", "../config.toml"]
        for listed, expected in (OTHER, []), (address, site), (FRIEND, hosts):
            async with gateway(paid, listed, only_own=True, publishers=[listed], domains=["gw.test"]) as at:
                (private_directory(at.client.home.names_dir) / "blog.test").write_text(f"/ipns/{address}")
                allowed = [
                    each for each in ("gw.test", *hosts, *never) if (await at.get(f"/tls-check?domain={each}")).status == 200
                ]
                assert allowed == ["gw.test", *expected]
                assert [(await at.get("/", Host=each)).status for each in hosts] == [
                    200 if each in expected else 404 for each in hosts
                ]
                assert (await at.get("/" + digest(b"an upload"))).status == (200 if listed == FRIEND else 404)
                if listed == FRIEND:
                    for node in paid.nodes:
                        await node.stop()
                    monkeypatch.setattr("dds.gateway.admission.LOOKUP_S", 0.1)
                    later_ms = at.client.network.now_ms() + 2 * DAY_MS
                    at.client.network.now_ms = lambda later_ms=later_ms: later_ms
                    assert (await at.get("/", Host=hosts[-1])).text == "a post", "the cache bridges an outage"


async def test_a_nodes_gateway_uses_the_file_and_does_not_take_the_uploads_back(tmp_path, caplog):
    async with paid_network(tmp_path, 4) as paid:
        home = member(paid, "operator", CREATOR)
        config = NodeConfig("node", home.client_config().network, roles=("gateway",), gateway_domains=("gw.test",))
        private_directory(home.node.root)
        write_node_config(home.node.config_file, config)
        (port,) = free_ports(1)
        options = "--dir", tmp_path / "units", "--port", port, "--uploads", "anyone", "--dns="
        said = await asyncio.to_thread(Inline(home.root).json, "gateway", "setup", *options)
        assert (said["url"], [each.rpartition("-")[2] for each in said["units"]]) == ("https://gw.test", ["node.service"])
        async with open_node(config, home.node) as node:
            await asyncio.to_thread(wait_until, lambda: node.health()["gateway"]["serving"])
            async with gateway(paid, "successor", ANYONE) as successor:
                await asyncio.to_thread(wait_until, lambda: "now serves only reads" in caplog.text)
                assert (await successor.upload(FIRST, b"a post")).status == 201
                assert node.health()["gateway"] == {"serving": True, "port": port}


class Records(Zone):
    """Also has addresses: loopback, for the names with one of these `endings`."""

    endings = ()

    def datagram_received(self, data, address):
        reply = dns.message.make_response(dns.message.from_wire(data))
        asked = reply.question[0]
        if asked.rdtype == dns.rdatatype.TXT:
            return super().datagram_received(data, address)
        if asked.rdtype == dns.rdatatype.A and asked.name.to_text().endswith(self.endings):
            reply.answer.append(dns.rrset.from_text(asked.name, 100, "IN", "A", "127.0.0.1"))
        return self.transport.sendto(reply.to_wire(), address)


@contextmanager
def ended(process):
    with process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.skipif(not shutil.which("caddy"), reason="Caddy is not installed")
async def test_the_doctor_names_each_missing_step_from_the_dns_record_to_the_page(tmp_path, monkeypatch):
    port, s3_port, http, https = free_ports(4)
    zone = Records({})
    resolver, _ = await asyncio.get_running_loop().create_datagram_endpoint(lambda: zone, ("127.0.0.1", 0))

    def problems(*sites):
        return "\n".join(each.found for each in examine_servers(home, sites) if each.grade != "ok")

    def operate(dds):
        caddy = "local_certs", "skip_install_trust", "admin off", "default_bind 127.0.0.1", f"http_port {http}"
        shared = "--dir", tmp_path / "units", "--https-port", https, *(f"--caddy-option={each}" for each in caddy)
        dds.json(
            "gateway",
            "setup",
            "gw.test",
            *shared,
            "--port",
            port,
            "--dns",
            "{}:{}".format(*resolver.get_extra_info("sockname")),
        )
        dds.json("s3", "setup", "s3.test", *shared, "--port", s3_port, "--bucket", "media")
        assert problems().count("no answer at 127.0.0.1") == 2
        with ended(dds.start("gateway", "run")) as first, ended(dds.start("s3", "run")) as second:
            assert first.stdout.readline() and second.stdout.readline()
            assert "gw.test has no address" in problems()
            zone.endings = (".test.",)
            assert f"gw.test does not answer at 127.0.0.1, port {https}" in problems()
            variables = {**os.environ, "XDG_DATA_HOME": str(tmp_path), "XDG_CONFIG_HOME": str(tmp_path)}
            with ended(subprocess.Popen(["caddy", "run", "--config", home.root / "Caddyfile"], env=variables)):
                wait_until(lambda: problems().count("is invalid") == 3)
                monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "caddy/pki/authorities/local/root.crt"))
                assert "blog.test has no DNSLink" in problems("blog.test")
                zone.texts["_dnslink.blog.test."] = [f"dnslink=/ipns/{address}"]
                assert problems("blog.test", f"/ipns/{address}") == ""
                assert b"shows the site" in dds.start("doctor", "--site", "blog.test").communicate(timeout=HANG_S)[0]
                with socket.create_connection(("127.0.0.1", https), HANG_S) as raw, pytest.raises(ssl.SSLError):
                    ssl.create_default_context().wrap_socket(raw, server_hostname="unknown.test")
                assert not [*tmp_path.glob("caddy/certificates/*/unknown.test")]
                use_s3()

    def use_s3():
        """Signatures survive the proxy, and so do compressed objects."""
        (key,) = Keys(home).active()
        resolve = socket.getaddrinfo
        monkeypatch.setattr(socket, "getaddrinfo", lambda host, *more, **named: resolve("127.0.0.1", *more, **named))
        secrets = {"aws_access_key_id": key.id, "aws_secret_access_key": key.secret, "region_name": "us-east-1"}
        s3 = boto3.client("s3", endpoint_url=f"https://s3.test:{https}", verify=os.environ["SSL_CERT_FILE"], **secrets)
        body = gzip.compress(b"text")
        s3.create_bucket(Bucket="media")
        s3.put_object(Bucket="media", Key="a//b c+%", Body=body, ContentEncoding="gzip", Metadata={"a_b.c": "d"})
        assert s3.get_object(Bucket="media", Key="a//b c+%")["Body"].read() == body
        assert s3.head_object(Bucket="media", Key="a//b c+%")["Metadata"] == {"A_b.c": "d"}, "capitalized, as the guide warns"

    with closing(resolver):
        async with paid_network(tmp_path, 4) as paid:
            home = member(paid, "operator", CREATOR)
            async with open_client(home) as client:
                address = (await published(client, tmp_path / "site", "a page")).site.address
            await asyncio.to_thread(operate, Inline(home.root))
