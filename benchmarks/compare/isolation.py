"""Moves the run into a network namespace that has loopback and nothing else.

Every Tahoe-LAFS node opens a log port on all interfaces, and has no setting against it. Also, the counter of bytes on this
loopback sees no other program.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import socket
import struct
import subprocess
import sys
from typing import Final

import psutil

from benchmarks.compare.results import Invalid

UNSHARE: Final = ("unshare", "--net", "--map-root-user")
SIOCSIFFLAGS, IFF_UP = 0x8914, 1
IFREQ: Final = struct.Struct("16sH22x")


def isolate() -> None:
    """Where there is another interface than loopback this does not return: the program begins anew without it."""
    up = {name for name, interface in psutil.net_if_stats().items() if "up" in interface.flags.split(",")}
    if up - {"lo"}:
        if not shutil.which(UNSHARE[0]) or subprocess.run([*UNSHARE, "true"], check=False).returncode:
            raise Invalid(
                f"'{' '.join(UNSHARE)}' does not work here: allow user namespaces, or use a container with no network"
            )
        os.execvp(UNSHARE[0], [*UNSHARE, sys.executable, *sys.orig_argv[1:]])
    if not up:
        with socket.socket() as control:
            fcntl.ioctl(control, SIOCSIFFLAGS, IFREQ.pack(b"lo", IFF_UP))
