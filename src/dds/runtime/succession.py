"""Restarts a server's command on SIGHUP or SIGUSR2, as the release that is installed now. Linux and macOS only.

The successor is a new process with the same arguments and listening sockets, and handover.py has the steps. The first process
then becomes stand_in.py. Two releases meet here, so `Inheritance` and the lines between the processes must stay compatible.
"""

from __future__ import annotations

import asyncio
import os
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import ClassVar, Final, Self

import msgspec

from dds import platforms
from dds.primitives.errors import UnavailableError
from dds.runtime import early_reloads, stand_in
from dds.runtime.handover import Gate, Predecessor, Supervise
from dds.runtime.http_server import SharedPort
from dds.runtime.processes import python_command
from dds.runtime.signals import reload_requests
from dds.runtime.tasks import within

INHERITANCE_VARIABLE: Final = "DDS_PREDECESSOR"
SUCCESSOR: Final = "dds.apps.cli.successor"
FIRST_FD: Final = 3  # of the sockets that systemd passes on
STEP_S: Final = 120.0  # for a successor to start, and again to take over
LAST_WORDS_S: Final = 2.0
LINE_BYTES_MAX: Final = 4096


class Inheritance(msgspec.Struct):
    """What a successor is started with."""

    predecessor_fd: int
    lifeline_fd: int
    port_fds: list[int]
    bound_for: tuple[str, tuple[int, ...]] | None


class Succession:
    """Enter it around the event loop. Give `port` and `predecessor` to the server, and then call `serve`."""

    _status_to: ClassVar[socket.socket | None] = None  # the lifeline, while this process is the successor that serves

    def __init__(self, host: str, ports: Sequence[int]) -> None:
        is_nohup = not platforms.IS_WINDOWS and signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
        self._asked = asyncio.Event() if platforms.IS_WINDOWS else reload_requests(signal.SIGHUP, signal.SIGUSR2)
        self._lifeline: socket.socket | None = None
        self._first_end: socket.socket | None = None  # of the lifeline
        self._successor: subprocess.Popen[bytes] | None = None
        self._has_stop = False
        self.predecessor: Predecessor | None = None
        if text := os.environ.pop(INHERITANCE_VARIABLE, ""):
            given = msgspec.json.decode(text, type=Inheritance)
            self._line = _inherited(given.predecessor_fd)
            self._lifeline = _inherited(given.lifeline_fd)
            self.predecessor = self
            with closing(SharedPort([*map(_inherited, given.port_fds)], bound_for=given.bound_for)) as port:
                self.port: SharedPort | None = port.copy_for(host, ports)
        else:
            self.port = None if platforms.IS_WINDOWS else _from_systemd()
        is_in_foreground = not platforms.IS_WINDOWS and (early_reloads.began_in_foreground or stand_in.is_in_foreground())
        self._has_terminal = is_in_foreground and not is_nohup
        if self._has_terminal:
            stand_in.end_with_terminal()
        early_reloads.accept()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._successor is None or self._first_end is None or self._lifeline is None:
            return
        self._lifeline.close()
        self._first_end.set_inheritable(True)
        signal.pthread_sigmask(signal.SIG_BLOCK, stand_in.passed_on())
        os.environ[stand_in.TERMINAL_VARIABLE] = "1" if self._has_terminal else ""
        command = python_command(stand_in.__name__, str(self._first_end.fileno()), *sys.argv[1:])
        with suppress(OSError):
            os.execv(command[0], command)  # noqa: S606 - our own program, to free this one's memory
        sys.exit(stand_in.stand_in(self._first_end.fileno()))

    async def serve(self, gate: Gate, supervise: Supervise) -> None:
        """Return once a successor serves. Raises as `supervise`."""
        _tell_systemd()
        if (port := self.port) is None:
            await supervise()
        try:
            await gate.serve(supervise, port, self._asked, lambda: self._start_successor(gate, port))
        finally:
            if self.predecessor is not None:
                self._line.close()  # which ends its lingering

    # ---- as the predecessor

    async def _start_successor(self, gate: Gate, port: SharedPort) -> None:
        try:
            process, line = self._spawn(port)
        except OSError as error:
            raise UnavailableError(f"cannot start a new process: {error.strerror}") from None
        with line:
            try:
                await within(_receive(line), STEP_S)
                await gate.release()
                path = await within(_ask(line, "released"), STEP_S)
            except BaseException as error:
                await _end(process, is_ending=isinstance(error, UnavailableError))
                if isinstance(error, TimeoutError):
                    raise UnavailableError(f"the new process was not ready after {STEP_S:g} s") from None
                if isinstance(error, UnavailableError):
                    raise UnavailableError(f"the new process ended with status {process.returncode}") from None
                raise
            await gate.relieve(path)
            self._retire(process)
            with suppress(OSError):
                line.send(b"relieved\n")
            _set_when_closed(line.detach(), port.successor_left)

    def _spawn(self, port: SharedPort) -> tuple[subprocess.Popen[bytes], socket.socket]:
        if self._lifeline is None:
            self._first_end, self._lifeline = socket.socketpair()
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        with theirs:
            given = Inheritance(
                theirs.fileno(), self._lifeline.fileno(), [each.fileno() for each in port.sockets], port.bound_for
            )
            process = subprocess.Popen(
                python_command(SUCCESSOR, *sys.argv[1:]),
                env={**os.environ, INHERITANCE_VARIABLE: msgspec.json.encode(given).decode()},
                stdin=subprocess.DEVNULL,
                stdout=_unless_hung_up(sys.stdout.fileno()),
                stderr=_unless_hung_up(sys.stderr.fileno()),
                pass_fds=[given.predecessor_fd, given.lifeline_fd, *given.port_fds],
                start_new_session=True,  # or it would get Ctrl-C twice
            )
        return process, ours

    def _retire(self, successor: subprocess.Popen[bytes]) -> None:
        self._successor = successor
        Succession._status_to = None
        loop = asyncio.get_running_loop()
        if self._first_end is not None:
            loop.remove_signal_handler(signal.SIGTERM)
            stand_in.pass_signals_on(self._first_end.fileno())
            if self._has_terminal:
                stand_in.end_with_terminal()
        elif self._lifeline is not None:
            loop.remove_reader(self._lifeline.fileno())
        if self._asked.is_set():  # again, perhaps after the successor had read its settings
            successor.send_signal(signal.SIGHUP)

    # ---- as the successor

    async def release(self) -> None:
        await _ask(self._line, "release")

    async def relieve(self, path: str) -> None:
        task = asyncio.current_task()
        assert self._lifeline is not None and task is not None
        await _ask(self._line, path)
        Succession._status_to = self._lifeline
        asyncio.get_running_loop().add_reader(self._lifeline.fileno(), self._on_signal, self._lifeline, task)

    def _on_signal(self, lifeline: socket.socket, task: asyncio.Task[object]) -> None:
        if not (told := lifeline.recv(1)):
            asyncio.get_running_loop().remove_reader(lifeline.fileno())
        number = told[0] if told else signal.SIGTERM
        if number not in (signal.SIGTERM, signal.SIGINT):
            self._asked.set()
            return
        if self._has_stop or not task.cancelling():  # a signal to all processes must not count as two
            signal.raise_signal(number)
        self._has_stop = True

    @classmethod
    def tell_status(cls, status: int) -> None:
        """Call it as a successor's process ends."""
        if cls._status_to is not None:
            with suppress(OSError):
                cls._status_to.send(bytes([status]))
            cls._status_to.detach()  # it closes with the process


