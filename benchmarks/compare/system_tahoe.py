"""Tahoe-LAFS: an introducer, the storage nodes, and one client node, which stores nothing."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from configparser import ConfigParser
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from typing import Final

import aiohttp

from benchmarks.compare import web, work
from benchmarks.compare.programs import TOOLS
from benchmarks.compare.system import CLIENT, NODES_ROLE, Session, Spread
from dds.runtime.ports import free_ports

PROTOCOLS: Final = ("foolscap", "https")
STATUS_TIMEOUT_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class TahoeSession:
    http: aiohttp.ClientSession

    async def put(self, data: bytes) -> str:
        async with self.http.put("/uri", data=data) as reply:
            return await reply.text()

    async def read(self, name: str) -> AsyncIterator[bytes]:
        async with self.http.get(f"/uri/{name}") as reply:
            async for piece in reply.content.iter_any():
                yield piece


class Tahoe(Spread):
    name = "tahoe"
    program = TOOLS / "tahoe/bin/tahoe"
    left_out = ("idle-hour",)

    def __init__(self, root: Path, stack: ExitStack, protocol: str) -> None:
        super().__init__(root, stack)
        self._protocol = protocol
        self._client = root / "client"
        self._nodes = [root / f"node-{number:02}" for number in range(work.NODES)]
        self._web_port, self._introducer_port, *self._ports = free_ports(work.NODES + 2)

    def start(self) -> None:
        introducer = self.root / "introducer"
        self._start(introducer, "", node=_listening(self._introducer_port))
        address = introducer / "private/introducer.furl"
        self.programs.wait_until("the introducer", lambda: address.exists() and address.stat().st_size > 0)
        furl = address.read_text().strip()
        for home, port in zip(self._nodes, self._ports, strict=True):
            # Each is a client too, and over HTTPS would ask every other for its version once per second.
            self._start(home, furl, node=_listening(port), storage={"enabled": True}, client={"force_foolscap": True})
        self._start(
            self._client,
            furl,
            node={"tub.port": "disabled", "tub.location": "disabled", "web.port": f"tcp:{self._web_port}:interface=127.0.0.1"},
            storage={"enabled": False},
            client={
                "shares.needed": work.NEEDED,
                "shares.happy": work.TOTAL,
                "shares.total": work.TOTAL,
                "force_foolscap": self._protocol == "foolscap",
            },
        )
        self.wait_for_nodes()

    def version(self) -> str:
        return f"{self.programs.run(self.program, '--version').splitlines()[0]} over {self._protocol}"

    def put(self, source: Path) -> str:
        if source.is_file():
            return self._tahoe("put", source)
        directory = self._tahoe("mkdir")
        self._tahoe("cp", *sorted(source.iterdir()), directory)
        return directory

    def get(self, name: str, out: Path) -> None:
        self._tahoe(*(("cp", "--recursive") if name.startswith("URI:DIR2") else ("get",)), name, out)

    @asynccontextmanager
    async def session(self) -> AsyncIterator[Session]:
        async with web.connected(self._web_port) as http:
            yield TahoeSession(http)

    def roles(self) -> dict[int, str]:
        daemons = self.programs.daemons.items()
        return {
            process.pid: CLIENT if home == self._client else NODES_ROLE for home, process in daemons if process.poll() is None
        }

    def data_holders(self, name: str) -> list[int]:
        index = json.loads(self._tahoe("check", "--raw", name))["storage-index"]
        return [
            self.programs.daemons[home].pid
            for share in range(work.NEEDED)
            for home in self._nodes
            if (home / "storage/shares" / index[:2] / index / str(share)).exists()
        ]

    def wait_for_nodes(self) -> None:
        self.programs.wait_until("all storage nodes", lambda: self._connected() == work.NODES)

    def _connected(self) -> int:
        with suppress(OSError), closing(HTTPConnection("127.0.0.1", self._web_port, timeout=STATUS_TIMEOUT_S)) as http:
            http.request("GET", "/?t=json")
            servers = json.load(http.getresponse())["servers"]
            return sum(one["connection_status"].lower().startswith("connected") for one in servers if one["version"])
        return 0

    def _start(self, home: Path, introducer: str, **sections: dict[str, object]) -> None:
        """Write a node's files directly, since `tahoe create-node` takes a second each. An empty `introducer` makes one."""
        (home / "private").mkdir(mode=0o700, parents=True)
        (home / f"tahoe-{'client' if introducer else 'introducer'}.tac").touch()
        if introducer:
            (home / "private/introducers.yaml").write_text(json.dumps({"introducers": {"default": {"furl": introducer}}}))
        config = ConfigParser()
        config.read_dict(sections)
        with (home / "tahoe.cfg").open("w") as file:
            config.write(file)
        self.programs.start(home, self.program, "run", home)

    def _tahoe(self, *argv: str | Path) -> str:
        return self.programs.run(self.program, "--node-directory", self._client, *argv)


def _listening(port: int) -> dict[str, object]:
    """With an explicit location, Tahoe does not probe the machine's addresses."""
    return {"tub.port": f"tcp:{port}:interface=127.0.0.1", "tub.location": f"tcp:127.0.0.1:{port}"}
