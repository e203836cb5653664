"""A member's own NATS server: clients on loopback with a password, routes to the other members over mutual TLS.

Source: docs/manual/engines.md, "NATS"; docs.nats.io/running-a-nats-service/configuration.
"""

from __future__ import annotations

import asyncio
import json
import logging
import re
import secrets
import shutil
import signal
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

import psutil

from dds.engines import nats_net
from dds.engines.checkpoints import begin_with
from dds.engines.nats import NatsEngine
from dds.engines.nats_replicas import REPLICAS_MAX, Replicas, next_step
from dds.engines.port import Engine, LeftBehind
from dds.ledger.genesis import hash_of
from dds.ledger.rules.upgrade import Unconverted
from dds.ledger_client.checkpoints import fetch
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.failover import READ_TIMEOUT_S
from dds.ledger_host.cluster.route_tls import route_pems
from dds.ledger_host.cluster.sidecar import Sidecar, supervised
from dds.ledger_host.members import Member
from dds.ledger_host.succession.readiness import Readiness, cluster_key_file
from dds.ledger_host.succession.state import set_store_aside
from dds.primitives.errors import ConfigError, UnavailableError
from dds.primitives.ids import id_text
from dds.primitives.units import KIB
from dds.runtime import processes
from dds.runtime.ports import free_ports
from dds.runtime.tasks import finished
from dds.storage.disk.fileops import write_atomic
from dds.storage.homes.home import private_directory
from dds.storage.homes.keyfile import load_key
from dds.storage.ledger_state.checkpoint_file import CheckpointFile
from dds.storage.ledger_state.ledger_home import FETCHED_NAME, LedgerConfig
from dds.transport.routes import Request, Response, Route, message_response
from dds.wire.codec import Message, decode
from dds.wire.discovery import format_address
from dds.wire.ledger import ID
from dds.wire.ledger_hosts import HostInfo

MEMBERS_PATH: Final = "/v1/ledger/members"
HALTED: Final = re.compile(
    r"\[\d+\] \[ERR\] (JetStream out of .*DISABLED|(RAFT|JetStream|Filestore) .*[Cc]ritical write error)"
)
RELEASE_POLL_S: Final = 2.0
ROUTE_TIMEOUT_S: Final = 5  # for a TLS handshake, and between pings; a route that misses two is redialled

_log: Final = logging.getLogger("dds.ledger.cluster")


class MembersReply(Message, frozen=True):
    keys: tuple[ID, ...]


