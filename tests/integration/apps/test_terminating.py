"""SIGTERM ends a command whatever it is doing."""

import signal
import subprocess
import sys

from tests.support.patience import HANG_S

BETWEEN_TWO_REQUESTS = """
import asyncio, signal
from dds.apps.cli.common.session import run_async
run_async(asyncio.sleep(0))
signal.raise_signal(signal.SIGTERM)
"""


def test_sigterm_ends_a_command_after_its_event_loop_has_closed():
    assert subprocess.call([sys.executable, "-c", BETWEEN_TWO_REQUESTS], timeout=HANG_S) == -signal.SIGTERM
