"""The CPU time of tests, with that of the processes which they start."""

import os
import threading
from collections import Counter
from contextlib import suppress

import psutil

from tests.parts.lists import name_of

SAMPLE_S = 1.0
QUICK_S = 0.1  # looking for children after every quick test would take a tenth as long as the tests
RUN_VARIABLE = "PYTEST_RUN_PID"


def _with_ended_children_s(process: psutil.Process) -> float:
    with suppress(psutil.Error):
        return sum(process.cpu_times()[:4])
    return 0.0


class Family:
    """This process and its descendants. Those that still run count too: a fork server outlives its tests."""

    def __init__(self) -> None:
        self._running_s = 0.0
        self._counted_s = sum(os.times()[:4])

    def take_s(self, wall_s: float) -> float:
        """What they have used since the last call, `wall_s` ago."""
        if wall_s > QUICK_S:
            self._running_s = sum(map(_with_ended_children_s, psutil.Process().children(recursive=True)))
        used_s = max(0.0, sum(os.times()[:4]) + self._running_s - self._counted_s)
        self._counted_s += used_s
        return used_s


class Daemons:
    """Processes that have left the family, as a devnet's nodes do. Their environment names the test that started them.

    Nobody here can wait for them, so they are sampled, and the last second of each is missed.
    """

    def __init__(self) -> None:
        os.environ[RUN_VARIABLE] = str(os.getpid())
        self._tests: dict[psutil.Process, str] = {}
        self._used_s: dict[psutil.Process, float] = {}
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._watch, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        self._thread.join()

    def by_test_s(self) -> Counter[str]:
        found: Counter[str] = Counter()
        for process, used_s in self._used_s.copy().items():
            found[self._tests[process]] += used_s
        return found

    def _watch(self) -> None:
        while not self._stopped.wait(SAMPLE_S):
            self.sample()

    def sample(self) -> None:
        everyone = set(psutil.process_iter())  # first, or a child that starts meanwhile would pass for a daemon
        me = psutil.Process()
        for process in everyone - {me, *me.children(recursive=True)}:
            with suppress(psutil.Error, OSError):
                if process.create_time() < me.create_time():
                    continue
                if process not in self._tests:
                    variables = process.environ()
                    is_ours = variables.get(RUN_VARIABLE) == str(os.getpid())
                    self._tests[process] = name_of(variables.get("PYTEST_CURRENT_TEST", "")) if is_ours else ""
                if self._tests[process]:
                    self._used_s[process] = sum(process.cpu_times()[:2])
