"""Plays seeds in forked processes, so that each begins in the same state and none can disturb another."""

from __future__ import annotations

import gc
import os
import pickle
import select
import shutil
import signal
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Generator, Iterable
from dataclasses import replace
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple, NoReturn

from dds.transport.open_files import need_open_files
from harness.sim.branches import reached
from harness.sim.tester.run import Options, Report, play
from harness.sim.virtual.system import hide_place, load_product

CPU_S_MAX: Final = 600  # per round of steps; beyond this a run counts as spinning
OPEN_FILES_WANTED: Final = 16_384  # for 40 nodes, plus all killed processes
MEMORY_DISK: Final = "/dev/shm"  # noqa: S108 - only private directories are made there


class _Child(NamedTuple):
    seed: int
    pid: int
    root: Path


def play_seeds(seeds: Iterable[int], options: Options, workers: int) -> Generator[Report]:
    """Yield results in order of completion. A seed is reproducible only with PYTHONHASHSEED=0."""
    load_product()
    need_open_files(0, OPEN_FILES_WANTED)
    gc.freeze()
    waiting, children = iter(seeds), dict[BinaryIO, _Child]()
    try:
        while True:
            while len(children) < workers and (seed := next(waiting, None)) is not None:
                root = Path(tempfile.mkdtemp(prefix="dds-sim-", dir=MEMORY_DISK if os.access(MEMORY_DISK, os.W_OK) else None))
                reading, writing = os.pipe()
                if not (pid := os.fork()):
                    _play(seed, root, options, writing)
                os.close(writing)
                children[os.fdopen(reading, "rb")] = _Child(seed, pid, root)
            if not children:
                return
            pipe = select.select(children, [], [])[0][0]
            raw, child = pipe.read(), children.pop(pipe)
            status = _end(pipe, child)
            yield pickle.loads(raw) if raw else Report(child.seed, f"the run {status}", (), Counter())  # noqa: S301 - our child's
    finally:
        for pipe, child in children.items():
            os.kill(child.pid, signal.SIGKILL)
            _end(pipe, child)


def _play(seed: int, root: Path, options: Options, pipe: int) -> NoReturn:
    try:
        gc.disable()  # it would run finalizers at moments that no seed decides
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        signal.setitimer(signal.ITIMER_PROF, CPU_S_MAX, CPU_S_MAX)
        try:
            hide_place(root)
            report = play(seed, root, options)
        except BaseException:
            report = Report(seed, "the tester failed", (traceback.format_exc(),), Counter())
        with os.fdopen(pipe, "wb") as out:
            pickle.dump(replace(report, reached=frozenset(reached), cpu_s=time.process_time()), out)
    finally:
        os._exit(0)


def _end(pipe: BinaryIO, child: _Child) -> str:
    pipe.close()
    code = os.waitstatus_to_exitcode(os.waitpid(child.pid, 0)[1])
    shutil.rmtree(child.root, ignore_errors=True)
    return f"used {CPU_S_MAX} s of CPU time" if code == -signal.SIGPROF else f"ended with status {code}"
