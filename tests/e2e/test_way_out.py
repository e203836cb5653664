"""All seven nodes and the ledger are killed. Three stores and a backup from before two revocations give back every byte."""

import asyncio
import json
import shutil
import stat
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from hashlib import sha256
from itertools import combinations
from pathlib import Path

import pytest

from dds.client.replicated.heads.keys import derive_key
from dds.devnet.guard import guard
from dds.primitives.cid import cid_text
from dds.runtime import processes
from dds.storage.homes.home import Home
from harness.soak.s3_client import served
from tests.e2e.devnet_cli import Program
from tests.e2e.test_stored_homes import files_of
from tests.homes.make import write
from tests.homes.make_shared import gateway
from tests.support.network.blossom_kit import Person
from tests.support.network.bucket_kit import noise
from tests.support.patience import HANG_S

pytestmark = pytest.mark.e2e

NODES = 7
IN_CI = [(0, 1, 2), (0, 3, 6), (4, 5, 6)]  # every node is in one
TRIPLES = [
    pytest.param(each, id="".join(map(str, each)), marks=() if each in IN_CI else pytest.mark.full)
    for each in combinations(range(NODES), 3)
]
WITHOUT_SOCKETS = """
import sys

def refuse(event, arguments):
    if event in ("socket.connect", "socket.bind", "socket.sendto", "socket.getaddrinfo"):
        raise SystemExit(f"{event} was used")

sys.addaudithook(refuse)
from dds.apps.cli.main import run
sys.exit(run(sys.argv[1:]))
"""


@dataclass
class Ruins:
    root: Path
    files: dict[str, bytes] = field(default_factory=dict)  # all that the identity has, by its path in the output
    links: dict[str, str] = field(default_factory=dict)
    address: str = ""
    without_catalog: str = ""  # the one node that is no holder of the newest catalog's head
    stores: list[Path] = field(default_factory=list)

    @property
    def backup(self) -> tuple[object, ...]:
        return "--backup", self.root / "keys.age", "--passphrase-file", self.root / "words"

    def put(self, dds: Program, name: str, files: dict[str, bytes], *options: str) -> None:
        self.links[name] = dds.json("put", write(self.root / name, files), *options, "--yes")["link"]
        self.files |= {f"objects/{name}/{path}".removesuffix("/"): data for path, data in files.items()}

    def publish(self, dds: Program, number: int) -> None:
        page = noise(f"page {number}", 50_000)
        source = write(self.root / f"page-{number}", {"index.html": page})
        self.address = dds.json("publish", source, "--name", "blog", "--yes")["address"]
        self.files[f"sites/blog/{number}/index.html"] = page

    async def serve(self, dds: Program, age: str) -> None:
        """A small and a large object through S3, and as many uploads."""
        small, large = noise(f"{age} small", 900), noise(f"{age} large", 1_200_000)
        async with served(dds.home, self.root / "console.log", print) as bucket:
            await bucket.create()
            for key, data in {f"{age}/small": small, f"{age}/large": large}.items():
                await bucket.put(key, self.files.setdefault(f"buckets/soak/{key}", data[::-1]))
        async with gateway(dds.home) as session:
            for data in small, large:
                digest = sha256(data).hexdigest()
                headers = Person(age).token("upload", digest) | {"Content-Type": "image/png"}
                (await session.put("/upload", data=data, headers=headers)).release()
                self.files[f"uploads/{digest}.png"] = data

    def get_all(self, out: Path, stores: list[Path], status: int) -> dict:
        words = [*self.backup, "--all-versions", "--home", out.with_name("no-home")]
        words += [word for each in stores for word in ("--store", each)]
        command = [sys.executable, "-c", WITHOUT_SOCKETS, "get", "--all", str(out), "--json", *map(str, words)]
        done = subprocess.run(command, capture_output=True, timeout=HANG_S, check=False)
        assert done.returncode == status, (done.stdout, done.stderr)
        assert not out.with_name("no-home").exists()
        return json.loads(done.stdout)