class NatsSidecar(Sidecar):
    @asynccontextmanager
    async def running(self) -> AsyncIterator[LedgerConfig]:
        roster = self.roster
        if roster.changes:
            await Readiness(roster).fetch_cluster_key(self.instance.name, roster.changes[-1].hosts)
        else:
            await self._check_members()
        home, password = private_directory(self.directory("nats")), secrets.token_hex(16)
        local = f"127.0.0.1:{free_ports(1)[0]}"
        user, system = (f"nats://{login}:{password}@{local}" for login in ("ledger", "system"))
        self._replicas, self._unwanted = Replicas(user, system, f"dds-ledger-{self.genesis.network}"), set[str]()
        self._reconfigure, self._routed = partial(self._configure, home, local, password), self.others
        async with supervised(nats_net.command(self._reconfigure(), self.program), home, halted=HALTED):
            try:
                yield replace(self.config, nats_servers=(user,), nats_sequencers=tuple(map(id_text, self.instance.founders)))
            finally:
                await self._replicas.close()

    async def _place_replicas(self, engine: Engine) -> None:
        """The stream's leader does this."""
        found, hosts = await self._replicas.placement(), {id_text(member.node_id) for member in self.roster.members}
        step, self._unwanted = next_step(found, hosts, self._unwanted), found.servers.keys() - hosts
        if self._routed != self.others and not self._unwanted:  # or it would dial a removed host, and log that, for ever
            self._routed, home = self.others, self._reconfigure().parent
            with suppress(psutil.Error):
                for server in (await asyncio.to_thread(processes.find, [home])).values():
                    server.send_signal(signal.SIGHUP)
        if step is not None and not engine.sync_problem() and found.leader == id_text(self.key.public):
            await self._replicas.take(step)

    async def is_ready(self) -> bool:
        found, own = await self._replicas.placement(), id_text(self.key.public)
        return found.replicas.get(own, found.servers.get(own, False) and len(found.replicas) >= REPLICAS_MAX)

    async def info(self) -> HostInfo:
        with suppress(UnavailableError):
            found = await self._replicas.placement()
            holders = [member.node_id for member in self.roster.hosts if found.replicas.get(id_text(member.node_id))]
            return HostInfo(replicas=tuple(holders), may_fail=found.may_fail)
        return HostInfo()

    async def until_released(self, engine: Engine) -> None:
        with suppress(UnavailableError):  # a removed server turns JetStream off
            while id_text(self.key.public) in (await self._replicas.placement()).servers:
                with suppress(UnavailableError):
                    await self._place_replicas(engine)
                await asyncio.sleep(RELEASE_POLL_S)

    def forget(self) -> None:
        shutil.rmtree(self.directory("nats"), ignore_errors=True)

    def _configure(self, home: Path, local: str, password: str) -> Path:
        tls: dict[str, object] = {"timeout": ROUTE_TIMEOUT_S}
        seed = load_key(cluster_key_file(self.files, self.instance.name)).seed
        pems = route_pems(seed, {member.host for member in self.roster.members})
        for name, pem in pems._asdict().items():
            write_atomic(home / f"{name}.pem", pem)
            tls[f"{name}_file"] = str(home / f"{name}.pem")
        settings = {
            "server_name": id_text(self.own.node_id),
            "listen": local,
            "logtime": False,
            "authorization": {"users": [{"user": "ledger", "password": password}]},
            "accounts": {"$SYS": {"users": [{"user": "system", "password": password}]}},
            "jetstream": {"store_dir": str(home), "sync_interval": "always"},
            "cluster": {
                "name": "ledger",
                "listen": format_address(self.config.host, self.port),
                "advertise": self.own.replication_address,
                "no_advertise": True,  # client addresses are on loopback
                "ping_interval": f"{ROUTE_TIMEOUT_S}s",
                "routes": [f"nats://{member.replication_address}" for member in self.others],
                "tls": tls,
            },
        }
        write_atomic(home / nats_net.CONFIG_NAME, json.dumps(settings, indent=1, ensure_ascii=False).encode())
        return home / nats_net.CONFIG_NAME

    def routes(self) -> Sequence[Route]:
        async def members(_request: Request) -> Response:
            return message_response(MembersReply(tuple(member.node_id for member in self.roster.founders)))

        return [Route("GET", MEMBERS_PATH, members)]

    async def _check_members(self) -> None:
        """A host ignores the blocks of a key that it does not know, and so would diverge from the others."""

        async def members_of(member: Member) -> set[bytes]:
            raw = await self.peers.get(member.node_id, MEMBERS_PATH, max_bytes=KIB, timeout_s=READ_TIMEOUT_S)
            return set(decode(raw, MembersReply).keys)

        for member, known in (await self.ask_others(members_of)).items():
            if self.own.node_id not in known:
                hint = "on that host, run 'dds ledger join' with the same ticket and restart the ledger host"
                raise ConfigError(f"{member} does not know this host yet", hint=hint)
            if known - {each.node_id for each in self.roster.founders}:
                hint = "run 'dds ledger invite' there, and 'dds ledger join TICKET' here"
                raise ConfigError(f"{member} knows hosts that this one does not", hint=hint)

    async def is_left_behind(self, engine: Engine) -> bool:
        try:
            await self._place_replicas(engine)
        except UnavailableError as error:
            _log.debug("the replicas were not checked: %s", error.message)
        if isinstance(engine, NatsEngine) and isinstance(engine.fault, Unconverted):
            raise engine.fault
        return isinstance(engine, NatsEngine) and isinstance(engine.fault, LeftBehind)

    async def resynchronize(self) -> None:
        kept = await self.ask_others(self.kept_by)
        newest = {member: reply.checkpoints[-1].height for member, reply in kept.items() if reply.checkpoints}
        if not newest or max(newest.values()) < self.instance.first_height - 1:
            raise UnavailableError("no other host offers a checkpoint")
        source, path = max(newest, key=newest.__getitem__), self.files.root / FETCHED_NAME
        client = LedgerClient(self.peers, source.node_id, network=self.genesis.network, genesis=hash_of(self.genesis))
        client.trust_former(self.roster.follower.all_keys)
        head = await fetch(client, path)
        set_store_aside(self.files)
        with closing(CheckpointFile(path)) as file:
            await finished(asyncio.to_thread(begin_with, self.files.store_file, self.genesis, head, file))
        path.unlink()
