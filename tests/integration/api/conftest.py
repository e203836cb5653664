"""Real nodes in a background thread, and homes that reach them as any program does."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path

import fsspec.asyn
import pytest

from dds import SyncClient
from dds.api.filesystem import DDSFileSystem
from dds.api.loop_thread import LoopThread
from dds.primitives.ids import id_text
from dds.storage.homes.home import ClientConfig, Home, write_client_config
from dds.storage.homes.key_backup import back_up_keys
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.node_sites import Site, sites


@dataclass
class World:
    """`owner` stores; `reader` is another home."""

    thread: LoopThread
    nodes: list[Site]
    owner: SyncClient
    reader: Path

    def put(self, source: Path | bytes, **options: object) -> str:
        return self.owner.put(source, class_name="custom", k=1, m=1, **options).link


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    directory, thread, stack = tmp_path_factory.mktemp("world"), LoopThread(), AsyncExitStack()
    try:
        nodes = thread.run(stack.enter_async_context(sites(directory, 5)))
        config = ClientConfig(NETWORK, bootstrap=tuple(f"{id_text(node.node_id)}@{node.address}" for node in nodes))
        for name in ("owner", "reader"):
            write_client_config(Home.open(directory / name).config_file, config)
        with SyncClient(directory / "owner") as owner:
            yield World(thread, nodes, owner, directory / "reader")
    finally:
        for system in list(DDSFileSystem._cache.values()):
            fsspec.asyn.sync(fsspec.asyn.get_loop(), system.close)
        DDSFileSystem.clear_instance_cache()
        thread.run(stack.aclose())
        thread.close()


@pytest.fixture(scope="module")
def key_backup(world: World) -> None:
    """The owner has one, as its first backup requires."""
    directory = world.reader.parent
    back_up_keys(directory / "owner", directory / "keys.age", "a long passphrase")
    Home(directory / "owner").note_backed_up()
