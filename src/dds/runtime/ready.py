"""The readiness signal: a process writes one byte to a descriptor inherited from its parent."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Final

READY_BYTE: Final = b"1"
READY_FD: Final = 3  # the descriptor's number in a child process


def announce(descriptor: int | None) -> None:
    """Signal readiness to the parent process."""
    if descriptor is not None:
        with suppress(OSError):  # the parent has exited
            os.write(descriptor, READY_BYTE)
            os.close(descriptor)
