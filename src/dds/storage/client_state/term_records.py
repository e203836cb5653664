"""A home's records of its content's terms: when each object's term ends, and which stripes it needs.

    ends     per object: the end of its term at the last ledger query, and when that term began
    needs    per object: its stripes according to its manifest; a later put or move invalidates the row
    aheads   per object that the ledger renews from escrow: the forecast, valid while `ends` is unchanged
    begun    per renewal in progress: its length, target epoch and start time
    unregistered   per paid object that the ledger did not know at the last query

These tables are part of the catalog (storage/client_state/catalog.py). They are not authoritative:
another home or an endowment may have extended a term since. `ends_soon` is for warnings only: it never waits, and returns
nothing instead of failing.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from enum import IntEnum
from functools import partial
from pathlib import Path
from typing import Final, Protocol, TypeVar

from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.protocol.references import CATALOG_PREFIX, SHARE_PREFIX
from dds.storage.client_state.needs_index import IS_CURRENT, MOVED
from dds.storage.disk.database import Database
from dds.storage.disk.sqlite_file import connect_read_only
from dds.wire.catalog import NEED

T = TypeVar("T")
DAY_MS: Final = 86_400_000
SOON_MS: Final = 7 * DAY_MS  # warning period before a term ends; at most 1/SOON_PART of the term
SOON_PART: Final = 5
NEW_TERM_PART: Final = 10  # an end that moves by more than this fraction of the term starts a new term
REPEAT_MS_MAX: Final = 20 * 3_600_000  # after this, an identical renewal is a new one, not a retry
ENDED_TOLD_MS: Final = 7 * DAY_MS  # warning period after a term has ended
WARNING_PATIENCE_S: Final = 0.1  # wait for another process that holds the file
OWN_PREFIX: Final = CATALOG_PREFIX  # names the objects that store the catalog on the network; no user file has such a name
TABLES: Final = (
    "CREATE TABLE IF NOT EXISTS ends(cid BLOB PRIMARY KEY, since_ms INT, ends_ms INT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS needs(cid BLOB PRIMARY KEY, put_ms INT, moved_ms INT, segments BLOB) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS aheads(cid BLOB PRIMARY KEY, ends_ms INT, kept_ms INT, state INT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS unregistered(cid BLOB PRIMARY KEY) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS begun(cid BLOB PRIMARY KEY, epochs INT, end_epoch INT, began_ms INT) WITHOUT ROWID",
)
_USERS: Final = f"segment_users CROSS JOIN contents USING(cid) CROSS JOIN needs ON {IS_CURRENT}"


class Run(Protocol):
    """Runs `action` on the catalog's database, with a description for errors. The action may be retried."""

    def __call__(self, doing: str, action: Callable[[], T]) -> T: ...


@dataclass(frozen=True, slots=True)
class End:
    """The end of an object's paid term."""

    ends_ms: int
    since_ms: int  # when this end was first recorded: roughly the start of the term


class RenewalState(IntEnum):
    """The state of an object that the ledger renews from escrow, at the last query."""

    PAID = 0
    GRACE = 1  # its term was over, and its repair reserve pays
    ENDED = 2


@dataclass(frozen=True, slots=True)
class Kept:
    """Roughly how long an object lasts without further action, and its state at the time of that forecast."""

    kept_ms: int
    state: RenewalState = RenewalState.PAID


@dataclass(frozen=True, slots=True)
class Need:
    """The stripes that an object needs from one segment (bit s: stripe s). Any k of n fragments rebuild each."""

    stripes: int
    k: int
    n: int


@dataclass(frozen=True, slots=True)
class ExpirySummary:
    """Counts of a home's objects that end soon or have just ended."""

    ending: int = 0
    first_ms: int = 0  # the earliest end among `ending`
    ended: int = 0
    ended_ms: int = 0  # the latest end among `ended`
    not_renewed: int = 0  # automatic renewals that failed
    grace: int = 0  # past their term, and paid from the repair reserve
    grace_ms: int = 0  # the earliest end among `grace`
    unsure: int = 0  # the ledger may have renewed these since the last query
    unsure_ms: int = 0  # the earliest expected end among `unsure`


