"""Runs `dds` in a process of its own without reading the program anew each time, which costs more than most commands do.

One process has read it and, for each command line, divides: the child has the caller's environment and directory, and runs the
same `main` as the program. Commands that are interrupted, read a pipe or run at the same time are started as always:
tests/e2e/devnet_cli.py.
"""

import atexit
import gc
import json
import os
import pkgutil
import selectors
import shlex
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cache
from importlib import import_module
from pathlib import Path

from dds.runtime.pidfds import open_pidfd
from dds.storage.homes.home import NodeConfig
from tests.support.patience import HANG_S

REQUEST_BYTES_MAX = 1 << 20
ROOT = Path(__file__).parents[2]


def run(argv: Sequence[str], environment: Mapping[str, str]) -> subprocess.CompletedProcess[bytes]:
    """`dds ARGV` with an empty standard input."""
    with tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as err, open(os.devnull) as empty:
        ours, theirs = socket.socketpair()
        with ours:
            with theirs:
                request = json.dumps([list(argv), dict(environment), os.getcwd()]).encode()
                assert len(request) < REQUEST_BYTES_MAX
                socket.send_fds(_nursery(), [request], [empty.fileno(), out.fileno(), err.fileno(), theirs.fileno()])
            ours.settimeout(HANG_S)
            code = int(ours.recv(16))
        return subprocess.CompletedProcess(argv, code, _all_of(out), _all_of(err))


def shell_function() -> tuple[str, tuple[int, ...]]:
    """A definition of `dds` for bash, and the descriptors that the shell must inherit for it."""
    server = _nursery().fileno()
    client = shlex.join([sys.executable, "-I", "-S", str(Path(__file__).with_name("warm_dds_client.py")), str(server)])
    return f'dds() {{ {client} "$@"; }}', (server,)


def _all_of(file) -> bytes:
    file.seek(0)
    return file.read()


@cache
def _nursery() -> socket.socket:
    """It ends when this process does: then nobody holds the other end."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        ours.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2 * REQUEST_BYTES_MAX)
        command = [sys.executable, "-m", __name__, str(theirs.fileno())]
        subprocess.Popen(command, pass_fds=[theirs.fileno()], cwd=ROOT, start_new_session=True)  # Linux shares cores by session
    return ours


def serve(requests: socket.socket) -> int:
    """Divide for every request, and tell its sender how the child ended."""
    from dds.apps.cli import main, warm

    gc.disable()  # main turns it on again
    client = (each.name for each in pkgutil.walk_packages([str(ROOT / "src/dds/client")], "dds.client."))
    for name in ("dds.devnet.devnet", "dds.devnet.ledger", *client):
        import_module(name)
    warm.load([*main.COMMANDS, *main.GROUPS])
    warm.field_types(NodeConfig)
    from tests.support.network import slow_nodes

    with selectors.DefaultSelector() as selector:
        selector.register(requests, selectors.EVENT_READ)
        while True:
            for key, _ in selector.select():
                if key.fileobj is not requests:
                    selector.unregister(key.fileobj)
                    pid, sender = key.data
                    code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
                    with suppress(BrokenPipeError):  # its test has given up
                        os.write(sender, str(code).encode())
                    os.close(sender)
                    os.close(key.fd)
                    continue
                request, files, _, _ = socket.recv_fds(requests, REQUEST_BYTES_MAX, 4)
                if not request:
                    return 0
                pid = os.fork()
                if pid == 0:
                    _become(*json.loads(request), *files)
                    slow_nodes.wait_if_the_test_does()
                    _run(main.main)
                for file in files[:3]:
                    os.close(file)
                selector.register(open_pidfd(pid), selectors.EVENT_READ, (pid, files[3]))


def _run(main: Callable[[], None]) -> None:
    """Ends as the interpreter does, but without freeing every object, which would copy all pages that are shared."""
    try:
        main()
    except SystemExit as end:
        threading._shutdown()
        atexit._run_exitfuncs()
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(int(end.code or 0))


def _become(argv: list[str], environment: dict[str, str], directory: str, source: int, out: int, err: int, sender: int) -> None:
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(directory)
    sys.argv = ["dds", *argv]
    if os.isatty(source):
        os.setsid()  # or a passphrase would be asked for at the terminal of pytest
    for descriptor, standard in ((source, 0), (out, 1), (err, 2)):
        os.dup2(descriptor, standard)
        os.close(descriptor)
    os.close(sender)
    sys.stdin, sys.stdout, sys.stderr = (  # the old objects remember what kind of file they had
        open(number, mode, buffering=1, closefd=False)  # noqa: SIM115 - open until the process ends
        for number, mode in enumerate("rww")
    )


if __name__ == "__main__":
    sys.exit(serve(socket.socket(fileno=int(sys.argv[1]))))
