"""Checks of this machine: its clock, its disk and who can read the keys."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final

from dds import platforms
from dds.platforms.mounts import file_system
from dds.primitives.units import GIB, human_bytes
from dds.protocol.verdict import Check

if TYPE_CHECKING:
    from dds.storage.homes.home import Home

RELEASED_UNIX_S: Final = 1_735_689_600  # 2025-01-01: a clock before it is wrong
CLOCK_FAR_UNIX_S: Final = 4_102_444_800  # 2100-01-01
DISK_FREE_BYTES_MIN: Final = GIB


def check_clock(now_unix_s: float) -> Check:
    """Records and receipts expire, so a clock that is years off makes everything look stale."""
    shown = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(min(max(0.0, now_unix_s), 2.0**35)))
    if not RELEASED_UNIX_S <= now_unix_s < CLOCK_FAR_UNIX_S:
        return Check("clock", "fail", f"this machine's clock says {shown}", "set the system clock, for example with NTP")
    return Check("clock", "ok", shown)


def check_keys(home: Home) -> Iterator[Check]:
    for path in (home.identity_file, home.node.key_file):
        if path.exists():
            yield check_key_file(path)


def check_disk(home: Home) -> Check:
    free = shutil.disk_usage(home.root).free
    found = f"{human_bytes(free)} free in {home.root}"
    if hazard := file_system(home.root).hazard:
        return Check("disk", "warn", f"{found}, which is {hazard}", "move the home to a local disk")
    if free < DISK_FREE_BYTES_MIN:
        return Check("disk", "warn", found, f"uploads need temporary space; keep {human_bytes(DISK_FREE_BYTES_MIN)} free")
    return Check("disk", "ok", found)


def check_key_file(path: Path) -> Check:
    if path.exists() and (exposed := platforms.exposure(path, path.stat())) is not None:
        return Check("key", "fail", f"{path} {exposed[0]}", exposed[1])
    return Check("key", "ok", f"{path} is readable only by its owner")
