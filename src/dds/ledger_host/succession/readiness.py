"""What a machine must have before it tells the ledger that it is ready to be one of the proposed hosts.

Source: docs/spec/hosts.md, "A vote".
"""

from __future__ import annotations

import secrets
import socket
from dataclasses import replace
from pathlib import Path
from typing import Final

from msgspec import structs

from dds.ledger.host_records import Proposal, starts_engine
from dds.ledger_client.failover import READ_TIMEOUT_S
from dds.ledger_host.engines import program_of
from dds.ledger_host.roster import Roster, member_of, run_name
from dds.primitives.errors import ConfigError, RemoteError, UnavailableError
from dds.primitives.keys import SEED_BYTES
from dds.storage.homes.home import private_directory
from dds.storage.homes.keyfile import create_key, load_key
from dds.storage.ledger_state.ledger_home import LedgerHome
from dds.transport.client import PeerClient
from dds.transport.routes import Request, Response, Route, refusal
from dds.wire.ledger import HostSet

CLUSTER_KEY_PATH: Final = "/v1/ledger/cluster-key"


def cluster_key_file(files: LedgerHome, run: str) -> Path:
    """Each run of NATS has a secret of its own, so that a server of an earlier one cannot join."""
    return files.root / f"cluster-{run}.key" if run else files.cluster_key_file


class Readiness:
    def __init__(self, roster: Roster) -> None:
        self._roster = roster
        self._proposed: HostSet | None = None  # the approved hosts that would start a run of NATS

    def note(self, proposal: Proposal) -> None:
        """Let the hosts of an approved proposal fetch the key of the cluster that they would start."""
        self._proposed = proposal.hosts

    async def prepare(self, proposal: Proposal) -> None:
        """Get ready for an approved proposal that names this machine as a new host.

        Raises:
            DDSError: it is not ready; the message says why.
        """
        roster, hosts = self._roster, proposal.hosts
        if hosts.engine == "embedded":
            return
        config = roster.config
        program_of(config if config.engine == hosts.engine else replace(config, engine=hosts.engine, program=""))
        own = member_of(next(each for each in hosts.hosts if each.key == roster.key.public))
        _require_free(config.host, config.port + own.replication_port - own.port)
        if hosts.engine == "nats" and starts_engine(proposal.before, hosts):
            self.note(proposal)
            await self.fetch_cluster_key(run_name(hosts), structs.replace(hosts, hosts=hosts.hosts[:1]))
        elif hosts.engine == "nats":
            await self.fetch_cluster_key(roster.instance.name, proposal.before)

    async def fetch_cluster_key(self, run: str, sources: HostSet) -> None:
        """If this machine is the only source, it makes the key."""
        roster = self._roster
        path = cluster_key_file(roster.files, run)
        if path.exists():
            return
        if sources.keys == {roster.key.public}:
            create_key(private_directory(path.parent) / path.name, secrets.token_bytes(SEED_BYTES))
            return
        async with PeerClient(roster.key, network=roster.network) as peers:
            for source in (member_of(each) for each in sources.hosts if each.key != roster.key.public):
                peers.learn(source.node_id, [(source.host, source.port)])
                try:
                    seed = await peers.get(
                        source.node_id, f"{CLUSTER_KEY_PATH}?{run}", max_bytes=1024, timeout_s=READ_TIMEOUT_S
                    )
                except RemoteError:
                    continue
                if len(seed) == SEED_BYTES:
                    create_key(path, seed)
                    return
        raise UnavailableError("no other host has given it the key of the NATS cluster yet")

    def route(self) -> Route:
        async def cluster_key(request: Request) -> Response:
            roster, run = self._roster, request.query_string
            is_allowed = run == roster.instance.name and request.peer in {member.node_id for member in roster.members}
            if self._proposed is not None and run == run_name(self._proposed) != roster.instance.name:
                is_allowed = request.peer in self._proposed.keys
            if not is_allowed or not cluster_key_file(roster.files, run).exists():
                return refusal(403, "forbidden", "only ledger hosts may send this request")
            return Response(200, load_key(cluster_key_file(roster.files, run)).seed)

        return Route("GET", CLUSTER_KEY_PATH, cluster_key, peer_required=True)


def _require_free(host: str, port: int) -> None:
    try:
        socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET).close()
    except OSError as error:
        raise ConfigError(f"it cannot use TCP port {port} for replication: {error.strerror}") from None
