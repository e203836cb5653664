"""A home's catalog (SQLite): the file, and one handle for all its records.

object_records.py lists the objects, and upload_cache.py has block locations and unfinished uploads. sync_state.py merges the
catalog with its copy on the network, and schema.py lists the tables.

Any number of processes may use it at once, through WAL, a long busy timeout and short transactions (disk/database.py).
"""

from __future__ import annotations

from pathlib import Path

from dds.primitives.ids import SegmentID
from dds.storage.client_state import (
    check_records,
    histories,
    put_jobs,
    removed,
    secret_records,
)
from dds.storage.client_state.compaction_journal import CompactionJournal
from dds.storage.client_state.drafts import DraftRecords
from dds.storage.client_state.object_records import ContentNote as ContentNote
from dds.storage.client_state.object_records import MoveNote as MoveNote
from dds.storage.client_state.object_records import ObjectRecords
from dds.storage.client_state.object_records import TierNote as TierNote
from dds.storage.client_state.schema import LAYOUT
from dds.storage.client_state.upload_cache import CachedSegment as CachedSegment
from dds.storage.client_state.upload_cache import Location as Location
from dds.storage.client_state.upload_cache import UploadCache
from dds.storage.client_state.upload_cache import UploadNote as UploadNote
from dds.storage.disk.database import Database
from dds.storage.disk.fileops import disk_errors
from dds.storage.disk.read_only import not_writable, open_read_only, refusal


class Catalog(ObjectRecords, UploadCache):
    """Safe to use from several threads, and from several processes at once."""

    def __init__(self, path: Path) -> None:
        """Open the catalog file, creating it (mode 0600) and its directory if needed. A read-only file is opened as it is;
        `refusal` then gives the reason, and nothing can be recorded.

        Raises:
            ConfigError: it is of a newer release.
            StorageError
        """
        self.path = path
        with disk_errors(f"making {path.parent}"):
            try:
                path.parent.mkdir(parents=True, exist_ok=True)
            except OSError as error:
                if not refusal(error):
                    raise
        super().__init__(Database(path, LAYOUT, read_only=open_read_only))
        self.histories = histories.Histories(self._db)
        self.removed = removed.RemovedRecords(self._db)
        self.checks = check_records.CheckRecords(self._db)
        self.jobs = put_jobs.PutJobs(self._db)
        self.drafts = DraftRecords(self._db)
        self.secrets = secret_records.SecretRecords(self._db)
        self.compaction = CompactionJournal(self._db, self._db.run)

    @property
    def refusal(self) -> str:
        return self._db.refusal

    @property
    def database(self) -> Database:
        """For sync_state.py, and for `Database.batch`."""
        return self._db

    def check_writable(self) -> None:
        """
        Raises:
            ConfigError: the catalog is read-only. CorruptError: the catalog is damaged and cannot be rebuilt.
        """
        self._db.check_intact()
        if self.refusal:
            raise not_writable(self.path.parent, self.refusal)

    def close(self) -> None:
        self._db.close()

    def __enter__(self) -> Catalog:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def segment_ids(self) -> set[SegmentID]:
        """List every segment that this home has written or that its objects need."""

        def look() -> set[SegmentID]:
            return {SegmentID(segment) for (segment,) in self._db.execute("SELECT segment FROM segments")}

        return self._db.run("looking up segments", look).union(self.terms.segments())
