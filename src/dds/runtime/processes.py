"""Starts detached node processes, finds them again, signals them and waits for them.

A process is recognized by its command line and our user ID: `-m dds.node... --home ROOT` is a node or a ledger host, `... start
--home ROOT` a CometBFT validator, and `... --config ROOT/nats.conf` a NATS server. The process table is read each time, so no
pid file can go stale and nothing is lost if the parent dies right after a start. A found process is identified by (pid, start
time), so a reused pid is never signalled. A zombie has no command line and counts as gone.

Callers decide which nodes exist and what they do.
"""

from __future__ import annotations

import errno
import math
import os
import selectors
import signal
import sys
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import psutil

from dds import platforms
from dds.engines.nats_net import CONFIG_NAME as NATS_CONFIG_NAME
from dds.runtime.ready import READY_BYTE, READY_FD

# The modules of nodes and ledger hosts.
NODE_MODULES: Final = ("dds.node.", "dds.devnet.", "dds.ledger_host.")
CONSOLE_TAIL_BYTES_MAX: Final = 2048
POLL_S: Final = 0.02  # the system notifies a process only of its children's exit
PAUSE_WAIT_S_MAX: Final = 30.0  # a process stops only once it gets a core, or has finished a write
_DETACH: Final = "import os, sys; os.setsid(); os.execv(sys.argv[1], sys.argv[1:])"

RUNNING, STOPPED, PAUSED, STARTING = "running", "stopped", "paused", "starting"  # process states shown to users


def find(roots: Iterable[Path]) -> dict[Path, psutil.Process]:
    """The live processes whose homes are `roots` (absolute paths)."""
    if not platforms.IS_LINUX:  # nodes and ledger hosts run nowhere else
        return {}
    wanted = {str(root): root for root in roots}
    found: dict[Path, psutil.Process] = {}
    spelled = [os.fsencode(root) for root in wanted]
    for pid in psutil.pids():
        with suppress(psutil.Error):
            if _may_name(pid, spelled):
                process = psutil.Process(pid)
                root = _home_argument(process.cmdline())
                if root in wanted and process.uids().real == os.getuid():
                    found[wanted[root]] = process
    return found


def running_homes() -> set[Path]:
    """The homes of all our live nodes and ledger hosts."""
    found = set()
    for pid in psutil.pids() if platforms.IS_LINUX else ():
        with suppress(psutil.Error):
            process = psutil.Process(pid)
            if (root := _home_argument(process.cmdline())) and process.uids().real == os.getuid():
                found.add(Path(root))
    return found


def _may_name(pid: int, roots: Iterable[bytes]) -> bool:
    """Pre-check a command line at a tenth of psutil's cost. Returns True if only psutil can tell."""
    try:
        with open(f"/proc/{pid}/cmdline", "rb", buffering=0) as file:
            line = file.read()
    except OSError:
        return True
    return any(root in line for root in roots)


def _home_argument(argv: list[str]) -> str | None:
    """Return the home in a DDS command line, or None for any other program."""
    if argv[-3:-1] == ["start", "--home"]:
        return argv[-1]
    if argv[-2:-1] == ["--config"] and argv[-1].endswith("/" + NATS_CONFIG_NAME):
        return argv[-1].removesuffix("/" + NATS_CONFIG_NAME)
    if "-m" not in argv or "--home" not in argv:
        return None
    module, home = argv.index("-m") + 1, argv.index("--home") + 1
    if max(module, home) >= len(argv) or not argv[module].startswith(NODE_MODULES):
        return None
    return argv[home]