class TermRecords:
    """Owned by the catalog, which passes in `run` for database access."""

    def __init__(self, db: Database, run: Run) -> None:
        self._db, self._run = db, run

    def note_end(self, cid: CID, ends_ms: int, now_ms: int) -> None:
        """Record the end of an object's term."""
        self.note_ends({cid: ends_ms}, now_ms)

    def note_ends(self, ends: Mapping[CID, int], now_ms: int) -> None:
        """Record the ends of several terms. A first term starts at the put, and a clearly later end starts a new term now. A
        small correction keeps the start.
        """
        statement = (
            "INSERT INTO ends VALUES (:cid, min(:now, coalesce((SELECT put_ms FROM contents WHERE cid = :cid), :now)), :ends) "
            "ON CONFLICT(cid) DO UPDATE SET ends_ms = :ends, "
            "since_ms = CASE WHEN :ends - ends_ms > (ends_ms - since_ms) / :part THEN :now ELSE since_ms END"
        )
        statement += " WHERE ends_ms != :ends"

        def note() -> None:
            rows = ({"cid": cid, "now": now_ms, "ends": ends[cid], "part": NEW_TERM_PART} for cid in sorted(ends))
            self._db.executemany(statement, rows)

        if ends:
            self._db.write("recording terms", note)

    def end(self, cid: CID) -> End | None:
        """Return None if no end was recorded."""
        return self.ends([cid]).get(cid)

    def ending_after(self, after_ms: int, size_bytes: int) -> dict[CID, int]:
        """Return the ends of the objects of this size that last longer."""
        query = "SELECT cid, ends_ms FROM ends JOIN contents USING(cid) WHERE ends_ms > ? AND size = ?"
        return dict(self._run("looking up terms", lambda: self._db.execute(query, (after_ms, size_bytes)).fetchall()))

    def ends(self, only: Iterable[CID] | None = None) -> dict[CID, End]:
        """Return the ends of all objects, or only of the given ones."""
        query = "SELECT cid, ends_ms, since_ms FROM ends"
        rows = self._run("looking up terms", lambda: self._db.rows_of(query, "cid", only))
        return {CID(cid): End(ends_ms, since_ms) for cid, ends_ms, since_ms in rows}

    def note_kept(self, kept: Mapping[CID, Kept]) -> None:
        """Record forecasts for objects with a recorded end. Each is valid until that end changes."""
        statement = "INSERT OR REPLACE INTO aheads SELECT cid, ends_ms, ?, ? FROM ends WHERE cid = ?"

        def note() -> None:
            self._db.executemany(statement, ((kept[cid].kept_ms, int(kept[cid].state), cid) for cid in sorted(kept)))

        if kept:
            self._db.write("recording renewal forecasts", note)

    def move_kept(self, kept_ms: Mapping[CID, int]) -> None:
        """Change only the dates of recorded forecasts, which is several times faster. Every payment moves all of them."""

        def note() -> None:
            self._db.executemany("UPDATE aheads SET kept_ms = ? WHERE cid = ?", ((kept_ms[at], at) for at in sorted(kept_ms)))

        if kept_ms:
            self._db.write("recording renewal forecasts", note)

    def kept(self, only: Iterable[CID] | None = None) -> dict[CID, Kept]:
        """Return the forecasts of the objects that the ledger renews from escrow."""
        query = "SELECT cid, kept_ms, state FROM aheads JOIN ends USING(cid, ends_ms)"
        rows = self._run("looking up renewal forecasts", lambda: self._db.rows_of(query, "cid", only))
        return {CID(cid): Kept(kept_ms, RenewalState(state)) for cid, kept_ms, state in rows}

    def unregistered(self) -> set[CID]:
        rows = self._run("looking up terms", lambda: self._db.execute("SELECT cid FROM unregistered").fetchall())
        return {CID(cid) for (cid,) in rows}

    def note_unregistered(self, asked: Iterable[CID], unknown: set[CID]) -> None:
        """Record which of the queried objects the ledger has lost (`unknown`)."""
        before = self.unregistered()
        changes = {
            "INSERT OR IGNORE INTO unregistered VALUES (?)": unknown - before,
            "DELETE FROM unregistered WHERE cid = ?": before.intersection(asked) - unknown,
        }
        for statement, cids in changes.items():
            if cids:
                self._db.write("recording terms", partial(self._db.executemany, statement, [(cid,) for cid in cids]))

    def begin(self, ends: Mapping[CID, int], epochs: int, now_ms: int) -> None:
        """Record renewals by `epochs`, up to the given epochs, before paying, so that an interrupted one can be resumed."""
        rows = [(cid, epochs, end_epoch, now_ms) for cid, end_epoch in ends.items()]
        statement = "INSERT OR REPLACE INTO begun VALUES (?, ?, ?, ?)"
        self._run("recording a renewal", lambda: self._db.executemany(statement, rows))

    def finish(self, cids: Iterable[CID]) -> None:
        rows = [(cid,) for cid in cids]
        self._run("recording a renewal", lambda: self._db.executemany("DELETE FROM begun WHERE cid = ?", rows))

    def begun(self, epochs: int, now_ms: int) -> dict[CID, int]:
        """Return the target epochs of recent renewals by `epochs` that were never finished."""
        query = "SELECT cid, end_epoch FROM begun WHERE epochs = ? AND abs(? - began_ms) < ?"
        values = (epochs, now_ms, REPEAT_MS_MAX)
        return {
            CID(cid): end for cid, end in self._run("looking up renewals", lambda: self._db.execute(query, values).fetchall())
        }

    def set_needs(self, cid: CID, needs: Mapping[SegmentID, Need]) -> None:
        """Record the stripes that an object needs, until its next put or move. Ignores objects of other homes."""
        statement = f"INSERT OR REPLACE INTO needs SELECT cid, put_ms, {MOVED}, ? FROM contents WHERE cid = ?"  # noqa: S608 - our own text
        self._run("recording an object's segments", lambda: self._db.execute(statement, (pack_needs(needs), cid)))

    def needs(self, only: Iterable[CID] | None = None) -> dict[CID, dict[SegmentID, Need]]:
        """Return the recorded needs of all objects, or only of the given ones."""
        query = f"SELECT contents.cid, segments FROM contents JOIN needs ON {IS_CURRENT}"  # noqa: S608 - our own text
        rows = self._run("looking up the segments of objects", lambda: self._db.rows_of(query, "contents.cid", only))
        return {CID(cid): unpack_needs(packed) for cid, packed in rows}

    def users(self, segments: Collection[SegmentID], limit: int = -1) -> tuple[dict[SegmentID, list[CID]], list[CID]]:
        """Return the objects that need each of these segments (at most `limit` each), and those whose needs are unknown."""
        query = f"SELECT contents.cid FROM {_USERS} WHERE segment = ? LIMIT ?"  # noqa: S608 - our own text

        def look() -> tuple[dict[SegmentID, list[CID]], list[CID]]:
            with self._db.snapshot():  # else an object whose needs are being recorded could be in neither
                users = {segment: [cid for (cid,) in self._db.execute(query, (segment, limit))] for segment in segments}
                return users, [cid for (cid,) in self._db.execute("SELECT cid FROM unknown_needs")]

        return self._run("looking up the objects in segments", look)

    def needed(self, segments: Iterable[SegmentID]) -> set[SegmentID]:
        """Return those that a listed object is known to need. Objects with unknown needs (see `users`) may need others."""
        query, wanted = f"SELECT 1 FROM {_USERS} WHERE segment = ? LIMIT 1", list(segments)  # noqa: S608 - our own text
        return self._run("looking up segments", lambda: {at for at in wanted if self._db.execute(query, (at,)).fetchall()})

    def segments(self) -> list[SegmentID]:
        """List the segments that listed objects need, seeking from each to the next in the index."""
        query = f"SELECT segment FROM {_USERS} WHERE segment > ? ORDER BY segment LIMIT 1"  # noqa: S608 - our own text

        def look() -> list[SegmentID]:
            found = [SegmentID(b"")]
            while row := self._db.execute(query, found[-1:]).fetchone():
                found += row
            return found[1:]

        return self._run("looking up segments", look)

    def segments_beside(self, segment: SegmentID) -> list[SegmentID]:
        """List the segments of the newest object that needs this one, rotated to start with it. This is only a hint."""
        query = "SELECT segments FROM segment_users CROSS JOIN needs USING(cid) WHERE segment = ? ORDER BY put_ms DESC LIMIT 1"
        row = self._run("looking up the segments of an object", lambda: self._db.execute(query, (segment,)).fetchone())
        segments = [] if row is None else list(unpack_needs(row[0]))
        at = segments.index(segment) if segment in segments else 0
        return segments[at:] + segments[:at]

    def forget(self, cid: CID) -> None:
        """Call inside a catalog transaction."""
        alone = "NOT EXISTS (SELECT 1 FROM segment_users WHERE segment = ?1 AND cid != ?2)"
        for (packed,) in self._db.execute("SELECT segments FROM needs WHERE cid = ?", (cid,)).fetchall():
            rows = [(segment, cid) for segment in unpack_needs(packed)]  # if it is stored again, it has other holders
            self._db.executemany(f"DELETE FROM health WHERE segment = ?1 AND {alone}", rows)  # noqa: S608 - our own text
        for table in ("ends", "needs", "aheads", "begun", "unregistered"):
            self._db.execute(f"DELETE FROM {table} WHERE cid = ?", (cid,))  # noqa: S608 - our own names


