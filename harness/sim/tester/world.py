"""The machines of a run, and the programs on them: the ledger, nodes, and `dds` commands in users' homes.

Everything has production parameters. This module advances idle time, and injects no faults.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import signal
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from typing import Any, Final, TypeVar

from msgspec import structs

from dds.apps.cli import main as cli
from dds.apps.cli.common import exits
from dds.client.stores.catalog.sync import UNSENT
from dds.devnet.ledger import make_genesis
from dds.devnet.shape import Member
from dds.ledger.params import HOUR_MS, Params
from dds.ledger_host import daemon as ledger_daemon
from dds.node import daemon as node_daemon
from dds.platforms.shielding import shielded
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import account_text, id_text, parse_account
from dds.primitives.units import GIB
from dds.protocol.ask_price import default_range
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import (
    ClientConfig,
    Home,
    NodeConfig,
    Role,
    load_node_config,
    private_directory,
    write_client_config,
    write_node_config,
)
from dds.storage.homes.keyfile import load_or_create_key
from dds.storage.homes.node_roles import with_roles
from dds.storage.ledger_state.ledger_home import LedgerConfig, LedgerHome, create_ledger_home
from harness.sim.tester.history import History, Violation
from harness.sim.virtual.network import Network
from harness.sim.virtual.process import Machine, Process, resolve

T = TypeVar("T")
NETWORK: Final = "simulated"
PORT: Final = 4001
ALL_INTERFACES: Final = "0.0.0.0"  # noqa: S104 - of a simulated machine
REGIONS: Final = 5
WITNESSES: Final = 4
BOOTSTRAP_NODES: Final = 3
CAPACITY_BYTES: Final = 20 * GIB
GIFT_TOKENS: Final = 200
HOUR_S: Final = HOUR_MS / 1000
DAY_S: Final = 24 * HOUR_S
COMMAND_S_MAX: Final = 30 * 60.0  # then it counts as hung
EPOCH_STOPS: Final = (0.06, 0.45, 0.72)  # parts of an epoch by which its reports, its proofs and its rechecks are due
AWAKE_S: Final = 0.5  # run time after a leap, plus the time until no packet is in flight
DELETION_STOP_S: Final = 7.25 * DAY_S  # longer than a node's grace period, and than its trash window
DELETION_NODES_MAX: Final = 8  # on more, the stops cost as much as a run
QUIET_POLL_S: Final = 0.05
QUIET_TRIES_MAX: Final = 400


@dataclass(eq=False)
class Program:
    """A process. `exited` gives its exit status, or None if it was killed."""

    process: Process
    exited: asyncio.Future[int | None]
    ready: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def is_alive(self) -> bool:
        return not self.process.is_dead

    async def started(self) -> bool:
        """Whether it became ready before it ended."""
        self.exited.add_done_callback(lambda _: self.ready.set())
        await self.ready.wait()
        return self.is_alive

    async def call(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in this process.

        Raises:
            UnavailableError: the process ended first, or its caller would have given up.
        """
        task = self.process.create_task(work)
        await asyncio.wait([task, self.exited], timeout=COMMAND_S_MAX, return_when=asyncio.FIRST_COMPLETED)
        if not task.done() or task.cancelled():
            task.add_done_callback(lambda done: done.cancelled() or done.exception())
            raise UnavailableError(f"{self.process.name} did not answer")
        result: T = task.result()
        return result

    async def stop(self) -> None:
        self.process.resume()
        self.process.signal(signal.SIGTERM)
        await shielded(self.exited)


@dataclass(frozen=True, slots=True)
class Answer:
    """What a command told its user."""

    status: int | None
    results: list[Any]
    stderr: str

    @property
    def ok(self) -> bool:
        """Whether it has done its work, so that its promises are due."""
        return self.status == 0 or self.is_unsent

    @property
    def is_unsent(self) -> bool:
        """Whether it has failed only to send its change to the catalog on the network."""
        return self.status == exits.UNAVAILABLE and self.error.startswith(UNSENT)

    @property
    def error(self) -> str:
        line = next((each for each in self.stderr.splitlines() if each.startswith('{"error"')), None)
        return ("killed" if self.status is None else "") if line is None else str(json.loads(line)["error"]["message"])


@dataclass(eq=False)
class Host:
    """A machine with one home. `daemon`: its node, its home's daemon or its ledger."""

    machine: Machine
    daemon: Program | None = None
    ledger_dir: Path | None = None  # if its daemon is a ledger host
    disk: object = field(default_factory=object)  # an identity that changes whenever the disk is restored

    @property
    def name(self) -> str:
        return self.machine.name

    @property
    def home(self) -> Home:
        return Home(self.machine.disk)

    @property
    def is_up(self) -> bool:
        daemon = self.daemon
        return daemon is not None and daemon.ready.is_set() and daemon.process.is_awake and self.machine.is_connected