@pytest.fixture(scope="module")
def ruins(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ruins]:
    it = Ruins(tmp_path_factory.mktemp("way-out"))
    dds = Program(it.root / "home")
    with guard(dds.home):
        dds.run("devnet", "up", "--nodes", NODES, "--regions", NODES, "--operators", NODES, "--epoch", 3600)
        (it.root / "words").write_text("correct horse battery staple")
        dds.run("key", "backup", *it.backup[1:])
        it.put(dds, "diary", {"monday": noise("monday", 200_000), "old/sunday": b"rain"}, "--private")
        it.put(dds, "film", {"": noise("film", 3_000_000)}, "--sealed")
        it.put(dds, "mistake", {"": noise("mistake", 100_000)})
        it.publish(dds, 1)
        asyncio.run(it.serve(dds, "old"))
        dds.run("key", "protect", *it.backup, "--name", "laptop", "--yes")
        for name in "first", "second":
            it.put(dds, name, {"": noise(name, 70_000)}, "--private")
            dds.run("key", "revoke", "laptop", "--unused", *it.backup, "--yes")
        dds.run("rm", "mistake", "--erase", "--yes")  # the catalogs of three earlier keys still list it
        del it.files["objects/mistake"]
        it.publish(dds, 2)
        asyncio.run(it.serve(dds, "new"))
        for name in "packed", "note":  # a working key packs its log once a day
            it.put(dds, name, {"": name.encode()}, "--append-log", "--private")
        home = Home(dds.home)
        anchor = derive_key(home.identity(), home.client_config().network, "catalog").anchor.content
        (segment,) = dds.json_when(lambda told: told["segments"][0]["live"] == 6, "stat", cid_text(anchor))["segments"]
        holders = {each["node"] for each in segment["holders"]}
        (it.without_catalog,) = (each["name"] for each in dds.nodes() if each["id"] not in holders)
        nodes = sorted((dds.home / "devnet" / "nodes").iterdir())
        running = processes.find([*nodes, dds.home / "devnet" / "ledger" / "host-0"])
        assert len(running) == NODES + 1
        processes.kill(running.values())
        keyless = shutil.ignore_patterns("node.key", "*.sock")
        it.stores = [shutil.copytree(each, it.root / "copies" / each.name, ignore=keyless) for each in nodes]
    with ExitStack() as mounts:
        for copy in it.stores:
            if subprocess.run(["mount", "--bind", "-o", "ro", copy, copy], capture_output=True, check=False).returncode == 0:
                mounts.callback(subprocess.run, ["umount", "--lazy", copy], check=True)
                with pytest.raises(OSError, match="Read-only"):
                    (copy / "probe").touch()
        shutil.rmtree(dds.home)
        yield it


def written(out: Path) -> dict[str, bytes]:
    return {path: data for path, data in files_of(out).items() if not path.startswith((".dds-get-all/", "index.json"))}


def checksums(stores: list[Path]) -> dict[Path, tuple[int, bytes]]:
    paths = (path for each in stores for path in (each, *each.rglob("*")))
    return {path: (path.lstat().st_mtime_ns, sha256(path.read_bytes()).digest() if path.is_file() else b"") for path in paths}


@pytest.mark.parametrize("triple", TRIPLES)
def test_any_three_stores_give_back_every_byte(ruins: Ruins, tmp_path: Path, triple: tuple[int, ...]) -> None:
    stores = [ruins.stores[at] for at in triple]
    before = checksums(stores)
    assert any(path.name.endswith("-wal") for path in before)
    result = ruins.get_all(out := tmp_path / "out", stores, 0)
    assert written(out) == ruins.files
    assert checksums(stores) == before
    assert not (result["missing"] or result["warnings"] or result["superseded"])
    if ruins.without_catalog in (each.name for each in stores):  # two of its six holders are no quorum
        assert ("laptop-2", "the catalog") in [(each["key"], each["what"]) for each in result["uncertain"]]

    index = json.loads((out / "index.json").read_text())
    assert stat.S_IMODE((out / "index.json").stat().st_mode) == 0o600 and index["uncertain"] == result["uncertain"]
    assert [(each["key"], each["state"]) for each in index["keys"]] == [
        ("laptop-2", "current"),
        *((each, "superseded") for each in ("laptop-1", "laptop-0", "root")),
    ]
    rows = {each["path"]: each for each in index["files"]}
    assert {name: rows[f"objects/{name}"]["link"] for name in ruins.links if name != "mistake"}.items() <= ruins.links.items()
    assert rows["objects/note"]["kind"] == "post"
    assert [(rows[f"sites/blog/{n}"]["address"], rows[f"sites/blog/{n}"]["live"]) for n in (1, 2)] == [
        (ruins.address, False),
        (ruins.address, True),
    ]
    owners = [owner["key"] for each in index["files"] for owner in each.get("owners", ())]
    assert sorted(owners) == sorted(2 * [Person("old").key, Person("new").key])


def test_too_few_stores_are_told_and_more_complete_the_output(ruins: Ruins, tmp_path: Path) -> None:
    alone = ruins.get_all(out := tmp_path / "out", ruins.stores[:1], 4)
    assert alone["missing"] and not alone["complete"] and "objects/film" not in written(out)
    whole = ruins.get_all(out, ruins.stores, 0)
    assert not whole["uncertain"]
    assert {path: data for path, data in written(out).items() if not path.startswith("earlier/")} == ruins.files
