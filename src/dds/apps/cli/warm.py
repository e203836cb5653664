"""A fork server that has `dds` loaded and forks for each command passed to it by start.py.

`dds daemon start` starts it next to the home's daemon. It has no keys, connections or threads, so commands share only code. It
stops accepting commands when the daemon exits or the program changes on disk, and exits after the last one finishes.
"""

from __future__ import annotations

import argparse
import ctypes
import fcntl
import gc
import io
import marshal
import os
import select
import selectors
import signal
import socket
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import redirect_stdout, suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any, Final, Literal, TextIO

from dds.apps.cli import main as program
from dds.apps.cli.common import exits
from dds.apps.cli.common.session import Session
from dds.apps.cli.start import (
    ENDED,
    GO,
    MESSAGE_BYTES_MAX,
    PASSED_ON,
    READY,
    SOCKET_NAME,
    WARM_COMMANDS,
    circumstances,
    is_own,
    socket_path,
)
from dds.primitives.errors import DDSError
from dds.runtime.pidfds import open_pidfd
from dds.runtime.ready import READY_FD, announce
from dds.storage.disk.config_file import field_types
from dds.storage.homes.home import ClientConfig, Home
from dds.wire.codec import prepare_decoders

LOADED: Final = (  # modules that commands import only when they run
    "uvloop",
    "opendht",
    "importlib.readers",
    "encodings.idna",
    "pyeclib.core",
    "pyeclib.ec_iface",
    "dds.apps.cli.common.bar",
    "dds.apps.cli.common.ends_notice",
    "dds.apps.cli.common.ledger_text",
    "dds.client.session",
    "dds.client.discovery.announcing",
    "dds.client.discovery.locate",
    "dds.client.maintenance.repair.segment",
    "dds.client.stores.posts.group_puts",
    "dds.client.stores.posts.posting",
    "dds.client.stores.posts.routing",
    "dds.client.stores.catalog.sync",
    "dds.client.objects.health",
    "dds.client.objects.term",
    "dds.client.read.completeness",
    "dds.client.write.storing",
    "dds.client.write.local_puts",
    "dds.ledger.outflow",
    "dds.storage.homes.build_home",
    "dds.storage.homes.keyfile",
)
COMMANDS_AT_ONCE_MAX: Final = 64  # further ones run in their own processes
KNOCK_TIMEOUT_S: Final = 30.0
PR_SET_PDEATHSIG: Final = 1  # prctl(2)


def load(commands: Sequence[str]) -> None:
    """Preload everything that these commands need to run."""
    for name in LOADED:
        import_module(name)
    for name in commands:
        root: Any = program.prepared(name)
        outer = root.make_context("dds", [], resilient_parsing=True)  # typer makes its converters when it first parses
        root.commands[name].make_context(name, [], parent=outer, resilient_parsing=True)
    with redirect_stdout(io.StringIO()):
        program.run(["cid", "--quiet", __file__])
    from dds.transport.tls import client_context

    prepare_decoders()
    field_types(ClientConfig)
    client_context(None)  # the first one makes OpenSSL load its algorithms
    gc.freeze()  # so that a command's collector does not copy what all share


class CommandListener:
    """The fork server's listening socket. `lock` is the home's, and is held while it listens."""

    def __init__(self, lock: int, daemon: int) -> None:
        self._lock, self._daemon = lock, daemon
        self._sources = [str(each.__file__) for name, each in sys.modules.items() if name.partition(".")[0] == "dds"]
        self._written = self._written_now()
        self._callers: dict[socket.socket, int] = {}  # value: a descriptor of the process that runs the command
        self._listening = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._remove()
        self._listening.bind(socket_path(lock))
        os.chmod(socket_path(lock), 0o600)
        self._listening.listen()
        self._selector = selectors.PollSelector()
        self._selector.register(self._listening, selectors.EVENT_READ, self._accept)
        self._selector.register(daemon, selectors.EVENT_READ, self._shut)

    def serve(self) -> socket.socket | None:
        """Return in each forked child with its caller, and in the server with None when it has finished."""
        while self._selector.get_map():
            for key, _ in self._selector.select()[:1]:  # one event may invalidate the next
                act: Callable[[], socket.socket | None] = key.data
                if (caller := act()) is not None:
                    return caller
        return None

    def _written_now(self) -> list[int]:
        try:
            return [os.stat(path).st_mtime_ns for path in self._sources]
        except OSError:
            return []

    def _accept(self) -> socket.socket | None:
        caller, _ = self._listening.accept()
        is_current = self._written_now() == self._written
        if not is_current:
            self._shut()
        pid = -1
        if is_current and is_own(caller) and len(self._callers) < COMMANDS_AT_ONCE_MAX:
            with suppress(OSError):
                pid = os.fork()
        if pid < 0:
            caller.close()
        elif pid == 0:
            for line in (self._listening, *self._callers):
                line.close()
            for descriptor in (self._lock, self._daemon, *self._callers.values()):
                os.close(descriptor)
            return caller
        else:
            self._callers[caller] = open_pidfd(pid)
            self._selector.register(self._callers[caller], selectors.EVENT_READ, partial(self._ended, caller, pid))
        return None

    def _ended(self, caller: socket.socket, pid: int) -> None:
        os.close(self._selector.unregister(self._callers.pop(caller)).fd)
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        with caller, suppress(OSError):
            caller.send(b"%s %d" % (ENDED, code))

    def _shut(self) -> None:
        self._selector.unregister(self._listening)
        self._selector.unregister(self._daemon)
        self._remove()
        self._listening.close()
        os.close(self._lock)

    def _remove(self) -> None:
        with suppress(FileNotFoundError):
            os.unlink(SOCKET_NAME, dir_fd=self._lock)