async def _end(process: subprocess.Popen[bytes], *, is_ending: bool) -> None:
    """It must be gone before the predecessor writes again. One that is ending may still have to say why."""
    try:
        with suppress(subprocess.TimeoutExpired):
            await asyncio.to_thread(process.wait, LAST_WORDS_S if is_ending else 0)
    finally:
        process.kill()
    await asyncio.to_thread(process.wait)


async def _ask(line: socket.socket, text: str) -> str:
    with suppress(OSError):  # `_receive` reports it
        line.send(os.fsencode(text) + b"\n")
    return await _receive(line)


async def _receive(line: socket.socket) -> str:
    text = b""
    with suppress(OSError):
        while piece := await asyncio.get_running_loop().sock_recv(line, LINE_BYTES_MAX):
            text += piece
            if text.endswith(b"\n"):
                return os.fsdecode(text[:-1])
    raise UnavailableError("the other process of this restart has ended")


def _set_when_closed(fd: int, closed: asyncio.Event) -> None:
    def on_end() -> None:
        asyncio.get_running_loop().remove_reader(fd)
        os.close(fd)
        closed.set()

    asyncio.get_running_loop().add_reader(fd, on_end)


def _inherited(fd: int) -> socket.socket:
    found = socket.socket(fileno=fd)
    found.set_inheritable(False)
    found.setblocking(False)
    return found


def _from_systemd() -> SharedPort:
    """The sockets of socket activation, if any."""
    count = os.environ.pop("LISTEN_FDS", "")
    is_ours = os.environ.pop("LISTEN_PID", "") == str(os.getpid())
    return SharedPort([_inherited(FIRST_FD + at) for at in range(int(count) if is_ours and count.isdecimal() else 0)])


def _tell_systemd() -> None:
    """Let `systemctl start` return, and a waiting reload go ahead (sd_notify(3)). Successors have nothing to tell."""
    if path := os.environ.pop("NOTIFY_SOCKET", ""):
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as line:
            line.sendto(b"READY=1", "\0" + path[1:] if path.startswith("@") else path)


def _unless_hung_up(fd: int) -> int:
    """SIGHUP may mean that the terminal has closed, and printing to it would end the successor."""
    poll = select.poll()
    poll.register(fd, select.POLLOUT)
    return subprocess.DEVNULL if any(events & (select.POLLHUP | select.POLLERR) for _, events in poll.poll(0)) else fd
