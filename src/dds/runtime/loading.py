"""Keeps the garbage collector away from a program's modules. They are never garbage, and it would scan them again and again."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def loading_modules() -> Iterator[None]:
    """Around large imports, once a process: nothing that exists at the end is ever collected. The collector is left on or off,
    as it was."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        if was_enabled:
            gc.enable()
