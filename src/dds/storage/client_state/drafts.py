"""The drafts (docs/spec/ledger.md, "Drafts") that this home's puts have stored or reused, and not finished.

    drafts  per segment: the job whose put relied on it, DAEMON, or NO_JOB

Part of the catalog (catalog.py), but not synchronized.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from dds.primitives.ids import SegmentID
from dds.storage.client_state.put_jobs import IDLE_MS_MAX, RESUMABLE_SEGMENTS
from dds.storage.disk.database import Database

NO_JOB: Final = b""  # a stream's or a server's put, which is abandoned when it ends
DAEMON: Final = b"daemon"  # any of the puts in its queue
TABLES: Final = ("CREATE TABLE IF NOT EXISTS drafts(segment BLOB, job BLOB, PRIMARY KEY(segment, job)) WITHOUT ROWID",)
_ALL: Final = "SELECT segment FROM drafts"
_OF_RESUMABLE: Final = "SELECT segment FROM drafts JOIN put_jobs USING(job) WHERE active_ms > ?"


class DraftRecords:
    def __init__(self, db: Database) -> None:
        self._db = db

    def add(self, segments: Iterable[SegmentID], job: bytes) -> None:
        rows = [(at, job) for at in segments]
        self._db.write("recording a put", lambda: self._db.executemany("REPLACE INTO drafts VALUES (?, ?)", rows))

    def forget(self, segments: Iterable[SegmentID]) -> None:
        rows = [(at,) for at in segments]
        self._db.write("recording a put", lambda: self._db.executemany("DELETE FROM drafts WHERE segment = ?", rows))

    def of(self, job: bytes) -> set[SegmentID]:
        return self._segments("SELECT segment FROM drafts WHERE job = ?", job)

    def of_other_jobs(self, job: bytes, now_ms: int) -> set[SegmentID]:
        """Also those that they have only begun to reuse, and not pinned yet."""
        queries = f"{_OF_RESUMABLE} AND job != ?", f"{RESUMABLE_SEGMENTS} AND job != ?"
        return {at for query in queries for at in self._segments(query, now_ms - IDLE_MS_MAX, job)}

    def without_job(self, now_ms: int) -> set[SegmentID]:
        """Those that no job may resume. Running puts and the daemon's queue may still need them."""
        if not self._segments(f"{_ALL} WHERE segment > x'' LIMIT 1"):
            return set()
        query = " EXCEPT ".join((_ALL, _OF_RESUMABLE, RESUMABLE_SEGMENTS))
        return self._segments(query, now_ms - IDLE_MS_MAX, now_ms - IDLE_MS_MAX)

    def _segments(self, query: str, *values: object) -> set[SegmentID]:
        return {at for (at,) in self._db.run("looking up puts", lambda: self._db.execute(query, values).fetchall())}
