"""A test aid: a node that crashes in a chosen phase of a repair or graceful exit. Started by `Devnet.start(module=...)`.

It is the real daemon. `doom` creates a file per phase in the devnet's directory; the first node to reach that phase removes the
file and sends itself SIGKILL. An external kill could not hit a phase that lasts a millisecond.
"""

from __future__ import annotations

import os
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from dds.client.maintenance.repair.new_share import NewShare
from dds.client.maintenance.repair.segment import _SegmentRepair
from dds.node import daemon
from dds.node.exit.handover import ShareHandover

MODULE: Final = "dds.devnet.crash_points"
PHASES: Final = ("drawn", "read", "staged", "committed", "told")
DEVNET: Final = Path("../..")  # a node works in its own directory


def doom(devnet_dir: Path, name: str = "") -> None:
    """Arrange one crash in each phase, for the given node or for the first to reach it."""
    for phase in PHASES:
        _file(devnet_dir, phase).write_text(name)


def phases_left(devnet_dir: Path) -> list[str]:
    return [phase for phase in PHASES if _file(devnet_dir, phase).exists()]


def _file(devnet_dir: Path, phase: str) -> Path:
    return devnet_dir / f"doom-{phase}"


def _reach(phase: str) -> None:
    with suppress(FileNotFoundError):
        if _file(DEVNET, phase).read_text() in ("", Path.cwd().name):
            _file(DEVNET, phase).unlink()
            os.kill(os.getpid(), signal.SIGKILL)


def _watch(owner: type, name: str, *, before: str = "", after: str = "") -> None:
    step = getattr(owner, name)

    async def watched(*arguments: Any) -> Any:
        if before:
            _reach(before)
        done = await step(*arguments)
        if after and (done is None or done):  # not if the phase failed or had nothing to do
            _reach(after)
        return done

    setattr(owner, name, watched)


def main() -> int:
    _watch(NewShare, "begin", before="drawn")
    _watch(NewShare, "add", before="read", after="staged")
    _watch(NewShare, "commit", after="committed")
    _watch(_SegmentRepair, "_submit_receipts", after="told")
    _watch(ShareHandover, "_tell", after="told")
    return daemon.main()


if __name__ == "__main__":
    sys.exit(main())
