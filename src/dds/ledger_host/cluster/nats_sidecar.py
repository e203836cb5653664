"""A member's own NATS server: clients on loopback with a password, routes to the other members over mutual TLS.

Source: docs/manual/engines.md, "NATS"; docs.nats.io/running-a-nats-service/configuration.
"""

from __future__ import annotations

import asyncio
import json
import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from pathlib import Path
from typing import Final

from dds.engines import nats_net
from dds.engines.checkpoints import begin_with
from dds.engines.nats import NatsEngine
from dds.engines.port import Engine, LeftBehind
from dds.ledger.genesis import hash_of
from dds.ledger_client.checkpoints import fetch
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.failover import READ_TIMEOUT_S
from dds.ledger_host.cluster.membership import Member
from dds.ledger_host.cluster.route_tls import route_pems
from dds.ledger_host.cluster.sidecar import Sidecar, supervised
from dds.primitives.errors import ConfigError, UnavailableError
from dds.primitives.ids import id_text
from dds.primitives.units import KIB
from dds.runtime.ports import free_ports
from dds.runtime.tasks import finished
from dds.storage.disk.fileops import write_atomic
from dds.storage.homes.home import private_directory
from dds.storage.homes.keyfile import load_key
from dds.storage.ledger_state.checkpoint_file import CheckpointFile
from dds.storage.ledger_state.ledger_home import FETCHED_NAME, LedgerConfig
from dds.transport.routes import Request, Response, Route, message_response
from dds.wire.codec import Message, decode
from dds.wire.ledger import ID

MEMBERS_PATH: Final = "/v1/ledger/members"
ROUTE_TIMEOUT_S: Final = 5  # for a TLS handshake, and between pings; a route that misses two is redialled


class MembersReply(Message, frozen=True):
    keys: tuple[ID, ...]


class NatsSidecar(Sidecar):
    @asynccontextmanager
    async def running(self) -> AsyncIterator[LedgerConfig]:
        await self._check_members()
        home, password = private_directory(self.files.root / "nats"), secrets.token_hex(16)
        local = f"127.0.0.1:{free_ports(1)[0]}"
        async with supervised(nats_net.command(self._configure(home, local, password), self.program), home):
            sequencers = tuple(id_text(member.node_id) for member in self.members)
            yield replace(self.config, nats_servers=(f"nats://ledger:{password}@{local}",), nats_sequencers=sequencers)

    def _configure(self, home: Path, local: str, password: str) -> Path:
        tls: dict[str, object] = {"timeout": ROUTE_TIMEOUT_S}
        pems = route_pems(load_key(self.files.cluster_key_file).seed, {member.host for member in self.members})
        for name, pem in pems._asdict().items():
            write_atomic(home / f"{name}.pem", pem)
            tls[f"{name}_file"] = str(home / f"{name}.pem")
        settings = {
            "server_name": id_text(self.own.node_id),
            "listen": local,
            "logtime": False,
            "authorization": {"user": "ledger", "password": password},
            "jetstream": {"store_dir": str(home), "sync_interval": "always"},
            "cluster": {
                "name": "ledger",
                "listen": self.listen,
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
            return message_response(MembersReply(tuple(member.node_id for member in self.members)))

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
            if known - {each.node_id for each in self.members}:
                hint = "run 'dds ledger invite' there, and 'dds ledger join TICKET' here"
                raise ConfigError(f"{member} knows hosts that this one does not", hint=hint)

    async def is_left_behind(self, engine: Engine) -> bool:
        return isinstance(engine, NatsEngine) and isinstance(engine.fault, LeftBehind)

    async def resynchronize(self) -> None:
        kept = await self.ask_others(self.kept_by)
        newest = {member: reply.checkpoints[-1].height for member, reply in kept.items() if reply.checkpoints}
        if not newest:
            raise UnavailableError("no other host offers a checkpoint")
        source, path = max(newest, key=newest.__getitem__), self.files.root / FETCHED_NAME
        client = LedgerClient(self.peers, source.node_id, network=self.genesis.network, genesis=hash_of(self.genesis))
        head = await fetch(client, path)
        self.set_store_aside()
        with closing(CheckpointFile(path)) as file:
            await finished(asyncio.to_thread(begin_with, self.files.store_file, self.genesis, head, file))
        path.unlink()
