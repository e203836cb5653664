"""A network that had no ledger gets one by the changelog's steps, and keeps everything (tests/homes/README.md)."""

from __future__ import annotations

import asyncio
import json
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from dds import SyncClient
from dds.devnet.guard import guard
from dds.devnet.layout import DevnetLayout
from dds.devnet.shape import Shape
from dds.primitives.units import GIB
from dds.runtime.ports import free_ports
from dds.storage.fragments.fsck import fsck
from dds.storage.homes.home import Home, load_node_config, write_client_config, write_node_config
from harness.soak.s3_client import served
from tests.e2e.devnet_cli import Program, wait_until
from tests.e2e.test_rules_change import set_clock_back
from tests.e2e.test_shared_home import new_home
from tests.e2e.test_stored_homes import files_of, unpack
from tests.homes import filler
from tests.homes.make import write
from tests.homes.make_no_ledger import BACKUPS, FILES, LATE, NETWORK, NODES, OWNER
from tests.homes.make_served import LOGGED, OBJECTS, VERSIONS
from tests.homes.make_shared import dds as with_own_clock

pytestmark = pytest.mark.e2e

ARCHIVE = Path(__file__).parents[1] / "homes" / "68cee4a2-no-ledger.tar.xz"
BUCKETS = {OWNER: OBJECTS, LATE: LOGGED}
SHORT_EPOCHS = ("--devnet", "--epoch", 10)
ABSENCE_S = 2 * 86_400  # as many epochs as two years have in production, and eight times the period of a recovery


@dataclass
class Village:
    root: Path
    stored: dict[str, Any]  # what release 0.4 reported, by owner

    def __getitem__(self, name: str) -> Program:
        return Program(self.root / name)

    def run_cold(self, name: str, *words: object) -> Any:
        """In a new process, which follows a changed clock."""
        return asyncio.run(with_own_clock(self.root / name, *words))

    def check_reading(self, owner: str, reader: Path) -> None:
        with SyncClient(reader) as client:
            for name, link in self.stored[owner]["links"].items():
                content, mark, key = link.partition("#")
                files = FILES[owner][name]
                assert {path: client.read(f"{content}/{path}{mark}{key}") for path in files} == files
            assert client.read(self.stored[owner]["address"].rstrip("/") + "/index.html") == VERSIONS[-1] + owner.encode()

    def check_recovered(self, owner: str, scratch: Path) -> None:
        """Everything is listed and paid, and the site and the bucket take changes."""
        rows = {row["content"]: row for row in self.run_cold(owner, "list")["contents"]}
        assert rows.keys() == {row["content"] for row in self.stored[owner]["rows"]}
        assert {row["term"] for row in rows.values()} == {"paid"}
        assert not self.run_cold(owner, "recover")["contents"]
        self.check_reading(owner, self.root / owner)
        page = write(scratch / owner, {"index.html": b"third"})
        site = self.run_cold(owner, "publish", page, "--name", "site", "--yes")
        assert (site["address"], site["version"]) == (self.stored[owner]["address"], 3)
        self.run_cold(owner, "catalog", "sync")
        self.run_cold(owner, "catalog", "check")

        async def use_bucket() -> None:
            async with served(self.root / owner, scratch / "console.log", print) as bucket:
                await bucket.put("new", b"paid for")
                assert {key: await bucket.get(key) for key in await bucket.keys()} == BUCKETS[owner] | {"new": b"paid for"}

        asyncio.run(use_bucket())
        self.run_cold(owner, "catalog", "sync")
        # The server was killed, perhaps while it stored a pack. That one is then paid for, but unused.
        repaired = self.run_cold(owner, "catalog", "check", "--repair", "--yes")
        assert repaired["consistent"] and repaired["released"] <= 1 and not repaired["extended"], repaired


@pytest.fixture
def village(tmp_path: Path) -> Iterator[Village]:
    root = unpack(ARCHIVE, tmp_path)
    filler.restore(root)
    made = Village(root, json.loads((root / "contents.json").read_text()))
    with ExitStack() as stack:
        for name in NODES:
            stack.callback(made[name].attempt, "service", "stop")
        yield made


def test_a_node_without_a_ledger_says_what_to_do_and_changes_nothing(village: Village, tmp_path: Path) -> None:
    node = village[NODES[0]]
    before = files_of(node.home / "node" / "store")
    assert "dds ledger init" in node.error("node", "run", code=2)["hint"]
    assert "dds ledger init" in node.error("service", "start", code=4)["message"]
    assert b"needs a ledger" in node.run("doctor", code=1).stdout
    assert files_of(node.home / "node" / "store") == before
    new = Program(tmp_path / "new")
    assert "dds ledger init" in new.error("node", "init", "--network", NETWORK, code=2)["hint"]
    assert not (new.home / "node" / "node.toml").exists()
    new.error("devnet", "up", "--ledger", "none", code=2)


