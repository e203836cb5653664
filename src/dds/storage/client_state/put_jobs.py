"""A home's unfinished puts, and the keys that its private puts have used.

    put_jobs      per unfinished put of a path: its key and its size
    job_segments  the segments that it has stored or shares with another job, which are not released while it may be resumed
    job_reservations  its reservations on the ledger, of which a kill leaves some open
    used_salts    per private plaintext that was put from a path: its salt
    job_samples   per unfinished put: a sample of its source, by which it is recognized after a move
    kept_salts    per path whose unfinished put has chosen --keep-key: its salt; empty for --new-key
    preserved     likewise, for its choice of dates and modes
    retired_salts the salts that no new plaintext gets, each with its removed objects. A revoked one is not kept either

Part of the catalog (catalog.py), but not synchronized.
Source: docs/spec/transfers.md, "Put jobs".
"""

from __future__ import annotations

import os
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

from dds.primitives.cid import CID
from dds.primitives.hashing import tagged_hash
from dds.primitives.ids import SegmentID
from dds.storage.client_state.sources import path_digest
from dds.storage.client_state.term_records import DAY_MS
from dds.storage.disk.database import Database
from dds.storage.disk.fileops import disk_errors

IDLE_MS_MAX: Final = 30 * DAY_MS  # a job that has not run for this long is abandoned
JOB_ID_BYTES: Final = 16
TABLES: Final = (
    "CREATE TABLE IF NOT EXISTS put_jobs(job BLOB PRIMARY KEY, path BLOB, salt BLOB, fingerprint BLOB, selection BLOB, "
    "total_bytes INT, done_bytes INT, began_ms INT, active_ms INT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS job_segments(job BLOB, segment BLOB, PRIMARY KEY(job, segment)) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS job_reservations(job BLOB, reservation BLOB, PRIMARY KEY(job, reservation)) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS job_samples(job BLOB PRIMARY KEY, sample BLOB) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS preserved(path_hash BLOB PRIMARY KEY, what TEXT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS used_salts(fingerprint BLOB PRIMARY KEY, salt BLOB) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS kept_salts(path BLOB PRIMARY KEY, salt BLOB) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS retired_salts(salt BLOB, cid BLOB, is_revoked INT, PRIMARY KEY(salt, cid)) WITHOUT ROWID",
)
RETIRE: Final = "INSERT INTO retired_salts VALUES (?1, ?2, ?3) ON CONFLICT DO UPDATE SET is_revoked = is_revoked OR ?3"
RESUMABLE_SEGMENTS: Final = "SELECT segment FROM put_jobs CROSS JOIN job_segments USING(job) WHERE active_ms > ?"


class JobKey(NamedTuple):
    """All empty for a public put."""

    salt: bytes = b""
    fingerprint: bytes = b""  # of the plaintext that the salt was chosen for; empty if the user chose the key
    selection: bytes = b""  # a digest of the options that select files


@dataclass(frozen=True, slots=True)
class JobNote:
    path: str
    key: JobKey
    total_bytes: int
    done_bytes: int
    began_ms: int
    active_ms: int

    @property
    def id(self) -> bytes:
        return job_id(self.path, is_private=bool(self.key.salt))


def job_id(path: str, *, is_private: bool) -> bytes:
    return tagged_hash(b"dds/put-job/v1", bytes([is_private]), os.fsencode(path))[:JOB_ID_BYTES]


