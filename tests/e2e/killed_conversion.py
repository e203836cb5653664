"""Converts copies of a host's directory, and kills the Nth before the Nth line that writes: python -m ... HOST TARGET."""

import asyncio
import os
import shutil
import signal
import sys
from contextlib import AsyncExitStack
from itertools import count
from pathlib import Path

from dds.engines.embedded import EmbeddedEngine
from dds.engines.replica import Replica
from dds.ledger_host.host import LedgerHost
from dds.ledger_host.keeping import Keeper
from dds.storage.homes.keyfile import load_key
from dds.storage.ledger_state.checkpoint_file import CheckpointDirectory
from dds.storage.ledger_state.ledger_home import LedgerHome

WRITERS = ("Replica.commit", "LedgerStore.copy_to", "LedgerStore.commit", "Keeper._take_due", "CheckpointWriter.finish")


async def started_host(stack: AsyncExitStack, files: LedgerHome) -> tuple[LedgerHost, int]:
    """A host whose clock stands still, and its port."""
    genesis, key = files.genesis(), load_key(files.key_file)
    replica = Replica.open(files.store_file, genesis)
    keeper = Keeper(replica, genesis, key, CheckpointDirectory(files.checkpoints_dir))
    host = LedgerHost(key, EmbeddedEngine(replica, now_ms=lambda: replica.time_ms), genesis, keeper=keeper)
    return host, await host.start(stack)


async def _start(files: LedgerHome, step: int) -> None:
    lines = set()

    def trace(frame, _event, _argument):
        if frame.f_code.co_qualname not in WRITERS:
            return None
        lines.add((frame.f_code, frame.f_lineno))
        if len(lines) > step:
            os.kill(os.getpid(), signal.SIGKILL)
        return trace

    sys.settrace(trace)
    await started_host(AsyncExitStack(), files)
    os._exit(0)


if __name__ == "__main__":
    for step in count():
        copy = LedgerHome(shutil.copytree(sys.argv[1], Path(sys.argv[2], str(step))))
        if not (child := os.fork()):
            asyncio.run(_start(copy, step))
        if (status := os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])) != -signal.SIGKILL:
            sys.exit(status)
