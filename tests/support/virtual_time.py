"""Plays a story on the real programs in virtual time, which takes over a whole process."""

import os
import subprocess
import sys
from pathlib import Path

from dds.harness.sim.tester import run
from dds.harness.sim.tester._leaps import delete_expired_in_leaps
from dds.harness.sim.virtual.system import load_product
from dds.ledger.notice import EXPIRED_MS
from dds.transport.open_files import need_open_files

ROOT = Path(__file__).parents[2]


def play(story, directory, *arguments):
    """`story(world, *arguments)` is a function of a test module."""
    from_module = ".".join(Path(story.__code__.co_filename).relative_to(ROOT).with_suffix("").parts)
    code = (
        f"from {__name__} import _play; import {from_module} as m; _play(m.{story.__name__}, {str(directory)!r}, {arguments!r})"
    )
    environment = os.environ | {"PYTHONHASHSEED": "0"}
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def _play(story, directory, arguments):
    load_product()
    need_open_files(0, 16_384)

    def begin(self):
        delete_expired_in_leaps(self._world, EXPIRED_MS / 1000)
        return story(self._world, *arguments)

    run.Run.play = begin
    report = run.play(1, Path(directory), run.Options())
    os.write(1, "\n".join([*report.history[-60:], report.violation]).encode())
    os._exit(bool(report.violation))
