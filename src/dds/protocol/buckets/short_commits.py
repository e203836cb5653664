"""Shortens a restore's commit by naming versions in the history, and expands it again. No I/O.

Replaying the log twice stays harmless: a version's row never changes, and a piece's former row changes only after a later
commit has removed the piece. Source: docs/spec/buckets.md, "Short commits".
"""

from __future__ import annotations

from dds.protocol.buckets.listing import rows_under
from dds.protocol.buckets.view import Rows
from dds.wire import buckets as wire
from dds.wire.buckets import Commit, Former, Object, ShortCommit, decode
from dds.wire.catalog import Changes


def shorten(rows: Rows, commit: Commit, now_ms: int, since_ms: int) -> Commit:
    """Relies only on history from after `since_ms`: an unacknowledged checkpoint may have dropped older rows."""
    versions = []
    implied = Changes()
    for row, value in commit.changes.items():
        if not value or not row.startswith(wire.OBJECT):
            continue
        for version, _ in rows_under(rows.scan, wire.FORMER + row + b"\0"):
            if _former(rows, version, since_ms) != value:
                continue
            found = _implied(rows, version, now_ms, since_ms)
            if found.keys() <= commit.changes.keys():
                versions.append(version)
                implied |= found
            break
    rest = {row: value for row, value in commit.changes.items() if value is None or implied.get(row) != value}
    return ShortCommit(rest, commit.bodies, versions, now_ms) if versions else commit


def expand(rows: Rows, commit: Commit) -> tuple[Changes, list[str]]:
    """Return all of a commit's changes, and a description of what is missing. That is left unchanged."""
    if not isinstance(commit, ShortCommit):
        return commit.changes, []
    implied = Changes()
    for version in commit.versions:
        implied |= _implied(rows, version, commit.restored_ms, 0)
    lacking = {row for row, value in implied.items() if value is None} - commit.changes.keys()
    changes = {row: value for row, value in (implied | commit.changes).items() if row not in lacking}
    return changes, [f"{len(lacking):,} of the rows that a restore has brought back"] if lacking else []


def _implied(rows: Rows, version: bytes, now_ms: int, since_ms: int) -> Changes:
    """What restoring a deleted key usually writes. None: the history lacks that value."""
    row = wire.row_of_version(version)
    value = _former(rows, version, since_ms)
    if not value:
        return {row: None}
    pieces = [wire.PIECE + extent.piece for extent in decode(Object, value).extents]
    changes = {piece: _former(rows, wire.FORMER + piece, since_ms) for piece in pieces}
    return changes | {wire.version_key(row, now_ms, 0): wire.encode(Former(now_ms, b"")), row: value}


def _former(rows: Rows, row: bytes, since_ms: int) -> bytes | None:
    if (raw := rows.get(row)) is None:
        return None
    former = decode(Former, raw)
    return former.value if former.ended_ms > since_ms else None
