"""SIGHUP restarts a server in the foreground, unless its terminal has closed."""

import os
import signal
import subprocess
import sys

import pytest

from tests.support.patience import HANG_S

SERVER = """
import os, signal, sys
from dds.apps.cli.common.session import run_async
from dds.runtime.succession import Succession
os.close(os.open(sys.argv[1], os.O_RDWR))
signal.signal(signal.SIGHUP, getattr(signal, sys.argv[2]))
asked = Succession("", [0])._asked
async def serve():
    print("ready", flush=True)
    try:
        while await asked.wait():
            asked.clear()
            print("restart", flush=True)
    finally:
        print("stop", flush=True)
signal.alarm(int(sys.argv[3]))
run_async(serve())
"""


@pytest.mark.parametrize(("inherited", "outcome"), [("SIG_DFL", b"stop\n"), ("SIG_IGN", b"restart\n")])
def test_a_server_ends_with_its_terminal_except_under_nohup(inherited, outcome):
    window, terminal = os.openpty()
    command = [sys.executable, "-c", SERVER, os.ttyname(terminal), inherited, str(int(HANG_S))]
    with subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True) as process:
        try:
            assert process.stdout.readline() == b"ready\n"
            process.send_signal(signal.SIGHUP)
            assert process.stdout.readline() == b"restart\n"
            os.close(window)
            assert process.stdout.readline() == outcome
        finally:
            process.kill()
            os.close(terminal)
