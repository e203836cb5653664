"""`dds publish` and `dds site` on paid nodes in this process, and a stranger who reads by name in every way."""

from __future__ import annotations

import json
import random
import shutil
from collections.abc import Iterator
from contextlib import AsyncExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from http.client import HTTPConnection, HTTPResponse
from itertools import product
from pathlib import Path
from typing import Any

import fsspec.asyn
import pytest
from msgspec import structs

from dds import InputError, SyncClient
from dds.api.filesystem import DDSFileSystem
from dds.api.loop_thread import LoopThread
from dds.apps.cli.main import run
from dds.client.keys.build_keys import create_build_key, revoke_build_key
from dds.client.objects.home_terms import contract_of
from dds.client.replicated.heads.keys import derive_key
from dds.client.session import open_client
from dds.client.sites.site_head import change_site, find_site
from dds.client.sites.sites import publish, show_site
from dds.gateway.hosting import Settings, hosting
from dds.ledger.records import ACCOUNTS, CONTRACTS
from dds.primitives.ids import id_text, parse_id
from dds.primitives.ipns_names import read_key
from dds.primitives.money import TOKEN
from dds.storage.homes.home import Home, write_client_config
from dds.wire.ipns import open_record
from dds.wire.ledger import SetMoveBudget
from tests.integration.client.test_catalog_sync import add_rows, own
from tests.support.ledger.ledger_desk import CREATOR, HOST_KEY, NETWORK
from tests.support.network.node_sites import home_of
from tests.support.network.paid_network import PaidNetwork, paid_network
from tests.support.patience import HANG_S


@dataclass
class World:
    paid: PaidNetwork
    thread: LoopThread  # of the nodes: commands need the main thread
    stack: AsyncExitStack
    capsys: pytest.CaptureFixture[str]

    def creator(self, name: str) -> Home:
        return home_of(self.paid.directory / name, self.paid.nodes, CREATOR, self.paid.desk.home.client_config().ledger)

    def dds(self, home: Home | Path, *argv: str, status: int = 0) -> Any:
        assert run(["--home", str(home if isinstance(home, Path) else home.root), "--json", *argv]) == status, (
            self.capsys.readouterr()
        )
        out, err = self.capsys.readouterr()
        return json.loads(out or err)

    def said(self, home: Home, *argv: str) -> str:
        assert run(["--home", str(home.root), *argv]) == 0
        return "".join(self.capsys.readouterr())

    def paid_until_ms(self, home: Home, content: str) -> int:
        return int(self.dds(home, "stat", content)["paid_until_ms"])

    def publish(self, home: Home | Path, text: str, *argv: str, status: int = 0) -> Any:
        site = self.paid.directory / "public"
        site.mkdir(exist_ok=True)
        (site / "index.html").write_text(text)
        (site / "about me.txt").write_text("always the same")
        return self.dds(home, "publish", str(site), "--name", "blog", "--yes", *argv, status=status)

    def front_page(self, home: Home, address: str) -> str:
        out = self.dds(home, "get", f"{address}/index.html", "-o", str(self.paid.directory / "page"), "--force")["out"]
        return Path(out).read_text()


@contextmanager
def world_of(directory: Path, nodes: int, capsys: pytest.CaptureFixture[str]) -> Iterator[World]:
    with closing(LoopThread()) as thread:
        stack = AsyncExitStack()
        try:
            yield World(thread.run(stack.enter_async_context(paid_network(directory, nodes))), thread, stack, capsys)
        finally:
            thread.run(stack.aclose())


def fetch(port: int, path: str, **headers: str) -> tuple[HTTPResponse, bytes]:
    with closing(HTTPConnection("127.0.0.1", port, timeout=HANG_S)) as connection:
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        return response, response.read()


