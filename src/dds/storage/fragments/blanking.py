"""Overwrites deleted fragments and manifests where they are in a pack, which needs no free space.

A replay checks bodies only in the newest pack, beyond the index's mark. Anywhere else a blanked record stays valid.
Source: docs/spec/fragment-store.md, "Erased data".
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from dds.storage.disk.fileops import FileOps
from dds.storage.fragments.journal import Manifest, Put
from dds.storage.fragments.packs import PackLog, Record

Span = tuple[int, int]  # offset in a pack, length


def spans_of(log: PackLog, pack: int, is_deleted: Callable[[Put | Manifest], bool]) -> list[Span]:
    return [
        (record.body_at + op.at, op.length)
        for record in log.scan(pack, 0, log.sizes[pack])
        if isinstance(record, Record)
        for op in record.operations
        if isinstance(op, Put | Manifest) and is_deleted(op)
    ]


def blank(ops: FileOps, pack: Path, spans: Sequence[Span]) -> None:
    """Durable and idempotent. Raises OSError."""
    fd = ops.open(pack, write=True)
    try:
        for at, length in spans:
            if ops.read(fd, length, at).strip(b"\0"):
                ops.write(fd, [bytes(length)], at)
        ops.sync(fd)
    finally:
        ops.close(fd)
