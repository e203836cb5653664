"""Kubo: one node to which content is added, and a second, connected one that reads it by Bitswap."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import aiohttp

from benchmarks.compare import web
from benchmarks.compare.programs import TOOLS
from benchmarks.compare.system import CLIENT, NODES_ROLE, Session, System
from dds.runtime.ports import free_ports

PROFILES: Final = "test,unixfs-v1-2025"  # no bootstrap, mDNS, AutoConf, AutoTLS or port mapping; blocks as in DDS
SETTINGS: Final = {
    "Routing": {"Type": "none"},
    "Provide": {"Enabled": False},
    "AutoNAT": {"ServiceMode": "disabled"},
    "HTTPRetrieval": {"Enabled": False},
    "Internal": {"CGNATCheck": False},
    "Swarm": {"RelayClient": {"Enabled": False}, "RelayService": {"Enabled": False}, "EnableHolePunching": False},
}


@dataclass(frozen=True, slots=True)
class KuboSession:
    holder: aiohttp.ClientSession
    reader: aiohttp.ClientSession

    async def put(self, data: bytes) -> str:
        form = aiohttp.FormData()
        form.add_field("file", data, filename="post")
        async with self.holder.post("/api/v0/add", data=form) as reply:
            return str((await reply.json())["Hash"])

    async def read(self, name: str) -> AsyncIterator[bytes]:
        async with self.reader.post("/api/v0/cat", params={"arg": name}) as reply:
            async for piece in reply.content.iter_any():
                yield piece


class Kubo(System):
    name = "kubo"
    program = TOOLS / "bin/ipfs"
    left_out = ("hung", "lost", "idle-hour")

    def __init__(self, root: Path, stack: ExitStack) -> None:
        super().__init__(root, stack)
        self.programs.environment["IPFS_TELEMETRY"] = "off"
        self._holder, self._reader = root / "holder", root / "reader"
        self._holder_api, self._reader_api, self._holder_swarm, self._reader_swarm = free_ports(4)

    def start(self) -> None:
        holder = self._start(self._holder, self._holder_api, self._holder_swarm)
        self._start(self._reader, self._reader_api, self._reader_swarm)
        self._ipfs(self._reader, "swarm", "connect", holder)

    def version(self) -> str:
        return f"kubo {self._ipfs(self._holder, 'version', '--number')}"

    def put(self, source: Path) -> str:
        return self._ipfs(self._holder, "add", "--quieter", "--recursive", source)

    def get(self, name: str, out: Path) -> None:
        self._ipfs(self._reader, "get", "--progress=false", "--output", out, name)

    @asynccontextmanager
    async def session(self) -> AsyncIterator[Session]:
        async with web.connected(self._holder_api) as holder, web.connected(self._reader_api) as reader:
            yield KuboSession(holder, reader)

    def roles(self) -> dict[int, str]:
        return {process.pid: CLIENT if home == self._reader else NODES_ROLE for home, process in self.programs.daemons.items()}

    def _start(self, home: Path, api_port: int, swarm_port: int) -> str:
        """Start a node and return its address."""
        self._ipfs(home, "init", "--profile", PROFILES)
        config = json.loads((home / "config").read_text())
        for section, values in SETTINGS.items():
            config.setdefault(section, {}).update(values)
        swarm = f"/ip4/127.0.0.1/tcp/{swarm_port}"
        config["Addresses"].update(API=f"/ip4/127.0.0.1/tcp/{api_port}", Gateway=[], Swarm=[swarm])
        (home / "config").write_text(json.dumps(config))
        self.programs.start(home, self.program, "--repo-dir", home, "daemon")
        self.programs.wait_until(f"the {home.name}", (home / "api").exists)
        return f"{swarm}/p2p/{config['Identity']['PeerID']}"

    def _ipfs(self, home: Path, *argv: str | Path) -> str:
        return self.programs.run(self.program, "--repo-dir", home, *argv)
