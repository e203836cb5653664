"""Restore points. Source: docs/spec/undo.md, "Restore points"."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from dds.wire.bodies.base import ID, Body

POINT_BYTES_MAX: Final = 2048 + 64  # a note with its time, salt and authentication tag


class MarkRestorePoint(Body, frozen=True, tag=39):
    """Append a note to the sender's series for `scope`. Both are opaque to the ledger."""

    scope: ID
    note: Annotated[bytes, Meta(min_length=1, max_length=POINT_BYTES_MAX)]
