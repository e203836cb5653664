"""The fsspec file system on a real network, including fsspec's own tests for reading."""

from __future__ import annotations

import asyncio
import io
import os
import pickle
import random
import zipfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import fsspec
import pytest
from fsspec.caching import caches
from fsspec.implementations.local import LocalFileSystem
from fsspec.tests import abstract

from dds import InputError, NoEntryError, PrivateError, UnavailableError
from dds.api.filesystem import DDSFileSystem
from dds.primitives.cid import cid_of, cid_text
from dds.primitives.units import MIB

LARGE = random.Random(1).randbytes(2 * MIB + 5)
TABLE = b"city,people\nOslo,717710\n"
NAMES = ["a", "a ", " a", "a\n", "a.", "a b", "a%20b", "o.csv", "o.csv#1", "o.csv?v=1", "(a)", "x#" + "a" * 52, "\udcff"]
LINKS = {
    "linked/table.csv": "../data/table.csv",
    "linked/chain.csv": "table.csv",
    "linked/data": "../data/",
    "linked/large": "data/../large",
    "odd/dangling": "nowhere",
    "odd/absolute": "/data/table.csv",
    "odd/outside": "../../data/table.csv",
    "odd/itself": "itself",
    "odd/up": "..",
}


@pytest.fixture(scope="module")
def tree(tmp_path_factory) -> Path:
    root, archive = tmp_path_factory.mktemp("tree"), io.BytesIO()
    with zipfile.ZipFile(archive, "w") as made:
        made.writestr("table.csv", TABLE)
    files = {"large": LARGE, "data/table.csv": TABLE, "tables.zip": archive.getvalue(), "empty": b"", "src/file": b""}
    for name, data in (files | {f"names/{name}": os.fsencode(name) for name in NAMES}).items():
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).write_bytes(data)
    for name, target in LINKS.items():
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).symlink_to(target)
    scenarios, local = abstract.AbstractFixtures(), LocalFileSystem(auto_mkdir=True)
    scenarios._bulk_operations_scenario_0(local, os.path.join, root / "bulk")
    scenarios._glob_edge_cases_files(local, os.path.join, root / "glob")
    scenarios._dir_and_file_with_same_name_prefix(local, os.path.join, root / "prefix")
    scenarios._10_files_with_hashed_names(local, os.path.join, root / "hashed")
    return root


@pytest.fixture(scope="module")
def root(world, tree) -> str:
    return world.put(tree)


@pytest.fixture
def system(world) -> DDSFileSystem:
    return fsspec.filesystem("dds", home=world.reader)


def test_a_name_follows_its_history_unless_a_time_is_given(world, tmp_path):
    def system(**options):
        return fsspec.filesystem("dds", home=world.reader.parent / "owner", **options)

    (folder := tmp_path / "tables").mkdir()
    for text in ("old", "new"):
        (folder / "a.csv").write_text(text)
        world.put(folder)
        assert system(at="now").cat("tables/a.csv") == text.encode()
    with pytest.raises(InputError, match='pass at="now"'):
        system().cat("tables/a.csv")
    assert system(at=world.owner.versions("tables")[1].at).cat("tables/a.csv") == b"old"


class TestFsspecsOwnReadTests(abstract.AbstractGetTests, abstract.AbstractFixtures):
    """Content cannot change, so the scenarios are stored beforehand."""

    @pytest.fixture
    def fs(self, system, monkeypatch):
        for creating in ("mkdir", "touch"):  # one test creates src/file itself
            monkeypatch.setattr(system, creating, system.info)
        return system

    @pytest.fixture
    def fs_path(self, root):
        return root

    @pytest.fixture
    def fs_bulk_operations_scenario_0(self, root):
        return f"{root}/bulk/source"

    @pytest.fixture
    def fs_glob_edge_cases_files(self, root):
        return f"{root}/glob/source"

    @pytest.fixture
    def fs_dir_and_file_with_same_name_prefix(self, root):
        return f"{root}/prefix/source"

    @pytest.fixture
    def fs_10_files_with_hashed_names(self, root):
        return f"{root}/hashed/source"


def test_ranges_listings_and_errors(system, root):
    row = {"name": f"{root}/data/table.csv", "size": len(TABLE), "type": "file", "content": cid_text(cid_of(TABLE))}
    assert system.ls(f"dds://{root}/data/") == [row] == [system.info(row["name"])]
    assert system.cat_file(f"dds://{root}/large", -9, -2) == LARGE[-9:-2]
    assert system.cat_ranges([f"{root}/large"] * 2, [0, 5000], [10, None]) == [LARGE[:10], LARGE[5000:]]
    assert not (system.exists(f"{root}/none") or system.isfile(f"{root}/large/below") or system.exists(""))
    for ask in (system.exists, system.isfile, system.isdir, system.find):
        with pytest.raises(UnavailableError):  # never taken for absence
            ask(cid_text(cid_of(b"no node has this")))
    with pytest.raises(IsADirectoryError):
        system.open(root)
    with pytest.raises(OSError, match="content does not change"):
        system.open(f"{root}/large", "wb")


