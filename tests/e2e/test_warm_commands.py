"""A command that is handed to the home's warm process behaves as one that runs by itself, and is begun once."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

import dds
from dds.apps.cli.start import SOCKET_NAME
from dds.runtime import processes
from tests.e2e.devnet_cli import wait_until
from tests.support.patience import HANG_S

pytestmark = [pytest.mark.e2e]
HELLO = b"bafkreibm6jg3ux5qumhcn2b3flc3tyu6dmlb4xa7u5bf44yegnrjhc4yeq\n"
# As the program, but it does not take a slow warm process for a hung one.
PATIENT = ("-c", f"from dds.apps.cli import start; start.READY_WITHIN_S = {HANG_S}; start.main()")
PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}


class Warm:
    def __init__(self, home, daemon, **environment):
        self.home, self.daemon, self.environment = home, daemon, {**os.environ, "DDS_HOME": str(home), **environment}
        argv = [sys.executable, "-m", "dds.apps.cli.warm", "--home", str(home), "--with-pid", str(daemon.pid)]
        pid, ready = processes.launch_telling(argv, console=home / "console", environment=environment)
        self.process = psutil.Process(pid)
        assert not processes.await_ready({"warm": ready}, timeout_s=HANG_S, on_ready=print)

    def start(self, *argv, env=(), program=PATIENT, **more):
        command = [sys.executable, "-X", "importtime", *program, *argv]
        return subprocess.Popen(command, env=self.environment | dict(env), **PIPES | more)

    def run(self, *argv, stdin=b"", **more):
        """Exit code, output, messages, and whether it loaded the program itself."""
        with self.start(*argv, **more) as caller:
            out, err = caller.communicate(stdin, HANG_S)
        said = [line for line in err.splitlines() if not line.startswith(b"import time")]
        return caller.returncode, out, said, b" typer\n" in err

    @contextmanager
    def reading(self):
        """A command in the middle of its input, and the process that runs it."""
        with self.start("cid", "-", process_group=0) as caller:
            caller.stdin.write(bytes(1 << 20))  # more than a pipe holds
            caller.stdin.flush()
            yield caller, max(self.process.children(), key=psutil.Process.create_time)


@contextmanager
def warm_in(home, **environment):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as daemon:
        made = Warm(home, daemon, **environment)
        try:
            yield made
        finally:
            processes.kill([made.process])


@pytest.fixture(scope="module")
def warm(tmp_path_factory):
    with warm_in(tmp_path_factory.mktemp("a home of a long name" * 6)) as made:
        yield made


def test_input_output_directory_and_exit_code_are_the_callers(warm, tmp_path):
    (tmp_path / "ünï").write_bytes(b"hello")
    assert warm.run("cid", "-q", "-", stdin=b"hello") == (0, HELLO, [], False)
    assert warm.run("--home", warm.home, "cid", "-q", "ünï", cwd=tmp_path, env={"DDS_HOME": "/"}) == (0, HELLO, [], False)
    *alone, is_loaded = warm.run("cid", "absent", env={"DDS_WARM": "0"})
    assert is_loaded and alone[0] == 2
    assert warm.run("cid", "absent") == (*alone, False)
    assert warm.run("put", "-h")[::3] == (0, False)


def test_whatever_may_read_the_terminal_stays_with_the_shell_that_stops_it_in_the_background(warm):
    keys, terminal = os.openpty()
    os.write(keys, b"\x04" * 8)
    for argv, is_alone in [("cid -", True), ("put absent", True), ("put --yes absent", False), ("version", False)]:
        with warm.start(*argv.split(), stdin=terminal) as caller:
            assert (b" typer\n" in caller.communicate(timeout=HANG_S)[1]) == is_alone, argv
    os.close(keys)
    os.close(terminal)


def test_a_caller_in_other_circumstances_runs_the_command_itself(warm):
    assert warm.run("cid", "-q", "-", stdin=b"hello", umask=0o177) == (0, HELLO, [], True)
    assert warm.run("cid", "-q", "/dev/fd/0", stdin=b"hello") == (0, HELLO, [], True)


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGHUP, -1), (signal.SIGKILL, -9)])
def test_a_command_ends_with_its_caller(warm, number, code):
    with warm.reading() as (caller, runner):
        caller.send_signal(number)
        assert caller.wait(HANG_S) == code
        wait_until(lambda: not runner.is_running())


def test_a_command_pauses_with_its_caller(warm):
    with warm.reading() as (caller, runner):
        caller.send_signal(signal.SIGTSTP)
        wait_until(lambda: processes.is_paused(runner) and processes.is_paused(psutil.Process(caller.pid)))
        caller.send_signal(signal.SIGCONT)
        assert caller.communicate(timeout=HANG_S)[0].startswith(b"baf")


def test_a_paused_warm_process_does_not_run_later_what_was_run_without_it(warm, tmp_path):
    (tmp_path / "post").write_bytes(b"hello")
    warm.process.suspend()
    with (tmp_path / "out").open("ab") as out, (tmp_path / "err").open("ab") as err:
        code = warm.start("cid", "-q", tmp_path / "post", program=("-m", "dds.apps.cli.start"), stdout=out, stderr=err).wait(
            HANG_S
        )
    warm.process.resume()
    assert code == warm.run("version")[0] == 0
    wait_until(lambda: not warm.process.children())
    assert (tmp_path / "out").read_bytes() == HELLO


def test_a_kill_ends_its_commands_and_the_next_one_lets_them_finish_when_the_daemon_stops(tmp_path):
    with warm_in(tmp_path) as warm, warm.reading() as (caller, _):
        warm.process.kill()
        assert caller.wait(HANG_S) == 1 and b"run the command again" in caller.stderr.read()
    assert warm.run("cid", "-q", "-", stdin=b"hello") == (0, HELLO, [], True)
    with warm_in(tmp_path) as warm, warm.reading() as (caller, _):
        warm.daemon.kill()
        wait_until(lambda: not (tmp_path / SOCKET_NAME).exists())
        assert caller.communicate(timeout=HANG_S)[0].startswith(b"baf")
        assert warm.process.wait(HANG_S) == 0


def test_after_an_upgrade_the_new_program_runs(tmp_path):
    first = shutil.copytree(Path(dds.__file__).parent, tmp_path / "lib" / "dds") / "__init__.py"
    with warm_in(tmp_path, PYTHONPATH=str(tmp_path / "lib")) as warm:
        assert not warm.run("version")[3]
        first.write_text(first.read_text().replace(dds.__version__, "99.0"))
        assert b"99.0" in warm.run("version")[1]
    with warm_in(tmp_path, PYTHONPATH=str(tmp_path / "lib")):
        first.write_text(first.read_text().replace("99.0", "100.0"))
        with warm_in(tmp_path, PYTHONPATH=str(tmp_path / "lib")) as newer:
            assert newer.run("version") == (0, b"dds 100.0\n", [], False)
