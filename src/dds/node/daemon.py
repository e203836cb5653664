"""The process around one node: `python -m dds.node.daemon --home ROOT`.

`dds node run` and devnets start it. It parses its options before it imports the node, and loads no command-line or terminal
library. Exit codes: 0 stopped on request, 1 failed, 2 bad usage or configuration.
"""

from __future__ import annotations

from dds.runtime import early_reloads

if __name__ == "__main__":  # before the other imports
    early_reloads.hold()

import argparse
import os
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from pathlib import Path

from dds.primitives.errors import ConfigError, DDSError, InputError
from dds.primitives.text import printable
from dds.runtime.loading import loading_modules
from dds.runtime.ready import announce


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="dds.node.daemon", allow_abbrev=False)
    parser.add_argument("--home", type=Path, required=True, help="the node's directory: node.toml, node.key, store/")
    parser.add_argument("--ready-fd", type=int, help="write one byte to this descriptor when the node is ready")
    arguments = parser.parse_args(argv)
    return serve(arguments.home.absolute(), lambda: announce(arguments.ready_fd))


def loading() -> AbstractContextManager[None]:
    """Enter this around the node's imports."""
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # or numpy starts a spinning thread per core, which folds never use
    return loading_modules()


def serve(root: Path, ready: Callable[[], None]) -> int:
    """Run the node in `root` until SIGTERM or SIGINT."""
    try:
        from dds.storage.homes.home import NodeHome, load_node_config
        from dds.storage.homes.node_roles import require_ledger

        config = load_node_config(NodeHome(root).config_file)
        require_ledger(config)
        os.chdir(root)  # so that the node keeps no other directory open
        with loading():
            import asyncio

            from dds.runtime.signals import reload_requests

            reloads = reload_requests(signal.SIGHUP)
            early_reloads.accept()

            import uvloop

            from dds.node.node import run_node
            from dds.runtime.threads import LoopThreads
            from dds.transport.heap import keep_freed_memory

        keep_freed_memory()
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            runner.get_loop().set_default_executor(LoopThreads("node"))
            runner.run(run_node(config, root, ready=ready, reloads=reloads))
    except DDSError as error:
        print(printable(f"dds: {error.message}" + (f"; hint: {error.hint}" if error.hint else "")), file=sys.stderr)
        return 2 if isinstance(error, ConfigError | InputError) else 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
