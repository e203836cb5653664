"""The client works without the calls that only Linux has."""

import os
import socket
from pathlib import Path

import pytest

from dds.api.client import Client
from dds.primitives.ids import id_text
from dds.storage.disk.fileops import FileOps, write_file_durably
from dds.storage.homes.home import ClientConfig, Home, write_client_config
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.node_sites import sites

LINUX_ONLY = {
    os: "fdatasync posix_fadvise posix_fallocate memfd_create pidfd_open sched_getaffinity copy_file_range O_PATH O_TMPFILE",
    socket: "SO_PEERCRED TCP_QUICKACK TCP_CORK TCP_USER_TIMEOUT",
}


async def test_put_and_get_without_them(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "process_cpu_count", os.cpu_count, raising=False)  # as without sched_getaffinity
    for module, names in LINUX_ONLY.items():
        for name in names.split():
            monkeypatch.delattr(module, name, raising=False)
    home, tree = Home.open(tmp_path / "home"), tmp_path / "tree"
    tree.mkdir()
    write_file_durably(FileOps(), tree / "file", b"portable" * 200_000)
    async with sites(tmp_path, 3) as nodes:
        write_client_config(home.config_file, ClientConfig(NETWORK, (f"{id_text(nodes[0].node_id)}@{nodes[0].address}",)))
        async with Client(home.root) as client:
            stored = await client.put(tree, class_name="custom", k=2, m=1)
            await client.get(stored.content, tmp_path / "copy")
    assert (tmp_path / "copy" / "file").read_bytes() == b"portable" * 200_000