def test_a_stored_devnet_without_a_ledger_gets_one_when_it_starts(tmp_path: Path) -> None:
    layout = DevnetLayout(home := Home.open(tmp_path / "home"))
    layout.create(Shape(nodes=3, regions=3, operators=3), GIB)
    shutil.rmtree(layout.ledger.root)
    write_client_config(home.config_file, replace(home.client_config(), ledger=""))
    for file in home.devnet_dir.glob("nodes/*/node.toml"):
        write_node_config(file, replace(load_node_config(file), ledger="", roles=("ssn",)))
    plan = home.devnet_dir / "devnet.json"
    plan.write_text(plan.read_text().replace('"embedded"', '"none"').replace(',"witness"', ""))
    dds = Program(home.root)
    with guard(home.root):
        assert dds.json("devnet", "status")["ledger"] is None
        up = dds.json("devnet", "up")
        assert up["ledger"] and [row["roles"] for row in up["nodes"]] == [["ssn", "witness"]] * 3
        assert dds.json("put", "--segment", write(tmp_path / "file", {"": b"paid for"}))["payment"]


def test_a_network_gets_its_first_ledger_and_a_late_owner_loses_nothing(
    village: Village, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    founder, owner, late = village[NODES[0]], village[OWNER], village[LATE]
    founder.run("ledger", "init", "--fund", "identity=1000000", "--advertise", f"127.0.0.1:{free_ports(1)[0]}", *SHORT_EPOCHS)
    founder.run("network", "create", NETWORK, "--yes")
    *for_nodes, for_owner, for_late = founder.text("network", "invite", "--gift", 200, "--count", 5, "--yes").split()
    for name, invitation in zip(NODES[1:], for_nodes, strict=True):
        village[name].run("network", "join", invitation, "--node", "--yes")

    # A home that names no ledger reads everything, and writes nothing.
    village.check_reading(OWNER, late.home)
    late.run("get", "--all", "-o", tmp_path / "all")
    assert {FILES[LATE]["letter"][""], *LOGGED.values()} <= set(files_of(tmp_path / "all").values())
    page = write(tmp_path / "page", {"index.html": b"unpaid"})
    for words in (["put", page], ["backup", page], ["publish", page, "--name", "site"], ["rm", "letter", "--yes"]):
        assert "dds recover" in late.error(*words, code=2)["hint"], words

    owner.run("network", "join", for_owner)
    assert {row["term"] for row in owner.json("list")["contents"]} == {"unregistered"}
    assert b"other object" not in owner.run("recover", "--term", "1y", "--yes").stderr, "it pays for listed objects alone"
    owner.run("renew", "--auto", 5)
    village.check_recovered(OWNER, tmp_path)
    village.check_reading(LATE, owner.home)
    with SyncClient(owner.home) as client:
        versions = [client.link(version.content) for version in client.versions("documents")]
    for number, link in enumerate(versions):
        owner.run("get", link, "-o", tmp_path / f"backup-{number}")
    assert [files_of(tmp_path / f"backup-{number}") for number in reversed(range(len(versions)))] == [*BACKUPS]

    assert owner.json("rm", "post-0.txt", "--yes")["segments"] == 1

    for name in NODES:
        village[name].run("service", "stop")
    assert all(fsck(village[name].home / "node" / "store", deep=True).clean for name in NODES)
    set_clock_back(tmp_path / "clock", -ABSENCE_S, monkeypatch)
    for name in NODES:
        village.run_cold(name, "service", "start")
    village.check_reading(LATE, late.home)
    new_home(late.home.rename(village.root / "lost"), LATE, with_key=True)  # the list comes from the catalog on the network
    village.run_cold(LATE, "network", "join", for_late)
    village.run_cold(LATE, "recover", "--term", "1y", "--yes")
    village.check_recovered(LATE, tmp_path)

    # The three other nodes take over a lost holder's share.
    (segment,) = village.run_cold(LATE, "stat", "letter")["segments"]
    holders = {holder["node"] for holder in segment["holders"]}
    lost = next(name for name in NODES[1:] if Home(village[name].home).node.read_state().id in holders)
    village[lost].run("service", "stop")

    def is_repaired() -> bool:
        with SyncClient(late.home) as client:
            client.repair(village.stored[LATE]["links"]["letter"])
        (now,) = village.run_cold(LATE, "stat", "letter")["segments"]
        return bool({holder["node"] for holder in now["holders"]} - holders) and now["live"] == now["n"]

    wait_until(is_repaired)
