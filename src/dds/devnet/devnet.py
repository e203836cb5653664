"""Starts, stops, kills and pauses a local network of real node processes on 127.0.0.1.

`up` starts either all nodes or none. `down` leaves no node and no home daemon behind, whoever started them. A devnet's home is
a complete client home, so `DDS_HOME=DIR dds put x` works at once.

layout.py writes the files, engines.py runs the ledger, and runtime/processes.py recognizes processes.
"""

from __future__ import annotations

import fcntl
import os
import signal
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final, Literal

import psutil

from dds.devnet.engines import LedgerProcesses, LedgerStatus
from dds.devnet.fork_server import spawn_nodes
from dds.devnet.layout import DevnetLayout
from dds.devnet.parameters import Difference, differences
from dds.devnet.shape import Member, Shape
from dds.primitives.errors import ConfigError, InputError, UnavailableError
from dds.primitives.units import GIB
from dds.runtime import processes
from dds.storage.homes.home import (
    PRIVATE_DIRECTORY_MODE,
    Home,
    NodeHome,
    load_node_config,
)

READY_TIMEOUT_S: Final = 60.0
READY_TIMEOUT_A_NODE_S: Final = 2.0  # added per starting node: they share the machine
FIRST_WAVE_NODES: Final = 64
WAVE_NODES: Final = 12
WAVE_PAUSE_S_MAX: Final = 30  # other programs may keep the machine busy
BUSY_CPU_PERCENT: Final = 80.0
STOP_GRACE_S: Final = 10.0
CAPACITY_BYTES: Final = 20 * GIB
DAEMON: Final = "dds.node.daemon"
HOSTILE_DAEMON: Final = "dds.devnet.hostile"  # a test aid: serves altered bytes

RUNNING, STOPPED, PAUSED, STARTING = "running", "stopped", "paused", "starting"


Label = Literal["region", "operator", "subnet"]  # failure domains
LABELS_SHOWN_MAX: Final = 20


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """One row of `devnet status`."""

    name: str
    id: str
    pid: int | None
    region: str
    operator: str
    roles: tuple[str, ...]
    state: str  # running | stopped | paused | starting
    address: str


