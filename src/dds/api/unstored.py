"""Remembers streams that were read but not stored, by a quote or a failed put, so that the next put stores all their bytes.

A stream that can seek is moved back. Of any other, the copy in the spool is kept for as long as the stream exists. The records
belong to the process, because another client may make the put.
"""

from __future__ import annotations

import asyncio
import atexit
import inspect
import os
import shutil
import weakref
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

PINNED_STREAMS_MAX: Final = 64  # streams without weak references; only a strong one keeps their id from being reused


@dataclass(slots=True)
class EarlierRead:
    start: int | None  # None if the stream has no position
    is_complete: bool
    copy: Path | None  # alone in its directory
    reference: object = None
    process: int = field(default_factory=os.getpid)


_reads: dict[int, EarlierRead] = {}  # by the id of the stream
_pinned: dict[int, object] = {}  # oldest first
_forgotten_types: set[type] = set()


def earlier_read(stream: object) -> EarlierRead | None:
    return _reads.get(id(stream))


def may_be_consumed(stream: object) -> bool:
    return id(stream) in _reads or type(stream) in _forgotten_types


def remember(stream: object, read: EarlierRead | None) -> None:
    """Replace the stream's record, and delete the copy that the old one had."""
    _forget(key := id(stream))
    if read is None:
        return
    _reads[key] = read
    try:
        read.reference = weakref.ref(stream, lambda _: _forget(key))
    except TypeError:
        if read.is_complete and read.copy is None:  # it is stored, and must not displace one that waits
            _forget(key)
            return
        _pinned[key] = stream
        for oldest, dropped in list(_pinned.items())[:-PINNED_STREAMS_MAX]:
            _forgotten_types.add(type(dropped))
            _forget(oldest)


def _forget(key: int) -> None:
    read = _reads.pop(key, None)
    _pinned.pop(key, None)
    if read is not None and read.copy is not None and read.process == os.getpid():
        shutil.rmtree(read.copy.parent, ignore_errors=True)


@atexit.register
def _forget_all() -> None:
    for key in list(_reads):
        _forget(key)


async def position(stream: Any) -> int | None:
    with suppress(Exception):  # each library refuses with an error of its own
        return int(await _called(stream.tell))
    return None


async def rewind(stream: Any, start: int | None) -> bool:
    """Return whether the stream is at `start` again."""
    with suppress(Exception):
        if start is not None:
            await _called(stream.seek, start)
            return await position(stream) == start
    return False


async def _called(method: Any, *arguments: int) -> Any:
    result = await asyncio.to_thread(method, *arguments)
    return await result if inspect.isawaitable(result) else result