def _become(caller: socket.socket, ours: list[object], home: Path) -> bool:
    """Take over the caller's streams and environment. Returns False if the caller must run the command itself."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    request, files, flags, _ = socket.recv_fds(caller, MESSAGE_BYTES_MAX, 4)
    if flags or not request:  # truncated
        return False
    theirs, argv, environment, ignored = marshal.loads(request)  # noqa: S302 - of this user's own process
    if theirs != ours or (os.isatty(files[0]) and _may_read(argv, home)):
        return False
    os.fchdir(files[3])
    caller.send(b"%s %d" % (READY, os.getpid()))
    if caller.recv(len(GO)) != GO:
        return False
    _die_with(caller)
    for standard in range(3):
        os.dup2(files[standard], standard)
    for descriptor in files:
        os.close(descriptor)
    sys.stdin, sys.stdout, sys.stderr = _reopen(sys.stdin, "r"), _reopen(sys.stdout, "w"), _reopen(sys.stderr, "w")
    os.environ.clear()
    os.environ.update(environment)
    time.tzset()
    sys.argv = ["dds", *argv]
    for number in PASSED_ON:
        usual = signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
        signal.signal(number, signal.SIG_IGN if number in ignored else usual)
    return True


def _may_read(argv: Sequence[str], home: Path) -> bool:
    """Return whether the command may read its input. Here, no shell could stop it from taking input meant for others."""
    if "-" in argv or any("/dev/stdin" in word for word in argv):
        return True
    try:
        return "put" in argv and {"--yes", "-y", "--json"}.isdisjoint(argv) and not Home(home).client_config().accept_quotes
    except DDSError:
        return True


def _die_with(caller: socket.socket) -> None:
    """Kill this process, even if paused, on any event on the caller's socket: the caller sends nothing more, so it has died."""
    fcntl.fcntl(caller, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(caller, fcntl.F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(caller, fcntl.F_SETFL, os.O_ASYNC)
    if select.select([caller], [], [], 0)[0]:
        signal.raise_signal(signal.SIGKILL)


def _reopen(stream: TextIO, mode: Literal["r", "w"]) -> TextIO:
    """Reopen a stream, because the old one remembers what kind of file it was opened on."""
    return open(stream.fileno(), mode, 1, stream.encoding, stream.errors, "\n", closefd=False)


def _probe_server(home: int) -> None:
    """Connect to a running server, which makes it check whether its program is outdated, and exit if so."""
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as line:
        line.settimeout(KNOCK_TIMEOUT_S)
        line.connect(socket_path(home))
        line.shutdown(socket.SHUT_WR)
        line.recv(MESSAGE_BYTES_MAX)


def _run() -> None:
    """Run the command, and exit without interpreter cleanup, which would copy every shared page."""
    try:
        program.main()
    except SystemExit as end:
        for stream in (sys.stdout, sys.stderr):
            with suppress(OSError, ValueError):  # a successful command has already flushed its output
                stream.flush()
        os._exit(int(end.code or 0))


def main() -> None:
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # it has no settings; each command gets its caller's handling
    parser = argparse.ArgumentParser(prog="dds.apps.cli.warm", allow_abbrev=False)
    parser.add_argument("--home", required=True)
    parser.add_argument("--with-pid", type=int, required=True, help="the daemon")
    arguments, ours = parser.parse_args(), circumstances()
    lock = os.open(arguments.home, os.O_RDONLY | os.O_DIRECTORY)
    _probe_server(lock)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:  # a server is already running
        announce(READY_FD)
        return
    daemon = open_pidfd(arguments.with_pid)
    load(WARM_COMMANDS)
    Session.is_warm = True
    os.chdir("/")
    listener = CommandListener(lock, daemon)
    announce(READY_FD)
    caller = listener.serve()
    try:
        is_wanted = caller is not None and _become(caller, ours, Path(arguments.home))
    except OSError:
        sys.exit(exits.FAILED)
    if is_wanted:
        _run()


if __name__ == "__main__":
    main()
