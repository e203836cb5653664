"""The `dds` entry point. It passes the command line to the home's fork server (warm.py) if one runs, else to main.py.

Loading the program takes several times as long as a small read, so this file imports almost nothing. A command starts only
once: any failure before GO runs it in this process, and no failure after GO does.

    caller  circumstances, arguments and environment; standard input, output, error and the directory as descriptors
    warm    READY and the pid of the process that would run it; anything else is a refusal
    caller  GO
    warm    ENDED and the exit status

Source: docs/why/architecture.md, "Commands".
"""

from __future__ import annotations

import _socket
import atexit
import gc
import marshal
import os
import signal
import sys

from dds.apps.cli.common.command_line import hold_reloads_of_server, home_and_words
from dds.runtime import pidfds

SOCKET_NAME = "commands.sock"
WARM_VARIABLE = "DDS_WARM"
WARM_COMMANDS = ("put", "get", "ls", "stat", "list", "cid", "version")  # they start no process and open no terminal
READY, GO, ENDED = b"ready", b"go", b"ended"
READY_WITHIN_S = 1.0
MESSAGE_BYTES_MAX = 128 << 10
PASSED_ON = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT) if sys.platform == "linux" else ()
_RIGHTS = (b"Uid", b"Gid", b"Groups", b"Umask", b"Cap", b"NoNewPrivs", b"Seccomp", b"Cpus_allowed:")
_READ_AT_START = ("PYTHON", "LC_", "LANG", "LD_", "OPENSSL")


def main() -> None:
    try:
        hold_reloads_of_server(sys.argv[1:])
        _run()
    except KeyboardInterrupt as error:  # while loading, before main.py handles it
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        from dds.apps.cli.common import exits

        sys.exit(exits.tell_interrupted(error, as_json="--json" in sys.argv))


def _run() -> None:
    code = hand_over(sys.argv[1:]) if sys.platform == "linux" else None
    if code is None:
        _run_here()
    elif code < 0:  # so that the shell sees the same signal
        if code != -signal.SIGKILL:
            signal.signal(-code, signal.SIG_DFL)
        os.kill(os.getpid(), -code)
    sys.exit(code)


def _run_here() -> None:
    gc.disable()  # until main.py sets its threshold: loading leaves no garbage

    status: list[int] = []
    atexit.register(_exit_at_once, status)  # registered first, so it runs last
    try:
        from dds.apps.cli import main as program

        program.main()
    except SystemExit as end:
        if end.code == 0 and sys.argv[1:2] and sys.argv[1] in WARM_COMMANDS:
            status.append(0)
        raise


def _exit_at_once(status: list[int]) -> None:
    """Exit after a success without tearing down hundreds of modules, as these commands do in the fork server."""
    if status:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(status[0])


def circumstances() -> list[object]:
    """Describe what two processes must share for one to act as the other: program, rights, limits and view of the machine."""
    with open("/proc/self/status", "rb") as status, open("/proc/self/limits", "rb") as limits:
        rights = [line for line in status if line.startswith(_RIGHTS)], limits.read(), os.nice(0)
    view = [os.readlink(f"/proc/self/ns/{kind}") for kind in ("mnt", "net", "pid", "user")], os.stat("/").st_ino
    settings = {name: value for name, value in os.environ.items() if name.startswith(_READ_AT_START)}
    return [sys.prefix, __file__, rights, view, settings]


def socket_path(directory: int) -> str:
    """Address the socket through a descriptor of the home, because a socket path is limited to 107 bytes."""
    return f"/proc/self/fd/{directory}/{SOCKET_NAME}"


def hand_over(argv: list[str]) -> int | None:
    """Run the command in the fork server. Returns its exit status, minus the signal that ended it, or None if it did not
    start.
    """
    home = _home_of(argv)
    if home is None:
        return None
    try:
        for standard in range(3):
            os.fstat(standard)  # a closed one's number would be reused for the socket
        line = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
    except OSError:
        return None
    try:
        runner = _offer(line, home, argv)
    except OSError, ValueError:
        line.close()
        return None
    _pass_signals_on(runner)
    try:
        line.settimeout(None)
        line.send(GO)
        return _receive(line, ENDED)
    except OSError, ValueError:
        from dds.apps.cli.common import exits

        why, as_json = "the daemon process that ran this command was killed", "--json" in argv
        return exits.tell(why, hint="run the command again", code="interrupted", exit_code=exits.FAILED, as_json=as_json)


def _home_of(argv: list[str]) -> str | None:
    """Return the home whose fork server to try, or None if the command must run here. The command finds its home itself."""
    home, words = home_and_words(argv)
    is_bound = any(mark in word for word in argv for mark in ("/dev/fd", "/dev/tty", "/proc/"))  # it refers to this process
    if is_bound or not words or words[0] not in WARM_COMMANDS or os.environ.get(WARM_VARIABLE) == "0":
        return None
    return os.path.expanduser(home)


def _offer(line: _socket.socket, home: str, argv: list[str]) -> int:
    """Send the request, and return a descriptor of the process that waits for GO."""
    line.settimeout(READY_WITHIN_S)
    directory = os.open(home, os.O_PATH)
    try:
        line.connect(socket_path(directory))
    finally:
        os.close(directory)
    if not is_own(line):
        raise PermissionError
    ignored = [int(each) for each in PASSED_ON if signal.getsignal(each) == signal.SIG_IGN]
    request = marshal.dumps([circumstances(), argv, dict(os.environ), ignored])
    here = os.open(".", os.O_PATH)
    try:
        files = b"".join(each.to_bytes(4, sys.byteorder) for each in (0, 1, 2, here))
        line.sendmsg([request], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, files)])
    finally:
        os.close(here)
    return pidfds.open_pidfd(_receive(line, READY))


def _receive(line: _socket.socket, word: bytes) -> int:
    """Receive `word` and return the number after it. Raises ValueError on any other message."""
    return int(line.recv(MESSAGE_BYTES_MAX).removeprefix(word))


def is_own(line: _socket.socket) -> bool:
    """Whether the other end belongs to this user."""
    credentials = line.getsockopt(_socket.SOL_SOCKET, _socket.SO_PEERCRED, 12)  # pid, uid, gid
    return int.from_bytes(credentials[4:8], sys.byteorder) == os.geteuid()


def _pass_signals_on(runner: int) -> None:
    def send(number: int, _frame: object = None) -> None:
        try:
            pidfds.send_signal(runner, number)
        except ProcessLookupError:  # it has ended, and its status is on the way
            return

    def pause(number: int, _frame: object) -> None:
        send(signal.SIGSTOP)
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)  # returns when the shell resumes this process
        signal.signal(number, pause)
        send(signal.SIGCONT)

    for number in (*PASSED_ON, signal.SIGTSTP):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, pause if number == signal.SIGTSTP else send)


if __name__ == "__main__":
    main()
