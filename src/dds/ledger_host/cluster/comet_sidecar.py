"""A member's own CometBFT node, with state sync for a member whose next block the others have pruned.

The host's key is also the node's validator and peer key, so NODEID@host:port fully describes a member. Everything that DDS
signs begins with a tag, which no CometBFT message does. State sync starts from a block hash that more than a third of the
validators report, so at least one honest one.

Source: docs/manual/engines.md, "CometBFT"; CometBFT v0.38, statesync/stateprovider.go.
"""

from __future__ import annotations

import asyncio
import base64
import re
import shutil
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from dds.engines import comet_net
from dds.engines.comet_rpc import CometRpc
from dds.engines.port import Engine, LeftBehind
from dds.ledger_host.cluster.light_rpc import block_hash, bridge, relay_route
from dds.ledger_host.cluster.sidecar import CHECK_EVERY_S, Sidecar, supervised
from dds.ledger_host.engines import abci_address
from dds.ledger_host.members import Member
from dds.ledger_host.roster import Roster
from dds.ledger_host.succession.state import set_store_aside
from dds.primitives.errors import UnavailableError
from dds.runtime.ports import free_ports
from dds.runtime.supervisor import supervise
from dds.runtime.tasks import cancel_all
from dds.runtime.workers import Wait, Worker
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.homes.home import private_directory
from dds.storage.ledger_state.ledger_home import LedgerConfig
from dds.transport.client import PeerClient
from dds.transport.routes import Route
from dds.wire.ledger import HOSTS_MAX
from dds.wire.ledger_hosts import HostInfo

TIMING: Final = comet_net.Timing(propose_ms=3000, vote_ms=1000, commit_ms=1000)  # CometBFT's defaults
LOG_LEVEL: Final = "statesync:info,*:error"
SIGNED_FILE: Final = "config/priv_validator_state.json"  # outside data/, which may be discarded
HALTED: Final = re.compile(r"E\[[^]]*\] CONSENSUS FAILURE")  # anchored, because other lines quote what peers send
SYNC_FAILED: Final = "State sync failed"  # CometBFT logs this, and then idles
SYNC_STEP: Final = "Applied snapshot chunk"
SYNC_STALL_MS_MAX: Final = 600_000
REDIAL_EVERY_S: Final = 10.0
TRUST_PERIOD: Final = "876000h"  # the anchor is confirmed by the present validators, however old it is


@dataclass(frozen=True, slots=True)
class Anchor:
    """A block from which the light client verifies a snapshot."""

    height: int
    block_hash: bytes
    witnesses: Sequence[Member]


def agreed_anchor(height: int, hashes: Mapping[Member, bytes], validators: Sequence[Member]) -> Anchor | None:
    for candidate in hashes.values():
        witnesses = [member for member in validators if hashes.get(member) == candidate]
        if 3 * len(witnesses) > len(validators):
            return Anchor(height, candidate, witnesses)
    return None


def _peer_address(member: Member) -> str:
    return f"{comet_net.peer_id(member.node_id)}@{member.replication_address}"


