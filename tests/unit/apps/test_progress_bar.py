"""Messages that arrive while a progress bar is shown."""

import os
import subprocess
import sys

import pytest

from tests.support.patience import HANG_S

PROGRAM = """
import logging
from dds.apps.cli.common.bar import ProgressBar
from dds.apps.cli.common.session import show_log
from dds.runtime.logs import TOLD

show_log(verbose={verbose})
with ProgressBar() as bar:
    bar._drawn().add_task("erasing", total=10)
    logging.getLogger(TOLD).warning("a message")
"""
ERASE_LINE = "\x1b[2K"


@pytest.mark.parametrize("verbose", [False, True])
def test_a_logged_line_replaces_the_bar_and_does_not_follow_it(verbose):
    terminal = {**os.environ, "TERM": "xterm", "FORCE_COLOR": "1", "TTY_COMPATIBLE": "1", "TTY_INTERACTIVE": "1"}
    command = [sys.executable, "-c", PROGRAM.format(verbose=verbose)]
    shown = subprocess.run(command, env=terminal, capture_output=True, timeout=HANG_S, check=True).stderr.decode()
    before, message, _ = shown.partition("a message")
    assert message and "erasing" in before
    assert "erasing" not in before.rpartition(ERASE_LINE)[2]