class World:
    def __init__(self, root: Path, network: Network, history: History, random: Random) -> None:
        self.root, self.network, self.history, self.random = root, network, history, random
        self.scheduler, self.kernel = network.scheduler, network.kernel
        self.ledger = self.new_host("ledger")
        self.ledger.ledger_dir = self.ledger.machine.disk
        self.former_ledgers: list[Host] = []
        self.founder = self.new_host("founder")  # has the supply, and the keys of the first operators
        self.nodes: list[Host] = []  # in the order of their creation
        self.founding_nodes = 0
        self.operators = 0  # that share the founding nodes; 0: each has its own
        self.witnesses = 0  # so many of the first nodes; 0: WITNESSES
        self.archives = 0  # of the founding nodes, the last so many are archive nodes
        self.capacities: dict[int, int] = {}  # by number, of the nodes with a disk of their own size and default asks
        self.steps: list[asyncio.Task[None]] = []  # that overlap with later ones
        self.steps_begun = self.steps_running = 0
        self.skipped_epochs: list[range] = []
        self.leap_s = 0.0  # the length of the leap that is under way
        self.on_leap: list[Callable[[], None]] = []
        self.on_kill: list[Callable[[Host], None]] = []  # called when a command or a daemon is killed
        self.words: dict[Process, set[str]] = {}  # the arguments of each command
        self.on_answer: list[Callable[[str, Program, Answer], None]] = []  # called when a command has ended
        self.follow_hint: Callable[[Host, str, Answer], Awaitable[tuple[str, ...]]] | None = None  # see `heed`
        self._settings = ClientConfig(NETWORK)

    def now_ms(self) -> int:
        """Return the true time. Only for the tester's own tasks."""
        return wall_clock_ms()

    def new_host(self, name: str, region: int = 0) -> Host:
        """Create a machine with an empty disk."""
        ip = self.network.free_ip()
        machine = self.network.machines[ip] = Machine(name, ip, f"region-{region % REGIONS}", self.root / name)
        return Host(machine)

    # -- founding -----------------------------------------------------------------------------------------------------------

    async def found(self, nodes: int, **params: int) -> None:
        """Start the ledger and its first nodes. `params` differ from production."""
        founder, self.founding_nodes = self.founder, nodes
        private_directory(founder.home.root)
        members = [self.new_node() for _ in range(nodes)]
        genesis = make_genesis(founder.home, NETWORK, members, capacity_bytes=CAPACITY_BYTES, epoch_ms=HOUR_MS, production=True)
        genesis = structs.replace(genesis, params=structs.replace(genesis.params, **params))
        if self.capacities:
            sized = (structs.replace(each, capacity_bytes=self.capacities[at]) for at, each in enumerate(genesis.nodes))
            genesis = structs.replace(genesis, nodes=tuple(sized))
        config = LedgerConfig(host=self.ledger.machine.ip, port=PORT)
        files = create_ledger_home(self.ledger.machine.disk, genesis, config)
        address = f"{id_text(load_or_create_key(files.key_file).public)}@{self.ledger.machine.ip}:{PORT}"
        first = members[:BOOTSTRAP_NODES]
        peers = tuple(f"{each.id}@{each.address}" for each in first)
        self._settings = ClientConfig(NETWORK, peers, tuple(each.address for each in first), ledger=address)
        self.connect(founder)
        await self.start(self.ledger).started()
        for host, member in zip(self.nodes, members, strict=True):
            self.configure_node(host, member)
            self.start(host)
        await self.all_started()

    async def pay(self, account: str) -> Answer:
        """Send enough tokens for a node's stake, or for all that a user stores."""
        return await self.dds(self.founder, "wallet send", account_text(parse_account(account)), GIFT_TOKENS, "--yes")

    def new_node(self) -> Member:
        number = len(self.nodes)
        host = self.new_host(f"node-{number:02}", number)
        self.nodes.append(host)
        private_directory(host.home.root)
        key = load_or_create_key(private_directory(host.home.node.root) / host.home.node.key_file.name)
        roles: tuple[Role, ...] = ("ssn", "witness") if number < (self.witnesses or WITNESSES) else ("ssn",)
        if self.founding_nodes - self.archives <= number < self.founding_nodes:
            roles = ("asn",)
        labels = host.machine.region, self.operator_of(number), f"subnet-{number}"
        return Member(host.name, id_text(key.public), *labels, roles, f"{host.machine.ip}:{PORT}")

    def operator_of(self, number: int) -> str:
        return f"operator-{number % self.operators if self.operators and number < self.founding_nodes else number}"

    def configure_node(self, host: Host, member: Member) -> None:
        self.connect(host)
        config = NodeConfig(
            host.name,
            NETWORK,
            host=host.machine.ip,
            port=PORT,
            dht_port=PORT,
            region=member.region,
            operator=member.operator,
            subnet=member.subnet,
            bootstrap=tuple(each for each in self._settings.bootstrap if not each.startswith(member.id)),
            dht_bootstrap=tuple(each for each in self._settings.dht_bootstrap if each != member.address),
            ledger=self._settings.ledger,
        )
        if (number := self.nodes.index(host)) in self.capacities:
            config = replace(config, capacity_bytes=self.capacities[number])
            if number < self.founding_nodes:  # `node join` does this for the others
                lowest, highest = default_range(Params().price_start, 0, 1)
                config = replace(config, ask_price_min=lowest, ask_price_max=highest)
        write_node_config(host.home.node.config_file, with_roles(config, member.roles))

    def reconfigure(self, host: Host, /, **settings: Any) -> None:
        """Change settings in the node's file. Most take effect at its next start."""
        path = host.home.node.config_file
        write_node_config(path, replace(load_node_config(path), **settings))

    async def put_behind_nat(self, host: Host, *, is_forwarded: bool, has_hairpin: bool = True, **settings: Any) -> None:
        """Restart a node behind a router. It listens on all interfaces, and nothing tells it its public address."""
        if host.daemon is not None and host.daemon.is_alive:
            await host.daemon.stop()
        self.network.put_behind_nat(host.machine, is_forwarded=is_forwarded, has_hairpin=has_hairpin)
        self.reconfigure(host, **{"host": ALL_INTERFACES, "advertised": (), **settings})
        await self.start(host).started()

    def connect(self, host: Host) -> None:
        private_directory(host.home.root)
        write_client_config(host.home.config_file, self._settings)

    # -- programs -----------------------------------------------------------------------------------------------------------

    def spawn(self, host: Host, name: str, main: Callable[[Callable[[], None]], int]) -> Program:
        """`main` is given a function to call when it is ready."""
        program = self.embed(host, name)

        def run() -> None:
            program.exited.set_result(main(program.ready.set))
            program.process.end()

        def ended(exited: asyncio.Future[int | None]) -> None:
            for listener in self.on_kill if exited.result() is None else ():
                listener(host)

        program.exited.add_done_callback(ended)
        program.process.call_soon(program.process.start_thread, run)
        return program

    def embed(self, host: Host, name: str) -> Program:
        """Start a program that uses DDS as a library: see `Program.call`."""
        process = Process(self.scheduler, host.machine, name)
        program = Program(process, self.kernel.create_future())
        process.ended[program] = lambda: resolve(program.exited)
        return program

    def start(self, host: Host) -> Program:
        """Start the host's daemon, unless it is running."""
        if host.daemon is None or not host.daemon.is_alive:
            if (root := host.ledger_dir) is not None:
                today = datetime.fromtimestamp(self.now_ms() / 1000, UTC).date()
                host.daemon = self.spawn(host, host.name, lambda ready: ledger_daemon.serve(root, ready, today=today))
            else:
                host.daemon = self.spawn(host, host.name, lambda ready: node_daemon.serve(host.home.node.root, ready))
        return host.daemon

    async def all_started(self) -> None:
        for host in self.nodes:
            if host.daemon is not None and host.daemon.is_alive and not await host.daemon.started():
                raise Violation(f"{host.name} does not start: {host.daemon.process.stderr.getvalue()}")

    def launch(self, host: Host, command: str, *words: object) -> Program:
        argv = [*command.split(), *map(str, words), "--json", "--home", str(host.home.root)]
        return self.begin(host, f"dds {command}", words, lambda ready: cli.run(argv))

    def begin(self, host: Host, operation: str, words: Sequence[object], main: Callable[[Callable[[], None]], int]) -> Program:
        shown = " ".join(str(each).replace(f"{self.root}/", "") for each in words)
        self.history.note(f"{host.name}$ {operation} {shown}")
        self.history.counts[operation] += 1
        program = self.spawn(host, f"{host.name}: {operation}", main)
        self.words[program.process] = {*operation.split(), *map(str, words)}
        return program

    async def dds(self, host: Host, command: str, *words: object, kill_after_s: float | None = None) -> Answer:
        """Run a command to its end."""
        return await self.heed(host, command, words, await self.finish(self.launch(host, command, *words), kill_after_s))

    async def heed(self, host: Host, command: str, words: Sequence[object], answer: Answer) -> Answer:
        """Let the user follow a command's hint. If that names a further option, returns the answer of the repetition."""
        if self.follow_hint is None or answer.status is None:
            return answer
        more = await self.follow_hint(host, command, answer)
        return await self.finish(self.launch(host, command, *words, *more), None) if more and not answer.ok else answer

    async def finish(self, program: Program, kill_after_s: float | None) -> Answer:
        operation, began_s = program.process.name.partition(": ")[2], self.scheduler.now_s
        await asyncio.wait([program.exited], timeout=COMMAND_S_MAX if kill_after_s is None else kill_after_s)
        if kill_after_s is None and program.is_alive:
            raise Violation(f"{program.process.name} hangs")
        program.process.end()
        answer = self.answer_of(program)
        self.history.counts[f"{operation} failed"] += not answer.ok
        outcome = "ok" if answer.ok else f"fails: {answer.error or answer.status}"
        self.history.note(f"  {program.process.name} {outcome} ({self.scheduler.now_s - began_s:.2f} s)")
        for line in answer.stderr.splitlines():
            if not line.startswith('{"error"'):
                self.history.note(f"    {line}")
        for listener in self.on_answer:
            listener(operation.removeprefix("dds "), program, answer)
        return answer

    def answer_of(self, program: Program) -> Answer:
        results = [json.loads(line) for line in program.process.stdout.getvalue().splitlines()]
        return Answer(program.exited.result() if program.exited.done() else None, results, program.process.stderr.getvalue())

    # -- disks --------------------------------------------------------------------------------------------------------------

    def snapshot(self, host: Host) -> Path:
        """Snapshot the host's disk."""
        copy = self.root / f"snapshot-{next(self.scheduler.serials)}"
        shutil.copytree(host.machine.disk, copy, symlinks=True)
        return copy

    def power_off(self, host: Host) -> None:
        for process in list(host.machine.processes):
            process.end()

    def restore(self, host: Host, snapshot: Path) -> None:
        """Restore the host's disk. The host is off afterwards."""
        self.power_off(host)
        shutil.rmtree(host.machine.disk)
        shutil.copytree(snapshot, host.machine.disk, symlinks=True)
        host.disk = object()

    def restore_ledger(self, host: Host, snapshot: Path) -> None:
        """Go back on purpose, as `dds ledger restore` does. After a plain `restore`, the host catches up from the nodes."""
        assert host.ledger_dir is not None
        self.restore(host, snapshot)
        LedgerHome(host.ledger_dir).mark_restored(self.now_ms() + 1)

    # -- time ---------------------------------------------------------------------------------------------------------------

    @contextmanager
    def stepping(self) -> Iterator[None]:
        self.steps_begun += 1
        self.steps_running += 1
        try:
            yield
        finally:
            self.steps_running -= 1

    async def drain(self) -> None:
        """Wait for the steps under way; not from within one of them."""
        while self.steps:
            await self.steps.pop()

    async def next_epoch(self) -> None:
        await self.drain()
        await self.leap(HOUR_S)

    async def leap(self, seconds: float) -> None:
        """Skip ahead at a moment when no packet is in flight, and let every process catch up.

        A long leap has three stops, at which nodes notice ended terms, move their shares to the trash, and delete them.
        """
        if seconds >= HOUR_S:
            now_s = self.scheduler.now_s
            self.skipped_epochs.append(range(int(now_s // HOUR_S), int((now_s + seconds) // HOUR_S)))
        last = [DELETION_STOP_S] * 2 if seconds > 2 * DELETION_STOP_S and len(self.nodes) <= DELETION_NODES_MAX else []
        self.leap_s = seconds
        for part_s in (seconds - sum(last), *last):
            await self._until_quiet()
            self.scheduler.leap(part_s)
            await asyncio.sleep(AWAKE_S)
        await self._until_quiet()
        self.leap_s = 0.0
        for listener in self.on_leap:
            listener()

    async def pass_epochs(self, count: int, *, awake_s: float = 0.0) -> None:
        """Pass epochs, including their audits. `awake_s`: further run time at each stop."""
        for _ in range(count):
            for part in EPOCH_STOPS:
                await self.leap((part * HOUR_S - self.scheduler.now_s) % HOUR_S)
                if awake_s:
                    await asyncio.sleep(awake_s)

    async def _until_quiet(self) -> None:
        for _ in range(QUIET_TRIES_MAX):
            if not self.scheduler.in_flight and not self.scheduler.ready:
                return
            await asyncio.sleep(QUIET_POLL_S)
