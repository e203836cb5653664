"""Resource usage of processes, loopback and directories, from Linux. An exited process counts as zero."""

from __future__ import annotations

import os
import re
import resource
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import psutil

STAT_BLOCK_BYTES: Final = 512
RESET_PEAK: Final = "5"


def cpu_s(pid: int) -> float:
    """CPU seconds, including reaped children. Its own come from clock_getcpuclockid(3), since /proc counts in 10 ms."""
    with suppress(OSError, psutil.NoSuchProcess):
        times = psutil.Process(pid).cpu_times()
        return time.clock_gettime(~pid << 3 | 2) + times.children_user + times.children_system
    return 0.0


def commands_cpu_s() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def children(pid: int) -> list[int]:
    """The children of the process's main thread."""
    with suppress(FileNotFoundError, ProcessLookupError):
        return list(map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split()))
    return []


def reset_peak(pid: int) -> None:
    with suppress(FileNotFoundError, ProcessLookupError):
        Path(f"/proc/{pid}/clear_refs").write_text(RESET_PEAK)


def resident_peak_bytes(pid: int) -> int:
    return _field_bytes(pid, "status", "VmHWM")


def shared_peak_bytes(pid: int) -> int:
    """Peak memory, with shared pages divided among their processes, so that the values can be summed."""
    return resident_peak_bytes(pid) - _field_bytes(pid, "status", "VmRSS") + _field_bytes(pid, "smaps_rollup", "Pss")


def _field_bytes(pid: int, file: str, field: str) -> int:
    with suppress(FileNotFoundError, ProcessLookupError):
        if found := re.search(rf"(?m)^{field}:\s+(\d+) kB", Path(f"/proc/{pid}/{file}").read_text()):
            return int(found[1]) * 1024
    return 0


def loopback_bytes() -> int:
    return psutil.net_io_counters(pernic=True)["lo"].bytes_sent


def disk_bytes(root: Path) -> int:
    """The allocated size of files and directories, as `du` counts it."""
    blocks = 0
    for folder, _, files in os.walk(root):
        for name in (".", *files):
            with suppress(FileNotFoundError):
                blocks += os.lstat(os.path.join(folder, name)).st_blocks
    return blocks * STAT_BLOCK_BYTES
