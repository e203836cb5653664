"""Clients across fork, as under gunicorn --preload and multiprocessing."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import psutil

from dds.primitives.ids import id_text
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.upgrade_journal import UpgradeJournal
from dds.storage.homes.home import ClientConfig, Home, write_client_config
from tests.support.network.discovery_samples import NETWORK
from tests.support.network.node_sites import UNPAID_WRITES, sites
from tests.support.patience import HANG_S

PROGRAM = """
import asyncio, os, sys
from dds import Client, SyncClient
from dds.primitives.errors import InputError

def put(client, name):
    return client.put(name.encode(), name=name, class_name="custom", k=2, m=1).content

def fork(work):
    if (pid := os.fork()) == 0:
        work()
        sys.exit()  # with exit handlers and finalizers
    return pid

def wait(pid):
    assert os.waitpid(pid, 0)[1] == 0

def own_client():
    own = SyncClient()
    os.write(opened[1], b"x")
    os.read(closed[0], 1)
    put(own, "own client")
    parent.close()  # not this process's to close

async def inherit_async():
    async with Client() as client:
        async def in_child():
            try:
                await client.list()
            except InputError:
                os._exit(0)
            os._exit(1)
        wait(fork(lambda: asyncio.run(in_child())))

asyncio.run(inherit_async())
parent = SyncClient()
wait(fork(lambda: put(parent, "inherited client")))
assert parent.read(put(parent, "parent")) == b"parent"
opened, closed = os.pipe(), os.pipe()
child = fork(own_client)
os.close(opened[1])
os.read(opened[0], 1)
parent.close()
os.write(closed[1], b"x")
wait(child)
"""


async def test_what_a_child_puts_is_listed_whichever_client_it_uses_and_whoever_closes_first(tmp_path: Path) -> None:
    home = Home.open(tmp_path / "home")
    async with sites(tmp_path, 3) as nodes:
        write_client_config(home.config_file, ClientConfig(NETWORK, (f"{id_text(nodes[0].node_id)}@{nodes[0].address}",)))
        python = [sys.executable, "-W", "ignore::DeprecationWarning"]
        command = ["env", f"DDS_HOME={home.root}", *python, "-c", UNPAID_WRITES + PROGRAM]
        done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=HANG_S)
    assert (done.returncode, done.stderr) == (0, "")
    with Catalog(home.catalog_file) as catalog:
        assert {note.name for note in catalog.contents()} == {"inherited client", "parent", "own client"}


def test_a_lock_is_released_though_a_child_has_a_copy_of_its_descriptor(tmp_path: Path) -> None:
    journal = UpgradeJournal(tmp_path)
    with journal.locked():
        (held,) = (each.fd for each in psutil.Process().open_files() if each.path.startswith(str(tmp_path)))
        copy = os.dup(held)  # as fork makes one
    with journal.locked():
        os.close(copy)
