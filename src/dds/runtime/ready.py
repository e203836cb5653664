"""The readiness signal: a process writes one byte to a descriptor inherited from its parent."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Final

READY_BYTE: Final = b"1"
READY_FD: Final = 3  # where a process that is started by us finds the descriptor


def announce(descriptor: int | None) -> None:
    """Tell whoever started this process that it serves."""
    if descriptor is not None:
        with suppress(OSError):  # the starter has gone: nobody waits
            os.write(descriptor, READY_BYTE)
            os.close(descriptor)