def test_every_name_gives_its_own_bytes_and_a_similar_name_gives_none(world, system, root, tree, tmp_path):
    private = world.put(tree / "names", private=True)
    content, key = private.split("#")
    for base in (f"{root}/names", private):
        assert sorted(system.ls(base, detail=False)) == sorted(f"{base}/{name}" for name in NAMES)
        for name in NAMES:
            assert system.cat_file(f"dds://{base}/{name}") == world.owner.read(f"{base}/{name}") == os.fsencode(name)
        for name in ("o.csv#2", "o.csv?v=2", "o.csv ", "o.csv.", "o%2Ecsv", "a  "):
            assert not system.exists(f"dds://{base}/{name}")
            with pytest.raises(NoEntryError):
                world.owner.get(f"{base}/{name}", tmp_path / "out")
    assert system.cat_file(f"{content}/a #{key}") == b"a " and not system.exists(f"{root}/names/a#{key}")
    with pytest.raises(PrivateError):
        system.exists(f"{content}/a")


def test_symbolic_links_appear_as_their_targets(world, system, root, tmp_path):
    files = {"table.csv": TABLE, "chain.csv": TABLE, "data/table.csv": TABLE, "large": LARGE}
    found = system.find(f"{root}/linked", detail=True)
    assert {name: (row["type"], row["size"]) for name, row in found.items()} == {
        f"{root}/linked/{name}": ("file", len(data)) for name, data in files.items()
    }
    system.get(f"{root}/linked", str(tmp_path / "copy"), recursive=True)
    for name, data in files.items():
        path = f"{root}/linked/{name}"
        assert system.cat(path) == system.open(path).read() == (tmp_path / "copy" / name).read_bytes() == data
        assert world.owner.read(path) == world.owner.open(path).read() == data
    assert world.owner.get(f"{root}/linked/table.csv", tmp_path / "link").is_symlink()
    assert [row["type"] for row in system.find(f"{root}/odd", detail=True).values()] == ["link"] * 5
    assert system.cat(f"{root}/odd/up/odd/up/data/table.csv") == TABLE
    for name in ("dangling", "absolute", "outside", "itself", "itself/below"):
        with pytest.raises(FileNotFoundError):
            system.open(f"{root}/odd/{name}")


@pytest.mark.parametrize("cache_type", sorted(set(caches) - {None, "parts"}))  # "parts" holds only what it is given
def test_every_cache_reads_the_right_bytes_also_after_pickling(system, root, cache_type):
    rng = random.Random(2)
    with system.open(f"{root}/large", block_size=300_000, cache_type=cache_type) as file:
        for at in (0, 290_000, 600_000, *(rng.randrange(len(LARGE)) for _ in range(8)), len(LARGE) - 3, 7):
            assert file.seek(at) == at and file.read(20_000) == LARGE[at : at + 20_000]
        with pickle.loads(pickle.dumps(file)) as copy:
            assert copy.read() == LARGE[20_007:]


def test_ranges_of_one_open_file_may_be_fetched_from_several_threads(system, root):
    starts = range(0, len(LARGE), 100_000)
    with system.open(f"{root}/large") as file, ThreadPoolExecutor(4) as pool:
        pieces = list(pool.map(lambda at: file._fetch_range(at, at + 100_000), starts))
    assert b"".join(pieces) == LARGE


@pytest.mark.parametrize("chain", ["blockcache", "filecache", "simplecache"])
def test_chained_urls_work(world, root, chain, tmp_path):
    options = {"dds": {"home": world.reader}, chain: {"cache_storage": str(tmp_path)}}
    for url, data in (
        *[(f"{chain}::dds://{root}/large", LARGE)] * 2,
        (f"{chain}::dds://{root}/empty", b""),
        (f"zip://table.csv::{chain}::dds://{root}/tables.zip", TABLE),
    ):
        with fsspec.open(url, **options) as file:
            assert file.read() == data


def test_one_asynchronous_file_system_serves_one_event_loop_after_another(world, root):
    async def read(name: str) -> bytes:
        return await fsspec.filesystem("dds", home=world.reader, asynchronous=True)._cat_file(f"{root}/{name}")

    assert asyncio.run(read("data/table.csv")) == TABLE
    assert asyncio.run(read("large")) == LARGE
