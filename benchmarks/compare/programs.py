"""Runs a system's commands and daemons. None outlives the stack that it was started on."""

from __future__ import annotations

import os
import select
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import IO, Final

from benchmarks.compare import usage
from benchmarks.compare.results import Failed
from dds.runtime.pidfds import open_pidfd

TOOLS: Final = Path(__file__).resolve().parents[2] / ".tools"
COMMAND_TIMEOUT_S: Final = 600.0
READY_TIMEOUT_S: Final = 180.0
READY_POLL_S: Final = 0.2
MEMORY_POLL_S: Final = 0.01
TAIL_BYTES: Final = 400


class Programs:
    def __init__(self, stack: ExitStack, environment: dict[str, str]) -> None:
        self.environment = environment
        self.timeout_s = COMMAND_TIMEOUT_S
        self.peak_bytes = 0  # of the largest command; polled, since wait4 includes this process before the exec
        self.delegates: list[int] = []  # pids of daemons whose children do the work of commands
        self.daemons: dict[Path, subprocess.Popen[bytes]] = {}
        self._stack = stack

    def run(self, *argv: str | Path) -> str:
        """Run a command and return its output."""
        with tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as errors, ExitStack() as stack:
            process = self._spawn(stack, argv, out, errors)
            ended = open_pidfd(process.pid)
            stack.callback(os.close, ended)
            deadline = time.monotonic() + self.timeout_s
            while not select.select([ended], [], [], MEMORY_POLL_S)[0]:
                pids = [process.pid, *(child for pid in self.delegates for child in usage.children(pid))]
                self.peak_bytes = max(self.peak_bytes, sum(map(usage.resident_peak_bytes, pids)))
                if time.monotonic() > deadline:
                    raise Failed(f"over {self.timeout_s:.0f} s")
            if process.wait():
                raise Failed(f"exit code {process.returncode}: {_tail(errors)}")
            out.seek(0)
            return out.read().decode().strip()

    def start(self, home: Path, *argv: str | Path) -> None:
        with home.with_suffix(".log").open("wb") as log:
            self.daemons[home] = self._spawn(self._stack, argv, log, log)

    def wait_until(self, what: str, is_so: Callable[[], bool]) -> None:
        deadline = time.monotonic() + READY_TIMEOUT_S
        while not is_so():
            for home, process in self.daemons.items():
                if process.poll() is not None:
                    with home.with_suffix(".log").open("rb") as log:
                        raise Failed(f"{home.name} has ended: {_tail(log)}")
            if time.monotonic() > deadline:
                raise Failed(f"waited {READY_TIMEOUT_S:.0f} s for {what}")
            time.sleep(READY_POLL_S)

    def _spawn(
        self, stack: ExitStack, argv: Sequence[str | Path], out: IO[bytes], errors: IO[bytes]
    ) -> subprocess.Popen[bytes]:
        # Keep standard input open: `tahoe run` exits when it closes.
        process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=out, stderr=errors, env=self.environment)
        stack.enter_context(process)
        stack.callback(process.wait)
        stack.callback(process.kill)
        return process


def _tail(file: IO[bytes]) -> str:
    file.seek(max(0, file.seek(0, os.SEEK_END) - TAIL_BYTES))
    return " ".join(file.read().decode(errors="replace").split())
