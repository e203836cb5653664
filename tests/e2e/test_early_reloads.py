"""A reload while a server loads does not end it, and takes effect once it is up."""

import os
import shlex
import signal
import socket
import subprocess
from contextlib import contextmanager

import pytest

from dds.runtime.services import exec_start, gateway_service, ledger_service, node_service, s3_service
from dds.storage.homes.home import Home
from tests.e2e.devnet_cli import COMMAND, Program, wait_until
from tests.e2e.test_gateway_processes import dds  # noqa: F401 - a fixture
from tests.e2e.test_s3_backups import with_key_of
from tests.integration.gateway.test_server_setup import FRIEND
from tests.support.patience import HANG_S

# Python imports this at its start. Successors are spared, or the reloads would never end.
RELOADING = """
import os, signal, sys
def reload(event, arguments):
    if event == "import" and arguments[0] in ("argparse", "asyncio", "dds.primitives.errors", "msgspec"):
        os.kill(os.getpid(), signal.SIGHUP)
if "DDS_PREDECESSOR" not in os.environ:
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    sys.addaudithook(reload)
"""


@contextmanager
def reloaded_while_loading(program, command, tmp_path, hook=RELOADING, **variables):
    (tmp_path / "sitecustomize.py").write_text(hook)
    paths = os.pathsep.join(filter(None, (str(tmp_path), program.environment.get("PYTHONPATH"))))
    environment = {**program.environment, "PYTHONPATH": paths, **variables}
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, env=environment, start_new_session=True, **pipes) as process:
        try:
            yield process
        finally:
            process.terminate()
            process.communicate(timeout=HANG_S)


def of_unit(service):
    return shlex.split(exec_start(service).removeprefix("ExecStart="))


@pytest.mark.parametrize("server", ["gateway", "s3"])
def test_an_http_server_comes_up_tells_systemd_and_then_reloads(dds, tmp_path, server):  # noqa: F811 - the fixture
    program = with_key_of(dds, tmp_path / "home")
    home = Home(program.home)
    command = [*of_unit(gateway_service(home)), "--workers=2"] if server == "gateway" else of_unit(s3_service(home, ()))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind("")  # a free abstract name
        systemd.settimeout(HANG_S)
        name = "@" + systemd.getsockname()[1:].decode()
        with reloaded_while_loading(program, [*command, "--port=0"], tmp_path, NOTIFY_SOCKET=name) as process:
            assert process.stdout.readline() and systemd.recv(100) == b"READY=1"
            outcome = next(line for line in process.stderr if b"reloaded" in line or b"ended with" in line)
            assert b"reloaded: a new process" in outcome and process.poll() is None


def test_a_server_whose_terminal_closes_while_it_loads_ends(dds, tmp_path):  # noqa: F811 - the fixture
    program = with_key_of(dds, tmp_path / "home")
    closing = """
import os, signal, sys
signal.signal(signal.SIGHUP, signal.SIG_DFL)
*windows, terminal = os.openpty()
os.close(os.open(os.ttyname(terminal), os.O_RDWR))
sys.addaudithook(lambda event, what: event == "import" and what[0] == "asyncio" and windows and os.close(windows.pop()))
"""
    with reloaded_while_loading(program, [*COMMAND, "gateway", "run", "--port=0"], tmp_path, closing) as process:
        assert process.wait(HANG_S) in (-signal.SIGTERM, 143)


def test_a_node_and_a_ledger_host_come_up_and_then_reload(tmp_path):
    program = Program(tmp_path / "home")
    program.json("ledger", "init", "--network", "early", "--fund", f"{FRIEND}=100")
    program.json("node", "init", "--network", "early")
    for service in ledger_service(Home(program.home)), node_service(Home(program.home)):
        log = service.root / f"{service.name}.log"
        direct = [of_unit(service)[0], "-m", service.module, "--home", service.root]
        for command in of_unit(service), direct:
            log.write_bytes(b"")
            with reloaded_while_loading(program, command, tmp_path) as process:
                wait_until(lambda log=log: process.poll() is not None or b'"reloaded"' in log.read_bytes())
                assert process.poll() is None, process.stderr.read()
