"""DDS: the devnet of `dds devnet up`. One home puts and pays; another, which knows only the network, reads."""

from __future__ import annotations

import asyncio
import json
import sys
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path
from typing import ClassVar, Final

import psutil

from benchmarks.compare import work
from benchmarks.compare.results import Failed
from benchmarks.compare.system import CLIENT, LEDGER, NODES_ROLE, Session, Spread
from dds.api.client import Client
from dds.client.links import parse_link
from dds.client.session import open_client
from dds.devnet.devnet import Devnet
from dds.devnet.guard import guard
from dds.devnet.shape import EPOCH_MS
from dds.primitives.errors import DDSError
from dds.primitives.ids import id_text
from dds.runtime import processes
from dds.storage.homes.home import Home, write_client_config
from dds.storage.homes.keyfile import load_or_create_key

DEVNET_EPOCH_S: Final = EPOCH_MS // 1000
HOUR_S: Final = 3600
ANNOUNCING_S: Final = 5.0
OTHER_HOME: Final = "other home"  # its daemon would run on another machine


@dataclass(frozen=True, slots=True)
class DdsSession:
    writer: Client
    reader: Client

    async def put(self, data: bytes) -> str:
        return (await self.writer.put(data)).content

    async def read(self, name: str) -> AsyncIterator[bytes]:
        async with self.reader.open(name) as file:
            async for piece in file:
                yield piece


class Dds(Spread):
    name = "dds"
    program = Path(sys.executable).with_name("dds")
    has_rounds, has_local_daemon = True, False
    nodes: ClassVar[int] = work.NODES

    def __init__(self, root: Path, stack: ExitStack, epoch_s: int, *, daemons: bool) -> None:
        super().__init__(root, stack)
        self._writer, self._reader = Home.open(root / "writer"), Home.open(root / "reader")
        self._devnet, self._epoch_s, self._daemons = Devnet(self._writer), epoch_s, daemons
        self._acting: Home | None = None  # the home of the latest command; None in a session, where both act
        self.idle_wait_s = ANNOUNCING_S
        if epoch_s == DEVNET_EPOCH_S:  # audits start in the next epoch; then measure one full round
            self.idle_wait_s = self.idle_window_s = epoch_s

    def start(self) -> None:
        self.stack.enter_context(guard(self._writer.root))
        preset = ["--production"] if self._epoch_s == HOUR_S else []  # an hour is production's epoch: nothing is scaled
        self._dds(self._writer, "devnet", "up", "--nodes", str(self.nodes), "--epoch", str(self._epoch_s), *preset)
        write_client_config(self._writer.config_file, replace(self._writer.client_config(), accept_quotes=True))
        write_client_config(self._reader.config_file, self._writer.client_config())
        load_or_create_key(self._reader.identity_file)  # anonymous readers may not read 1 GB
        self.stack.callback(lambda: processes.kill(self._home_daemons()))
        if self._daemons:
            for home in (self._writer, self._reader):
                self._dds(home, "daemon", "start")
            self.programs.delegates = [daemon.pid for daemon in self._home_daemons()]

    def version(self) -> str:
        said = json.loads(self.programs.run(self.program, "version", "--json"))
        return f"dds {said['dds']} (TLS: {said['tls']}), epochs of {self._epoch_s:,} s"

    def put(self, source: Path) -> str:
        return self._dds(self._writer, "put", "--quiet", source)

    def get(self, name: str, out: Path) -> None:
        self._dds(self._reader, "get", name, "--out", out, "--yes")

    @asynccontextmanager
    async def session(self) -> AsyncIterator[Session]:
        self._acting = None
        try:
            async with Client(self._writer.root) as writer, Client(self._reader.root) as reader:
                yield DdsSession(writer, reader)
        except DDSError as error:
            raise Failed(f"failed: {error.message}") from error

    def roles(self) -> dict[int, str]:
        ledger = self._devnet.ledger_status()
        assert ledger is not None
        return (
            {node.pid: NODES_ROLE for node in self._devnet.status() if node.pid}
            | {part.pid: LEDGER for part in ledger.processes if part.pid}
            | {daemon.pid: OTHER_HOME for daemon in self._home_daemons()}
            | {daemon.pid: CLIENT for daemon in self._home_daemons(self._acting)}
        )

    def data_holders(self, name: str) -> list[int]:
        pids = {node.id: node.pid for node in self._devnet.status() if node.pid}
        return [pids[node] for node, _ in asyncio.run(self._data_held(name)).most_common()]

    def wait_for_nodes(self) -> None:
        self.programs.wait_until("all nodes", lambda: not self._devnet.out())

    def _home_daemons(self, only: Home | None = None) -> list[psutil.Process]:
        """The processes of `dds daemon start`: each home's node, and the process that runs its commands."""
        homes = (self._writer, self._reader) if only is None else (only,)
        marks = {("--home", str(root)) for home in homes for root in (home.root, home.node.root)}
        return [one for one in psutil.process_iter(["cmdline"]) if marks.intersection(pairwise(one.info["cmdline"] or ()))]

    async def _data_held(self, name: str) -> Counter[str]:
        held: Counter[str] = Counter()
        async with open_client(self._writer) as client:
            for segment in (await client.stat(parse_link(name).cid)).segments:
                if (segment.k, segment.n) == (work.NEEDED, work.TOTAL):
                    held.update({id_text(one.node): segment.encoded_bytes for one in segment.holders if one.index < segment.k})
        return held

    def _dds(self, home: Home, *argv: str | Path) -> str:
        self._acting = home
        return self.programs.run(self.program, *argv, "--home", home.root)


class DdsManyNodes(Dds):
    name = "dds-40"
    nodes = work.MANY_NODES
    left_out = ("idle",)  # at the devnet's short epochs it would measure little but audits
