"""A node runs on its own store only: not on an empty mount point, not on another disk, and not after the disk has gone."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from dds.apps.cli.main import run
from dds.apps.cli.nodes.node_lost import check_store_of
from dds.devnet import hostile
from dds.node.keep.own_store import open_own_store, serve_until
from dds.node.node import open_node
from dds.primitives.errors import ConfigError, CorruptError, StorageError
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.store_identity import FILE_NAME
from dds.storage.homes.home import Home, NodeConfig, NodeHome, write_node_config
from dds.storage.homes.keyfile import load_or_create_key
from dds.storage.node_state.loss_decision import LossDecision, write_loss_decision
from tests.support.network.discovery_samples import NETWORK
from tests.support.storage.store_kit import open_store

CONFIG = NodeConfig("one", NETWORK)
UPLOAD, OWNER = b"u" * 16, b"owner"


@pytest.fixture
def files(tmp_path: Path) -> NodeHome:
    node = Home.open(tmp_path / "home").node
    node.root.mkdir(mode=0o700)
    write_node_config(node.config_file, CONFIG)
    return node


def unmount(files: NodeHome) -> Path:
    disk = files.store_dir.rename(files.root.parent / "disk")
    files.store_dir.mkdir(mode=0o700)
    return disk


def contents(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.mark.parametrize("is_older_home", [False, True])
async def test_a_node_does_not_start_on_an_empty_mount_point(files: NodeHome, is_older_home: bool) -> None:
    async with open_node(CONFIG, files) as node:
        root = node.store.stage(UPLOAD, OWNER, b"kept")
    if is_older_home:
        (files.root / FILE_NAME).unlink()
        (files.root / "announce.sqlite").touch()  # every release that noted no store left such a file
    write_loss_decision(files.root, LossDecision.REBUILD)  # of an earlier loss
    disk = unmount(files)
    with pytest.raises(ConfigError, match="is its disk mounted"):
        async with open_node(CONFIG, files):
            pass
    assert not list(files.store_dir.iterdir())
    (check,) = check_store_of(files, CONFIG, None)
    assert check.grade == "fail" and "dds node lost --rebuild" in check.todo
    disk.rename(files.store_dir)
    assert not list(check_store_of(files, CONFIG, None))
    with open_own_store(CONFIG, files) as store:
        assert store.read(root) == b"kept"


def test_commands_suggest_mounting_a_missing_store_or_home(files: NodeHome, capsys: pytest.CaptureFixture[str]) -> None:
    def told(home: Path, command: str) -> str:
        assert run(["--home", str(home), *command.split()])
        return "".join(capsys.readouterr())

    load_or_create_key(files.key_file, None)
    open_own_store(CONFIG, files).close()
    unmount(files)
    for command in ("node status", "node fsck", "doctor"):
        said = told(files.root, command)  # a node's own directory, as in a devnet
        assert "mount the disk" in said.lower() and "config.toml" not in said
    for home in (files.store_dir, files.store_dir / "home"):  # an empty mount point, and a directory on its disk
        for command in ("service start", "node status", "doctor", "list"):
            assert "check that it is mounted" in told(home, command)


def test_another_disk_is_refused_until_the_operator_declares_the_first_lost(
    files: NodeHome, capsys: pytest.CaptureFixture[str]
) -> None:
    def lost(*flags: str) -> str:
        assert run(["--home", str(files.root.parent), "node", "lost", *flags]) == 0
        return capsys.readouterr().out

    open_own_store(CONFIG, files).close()
    first = unmount(files)
    open_store(files.store_dir).close()
    assert "cannot start" in lost()
    with pytest.raises(ConfigError, match="wrong disk"):
        open_own_store(CONFIG, files)
    assert "continue with the current disk" in lost("--rebuild")
    open_own_store(CONFIG, files).close()
    files.store_dir.rename(first.with_name("second"))
    first.rename(files.store_dir)
    with pytest.raises(ConfigError, match="wrong disk"):  # the declaration counts once
        open_own_store(CONFIG, files)


@pytest.mark.parametrize("is_swapped", [False, True])
async def test_a_running_node_stops_and_neither_writes_nor_claims_a_loss(files: NodeHome, is_swapped: bool) -> None:
    with open_own_store(CONFIG, files) as store:
        root = store.stage(UPLOAD, OWNER, bytes(200_000))
        disk = unmount(files)
        if is_swapped:
            with open_store(files.store_dir) as other:
                other.stage(UPLOAD, OWNER, b"x" * 200_000)
        before = contents(files.store_dir)
        for use in (lambda: store.read(root), lambda: store.stage(UPLOAD, OWNER, b"new"), lambda: store.abort(UPLOAD, OWNER)):
            with pytest.raises(StorageError, match="gone or was replaced") as refused:
                use()
            assert not isinstance(refused.value, CorruptError), "a witness would count that as a loss"
        with pytest.raises(StorageError, match="while the node was running"):
            await serve_until(asyncio.Event(), store)
    assert contents(files.store_dir) == before
    with open_store(disk) as store:
        assert store.read(root) == bytes(200_000)


async def test_the_devnets_tampering_node_opens_a_store_that_lies(files: NodeHome, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dds.node.keep.own_store.FragmentStore", FragmentStore)  # undone afterwards
    monkeypatch.setattr("dds.node.daemon.main", int)
    hostile.main()
    async with open_node(CONFIG, files) as node:
        assert isinstance(node.store, hostile.LyingStore)