class CometSidecar(Sidecar):
    def __init__(self, roster: Roster, peers: PeerClient) -> None:
        super().__init__(roster, peers)
        self._home = self.directory("cometbft")
        self._syncing = self._home / "syncing"  # exists until a block follows the snapshot: CometBFT cannot resume a sync
        self._anchor: Anchor | None = None
        self._give_up_ms = 0
        self._last_height = 0

    @asynccontextmanager
    async def running(self) -> AsyncIterator[LedgerConfig]:
        anchor, self._anchor = self._anchor, None
        if anchor is None and self._syncing.exists():
            raise LeftBehind("state sync was interrupted")
        rpc_port, abci_port = free_ports(2)
        application = abci_address(self.files.root, abci_port)
        node = comet_net.CometNode(
            self._home, self.port, rpc_port, application, self.config.host, LOG_LEVEL, SIGNED_FILE, can_dial=True
        )
        async with AsyncExitStack() as stack:
            self._rpc = CometRpc(node.rpc)
            stack.push_async_callback(self._rpc.close)
            self._configure(node, await self._state_sync(anchor, stack) if anchor else "")
            redialling = asyncio.create_task(supervise("redial", Worker(self._redial, Wait(REDIAL_EVERY_S))))
            stack.push_async_callback(cancel_all, [redialling])
            async with supervised(comet_net.command(self._home, self.program), self._home, self._on_line, halted=HALTED):
                yield replace(self.config, abci_listen=application, abci_rpc=node.rpc)

    async def _redial(self) -> None:
        """CometBFT resolves a name once, backs off for hours, and may never retry a peer that hung up after the handshake."""
        with suppress(UnavailableError):
            connected = {peer["node_info"]["id"] for peer in (await self._rpc.ask("net_info"))["peers"] or ()}
            for member in self.others:
                if comet_net.peer_id(member.node_id) not in connected:
                    await self._rpc.ask("dial_peers", {"peers": [_peer_address(member)]})

    def _configure(self, node: comet_net.CometNode, state_sync: str) -> None:
        params = self.genesis.params
        peers = [_peer_address(member) for member in self.others]
        config = comet_net.config_text(node, peers, params.epoch_ms, TIMING) + state_sync
        document = comet_net.genesis_document(self.genesis, sorted(self.instance.founders), params.genesis_ms, self.instance)
        comet_net.write_files(node, config, document, self.key, self.key)

    async def _state_sync(self, anchor: Anchor, stack: AsyncExitStack) -> str:
        self._give_up_ms = wall_clock_ms() + SYNC_STALL_MS_MAX
        urls = [await stack.enter_async_context(bridge(self.peers, member.node_id)) for member in anchor.witnesses]
        return f"""
[statesync]
enable = true
rpc_servers = "{",".join(urls)}"
trust_height = {anchor.height}
trust_hash = "{anchor.block_hash.hex()}"
trust_period = "{TRUST_PERIOD}"
discovery_time = "5s"
"""

    def _on_line(self, line: str) -> None:
        if SYNC_FAILED in line:
            self._give_up_ms = 0
        elif SYNC_STEP in line:
            self._give_up_ms = wall_clock_ms() + SYNC_STALL_MS_MAX

    def routes(self) -> Sequence[Route]:
        return [relay_route(self._rpc, lambda: {member.node_id for member in self.others})]

    async def _validators(self) -> tuple[bytes, ...]:
        """The keys that vote on the next block. A change of hosts applies only from the second block after its own."""
        listed = (await self._rpc.ask("validators", {"per_page": str(HOSTS_MAX)}))["validators"]
        return tuple(base64.b64decode(each["pub_key"]["value"]) for each in listed)

    async def info(self) -> HostInfo:
        with suppress(UnavailableError):
            return HostInfo(validators=await self._validators())
        return HostInfo()

    async def until_released(self, engine: Engine) -> None:
        """A validator still signs the block after the one that removes it, and its peers may need that from it."""
        while True:
            await asyncio.sleep(CHECK_EVERY_S)
            with suppress(UnavailableError):
                if self.key.public not in await self._validators():
                    return

    async def is_left_behind(self, engine: Engine) -> bool:
        replica = engine.replica
        if self._syncing.exists():
            if not replica.height:
                return wall_clock_ms() > self._give_up_ms
            if replica.height >= replica.store.kept().first_height:
                self._syncing.unlink()
        height, before = replica.height, self._last_height
        self._last_height = height
        if height != before:
            return False
        if replica.needs_conversion:
            return 3 * len(await self.converted_after(height)) > len(self.roster.validators)
        kept = await self.ask_others(self.kept_by)
        is_credible = 3 * sum(member in kept for member in self.roster.validators) > len(self.roster.validators)
        return is_credible and all(reply.first_height > replica.height + 1 for reply in kept.values())

    async def resynchronize(self) -> None:
        self._anchor = await self._find_anchor()
        if not self._syncing.exists():
            set_store_aside(self.files)
        write_atomic(private_directory(self._home) / self._syncing.name, b"")
        with disk_errors(f"discarding the old state in {self.files.root}"), suppress(FileNotFoundError):
            for suffix in ("", "-wal", "-shm"):  # left by an interrupted sync
                self.files.store_file.with_name(self.files.store_file.name + suffix).unlink(missing_ok=True)
            shutil.rmtree(self._home / "data")

    async def _find_anchor(self) -> Anchor:
        """Return the anchor at the newest checkpoint that enough validators vouch for."""
        kept = await self.ask_others(self.kept_by)
        newest = {reply.checkpoints[-1].height for reply in kept.values() if reply.checkpoints}
        for height in sorted((each for each in newest if each >= self.instance.first_height), reverse=True):
            hashes = await self.ask_others(partial(self._block_hash, height))
            if anchor := agreed_anchor(height, hashes, self.roster.validators):
                return anchor
        raise UnavailableError(
            "too few validators vouch for a snapshot", hint="more than a third must be running and list this host as a member"
        )

    async def _block_hash(self, height: int, member: Member) -> bytes:
        return await block_hash(self.peers, member.node_id, height)
