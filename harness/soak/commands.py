"""Runs `dds` commands as processes that end with the soak, however that ends: each watches a pipe that only the soak holds."""

from __future__ import annotations

import asyncio
import json
import os
import sys
import threading
from pathlib import Path
from typing import Any, Final

from dds.primitives.errors import UnavailableError

LINE_BYTES_MAX: Final = 1 << 24
CHECKOUT: Final = Path(__file__).parents[2]  # the harness is not installed


async def start(home: Path, console: Path, *words: str) -> asyncio.subprocess.Process:
    """Start a command with `--json`. Its standard error is appended to `console`."""
    command, pipe = [sys.executable, "-m", __name__, "--home", str(home), "--json", *words], asyncio.subprocess.PIPE
    console.parent.mkdir(parents=True, exist_ok=True)
    with console.open("ab") as errors:
        return await asyncio.create_subprocess_exec(
            *command, cwd=CHECKOUT, stdin=pipe, stdout=pipe, stderr=errors, start_new_session=True, limit=LINE_BYTES_MAX
        )


async def result_of(process: asyncio.subprocess.Process) -> Any:
    """Read the next line that the command prints.

    Raises:
        UnavailableError: it has ended without one.
    """
    assert process.stdout is not None
    if not (line := await process.stdout.readline()):
        raise UnavailableError(f"a command exited with status {await process.wait()}; see its log")
    return json.loads(line)


async def kill(process: asyncio.subprocess.Process) -> None:
    if process.returncode is None:
        process.kill()
    await process.communicate()


def _end_with_parent() -> None:
    os.read(sys.stdin.fileno(), 1)
    os._exit(1)


if __name__ == "__main__":
    from dds.apps.cli.main import run

    threading.Thread(target=_end_with_parent, daemon=True).start()
    sys.exit(run(sys.argv[1:]))
