"""Runs an async test in a network namespace of its own, in which public addresses lead to this machine and nowhere else.

iroh looks for a router by multicast whenever an endpoint opens, so such tests must not run on the machine's own network.
"""

from __future__ import annotations

import asyncio
import inspect
import subprocess
import sys
from collections.abc import Callable, Coroutine
from functools import wraps
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
import uvloop

from lab.namespace import Namespace, missing
from tests.support.patience import HANG_S

ROOT = Path(__file__).parents[2]
PUBLIC_IP = "5.5.0.1"


def isolated(test: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], None]:
    @wraps(test)
    def run() -> None:
        if reason := missing():
            pytest.skip(reason)
        module = ".".join(Path(inspect.getfile(test)).relative_to(ROOT).with_suffix("").parts)
        namespace = Namespace()
        try:
            namespace.shell(f"ip addr add {PUBLIC_IP}/24 dev lo; ip link set lo mtu 1500")
            command = namespace.command(sys.executable, "-m", __name__, module, test.__name__)
            done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=2 * HANG_S, check=False)
        finally:
            namespace.close()
        assert (done.returncode, done.stderr) == (0, ""), done.stderr

    return run


async def _run(module: str, name: str) -> None:
    async with asyncio.timeout(HANG_S):
        await getattr(import_module(module), name).__wrapped__()


if __name__ == "__main__":
    uvloop.run(_run(*sys.argv[1:]))
