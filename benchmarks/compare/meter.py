"""Measures the resources that all processes of a system use over an interval."""

from __future__ import annotations

import os
import time
from collections import defaultdict
from collections.abc import Collection
from typing import Final

from benchmarks.compare import usage
from benchmarks.compare.results import Figures
from benchmarks.compare.system import CLIENT, System

QUIET_CORES: Final = 0.2
QUIET_WINDOW_S: Final = 0.1
QUIET_WINDOWS_MAX: Final = 20


def wait_until_quiet(pids: Collection[int]) -> None:
    for _ in range(QUIET_WINDOWS_MAX):
        before = sum(map(usage.cpu_s, pids))
        time.sleep(QUIET_WINDOW_S)
        if sum(map(usage.cpu_s, pids)) - before < QUIET_CORES * QUIET_WINDOW_S:
            return


class Meter:
    """Starts measuring when it is created. `in_process`: this process is the system's client."""

    def __init__(self, system: System, *, in_process: bool = False) -> None:
        self._system, self._in_process = system, in_process
        pids = system.processes()
        wait_until_quiet(pids)
        for pid in (*pids, os.getpid()):
            usage.reset_peak(pid)
        system.programs.peak_bytes = 0
        self._cpu_s = {pid: usage.cpu_s(pid) for pid in pids}
        self._loopback_bytes = usage.loopback_bytes()
        self._caller_cpu_s = self._caller_s()
        self.began = time.perf_counter()

    def stop(self, count: int, payload_bytes: int, wall_s: float) -> Figures:
        """Return the figures per operation, out of `count`. Work that daemons do after answering is included."""
        cpu_s = defaultdict(float, {CLIENT: self._caller_s() - self._caller_cpu_s})
        if payload_bytes:
            wait_until_quiet(self._cpu_s)
        own_peak = usage.resident_peak_bytes(os.getpid()) if self._in_process else self._system.programs.peak_bytes
        peak_bytes = defaultdict(int, {CLIENT: own_peak})
        roles = self._system.processes()
        for pid, role in roles.items():
            cpu_s[role] += max(0.0, usage.cpu_s(pid) - self._cpu_s.get(pid, 0.0))
        moved = (usage.loopback_bytes() - self._loopback_bytes) / count
        for pid, role in roles.items():
            peak_bytes[role] += usage.shared_peak_bytes(pid)
        return Figures(
            count=count,
            payload_bytes=payload_bytes,
            wall_s=wall_s,
            cpu_s={role: seconds / count for role, seconds in cpu_s.items()},
            peak_bytes=dict(peak_bytes),
            wire_bytes=moved - payload_bytes if self._system.has_local_daemon else moved,
        )

    def _caller_s(self) -> float:
        return time.process_time() if self._in_process else usage.commands_cpu_s()