class PutJobs:
    """Paths are spelled by `source_of`."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def resumable(self, now_ms: int) -> list[JobNote]:
        rows = self._rows("SELECT * FROM put_jobs WHERE active_ms > ? ORDER BY began_ms", now_ms - IDLE_MS_MAX)
        return [JobNote(os.fsdecode(row[1]), JobKey(*row[2:5]), *row[5:]) for row in rows]

    def save(self, note: JobNote) -> None:
        """Also forgets the jobs that have expired, and what this one has stored under another key."""

        def save() -> None:
            stale = "SELECT job FROM put_jobs WHERE active_ms <= ? OR (job = ? AND salt != ?)"
            for (job,) in self._rows(stale, note.active_ms - IDLE_MS_MAX, note.id, note.key.salt):
                self.forget(job)
            row = note.id, os.fsencode(note.path), *note.key, note.total_bytes, note.done_bytes, note.began_ms, note.active_ms
            self._write("REPLACE INTO put_jobs VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", *row)

        self._db.batch("recording a put", save)

    def advance(self, job: bytes, segment: SegmentID, done_bytes: int, now_ms: int) -> None:
        def advance() -> None:
            self._write("REPLACE INTO job_segments SELECT job, ? FROM put_jobs WHERE job = ?", segment, job)
            self._write("UPDATE put_jobs SET done_bytes = ?, active_ms = ? WHERE job = ?", done_bytes, now_ms, job)

        self._db.batch("recording a put", advance)

    def share(self, job: bytes, segments: Collection[SegmentID]) -> None:
        """Add those that another job has, or that are another put's drafts."""

        def share() -> None:
            query = "SELECT segment FROM job_segments WHERE job != ?1 UNION SELECT segment FROM drafts WHERE job != ?1"
            for (segment,) in self._rows(query, job):
                if segment in segments:
                    self._write("REPLACE INTO job_segments SELECT job, ? FROM put_jobs WHERE job = ?", segment, job)

        self._db.batch("recording a put", share)

    def reserve(self, job: bytes, reservation: bytes) -> None:
        self._write("REPLACE INTO job_reservations SELECT job, ? FROM put_jobs WHERE job = ?", reservation, job)

    def reservations(self, job: bytes) -> list[bytes]:
        return [each for (each,) in self._rows("SELECT reservation FROM job_reservations WHERE job = ?", job)]

    def unshared_segments(self, job: bytes) -> list[SegmentID]:
        query = "SELECT segment FROM job_segments WHERE job = ?1 EXCEPT SELECT segment FROM job_segments WHERE job != ?1"
        return [segment for (segment,) in self._rows(query, job)]

    def resumable_segments(self, now_ms: int) -> set[SegmentID]:
        return {segment for (segment,) in self._rows(RESUMABLE_SEGMENTS, now_ms - IDLE_MS_MAX)}

    def sample(self, job: bytes) -> bytes:
        return self._first("SELECT sample FROM job_samples WHERE job = ?", job)

    def note_sample(self, job: bytes, sample: bytes) -> None:
        self._write("REPLACE INTO job_samples SELECT job, ? FROM put_jobs WHERE job = ?", sample, job)

    def move(self, note: JobNote, path: str) -> None:
        """Give a job that is not running, and its choices, to the path that its source has now."""
        job = job_id(path, is_private=bool(note.key.salt))
        old = os.fsencode(note.path)
        new = os.fsencode(path)

        def move() -> None:
            for table in ("put_jobs", "job_segments", "job_reservations", "job_samples", "drafts"):
                self._write(f"UPDATE OR REPLACE {table} SET job = ? WHERE job = ?", job, note.id)  # noqa: S608 - our own names
            self._write("UPDATE put_jobs SET path = ? WHERE job = ?", new, job)
            self._write("UPDATE OR REPLACE kept_salts SET path = ? WHERE path = ?", new, old)
            self._write("UPDATE OR REPLACE preserved SET path_hash = ? WHERE path_hash = ?", path_digest(new), path_digest(old))

        self._db.batch("moving a put", move)

    def preserved(self, path: str) -> set[str]:
        """Which of "mode" and "mtime" an unfinished put of the path stores."""
        rows = self._rows("SELECT what FROM preserved WHERE path_hash = ?", path_digest(os.fsencode(path)))
        return {word for (what,) in rows for word in what.split()}

    def note_preserved(self, path: str, what: set[str]) -> None:
        self._write("REPLACE INTO preserved VALUES (?, ?)", path_digest(os.fsencode(path)), " ".join(sorted(what)))

    def forget_choices(self, path: str) -> None:
        """Call it when a version's note has them."""
        self.drop_kept_salt(path)
        self._write("DELETE FROM preserved WHERE path_hash = ?", path_digest(os.fsencode(path)))

    def forget(self, job: bytes) -> None:
        self._write("DELETE FROM job_samples WHERE job = ?", job)
        self._write("DELETE FROM job_segments WHERE job = ?", job)
        self._write("DELETE FROM job_reservations WHERE job = ?", job)
        self._write("DELETE FROM put_jobs WHERE job = ?", job)

    def lock_file(self, job: bytes) -> Path:
        """Locked, shared, while the job runs."""
        directory = self._db.path.with_name("jobs")
        with disk_errors(f"making {directory}"):
            directory.mkdir(exist_ok=True)
        return directory / job.hex()

    # Keys

    def used_salt(self, fingerprint: bytes) -> bytes:
        return self._first("SELECT salt FROM used_salts WHERE fingerprint = ?", fingerprint)

    def note_used(self, fingerprint: bytes, salt: bytes) -> None:
        self._write("REPLACE INTO used_salts VALUES (?, ?)", fingerprint, salt)

    def plaintext_of(self, salt: bytes) -> bytes:
        """The fingerprint of what this home has put with this salt, if anything."""
        return self._first("SELECT fingerprint FROM used_salts WHERE salt = ?", salt)

    def objects_of(self, salt: bytes) -> set[CID]:
        """Listed or removed, by any home of the identity."""
        query = "SELECT cid FROM privates WHERE salt = ?1 UNION ALL SELECT cid FROM retired_salts WHERE salt = ?1"
        return {cid for (cid,) in self._rows(query, salt) if cid}

    def is_disclosed(self, salt: bytes) -> bool:
        """Whether a link with this salt's key may have been given to somebody."""
        return bool(self.plaintext_of(salt) or self.objects_of(salt))

    def retire(self, salt: bytes, removed: bytes = b"", *, is_revoked: bool = False) -> None:
        self._write(RETIRE, salt, removed, is_revoked)

    def is_retired(self, salt: bytes) -> bool:
        """Whether a job has changed its plaintext under this salt, or was abandoned."""
        return bool(self._rows("SELECT 1 FROM retired_salts WHERE salt = ? AND cid = x''", salt))

    def is_revoked(self, salt: bytes) -> bool:
        return bool(self._rows("SELECT 1 FROM retired_salts WHERE salt = ? AND is_revoked", salt))

    def newest_salt(self, path: str) -> bytes:
        """That of the newest private version of this path, if any."""
        query = "SELECT salt FROM versions JOIN privates USING(cid) WHERE path = ? ORDER BY put_ms DESC"
        return self._first(query, os.fsencode(path))

    def kept_salt(self, path: str) -> bytes:
        return self._first("SELECT salt FROM kept_salts WHERE path = ?", os.fsencode(path))

    def has_chosen_key(self, path: str) -> bool:
        return bool(self._rows("SELECT 1 FROM kept_salts WHERE path = ?", os.fsencode(path)))

    def keep_salt(self, path: str, salt: bytes) -> None:
        self._write("REPLACE INTO kept_salts VALUES (?, ?)", os.fsencode(path), salt)

    def drop_kept_salt(self, path: str) -> None:
        self._write("DELETE FROM kept_salts WHERE path = ?", os.fsencode(path))

    def _first(self, query: str, value: bytes) -> bytes:
        return next((found for (found,) in self._rows(query, value)), b"")

    def _rows(self, query: str, *values: object) -> list[Any]:
        return self._db.run("looking up puts", lambda: self._db.execute(query, values).fetchall())

    def _write(self, statement: str, *values: object) -> None:
        self._db.write("recording a put", lambda: self._db.execute(statement, values))
