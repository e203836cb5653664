"""A session makes sure of its descriptors before it begins."""

from __future__ import annotations

import subprocess
import sys

import pytest

PROGRAM = """
import resource
from dds.primitives.errors import LimitError
from dds.transport.open_files import need_open_files
try:
    need_open_files(18, 200)
except LimitError as error:
    print(error.message, error.hint)
else:
    print(resource.getrlimit(resource.RLIMIT_NOFILE)[0])
"""


@pytest.mark.parametrize(
    ("limits", "told"),
    [
        ("ulimit -n 12", "this process is limited to 12 open files"),  # both limits
        ("ulimit -n 100", "100"),  # fewer than are wanted, and enough
        ("ulimit -S -n 12", "203"),  # three are open
        ("ulimit -n 300", "300"),
    ],
)
def test_a_limit_is_raised_as_far_as_that_goes_and_too_low_a_one_is_an_error(limits: str, told: str) -> None:
    command = ["sh", "-c", f'{limits} && exec "$0" -c "$1"', sys.executable, PROGRAM]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=True)
    assert done.stdout.startswith(told)
    assert ("ulimit -n" in done.stdout) == (limits == "ulimit -n 12")