class Devnet:
    """The devnet of one home. The constructor does no I/O."""

    def __init__(self, home: Home) -> None:
        self.home = home
        self._layout = DevnetLayout(home)

    def node_home(self, name: str) -> NodeHome:
        return self._layout.node_home(name)

    @property
    def exists(self) -> bool:
        return self._layout.exists

    def members(self) -> tuple[Member, ...]:
        """
        Raises:
            ConfigError: there is no devnet here, or its devnet.json is invalid.
        """
        return self._layout.plan().members

    def status(self) -> list[NodeStatus]:
        found = self._processes()
        return [self._status(member, found.get(self.node_home(member.name).root)) for member in self.members()]

    def ledger_status(self) -> LedgerStatus | None:
        """Return None if the ledger has not been laid out."""
        return self._ledger.status()

    def parameters(self) -> list[Difference]:
        """Every setting that differs from production. Files that cannot be read are skipped; `dds doctor` reports those."""
        genesis, nodes, home = None, {}, None
        with suppress(ConfigError):
            genesis = self._ledger.genesis()
        with suppress(ConfigError):
            home = self.home.client_config()
        for member in self.members():
            with suppress(ConfigError):
                nodes[member.name] = load_node_config(self.node_home(member.name).config_file)
        return differences(None if genesis is None else genesis.params, nodes, home)

    def up(
        self,
        shape: Shape | None = None,
        *,
        capacity_bytes: int = CAPACITY_BYTES,
        founders: int | None = None,
        on_ready: Callable[[str], None] = lambda _: None,
    ) -> list[NodeStatus]:
        """Create the network if needed, start all nodes, and return when all serve. `on_ready` is called with each name.
        With `founders`, only that many are started and in the genesis; the others join by `start` and `ledger.register`.

        Raises:
            InputError: it is up already, or exists in another shape.
            ConfigError: the home belongs to another network, or the ledger needs a program that is not installed.
            UnavailableError: a node or the ledger did not start; then none is left running, and a new layout is removed again.
        """
        from dds.transport.dht import require_opendht

        require_opendht()
        with self._locked():
            fresh = not self.exists
            if fresh:
                self._layout.create(shape or Shape(), capacity_bytes, founders)
            else:
                self._check_can_start_again(shape)
                self._layout.add_ledger()
            try:
                self._ledger.start()
                self._start([member.name for member in self.members()[:founders]], on_ready)
            except BaseException:
                self._stop_all()
                if fresh:
                    self._layout.remove()
                raise
        return self.status()

    def down(self, *, purge: bool = False) -> int:
        """Stop every node and the ledger, and verify that none is left. `purge` also removes their data. Idempotent.

        Returns:
            how many nodes were stopped.
        """
        if not self.home.devnet_dir.is_dir():
            return 0
        with self._locked():
            stopped = self._stop_all()
            if purge:
                self._layout.remove()
        return stopped

    def start(
        self, names: Sequence[str], *, module: str = DAEMON, on_ready: Callable[[str], None] = lambda _: None
    ) -> list[NodeStatus]:
        """Start stopped nodes, with their addresses, keys and data; running ones are left alone.

        Raises:
            InputError: unknown names.
            UnavailableError: a node did not start; those started with it are stopped again.
        """
        chosen = self._resolve(names)
        with self._locked():
            found = self._processes()
            missing = [name for name in chosen if self.node_home(name).root not in found]
            try:
                self._ledger.start()
                self._start(missing, on_ready, module=module)
            except BaseException:
                processes.terminate(self._processes(missing).values(), grace_s=STOP_GRACE_S)
                raise
        return self._status_of(chosen)

    def kill(self, names: Sequence[str]) -> list[NodeStatus]:
        """Kill the nodes all at once with SIGKILL, as a power cut would."""
        chosen = self._resolve(names)
        processes.kill(self._processes(chosen).values())
        return self._status_of(chosen)

    def stop(self, names: Sequence[str]) -> list[NodeStatus]:
        """Stop the nodes with SIGTERM, as an operator would."""
        chosen = self._resolve(names)
        processes.terminate(self._processes(chosen).values(), grace_s=STOP_GRACE_S)
        return self._status_of(chosen)

    def pause(self, names: Sequence[str]) -> list[NodeStatus]:
        """Freeze the nodes with SIGSTOP: they stay connected, but do not respond."""
        return self._signal(names, signal.SIGSTOP)

    def resume(self, names: Sequence[str]) -> list[NodeStatus]:
        return self._signal(names, signal.SIGCONT)

    def with_label(self, label: Label, value: str) -> list[str]:
        """The names of the nodes that share a region, an operator or a subnet.

        Raises:
            InputError: no node has it; the hint lists the existing values.
        """
        found = {member.name: _labels(member)[label] for member in self.members()}
        names = [name for name, its in found.items() if its == value]
        if not names:
            known = list(dict.fromkeys(found.values()))
            more = f" and {len(known) - LABELS_SHOWN_MAX} more" if len(known) > LABELS_SHOWN_MAX else ""
            hint = f"{label}s are " + ", ".join(known[:LABELS_SHOWN_MAX]) + more
            raise InputError(f"no node of this devnet has the {label} {value[:64]!r}", hint=hint)
        return names

    def outage(self, label: Label, value: str, *, pause: bool = False) -> list[NodeStatus]:
        """Kill, or with `pause` freeze, all nodes with that label at once. The others are not told.

        Raises:
            InputError: no node has the label.
        """
        names = self.with_label(label, value)
        return self.pause(names) if pause else self.kill(names)

    def out(self) -> list[NodeStatus]:
        """The nodes that do not serve: stopped, killed or paused."""
        return [row for row in self.status() if row.state in (STOPPED, PAUSED)]

    def restore(
        self, names: Sequence[str] | None = None, *, on_ready: Callable[[str], None] = lambda _: None
    ) -> list[NodeStatus]:
        """Start stopped nodes and resume paused ones; without names, all of them. Returns the nodes that were down.

        Raises:
            InputError: unknown names.
            UnavailableError: a node did not start; those started with it are stopped again.
        """
        chosen = None if names is None else set(self._resolve(names))
        rows = [row for row in self.out() if chosen is None or row.name in chosen]
        self.resume([row.name for row in rows if row.state == PAUSED])
        self.start([row.name for row in rows if row.state == STOPPED], on_ready=on_ready)
        return self._status_of(row.name for row in rows)

    @property
    def _ledger(self) -> LedgerProcesses:
        return self._layout.ledger

    def _processes(self, names: Sequence[str] | None = None) -> dict[Path, psutil.Process]:
        """The live processes of the named nodes; without names, of every node that has a directory here."""
        if names is None:
            directory = self.home.devnet_dir / "nodes"
            homes = list(directory.iterdir()) if directory.is_dir() else []
            return processes.find(homes)
        return processes.find(self.node_home(name).root for name in names)

    def _status(self, member: Member, process: psutil.Process | None) -> NodeStatus:
        state = processes.STOPPED
        if process is not None:
            written = self.node_home(member.name).read_state()
            state = processes.state_of(process, written.pid if written is not None else None)
        pid = process.pid if process is not None else None
        return NodeStatus(member.name, member.id, pid, member.region, member.operator, member.roles, state, member.address)

    def _status_of(self, names: Iterable[str]) -> list[NodeStatus]:
        wanted = set(names)
        return [row for row in self.status() if row.name in wanted]

    def _resolve(self, names: Sequence[str]) -> list[str]:
        """Resolve names or NodeIDs to names."""
        members = self.members()
        by_text = {member.id: member.name for member in members} | {member.name: member.name for member in members}
        for name in names:
            if name not in by_text:
                raise InputError(
                    f"there is no node {name[:64]!r} in this devnet",
                    hint=f"node names look like {members[0].name} and {members[-1].name}; see: dds devnet status",
                )
        return list(dict.fromkeys(by_text[name] for name in names))

    def _signal(self, names: Sequence[str], number: signal.Signals) -> list[NodeStatus]:
        chosen = self._resolve(names)
        running = self._processes(chosen).values()
        for process in running:
            processes.send(process, number)
        if number == signal.SIGSTOP:
            processes.wait_until_paused(running)
        return self._status_of(chosen)

    def _check_can_start_again(self, shape: Shape | None) -> None:
        plan = self._layout.plan()
        if running := len(self._processes()):
            raise InputError(
                f"the devnet in {self.home.root} is already up: {running} of {len(plan.members)} nodes are running",
                hint="see 'dds devnet status'; stop it with 'dds devnet down', start killed nodes with 'dds devnet start'",
            )
        if shape is not None and shape != plan.shape:
            raise InputError(
                f"the devnet in {self.home.root} has {plan.shape.described()}",
                hint="omit the size options to restart it, or remove it with 'dds devnet down --purge'",
            )

    def _start(self, names: Sequence[str], on_ready: Callable[[str], None], *, module: str = DAEMON) -> None:
        """Start many nodes in waves: if their handshakes time out, the retries keep the machine overloaded for good."""
        self._start_wave(names[:FIRST_WAVE_NODES], on_ready, module)
        for at in range(FIRST_WAVE_NODES, len(names), WAVE_NODES):
            _wait_for_spare_cpu()
            self._start_wave(names[at : at + WAVE_NODES], on_ready, module)

    def _start_wave(self, names: Sequence[str], on_ready: Callable[[str], None], module: str) -> None:
        consoles = {self.node_home(name).root: self._console(name) for name in names}
        for name in names:
            self.node_home(name).state_file.unlink(missing_ok=True)
        timeout_s = READY_TIMEOUT_S + READY_TIMEOUT_A_NODE_S * len(names)
        if module == DAEMON:
            ready = spawn_nodes(consoles, timeout_s=timeout_s)
        else:
            ready = [processes.spawn(module, root, console=console)[1] for root, console in consoles.items()]
        pipes = dict(zip(names, ready, strict=True))
        failures = processes.await_ready(pipes, timeout_s=timeout_s, on_ready=on_ready)
        for name, problem in failures.items():
            said = processes.last_line(self._console(name))
            raise UnavailableError(
                f"{name} did not start: {problem}{': ' + said if said else ''}",
                hint="the nodes that had started were stopped again",
                node=name,
            )

    def _console(self, name: str) -> Path:
        return self.node_home(name).root / "console.log"

    def _stop_all(self) -> int:
        """Stop the home's daemon, then the nodes that it depends on, then the ledger that they use until the end."""
        processes.terminate(processes.find([self.home.node.root]).values(), grace_s=STOP_GRACE_S)
        stopped = 0
        while found := self._processes():
            processes.terminate(found.values(), grace_s=STOP_GRACE_S)
            stopped += len(found)
        self._ledger.stop()
        return stopped

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Keep two commands from starting and stopping the same nodes at once; the lock ends with its process."""
        self.home.devnet_dir.mkdir(mode=PRIVATE_DIRECTORY_MODE, parents=True, exist_ok=True)
        descriptor = os.open(self.home.devnet_dir / "lock", os.O_RDWR | os.O_CREAT, 0o600)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            yield
        except BlockingIOError:
            raise InputError(
                f"another command is starting or stopping the devnet in {self.home.root}", hint="try again when it has finished"
            ) from None
        finally:
            os.close(descriptor)


def _wait_for_spare_cpu() -> None:
    for _ in range(WAVE_PAUSE_S_MAX):
        if psutil.cpu_percent(interval=1.0) < BUSY_CPU_PERCENT:
            return


def _labels(member: Member) -> dict[Label, str]:
    return {"region": member.region, "operator": member.operator, "subnet": member.subnet}


def status_document(rows: Iterable[NodeStatus], ledger: LedgerStatus | None) -> dict[str, object]:
    """What `devnet status --json` prints."""
    return {"nodes": [asdict(row) for row in rows], "ledger": asdict(ledger) if ledger is not None else None}