def pack_needs(needs: Mapping[SegmentID, Need]) -> bytes:
    """Encode needs for the column `needs.segments`."""
    return b"".join(NEED.pack(segment, need.stripes, need.k, need.n) for segment, need in needs.items())


def unpack_needs(packed: bytes) -> dict[SegmentID, Need]:
    return {SegmentID(segment): Need(stripes, k, n) for segment, stripes, k, n in NEED.iter_unpack(packed)}


_SOON: Final = f"""
WITH due AS (
    SELECT cid, ends_ms, kept_ms, state FROM ends LEFT JOIN aheads USING(cid, ends_ms)
    WHERE ends_ms <= :soon AND (state IS NOT {RenewalState.PAID:d} OR kept_ms <= :soon)
    UNION ALL SELECT cid, ends_ms, kept_ms, state FROM aheads WHERE state = {RenewalState.GRACE:d} AND ends_ms > :soon
) SELECT ends_ms, since_ms, kept_ms, state FROM due CROSS JOIN ends USING(cid, ends_ms) CROSS JOIN contents USING(cid)
WHERE cid NOT IN (SELECT cid FROM contents WHERE name GLOB '{OWN_PREFIX}*' OR name GLOB '{SHARE_PREFIX}*')
"""  # noqa: S608 - constants. A grace period is always reported, however long it is


