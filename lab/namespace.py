"""Linux namespaces that last no longer than the process that made them.

They have no names and no interface in the machine's own network. Each is held by a shell that reads a pipe from this process,
so nothing is left behind even after `kill -9`.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from typing import Final

import psutil

SETUP_TIMEOUT_S: Final = 120
PROGRAMS: Final = ("unshare", "nsenter", "ip", "tc", "nft", "vde_switch", "wirefilter")
PACKAGES: Final = "iproute2 nftables vde-switch vde-wirefilter"


class LabError(AssertionError):
    """A command in the lab failed, or a condition never became true."""


def missing() -> str:
    """Why this machine cannot run a lab; empty if it can."""
    if sys.platform != "linux" or os.geteuid() != 0:
        return "the lab needs Linux and root"
    if absent := [name for name in PROGRAMS if shutil.which(name) is None]:
        return f"the lab needs {', '.join(absent)}; on Debian: apt-get install {PACKAGES}"
    probe = ["unshare", "--net", "--pid", "--fork", "--mount-proc", "ip", "tuntap", "add", "probe", "mode", "tap"]
    if subprocess.run(probe, capture_output=True, check=False).returncode:
        return "the lab needs namespaces and tap devices, which this machine does not allow"
    return ""


class Namespace:
    """A new network namespace or, with `network`, new process and mount namespaces inside that one.

    Closing a process namespace kills every process in it.
    """

    def __init__(self, network: Namespace | None = None) -> None:
        self._kinds = ["--net"] if network is None else ["--net", "--pid", "--mount"]
        unshare = ["unshare", "--net"] if network is None else network.command("unshare", "--pid", "--fork", "--mount-proc")
        hold = ["bash", "-c", "ip link set lo up && echo && cat; true"]  # as process 1, the waiting shell reaps orphans
        self._holder = subprocess.Popen(unshare + hold, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)
        assert self._holder.stdout is not None
        if not self._holder.stdout.readline():
            raise LabError("cannot create a namespace")
        self.pid = self._holder.pid if network is None else psutil.Process(self._holder.pid).children()[0].pid

    def command(self, *argv: object) -> list[str]:
        """The command line that runs `argv` inside."""
        return ["nsenter", "--target", str(self.pid), *self._kinds, *map(str, argv)]

    def shell(self, script: str) -> str:
        """Run a setup script inside; returns its output."""
        argv = self.command("bash", "-ec", script)
        done = subprocess.run(argv, input="", capture_output=True, text=True, timeout=SETUP_TIMEOUT_S, check=False)
        if done.returncode:
            raise LabError(f"{script}\n{done.stderr}")
        return done.stdout

    def close(self) -> None:
        if self._holder.returncode is None:
            self._holder.communicate(timeout=SETUP_TIMEOUT_S)
