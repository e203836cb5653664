"""Moves the run into a network namespace that has only loopback.

Every Tahoe-LAFS node opens a log port on all interfaces, which no setting disables. MinIO needs a second address on loopback.
And this loopback's byte counter sees no other program.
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
OWN_NAMESPACE: Final = "DDS_BENCHMARK_NAMESPACE"  # environment variable: the namespace that `isolate` created
SIOCSIFFLAGS, SIOCSIFADDR, SIOCSIFNETMASK, IFF_UP = 0x8914, 0x8916, 0x891C, 1
IFREQ_FLAGS: Final = struct.Struct("16sH22x")
IFREQ_ADDRESS: Final = struct.Struct("16sH2x4s16x")


def isolate() -> None:
    """Call this first: it usually does not return, but restarts the program in a new namespace."""
    up = {name for name, interface in psutil.net_if_stats().items() if "up" in interface.flags.split(",")}
    if not up:  # only a new namespace has its loopback down
        _configure(SIOCSIFFLAGS, IFREQ_FLAGS.pack(b"lo", IFF_UP))
        os.environ[OWN_NAMESPACE] = _namespace()
    elif not _is_isolated():
        if shutil.which(UNSHARE[0]) and not subprocess.run([*UNSHARE, "true"], check=False).returncode:
            os.execvp(UNSHARE[0], [*UNSHARE, sys.executable, *sys.orig_argv[1:]])
        if up != {"lo"}:
            raise Invalid(
                f"'{' '.join(UNSHARE)}' does not work here: allow user namespaces, or use a container with no network"
            )


def add_loopback_address(address: str) -> None:
    """Never changes a network that `isolate` did not create."""
    if not _is_isolated():
        raise Invalid(f"{address} is added only in a namespace of the benchmark's own: allow user namespaces")
    for request, value in ((SIOCSIFADDR, address), (SIOCSIFNETMASK, "255.255.255.255")):
        _configure(request, IFREQ_ADDRESS.pack(b"lo:1", socket.AF_INET, socket.inet_aton(value)))


def _is_isolated() -> bool:
    return os.environ.get(OWN_NAMESPACE) == _namespace()


def _namespace() -> str:
    return os.readlink("/proc/self/ns/net")


def _configure(request: int, argument: bytes) -> None:
    with socket.socket() as control:
        fcntl.ioctl(control, request, argument)
