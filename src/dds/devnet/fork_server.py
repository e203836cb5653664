"""A fork server that starts a devnet's nodes together, importing their code only once.

Imports dominate a node's start time, so one process imports the code and then forks. Each node gets its own session, console,
readiness pipe and command line, indistinguishable from those of processes.spawn. Until it exits, the fork server looks like one
of the nodes, so stopping the devnet stops it too.

The caller chooses the nodes.
Source: Linux, proc(5), arg_start and arg_end of /proc/PID/stat.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import pkgutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from importlib import import_module
from pathlib import Path
from typing import Final

import msgspec

from dds import node
from dds.node import daemon
from dds.runtime.processes import python_command, spawn
from dds.runtime.ready import READY_FD, announce

NURSERY: Final = "dds.devnet.fork_server"
NODE_PROGRAM: Final = (
    "uvloop",
    "opendht",
    "encodings.idna",
    "dds.transport.heap",
    "dds.proofs.fold",
)  # preloaded in addition to dds.node
UNUSED_PARTS: Final = ("dds.node.home.", "dds.node.origin.", "dds.node.repair.home", "dds.node.peers.port_keeper")
MODULE_ARGUMENT, HOME_ARGUMENT = 3, 5  # positions in a node's command line
ARG_START, ARG_END = 45, 46  # fields of /proc/PID/stat after the program's name


class NodeRequest(msgspec.Struct, frozen=True):
    """One node to start, as sent to the fork server's standard input."""

    home: str
    console: str
    ready: int  # the write end of its readiness pipe


def spawn_nodes(consoles: Mapping[Path, Path], *, timeout_s: float) -> list[int]:
    """Start a node in each home; its output goes to the console named there.

    Returns:
        the read ends of their readiness pipes, in order, which the caller closes. A node that failed to start gives
        end-of-file.

    Raises:
        OSError: some nodes may have started.
    """
    if len(consoles) < 2 or sys.platform != "linux":
        return [spawn(daemon.__name__, home, console=console)[1] for home, console in consoles.items()]
    pipes = [os.pipe() for _ in consoles]
    told = [write for _, write in pipes]
    requests = [NodeRequest(str(home), str(at), ready) for (home, at), ready in zip(consoles.items(), told, strict=True)]
    try:
        _run_server(requests, timeout_s)
    except BaseException:
        for ready, _ in pipes:
            os.close(ready)
        raise
    finally:
        for ready in told:
            os.close(ready)
    return [ready for ready, _ in pipes]


def _run_server(requests: Sequence[NodeRequest], timeout_s: float) -> None:
    """Run the fork server until it has forked every node."""
    longest = max((each.home for each in requests), key=len)  # leaves space for every node's command line
    argv = python_command(NURSERY, "--home", longest, "--ready-fd", str(READY_FD))
    with ExitStack() as stack:
        console = stack.enter_context(open(requests[0].console, "ab"))
        server = stack.enter_context(
            subprocess.Popen(
                argv,
                stdin=subprocess.PIPE,
                stdout=console,
                stderr=console,
                pass_fds=[each.ready for each in requests],
                start_new_session=True,
            )
        )
        stack.callback(server.kill)
        with suppress(subprocess.TimeoutExpired):  # it is killed, and the pipes show which nodes are missing
            server.communicate(msgspec.json.encode(requests), timeout_s)


def main() -> int:
    """Run the fork server, and then a node in each child."""
    requests = msgspec.json.decode(sys.stdin.buffer.read(), type=list[NodeRequest])
    _load()
    for request in requests:
        if os.fork() == 0:
            _become_node(request, [each.ready for each in requests])
            code = daemon.serve(Path(request.home).absolute(), lambda: announce(READY_FD))
            os._exit(code)  # interpreter cleanup would copy every shared page
    return 0


def _load() -> None:
    """Preload everything that a node would import or initialize."""
    with daemon.loading():
        parts = (each.name for each in pkgutil.walk_packages(node.__path__, f"{node.__name__}."))
        for name in (*NODE_PROGRAM, *(name for name in parts if not name.startswith(UNUSED_PARTS))):
            import_module(name)
        from dds.storage.disk.config_file import field_types
        from dds.storage.homes.home import NodeConfig
        from dds.transport.tls import client_context
        from dds.wire.codec import prepare_decoders

        prepare_decoders()
        field_types(NodeConfig)
        client_context(None)  # the first one makes OpenSSL load its algorithms


def _become_node(request: NodeRequest, pipes: Sequence[int]) -> None:
    """Set up this child as a node's own process."""
    _rename(request.home)
    os.setsid()
    ready = fcntl.fcntl(request.ready, fcntl.F_DUPFD_CLOEXEC, READY_FD + 1)
    for pipe in pipes:
        os.close(pipe)
    os.dup2(ready, READY_FD)
    os.close(ready)
    empty = os.open(os.devnull, os.O_RDONLY)
    console = os.open(request.console, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    for descriptor, standard in ((empty, 0), (console, 1), (console, 2)):
        os.dup2(descriptor, standard)
    os.close(empty)
    os.close(console)


def _rename(home: str) -> None:
    """Overwrite the fork server's command line with the node's, where the system reads it."""
    argv = Path("/proc/self/cmdline").read_bytes().split(b"\0")[:-1]
    argv[MODULE_ARGUMENT], argv[HOME_ARGUMENT] = os.fsencode(daemon.__name__), os.fsencode(home)
    fields = Path("/proc/self/stat").read_text().rpartition(") ")[2].split()
    start, end = int(fields[ARG_START]), int(fields[ARG_END])
    line = b"\0".join(argv) + b"\0"
    assert len(line) <= end - start, "the server has the longest of all command lines"
    ctypes.memmove(start, line.ljust(end - start, b"\0"), end - start)


if __name__ == "__main__":
    sys.exit(main())
