"""The common part of the NATS server and the CometBFT node that run beside a ledger host.

Runs the program, restarts it when it exits or reports that it has halted, and copies its output into the host's log.
"""

from __future__ import annotations

import asyncio
import logging
import re
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from pathlib import Path
from typing import Final, TypeVar

from dds.engines.port import Engine
from dds.ledger_client.checkpoints import kept_by
from dds.ledger_host.engines import program_of
from dds.ledger_host.members import Member
from dds.ledger_host.roster import Roster
from dds.primitives.errors import ConfigError, FormatError, RemoteError, UnavailableError
from dds.primitives.units import MIB
from dds.runtime import processes
from dds.runtime.supervisor import supervise
from dds.runtime.tasks import cancel_all, finished, gather_all, within
from dds.storage.ledger_state.ledger_home import LedgerConfig
from dds.transport.client import PeerClient
from dds.transport.routes import Route
from dds.wire.ledger_checkpoint import KeptReply
from dds.wire.ledger_hosts import HostInfo

STOP_GRACE_S: Final = 10.0
CHECK_EVERY_S: Final = 5.0
LINE_BYTES_MAX: Final = 16 * MIB  # CometBFT may log a whole block
LOGGED_BYTES_MAX: Final = 1000

T = TypeVar("T")
_log: Final = logging.getLogger("dds.ledger.cluster")


class Sidecar(ABC):
    def __init__(self, roster: Roster, peers: PeerClient) -> None:
        self.roster, self.files, self.key, self.peers = roster, roster.files, roster.key, peers
        self.config, self.genesis, self.instance = roster.engine_config(), roster.files.genesis(), roster.instance
        own = next((member for member in roster.members if member.node_id == self.key.public), None)
        if own is None:
            raise ConfigError(
                f"the key in {self.files.key_file} does not belong to a member of this ledger",
                hint="restore it from its backup",
            )
        self.own, self.program = own, program_of(self.config)
        self.port = self.config.port + own.replication_port - own.port  # the bound ports may differ from the advertised ones

    @property
    def others(self) -> list[Member]:
        """The other hosts, and those that are joining."""
        found = [member for member in self.roster.members if member.node_id != self.key.public]
        for member in found:
            self.peers.learn(member.node_id, [(member.host, member.port)])
        return found

    def directory(self, name: str) -> Path:
        """The program's directory. Each run of the engine has its own."""
        return self.files.root / (f"{name}-{self.instance.name}" if self.instance.name else name)

    async def is_ready(self) -> bool:
        """Whether this machine, which is in sync, can take a host's place."""
        return True

    async def info(self) -> HostInfo:
        return HostInfo()

    def forget(self) -> None:  # noqa: B027 - CometBFT's files stay: they record what the key has signed
        """Delete what a removed host must not return with."""

    @abstractmethod
    async def until_released(self, engine: Engine) -> None:
        """Return when the other hosts no longer need this one, which the ledger has removed."""

    @abstractmethod
    def running(self) -> AbstractAsyncContextManager[LedgerConfig]:
        """Configure and run the program. Yields the configuration with which an engine reaches it."""

    @abstractmethod
    def routes(self) -> Sequence[Route]:
        """The routes that the host serves to other members."""

    @abstractmethod
    async def is_left_behind(self, engine: Engine) -> bool:
        """Whether the blocks that this host needs next have been pruned."""

    @abstractmethod
    async def resynchronize(self) -> None:
        """Arrange to continue from the others' state. Neither engine nor program is running.

        Raises:
            UnavailableError, RemoteError: not possible at present; nothing was changed.
        """

    async def until_left_behind(self, engine: Engine) -> None:
        while not await self.is_left_behind(engine):  # noqa: ASYNC110 - other hosts are polled
            await asyncio.sleep(CHECK_EVERY_S)

    async def converted_after(self, height: int) -> list[Member]:
        """For a host whose unconverted state ends with this block: the members that offer a later, converted one."""
        kept = await self.ask_others(self.kept_by)
        return [member for member, reply in kept.items() if reply.first_height > max(1, height) and reply.checkpoints]

    async def ask_others(self, ask: Callable[[Member], Awaitable[T]]) -> dict[Member, T]:
        """Return the answers of the members that respond."""
        answers: dict[Member, T] = {}

        async def one(member: Member) -> None:
            with suppress(RemoteError, FormatError):
                answers[member] = await ask(member)

        await gather_all([one(member) for member in self.others])
        return answers

    async def kept_by(self, member: Member) -> KeptReply:
        return await kept_by(self.peers, member.node_id)


@asynccontextmanager
async def supervised(
    argv: Sequence[str], home: Path, on_line: Callable[[str], None] = lambda _: None, *, halted: re.Pattern[str] | None = None
) -> AsyncIterator[None]:
    """Keep a program running in `home`. A process left there by a killed host is ended first. `halted` matches the start of
    a line after which the program keeps running, but works again only after a restart.
    """
    await asyncio.to_thread(lambda: processes.terminate(processes.find([home]).values(), grace_s=STOP_GRACE_S))
    task = asyncio.create_task(supervise(home.name, lambda: _run(argv, home.name, on_line, halted)))
    try:
        yield
    finally:
        await cancel_all([task])


async def _run(argv: Sequence[str], name: str, on_line: Callable[[str], None], halted: re.Pattern[str] | None) -> None:
    pipes, line = asyncio.subprocess, ""
    process = await asyncio.create_subprocess_exec(
        *argv, stdin=pipes.DEVNULL, stdout=pipes.PIPE, stderr=pipes.STDOUT, limit=LINE_BYTES_MAX, start_new_session=True
    )
    assert process.stdout is not None
    try:
        async for raw in process.stdout:
            if text := raw[:LOGGED_BYTES_MAX].decode(errors="replace").strip():
                line = text
                _log.info("%s: %s", name, line)
                on_line(line)
                if halted is not None and halted.match(line):
                    raise UnavailableError(f"{name} has halted: {line}")
        raise UnavailableError(f"{name} exited with status {await process.wait()}: {line}")
    finally:
        await finished(_end(process))


async def _end(process: asyncio.subprocess.Process) -> None:
    with suppress(ProcessLookupError):
        process.terminate()
        try:
            await within(process.communicate(), STOP_GRACE_S)
        except TimeoutError:
            process.kill()
            await process.wait()