def ends_soon(catalog_file: Path, now_ms: int) -> ExpirySummary:
    """Summarize the terms to warn about. The result is empty if the catalog is missing or locked."""
    if not catalog_file.exists():
        return ExpirySummary()
    try:
        db = connect_read_only(catalog_file, patience_s=WARNING_PATIENCE_S)
        try:
            tables = {name for (name,) in db.execute("SELECT name FROM sqlite_master")}
            if "aheads" not in tables:
                db.execute("CREATE TEMP VIEW aheads(cid, ends_ms, kept_ms, state) AS SELECT 0, 0, 0, 0 WHERE 0")
            rows = db.execute(_SOON, {"soon": now_ms + SOON_MS}).fetchall()
            failed = db.execute("SELECT count(*) FROM keeps WHERE problem > ''").fetchone()[0] if "keeps" in tables else 0
        finally:
            db.close()
    except sqlite3.Error:
        return ExpirySummary()
    return _soon(rows, failed, now_ms)


def _soon(rows: Iterable[tuple[int, int, int | None, int | None]], failed: int, now_ms: int) -> ExpirySummary:
    """An object that renews from escrow is reported before its money runs out. After that time it counts as unsure, not as
    ended, until the ledger is queried.
    """
    ending: list[int] = []
    ended: list[int] = []
    grace: list[int] = []
    unsure: list[int] = []
    for ends_ms, since_ms, kept_ms, state in rows:
        is_renewing = state in (RenewalState.PAID, RenewalState.GRACE)
        last_ms = max(ends_ms, kept_ms or 0) if is_renewing else ends_ms
        if last_ms <= now_ms:
            if is_renewing:
                unsure.append(last_ms)
            elif now_ms - last_ms <= ENDED_TOLD_MS:
                ended.append(last_ms)
        elif state == RenewalState.GRACE and last_ms == ends_ms:
            grace.append(ends_ms)
        elif last_ms - now_ms <= soon_ms(ends_ms - since_ms):
            ending.append(last_ms)
    return ExpirySummary(
        len(ending),
        min(ending, default=0),
        len(ended),
        max(ended, default=0),
        failed,
        len(grace),
        min(grace, default=0),
        len(unsure),
        min(unsure, default=0),
    )


def soon_ms(term_ms: int) -> int:
    """Return the warning period for a term of this length."""
    return min(SOON_MS, term_ms // SOON_PART)
