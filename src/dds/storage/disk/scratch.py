"""Scratch directories for puts in a home's spool. The creator removes its own; those of killed processes are removed later."""

from __future__ import annotations

import shutil
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

STRAY_S: Final = 7 * 86_400
PREFIX: Final = "put-"


def make_scratch(spool: Path) -> Path:
    """Create a scratch directory that only its owner can access."""
    spool.mkdir(mode=0o700, parents=True, exist_ok=True)
    for left in spool.glob(f"{PREFIX}*"):
        with suppress(OSError):
            if time.time() - left.stat().st_mtime > STRAY_S:
                shutil.rmtree(left, ignore_errors=True)
    return Path(tempfile.mkdtemp(prefix=PREFIX, dir=spool))
