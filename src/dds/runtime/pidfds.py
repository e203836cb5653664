"""Linux process descriptors. Some builds of Python lack the functions for them, such as conda-forge's since 3.13.

apps/cli/start.py imports this for every command, so its own imports are lazy.
"""

from __future__ import annotations

import os
import signal

_SEND_SIGNAL, _OPEN = 424, 434  # system call numbers, the same on x86, ARM, RISC-V, POWER and s390


def open_pidfd(pid: int) -> int:
    """As `os.pidfd_open`."""
    return os.pidfd_open(pid) if hasattr(os, "pidfd_open") else _system_call(_OPEN, pid, 0)


def send_signal(pidfd: int, number: int) -> None:
    """As `signal.pidfd_send_signal`."""
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(pidfd, number)
    else:
        _system_call(_SEND_SIGNAL, pidfd, number, 0, 0)


def _system_call(*arguments: int) -> int:
    import ctypes

    result: int = ctypes.CDLL(None, use_errno=True).syscall(*map(ctypes.c_long, arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
