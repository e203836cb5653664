"""The benchmark machine: its hardware and its hashing speed."""

from __future__ import annotations

import hashlib
import os
import platform
import re
import time
from pathlib import Path
from typing import Final

import psutil

BLOCK_BYTES: Final = 2**20
BLOCKS: Final = 16


def hardware() -> str:
    text = Path("/proc/cpuinfo").read_text()
    model = re.search(r"model name\s*: (.+)", text)
    has = "with" if re.search(r"\b(sha_ni|sha2)\b", text) else "without"
    return (
        f"{len(os.sched_getaffinity(0))} cores of {model[1] if model else platform.machine()} {has} SHA extensions, "
        f"{psutil.virtual_memory().total / 2**30:.0f} GiB, Linux, Python {platform.python_version()}"
    )


def sha256_s_per_byte() -> float:
    """One sample, in CPU time."""
    block = os.urandom(BLOCK_BYTES)
    began = time.thread_time()
    for _ in range(BLOCKS):
        hashlib.sha256(block).digest()
    return (time.thread_time() - began) / (BLOCKS * BLOCK_BYTES)
