"""Plays a story on the real programs in virtual time, which takes over a whole process.

Importing the product takes longer than many stories do. So one server imports it, and forks a process for each story.
"""

import atexit
import gc
import os
import pickle
import signal
import subprocess
import sys
import tempfile
import traceback
from contextlib import nullcontext
from functools import cache
from importlib import import_module
from pathlib import Path

from dds.content.anchors import find_anchor
from dds.ledger.notice import EXPIRED_MS
from dds.transport.open_files import need_open_files
from harness.sim.tester import run
from harness.sim.tester.leaps import delete_expired_in_leaps
from harness.sim.virtual.system import load_product, substitute

ROOT = Path(__file__).parents[2]
IMPORT_PATH = os.environ.get("PYTHONPATH")
YOUNG_OBJECTS_MAX = 100_000


def play(story, directory, *arguments):
    """`story(world, *arguments)` is a function of a test module."""
    module = ".".join(Path(story.__code__.co_filename).relative_to(ROOT).with_suffix("").parts)
    # Another import path may have a planted bug, and a different one each time.
    serving = nullcontext(_shared_server()) if os.environ.get("PYTHONPATH") == IMPORT_PATH else _new_server()
    with serving as server, tempfile.NamedTemporaryFile("r", errors="replace") as output:
        pickle.dump((_environment(), output.name, module, story.__name__, str(directory), arguments), server.stdin)
        server.stdin.flush()
        child = int(server.stdout.readline())
        try:
            status = int(server.stdout.readline())
        except BaseException:
            _shared_server.cache_clear()  # or the next story would get this one's status
            os.kill(child, signal.SIGKILL)
            raise
        assert status == 0, output.read()


def _environment():
    return os.environ | {"PYTHONHASHSEED": "0"}


def _new_server():
    command = [sys.executable, "-c", f"from {__name__} import _serve; _serve()"]
    return subprocess.Popen(command, cwd=ROOT, env=_environment(), stdin=subprocess.PIPE, stdout=subprocess.PIPE)


@cache
def _shared_server():
    server = _new_server()
    atexit.register(server.communicate)
    return server


def _serve():
    import_module("pytest")
    load_product()
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS_MAX)
    with tempfile.TemporaryDirectory() as anchors:
        _share_anchors(Path(anchors))
        while sys.stdin.buffer.peek(1):
            request = pickle.load(sys.stdin.buffer)
            if not (child := os.fork()):
                _in_child(*request)
            os.write(1, b"%d\n" % child)
            os.write(1, b"%d\n" % os.waitpid(child, 0)[1])


def _share_anchors(directory):
    """All stories have one seed, so many have the same keys. An anchor depends only on its room, and takes long to derive."""

    @cache
    def shared(room):
        if not (file := directory / f"{room.key.hex()}-{room.log_bytes}").exists():
            (partial := directory / "partial").write_bytes(pickle.dumps(find_anchor(room)))
            partial.rename(file)
        return pickle.loads(file.read_bytes())

    substitute((find_anchor, shared))


def _in_child(environment, output, module, name, directory, arguments):
    try:
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        os.dup2(os.open(output, os.O_WRONLY), 1)
        os.dup2(1, 2)
        os.environ.clear()
        os.environ.update(environment)
        _play(getattr(import_module(module), name), directory, arguments)
    finally:
        os.write(2, traceback.format_exc().encode())
        os._exit(1)


def _play(story, directory, arguments):
    need_open_files(0, 16_384)

    def begin(self):
        delete_expired_in_leaps(self._world, EXPIRED_MS / 1000)
        return story(self._world, *arguments)

    run.Run.play = begin
    report = run.play(1, Path(directory), run.Options())
    os.write(1, "\n".join([*report.history[-60:], report.violation]).encode())
    os._exit(bool(report.violation))
