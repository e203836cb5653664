"""The life of a ledger daemon: it serves while the ledger names it as a host, and stands by while it does not.

Before it makes a block, it asks the nodes that it knows whether it has been replaced, and checks its database and its clock.
Source: docs/spec/hosts.md.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from datetime import date
from typing import TYPE_CHECKING, Final

from msgspec import structs

from dds import __version__
from dds.engines.embedded import EmbeddedEngine
from dds.engines.port import LeftBehind
from dds.ledger_host.cosigning import Cosigner
from dds.ledger_host.engines import open_engine
from dds.ledger_host.host import STOP_GRACE_S, LedgerHost
from dds.ledger_host.keeping import Keeper, checkpoint_period_ms
from dds.ledger_host.rendezvous import Rendezvous
from dds.ledger_host.roster import Roster, entry_of, no_genesis, stored_changes
from dds.ledger_host.succession.nomination import open_nomination
from dds.ledger_host.succession.readiness import Readiness
from dds.ledger_host.succession.self_repair import SelfRepair
from dds.ledger_host.succession.standby import Standby
from dds.ledger_host.succession.state import awaits_state, offer_last_state
from dds.ledger_host.succession.steward import Steward
from dds.ledger_host.timekeeping import Timekeeper
from dds.primitives.errors import ConfigError, UnavailableError
from dds.primitives.ids import id_text
from dds.runtime import processes
from dds.runtime.logs import event
from dds.runtime.tasks import cancel_all, within
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes import known_nodes
from dds.storage.homes.home import Ports, keep_ports
from dds.storage.homes.keyfile import load_or_create_key
from dds.storage.ledger_state.checkpoint_file import CheckpointDirectory
from dds.storage.ledger_state.ledger_home import LedgerConfig, LedgerHome, LedgerState
from dds.storage.ledger_state.ledger_store import lock_file
from dds.transport.routes import Request, Response, Route, message_response
from dds.transport.server import PeerServer
from dds.wire.discovery import format_address
from dds.wire.ledger import HostSet
from dds.wire.ledger_api import MESSAGE_CHARS_MAX
from dds.wire.ledger_hosts import HOST_PATH, HOSTS_PATH, OFFER_BYTES_MAX, HostInfo, HostsOffer

if TYPE_CHECKING:
    from dds.ledger_host.cluster.sidecar import Sidecar

STANDBY: Final = "standby"  # in place of an engine's name
RELEASE_S_MAX: Final = 180.0  # a removed host keeps its engine running for the others
REPAIR_RETRY_S: Final = 10.0
NO_STATE_HINT: Final = (
    "restore it with 'dds ledger restore', or have the operators appoint a host: see 'dds ledger appoint --help'"
)

_log: Final = logging.getLogger("dds.ledger")


class Lifecycle:
    """`ready` is called whenever the daemon begins to serve or to stand by."""

    def __init__(self, files: LedgerHome, ready: Callable[[], None], today: date | None) -> None:
        self._files, self._ready, self._today = files, ready, today
        self._roster = roster = Roster(files, load_or_create_key(files.key_file, files.store_file))
        self._readiness = Readiness(roster)
        self._steward = Steward(roster, self._readiness)
        self._rendezvous = Rendezvous(roster.network, files.root / known_nodes.FILE_NAME)
        self._self_repair = SelfRepair(roster)
        roster.records = lambda: [*self._rendezvous.records(), *self._self_repair.records()]

    async def run(self) -> None:
        """Run until cancelled.

        Raises:
            LocalError: its configuration, disk or state cannot be used.
        """
        roster = self._roster
        with lock_file(self._files.root / "member.lock", f"the ledger {self._files.store_file}"):
            await self._self_repair.examine()
            if self._self_repair.damage is None:
                roster.follower.adopt(await asyncio.to_thread(stored_changes, self._files))
            if roster.follower.nodes() or roster.runs_program:
                await roster.follower.look(tell=True)
            if not (roster.changes or self._files.genesis_file.exists()) and roster.key.public in roster.access.signers:
                raise no_genesis(self._files)
            while True:
                if self._is_single_host():
                    await self._repair()
                if self._self_repair.damage is None:
                    await asyncio.to_thread(offer_last_state, roster)
                elif roster.is_host and not open_nomination(roster):
                    raise self._self_repair.damage
                if (
                    open_nomination(roster)
                    or not (roster.is_host or roster.is_joining)
                    or not self._files.genesis_file.exists()
                ):
                    await self._stand_by()
                elif roster.runs_program:
                    from dds.ledger_host.cluster.member import run_member

                    await run_member(roster, self._serve)
                    roster.joining = None
                elif await asyncio.to_thread(roster.has_state):
                    await self._serve(roster.engine_config())
                elif awaits_state(roster):
                    await self._stand_by()
                else:
                    raise ConfigError(f"{self._files.store_file} does not hold the ledger's present state", hint=NO_STATE_HINT)
                await self._self_repair.examine()

    def _is_single_host(self) -> bool:
        roster = self._roster
        is_waiting = open_nomination(roster) or awaits_state(roster) or not self._files.genesis_file.exists()
        return roster.is_host and roster.engine == "embedded" and not is_waiting

    async def _repair(self) -> None:
        """Stand by until the database may be served, or this host has been replaced."""
        standby: Standby | None = None
        async with AsyncExitStack() as stack:
            while self._is_single_host():
                try:
                    await self._self_repair.repair(has_served=bool(self._rendezvous.records()))
                    return
                except UnavailableError as error:
                    if standby is None:
                        event(_log, logging.ERROR, "the ledger cannot be served", error=error, hint=error.hint)
                        standby = await self._start_standby(stack, error.message)
                await asyncio.sleep(REPAIR_RETRY_S)
                await self._roster.follower.look_if_due()

    async def _start_standby(self, stack: AsyncExitStack, problem: str = "") -> Standby:
        roster = self._roster
        standby = Standby(roster, self._readiness, problem)
        server = PeerServer(roster.key, network=roster.network, routes=standby.routes())
        port = await server.start(roster.config.host, roster.config.port)
        stack.push_async_callback(server.stop)
        self._announce(stack, port, STANDBY)
        return standby

    async def _stand_by(self) -> None:
        roster = self._roster
        await asyncio.to_thread(_end_programs, self._files)
        async with AsyncExitStack() as stack:
            standby = await self._start_standby(stack)
            if roster.follower.changes and not roster.is_host:
                event(_log, logging.WARNING, "this machine is not a host of the ledger", hosts=", ".join(roster.follower.hosts))
            await standby.wait()

    async def _serve(self, config: LedgerConfig, sidecar: Sidecar | None = None) -> None:
        """Serve until this machine is no longer part of the engine's run, or a single host's database is suspect.

        Raises:
            LeftBehind: the blocks that it needs next are pruned.
        """
        roster, instance = self._roster, self._roster.instance
        async with AsyncExitStack() as stack:
            host = await self._start(stack, replace(config, port=roster.config.port), sidecar)
            stack.callback(event, _log, logging.INFO, "stopping", host=id_text(host.node_id))
            tasks = [asyncio.create_task(self._steward.serve(host, _at_once if sidecar is None else sidecar.is_ready))]
            if sidecar is not None:
                tasks.append(asyncio.create_task(sidecar.until_left_behind(host.engine)))
            elif config.engine == "embedded":
                tasks.append(asyncio.create_task(self._self_repair.until_suspect(host.replica)))
            stack.push_async_callback(cancel_all, tasks)
            try:
                done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            except asyncio.CancelledError:
                if config.engine == "embedded":
                    host.refuse_transactions()
                    await self._self_repair.leave_copies(host.replica)
                raise
            for task in done:
                task.result()
            if sidecar is not None and tasks[0] not in done:
                raise LeftBehind("the next block has been pruned")
            if sidecar is not None and roster.instance.name == instance.name:
                with suppress(TimeoutError):
                    await within(sidecar.until_released(host.engine), RELEASE_S_MAX)

    async def _start(self, stack: AsyncExitStack, config: LedgerConfig, sidecar: Sidecar | None) -> LedgerHost:
        roster, files, genesis = self._roster, self._files, self._files.genesis()
        engine = await asyncio.to_thread(
            open_engine, config, files.store_file, genesis, roster.key, today=self._today, instance=roster.instance
        )
        if isinstance(engine, EmbeddedEngine):
            stack.callback(engine.replica.close)  # the daemon may be stopped while it asks the nodes
            timekeeper = Timekeeper(engine.replica, self._rendezvous.records)
            engine.clock = timekeeper.clock
            await timekeeper.start()
            stack.push_async_callback(cancel_all, [asyncio.create_task(timekeeper.run())])
        shelf = CheckpointDirectory(files.checkpoints_dir)
        keeper = Keeper(engine.replica, genesis, roster.key, shelf, config.keep_ms, checkpoint_period_ms(config.keep_ms))

        async def offer(_request: Request) -> Response:
            voters = await host.proven_voters() if host.is_ready else b""
            return message_response(HostsOffer(roster.follower.changes, voters))

        async def info(_request: Request) -> Response:
            found = HostInfo() if sidecar is None else await sidecar.info()
            problem = self._steward.problem[:MESSAGE_CHARS_MAX]
            return message_response(structs.replace(found, hosts=self._present(engine.replica.genesis_hash), problem=problem))

        routes = [
            Route("GET", HOSTS_PATH, offer, max_reply_bytes=OFFER_BYTES_MAX),
            Route("GET", HOST_PATH, info),
            self._readiness.route(),
            self._self_repair.route(),
            *(() if sidecar is None else sidecar.routes()),
        ]
        host = LedgerHost(roster.key, engine, genesis, keeper=keeper, routes=routes, rendezvous=self._rendezvous)
        if sidecar is not None and config.engine == "abci":
            cosigner = Cosigner(sidecar.peers, roster.network, lambda: roster.validators)
            host.cosign = cosigner
            stack.push_async_callback(cosigner.stop)
        self._announce(stack, await host.start(stack, config.host, config.port), engine.name)
        return host

    def _present(self, genesis: bytes) -> HostSet | None:
        """None for a single founder, which does not know its public address, and if others run the engine."""
        roster = self._roster
        if roster.changes:
            return roster.changes[-1].hosts
        entries = tuple(sorted(map(entry_of, roster.founders), key=lambda each: each.key))
        return HostSet(genesis, 0, 0, b"", roster.config.engine, entries) if entries else None

    def _announce(self, stack: AsyncExitStack, port: int, engine: str) -> None:
        roster, files = self._roster, self._files
        if port != roster.config.port:  # chosen at the first start and kept, because others remember it
            keep_ports(files.config_file, Ports(port))
            roster.config = replace(roster.config, port=port)
        stack.callback(files.state_file.unlink, missing_ok=True)
        address = format_address(roster.config.host, port)
        state = LedgerState(os.getpid(), id_text(roster.key.public), address, roster.network, engine, wall_clock_ms())
        files.write_state(state)
        event(_log, logging.INFO, "ready", host=state.id, address=address, engine=engine, version=__version__, pid=state.pid)
        self._ready()


def _end_programs(files: LedgerHome) -> None:
    """End a NATS server or CometBFT node that a killed daemon has left behind."""
    if homes := [path for name in ("nats*", "cometbft*") for path in files.root.glob(name) if path.is_dir()]:
        processes.terminate(processes.find(homes).values(), grace_s=STOP_GRACE_S)


async def _at_once() -> bool:
    return True