def test_a_site_outlives_its_publisher_six_nodes_and_the_ledger_and_a_new_home_publishes_the_next_version(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with world_of(tmp_path, 18, capsys) as world:
        laptop, nodes = world.creator("laptop"), world.paid.nodes
        first, second = world.publish(laptop, "one", "--ttl", "10min"), world.publish(laptop, "two")
        address, name = first["address"], first["address"].removeprefix("/ipns/")
        assert (second["address"], second["version"], second["dnslink"]) == (address, 2, f"dnslink={address}")
        shutil.rmtree(laptop.root)
        anchor = derive_key(CREATOR, NETWORK, "blog.site").anchor.segment
        assert len(world.paid.segment(anchor).assignments) == 16
        stopped = sorted(nodes, key=lambda node: node.heads.get(anchor).replica.record)[-6:]
        for node in stopped:
            world.thread.run(node.stop())

        stranger = home_of(tmp_path / "stranger", nodes, None, f"{id_text(HOST_KEY.public)}@{stopped[0].address}")  # no ledger
        client = world.thread.run(world.stack.enter_async_context(open_client(stranger)))
        port = world.thread.run(world.stack.enter_async_context(hosting(client, stranger, Settings())))
        stranger.names_dir.mkdir()
        (stranger.names_dir / "blog.example").write_text(second["dnslink"])
        for host, path in [(f"{name}.ipns.localhost", "/"), ("blog.example", "/"), ("127.0.0.1", f"{address}/index.html")]:
            response, body = fetch(port, path, Host=f"{host}:{port}")
            assert (response.status, body) == (200, b"two")
            assert (
                0 < int(response.headers["Cache-Control"].partition("max-age=")[2]) <= (60 if host == "blog.example" else 600)
            )
        _, raw = fetch(port, f"/routing/v1{address}", Accept="application/vnd.ipfs.ipns-record")
        record = open_record(read_key(name), raw)
        assert (record.path, record.ttl_s) == (f"/ipfs/{second['content']}", 600)
        unknown = derive_key(CREATOR, NETWORK, "unknown").name
        assert fetch(port, f"/routing/v1/ipns/{unknown}", Accept="application/vnd.ipfs.ipns-record")[0].status == 503

        assert world.front_page(stranger, address) == "two"
        assert world.dds(stranger, "stat", address)["content"] == second["content"]
        assert len(world.dds(stranger, "ls", f"ipns://{name}")["entries"]) == 2
        with SyncClient(stranger.root) as python:
            assert python.read(f"https://gateway.example{address}/about%20me.txt") == b"always the same"
            assert python.resolve(f"{name}/index.html") == f"{second['content']}/index.html"
        files = DDSFileSystem(home=stranger.root, skip_instance_cache=True)
        assert files.cat(f"dds://{name}/index.html") == b"two"
        fsspec.asyn.sync(files.loop, files.close)

        new = world.creator("new")
        assert world.publish(new, "three", "--class", "custom", "-k", "1", "-m", "2")["version"] == 3
        assert [each["number"] for each in world.dds(new, "site", "history", "blog")["versions"]] == [3, 2, 1]
        assert [(each["name"], each["address"]) for each in world.dds(new, "site", "list")["sites"]] == [("blog", address)]
        assert world.front_page(stranger, address) == "three"


def keep_the_site_up(world: World, home: Home, address: str) -> None:
    """Version 5 is live and prepaid; two versions are kept."""
    old, anchor = (row["content"] for row in world.dds(home, "renew", "blog", "--term", "1y", "--yes")["contents"])
    prepaid_ms = world.paid_until_ms(home, old)
    new = world.publish(home, "prepaid")
    assert world.paid_until_ms(home, "blog") >= prepaid_ms and not new["notes"]
    world.dds(home, "contract", "topup", "small", "1", "--yes")  # so that the address renews itself as the versions do
    listed = world.said(home, "list")
    assert "(blog v6, live)" in listed and "(blog v5)" in listed and anchor not in listed
    world.dds(home, "renew", new["content"], "--term", "5y", "--yes")
    assert world.paid_until_ms(home, anchor) >= world.paid_until_ms(home, new["content"]) > prepaid_ms

    for name, harm in [(new["content"], "live version"), (anchor, "the address"), ("blog", "live version")]:
        assert harm in str(world.dds(home, "rm", name, "--yes", status=2))
    with SyncClient(home.root) as python:
        with pytest.raises(InputError, match="live version of the site blog"):
            python.remove(new["content"])
        assert python.resolve("blog") == python.resolve(address) == new["content"]
        python.remove(old)
    assert f"{old}  rollback to 3  not paid for by this home" in world.said(home, "site", "history", "blog")
    world.dds(home, "site", "rollback", "blog", "--to", "5", "--yes", status=3)  # it is offline
    world.dds(home, "restore", old, "--yes")
    assert world.dds(home, "site", "rollback", "blog", "--to", "5", "--yes")["content"] == old
    assert world.paid_until_ms(home, "blog") >= prepaid_ms

    said = world.said(
        home, "publish", str(world.paid.directory / "public" / "index.html"), "--name", "blog", "-y", "--term=90m"
    )
    assert "for 90 months write 90mo" in said and world.paid_until_ms(home, "blog") >= prepaid_ms
    assert world.said(home, "get", "-q", address, "-fo", str(home.root / "page")) == f"{home.root / 'page'}\n"


async def test_the_quote_covers_the_address_as_long_as_it_has_to_be_paid(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 3) as paid:
        page, quotes = tmp_path / "page", list[int]()
        async with open_client(
            home_of(tmp_path / "laptop", paid.nodes, CREATOR, paid.desk.home.client_config().ledger)
        ) as client:
            for text in ("one", "two"):
                page.write_text(text)
                await publish(client, page, "blog", confirm=lambda offer: quotes.append(offer.quote.total) or True)
                if text == "one":
                    contract = paid.desk.replica.find(
                        CONTRACTS, contract_of(client.catalog, CREATOR.public, *client.catalog.named("site/*"))
                    )
                    spent = 10_000 * TOKEN - paid.desk.replica.find(ACCOUNTS, CREATOR.public).balance - contract.escrow
        assert quotes[1] < spent <= quotes[0]


async def test_a_change_that_a_revocation_overtakes_is_kept_and_a_discarded_key_is_told(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 3) as paid:
        home = home_of(tmp_path / "laptop", paid.nodes, CREATOR, paid.desk.home.client_config().ledger)
        (page := tmp_path / "page").write_text("one")
        async with open_client(home) as client:
            await publish(client, page, "blog")
            await create_build_key(client, "blog", TOKEN, home.client_config(), tmp_path / "first")
            built = await find_site(client, "blog")
            await revoke_build_key(client, "blog")

            async def keep_three(head):
                return structs.replace(head.history, keep=3)

            await change_site(client, "blog", built, keep_three)
            assert (await show_site(client, "blog")).keep == 3

            await create_build_key(client, "blog", TOKEN, home.client_config(), tmp_path / "second")
            await revoke_build_key(client, "blog", discard=True)
        async with open_client(Home(tmp_path / "second")) as server:
            with pytest.raises(InputError, match="has been revoked"):
                await publish(server, page, "blog")


def test_retention_rollback_and_a_build_key(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with world_of(tmp_path, 3, capsys) as world:
        home, server = world.creator("laptop"), tmp_path / "server"
        assert world.dds(home, "site", "history", "blog", status=3)
        first = world.publish(home, "one", "--keep", "2")
        address = first["address"]
        again = world.publish(home, "one")
        assert not again["new"] and "already stored as" not in str(again)  # it keeps the site's name
        second = world.publish(home, "two")
        world.dds(home, "put", str(tmp_path / "public"), "--yes")
        assert world.publish(home, "three")["removed"] == [first["content"]]
        assert world.publish(home, "four")["removed"] == []  # it was put by hand too
        assert second["content"] in {each["content"] for each in world.dds(home, "list")["contents"]}
        assert world.dds(home, "site", "rollback", "blog", "--to", "2", status=2)
        assert world.dds(home, "site", "rollback", "blog", "--yes")["version"] == 5
        assert world.front_page(home, address) == "three"

        renewed = world.dds(home, "site", "renew", "blog", "--term", "90d", "--yes")["contents"]
        assert sorted(row["name"] for row in renewed) == ["blog.site.head", "site/blog"]

        by_address = world.dds(home, "renew", f"<ipns://{address.removeprefix('/ipns/')}>", "--yes")["contents"]
        assert [row["content"] for row in by_address] == [row["content"] for row in renewed]
        assert world.dds(world.creator("auditor"), "audit", address)

        keep_the_site_up(world, home, address)

        account = parse_id(world.dds(home, "site", "key", "blog", "--budget", "2", "--out", str(server))["account"])
        assert world.paid.desk.replica.find(ACCOUNTS, account).balance == 2 * TOKEN
        assert world.publish(server, "built")["address"] == address
        assert world.front_page(home, address) == "built"
        with SyncClient(home.root) as python:
            (tmp_path / "public" / "index.html").write_text("by the owner")
            assert python.publish(tmp_path / "public", "blog", max_cost="1").version == 10
            assert python.read(f"{address}/index.html") == b"by the owner"
        assert 0 < world.dds(home, "site", "revoke", "blog", "--yes")["returned"] < 2 * TOKEN
        world.dds(home, "wallet", "send", id_text(account), "1", "--yes")
        assert "has been revoked" in str(world.publish(server, "with other money", status=2))
        assert world.dds(server, "site", "revoke", "blog", "--yes", status=2)
        assert world.front_page(world.creator("reader"), address) == "by the owner"

        secret, runner = world.dds(home, "site", "key", "blog", "--budget", "2")["key"], tmp_path / "runner"
        with pytest.MonkeyPatch.context() as patch:
            for damaged in ("", secret[:-3]):
                patch.setenv("DDS_BUILD_KEY", damaged)
                assert "not a build key" in str(world.publish(runner, "damaged", status=2))
            patch.setenv("DDS_BUILD_KEY", f"{secret}\r\n")
            assert "only the site blog" in str(world.publish(runner, "typo", "--name", "blgo", status=2))
            built = world.publish(runner, "from a secret")
            assert built["address"] == address and world.dds(runner, "site", "history", "blog")["content"] == built["content"]
        world.dds(home, "renew", "blog", "--yes")
        assert "--auto" in str(world.dds(home, "renew", "--keep", address, status=2))
        (tmp_path / "empty" / "assets").mkdir(parents=True)
        (tmp_path / "empty" / ".cache").write_text("hidden")
        empty = "publish", str(tmp_path / "empty"), "--name", "blog", "--yes"
        assert "--allow-empty" in str(world.dds(home, *empty, status=2))
        assert world.front_page(home, address) == "from a secret"
        assert world.dds(home, *empty, "--allow-empty")["new"]
        world.dds(home, "site", "revoke", "blog", "--yes")
        assert "the site goes offline" in world.said(home, "rm", address, "--yes", "--force")
        assert world.dds(home, "site", "list")["sites"] == []
        assert built["content"] not in {each["content"] for each in world.dds(home, "list")["contents"]}

        write_client_config(home.config_file, replace(home.client_config(), archive_after_days=30))
        world.thread.run(world.paid.ledger.submit(CREATOR, SetMoveBudget(TOKEN, 0)))
        (tmp_path / "album").mkdir()
        (tmp_path / "album" / "photo").write_bytes(random.Random(1).randbytes(100_000))
        said = world.said(home, "publish", str(tmp_path / "album"), "--name", "album", "--yes")
        assert "it moves to the archive and back automatically" in said


def test_the_renewal_budget_is_the_same_in_every_home(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with world_of(tmp_path, 4, capsys) as world:
        home, other = world.creator("laptop"), world.creator("other")
        world.publish(home, "one")
        assert world.dds(home, "renew", "--auto", "1")["deposited"] == 0
        years_ms = 10 * 365 * 86_400_000
        rows = world.dds(home, "list")["contents"]
        assert [row["stored_until_ms"] > row["paid_until_ms"] + years_ms for row in rows] == [True, True]
        assert world.dds(other, "list")["renew_limit"] == TOKEN
        world.dds(other, "renew", "--auto", "off")
        world.publish(home, "two")
        assert world.dds(home, "list")["renew_limit"] == 0, "the first home's setting does not turn it on again"


def test_a_build_server_that_starts_clean_keeps_only_its_newest_versions_renewed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with world_of(tmp_path, 3, capsys) as world:
        home, key = world.creator("laptop"), tmp_path / "key"
        address = world.publish(home, "one", "--keep", "2")["address"]
        world.dds(home, "site", "key", "blog", "--budget", "2", "--out", str(key))
        built = [world.publish(shutil.copytree(key, tmp_path / f"run-{n}"), f"build {n}") for n in range(3)]
        assert built[2]["removed"] == [built[0]["content"]]
        listed = world.dds(key, "list")
        assert [row["content"] for row in listed["contents"] if row["name"] == "site/blog"].count(built[1]["content"]) == 1
        assert listed["renew_limit"] == 2 * TOKEN

        supporter = world.creator("fan")
        with SyncClient(supporter.root) as fan:  # it knows only the address, which leads through two heads
            rows = fan.renew(address, term="2y", max_cost="1")
            assert [row.name for row in rows] == [address, f"{address}.head", f"{address}.head"]
            assert rows[0].content == built[2]["content"] == fan.endow(address, "0.01").content
        assert all(world.dds(home, "endow", row.content, "--show")["endowments"] for row in rows)
        assert "older version" not in str(world.dds(supporter, "list")["notes"])
        world.publish(home, "newer")
        assert f"you pay for an older version of {address}" in str(world.dds(supporter, "list")["notes"])
        world.dds(home, "site", "revoke", "blog", "--yes")
        assert world.dds(key, "list")["renew_limit"] == 0


def test_an_endowment_keeps_address_and_catalog_as_long_out_of_its_amount(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with world_of(tmp_path, 4, capsys) as world:
        home, century_ms = world.creator("laptop"), 100 * 365 * 86_400_000
        world.dds(home, "catalog", "sync")
        world.publish(home, "one")
        before = world.paid.desk.replica.find(ACCOUNTS, CREATOR.public).balance
        world.dds(home, "endow", "blog", "0.01", "--yes")
        assert before - world.paid.desk.replica.find(ACCOUNTS, CREATOR.public).balance == TOKEN // 100
        rows = world.dds(home, "list")["contents"]
        assert [row["stored_until_ms"] > row["paid_until_ms"] + century_ms for row in rows] == [True, True]

        async def outgrow_the_head() -> list[int]:
            async with open_client(home) as client:
                add_rows(client, range(200))
                await client.catalog_sync.sync()
                return [each.ends_ms for cid, each in own(client).items() if client.catalog.content(cid).name == "catalog/pack"]

        (pack_end_ms,) = world.thread.run(outgrow_the_head())
        assert pack_end_ms > rows[0]["paid_until_ms"] + century_ms


def test_a_blogger_is_told_how_to_open_a_site_and_take_a_post_back(tmp_path, capsys):
    with world_of(tmp_path, 4, capsys) as world:
        home, folder = world.creator("laptop"), tmp_path / "public"

        def published(text, *argv):
            (folder / "index.html").write_text(text)
            return world.said(home, "publish", str(folder), "--name", "blog", "--yes", *argv)

        address = world.publish(home, "one", "--keep", "2")["address"]
        second, third = world.publish(home, "two"), world.publish(home, "three", "--keep", "2")
        assert third["removed"] and not third["notes"], "an ordinary publication says nothing of erasing"
        assert f"share: {address}/about%20me.txt" in world.said(home, "share", "blog/about me.txt")
        assert world.dds(home, "share", "blog")["address"] == world.dds(home, "share", address)["address"] == f"{address}/"
        assert world.dds(home, "share", third["content"])["address"] is None

        for text, more in product(("blog/index.html", f"{address}/index.html"), ((), ("--erase",))):
            error = world.dds(home, "rm", text, *more, status=2)["error"]
            assert "from a version" in error["message"] and "--name blog --keep 1" in error["hint"]
        assert "from a version" in str(world.dds(home, "rm", f"{second['content']}/index.html", status=2))
        assert "from a version" not in str(world.dds(home, "rm", "unknown/index.html", status=2))
        error = world.dds(home, "rm", "blog", "--erase", status=2)["error"]
        assert error["message"].count("the site blog") == 1 and "baf" not in error["message"]
        assert "--keep 1" in error["hint"] and "--force" in error["hint"]

        said = published("four", "--keep", "1")
        assert f"'dds gateway run --home {home.root}' and open http://localhost:8080{address}/" in said
        assert "2 old versions went offline" in said
        world.dds(home, "ls", second["content"], status=3)
        said = world.said(home, "rm", "--erase", second["content"], third["content"], "--yes")
        assert "will be erased" in said and f"erased {second['content']}" in said
        assert world.front_page(home, address) == "four"
        with SyncClient(home.root) as python:
            site = python.publish({"index.html": "five"}, "blog", keep=1, max_cost="1")
            assert site.notes[-1] == "1 old version went offline"
            with pytest.raises(InputError, match="cannot be removed from a version"):
                python.remove("blog/index.html")