def is_paused(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return process.status() == psutil.STATUS_STOPPED
    return False


def state_of(process: psutil.Process, serving_pid: int | None) -> str:
    """Return a live process's state. `serving_pid`: the process that last recorded that it is serving."""
    if is_paused(process):
        return PAUSED
    return RUNNING if process.pid == serving_pid else STARTING


def send(process: psutil.Process, number: signal.Signals) -> None:
    """Send a signal, unless the process is gone or its pid has been reused."""
    with suppress(psutil.NoSuchProcess):
        process.send_signal(number)


def wait_until_paused(processes: Iterable[psutil.Process]) -> None:
    """After SIGSTOP, which takes effect later than it is sent. Returns after PAUSE_WAIT_S_MAX at the latest."""
    deadline = time.monotonic() + PAUSE_WAIT_S_MAX
    for process in processes:
        while not (is_paused(process) or is_gone(process.pid)) and time.monotonic() < deadline:
            time.sleep(POLL_S)


def terminate(processes: Iterable[psutil.Process], *, grace_s: float) -> None:
    """Ask the processes to exit, including paused ones, and kill any that remain after `grace_s`. Returns when all are gone."""
    processes = list(processes)
    for process in processes:
        send(process, signal.SIGTERM)
        send(process, signal.SIGCONT)
    kill(_wait_for_exit(processes, grace_s))


def kill(processes: Iterable[psutil.Process]) -> None:
    """SIGKILL, all at once; return when all are gone."""
    processes = list(processes)
    for process in processes:
        send(process, signal.SIGKILL)
    _wait_for_exit(processes, math.inf)


def _wait_for_exit(processes: Iterable[psutil.Process], timeout_s: float) -> list[psutil.Process]:
    """Wait up to `timeout_s` for the processes to exit, and return those still running. Zombies count as exited."""
    deadline = time.monotonic() + timeout_s
    left = list(processes)
    while left := [process for process in left if not _has_ended(process)]:
        if time.monotonic() > deadline:
            break
        time.sleep(POLL_S)
    return left


def _has_ended(process: psutil.Process) -> bool:
    with suppress(psutil.TimeoutExpired):
        process.wait(0)  # reaps it if it is our child
        return True
    with suppress(psutil.NoSuchProcess):
        return not process.is_running() or process.status() == psutil.STATUS_ZOMBIE
    return True


def is_gone(pid: int) -> bool:
    """Whether a child of ours has ended."""
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def launch(argv: list[str], *, console: Path, environment: Mapping[str, str] | None = None, ready: int | None = None) -> int:
    """Start a program in its own session, with no terminal, an empty stdin and output appended to `console`. It inherits the
    descriptor `ready`, if given, as READY_FD.

    Returns:
        the pid.

    Raises:
        OSError: the program cannot be run, or the console cannot be written.
    """
    actions: list[tuple[object, ...]] = [
        (os.POSIX_SPAWN_OPEN, 0, "/dev/null", os.O_RDONLY, 0),
        (os.POSIX_SPAWN_OPEN, 1, str(console), os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600),
        (os.POSIX_SPAWN_DUP2, 1, 2),
    ]
    if ready is not None:
        actions.append((os.POSIX_SPAWN_DUP2, ready, READY_FD))
    variables = {**os.environ, **(environment or {})}
    try:
        return os.posix_spawn(argv[0], argv, variables, file_actions=actions, setsid=True)
    except NotImplementedError:  # this Python was built for an old C library, as conda-forge's is since 3.13
        if not os.access(argv[0], os.X_OK):
            raise OSError(errno.ENOENT, "no such program", argv[0]) from None
        return os.posix_spawn(sys.executable, [sys.executable, "-ISc", _DETACH, *argv], variables, file_actions=actions)


def python_command(module: str, *arguments: str) -> list[str]:
    """The one way in which DDS starts Python. Without -P, a `random.py` in the working directory would be run."""
    return [sys.executable, "-P", "-m", module, *arguments]


def spawn(
    module: str, root: Path, *options: str, console: Path, environment: Mapping[str, str] | None = None
) -> tuple[int, int]:
    """Start `python -m module --home ROOT`, as `launch` does.

    Returns:
        the pid, and the read end of its readiness pipe, which the caller closes.
    """
    argv = python_command(module, "--home", str(root), "--ready-fd", str(READY_FD), *options)
    return launch_telling(argv, console=console, environment=environment)


def launch_telling(argv: list[str], *, console: Path, environment: Mapping[str, str] | None = None) -> tuple[int, int]:
    """Like `spawn`, for any program that signals readiness on READY_FD."""
    ready, told = os.pipe()
    try:
        return launch(argv, console=console, environment=environment, ready=told), ready
    except OSError:
        os.close(ready)
        raise
    finally:
        os.close(told)


def await_ready(pipes: Mapping[str, int], *, timeout_s: float, on_ready: Callable[[str], None]) -> dict[str, str]:
    """Wait until every named process signals readiness. Closes the pipes.

    Returns:
        the failures by name; empty if all are ready. Returns at the first failure, so the others may not be ready.
    """
    deadline = time.monotonic() + timeout_s
    with selectors.DefaultSelector() as selector:
        try:
            for name, pipe in pipes.items():
                selector.register(pipe, selectors.EVENT_READ, name)
            while selector.get_map():
                events = selector.select(max(0.0, deadline - time.monotonic()))
                if not events:
                    return {key.data: f"not ready after {timeout_s:.0f} s" for key in selector.get_map().values()}
                for key, _ in events:
                    selector.unregister(key.fileobj)
                    if os.read(key.fd, 1) != READY_BYTE:
                        return {key.data: "exited before it was ready"}
                    on_ready(key.data)
        finally:
            for pipe in pipes.values():
                os.close(pipe)
    return {}


def last_line(console: Path) -> str:
    """The last line that a process wrote; empty when there is none."""
    with suppress(OSError), console.open("rb") as file:
        file.seek(max(0, console.stat().st_size - CONSOLE_TAIL_BYTES_MAX))
        lines = file.read().decode(errors="replace").strip().splitlines()
        return lines[-1].strip() if lines else ""
    return ""
